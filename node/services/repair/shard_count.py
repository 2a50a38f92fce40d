"""Counts the shards of keys on the drives of an erasure set, for redundancy scans and to verify repairs.

A key's shard count is the number of drives that hold its newest version, with shard files of the right size. Drives
that did not respond are listed, and not counted as missing shards. Only the scrub reads the data itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from node.base.errors import QuorumLost
from node.base.limits import REDUNDANCY_SCAN_PAGE, REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives, run_ops_on_slots

SCAN_PAGE_TIMEOUT_S = 5.0  # per page and drive
SHARD_CHECK_BATCH = 8  # shard files of one drive per message
_LOST = frozenset({DriveFault.NOT_FOUND, DriveFault.CORRUPT})
_MAX_ATTEMPTS = 3  # attempts per drive and page

_PageOp = drive_ops.ListEntries | drive_ops.ReadEntries


class CountedKey(msgspec.Struct, array_like=True, frozen=True):
    """The newest version of a key, and the slots that hold it."""

    key: bytes
    kind: int
    epoch: bytes
    holders: frozenset[int]
    floored: frozenset[int] = frozenset()  # slots whose floor covers this tombstone
    unresponsive: frozenset[int] = frozenset()  # slots that did not respond

    def find_missing_slots(self, n: int) -> frozenset[int]:
        """Returns the slots known to be missing the version. A collected tombstone is not missing."""
        if len(self.holders) == n:
            return frozenset()
        there = self.holders | self.unresponsive
        if self.kind == RecordKind.TOMBSTONE:
            there |= self.floored
        return frozenset(range(n)) - there


class CountedPage(msgspec.Struct, frozen=True):
    """The keys up to `last_key`, or all remaining ones if it is None, and the slots that did not respond."""

    keys: list[CountedKey]
    last_key: bytes | None
    unresponsive: frozenset[int]


class ShardCounter:
    """Counting raises QuorumLost if fewer drives than a read quorum respond."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._clock = cluster.clock

    async def count_page(self, view: SetView, after: bytes, end: bytes | None) -> CountedPage:
        """Counts one page of the keys after `after`, up to `end` (inclusive)."""
        op = drive_ops.ListEntries(after, REDUNDANCY_SCAN_PAGE)
        pages = await self._fetch_page_from_each_drive(view, op)
        last_key = min(
            (p.entries[-1].key for p in pages.values() if p.more and p.entries), default=None
        )
        if last_key is not None and end is not None and last_key >= end:
            last_key = None
        keys = await self._find_slots_holding_keys(view, pages, last_key or end)
        return CountedPage(keys, last_key, frozenset(range(view.n)) - pages.keys())

    async def count_keys(self, view: SetView, keys: Sequence[bytes]) -> list[CountedKey]:
        """Counts those of the sorted `keys` that any drive holds."""
        pages = await self._fetch_page_from_each_drive(view, drive_ops.ReadEntries(tuple(keys)))
        return await self._find_slots_holding_keys(view, pages, None)

    async def _fetch_page_from_each_drive(
        self, view: SetView, op: _PageOp
    ) -> dict[int, drive_ops.CatalogPage]:
        """Returns a page from each drive, retrying late ones.

        One drive sends its page and the others compare digests, as in node.services.buckets.quorum_listing.
        """
        able = self._cluster.online_slots(view) - self._cluster.rebuilding_slots(view)
        near = [s for m in self._cluster.members_by_preference(view) for s in m.slots if s in able][
            :1
        ]
        pages = await self._send_page_request(view, near, op)
        first = next(iter(pages.values()), None)
        if first is not None:
            op = replace(op, known=drive_ops.catalog_page_digest(first))
            if first.more:
                op = replace(op, limit=len(first.entries))
        for _ in range(_MAX_ATTEMPTS):
            missing = [slot for slot in range(view.n) if slot not in pages]
            for slot, page in (await self._send_page_request(view, missing, op)).items():
                if first is not None and page.same:
                    page = drive_ops.CatalogPage(first.entries, page.floor, first.more)
                pages[slot] = page
            if not self._cluster.online_slots(view) - pages.keys():
                break
        if len(pages) < view.read_quorum:
            raise QuorumLost(
                f"no quorum for the redundancy scan: {len(pages)} of {view.n} drives responded, "
                f"{view.read_quorum} needed"
            )
        return pages

    async def _send_page_request(
        self, view: SetView, slots: Iterable[int], op: _PageOp
    ) -> dict[int, drive_ops.CatalogPage]:
        ops = dict.fromkeys(slots, (op,))
        deadline = self._clock.monotonic() + SCAN_PAGE_TIMEOUT_S
        found = await run_ops_on_slots(self._cluster, view, ops, deadline=deadline)
        return {s: a[0] for s, a in found.items() if isinstance(a[0], drive_ops.CatalogPage)}

    async def _find_slots_holding_keys(
        self, view: SetView, pages: Mapping[int, drive_ops.CatalogPage], horizon: bytes | None
    ) -> list[CountedKey]:
        """Returns each key up to `horizon` with the slots that hold its newest version and all of its files."""
        found: list[CountedKey] = []
        held: dict[bytes, dict[int, drive_ops.CatalogEntry]] = {}
        for listed, slots in _group_identical_pages(pages):
            alike = frozenset(slots)
            for entry in listed:
                if horizon is not None and entry.key > horizon:
                    break
                if len(alike) == view.n and entry.newest and not entry.data:  # the common case
                    found.append(CountedKey(entry.key, entry.kind, entry.newest, alike))
                else:
                    held.setdefault(entry.key, {}).update(dict.fromkeys(slots, entry))
        files: dict[int, list[tuple[bytes, drive_ops.ShardCheck]]] = {}
        epochs: dict[bytes, tuple[bytes, int]] = {}
        for key, entries in held.items():
            # A corrupt row has no epoch, so its slot counts as missing the version.
            epoch, kind = max((entry.newest, entry.kind) for entry in entries.values())
            epochs[key] = (epoch, kind)
            for slot, entry in entries.items():
                if epoch and entry.newest == epoch:
                    for data_id, size in entry.data:
                        files.setdefault(slot, []).append(
                            (key, drive_ops.ShardCheck(data_id, size))
                        )
        lost, late = await self._check_shard_files(view, files)
        unread = frozenset(range(view.n)) - pages.keys()
        absent = lost | late
        for key, (epoch, kind) in epochs.items():
            holders = frozenset(
                slot
                for slot, entry in held[key].items()
                if epoch and entry.newest == epoch and (slot, key) not in absent
            )
            unresponsive = unread | frozenset(slot for slot, other in late if other == key)
            floored = frozenset[int]()
            if kind == RecordKind.TOMBSTONE:
                floored = frozenset(slot for slot, page in pages.items() if epoch <= page.floor)
            found.append(CountedKey(key, kind, epoch, holders, floored, unresponsive))
        return found

    async def _check_shard_files(
        self, view: SetView, files: dict[int, list[tuple[bytes, drive_ops.ShardCheck]]]
    ) -> tuple[set[tuple[int, bytes]], set[tuple[int, bytes]]]:
        """Returns two sets of (slot, key): shard files that are missing or of the wrong size, and unchecked ones."""
        lost: set[tuple[int, bytes]] = set()
        late: set[tuple[int, bytes]] = set()
        while any(files.values()):
            batch: dict[int, list[tuple[bytes, drive_ops.ShardCheck]]] = {}
            for slot, waiting in files.items():
                batch[slot] = waiting[:SHARD_CHECK_BATCH]
                files[slot] = waiting[SHARD_CHECK_BATCH:]
            answers = await run_ops_awaiting_slow_drives(
                self._cluster,
                view,
                {slot: [check for _, check in checks] for slot, checks in batch.items() if checks},
                deadline=self._clock.monotonic() + REPAIR_DEADLINE_S,
            )
            for slot, checks in batch.items():
                answered = answers.get(slot, [])
                for at, (key, _) in enumerate(checks):
                    answer = answered[at] if at < len(answered) else None
                    if isinstance(answer, drive_ops.ByteCount):
                        continue
                    (lost if _is_missing_or_corrupt(answer) else late).add((slot, key))
        return lost, late

    async def recount_keys(self, view: SetView, suspects: Sequence[CountedKey]) -> list[CountedKey]:
        """Counts a page of keys again, and leaves out those that are gone. Without a quorum, a count stays as it is."""
        reads = [drive_ops.Read(suspect.key) for suspect in suspects]
        ops = dict.fromkeys(range(view.n), reads)
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        answers = await run_ops_awaiting_slow_drives(self._cluster, view, ops, deadline=deadline)
        found: list[CountedKey] = []
        files: dict[int, list[tuple[bytes, drive_ops.ShardCheck]]] = {}
        for at, suspect in enumerate(suspects):
            replies = {slot: given[at] for slot, given in answers.items()}
            states = {slot: r for slot, r in replies.items() if isinstance(r, drive_ops.KeyState)}
            corrupt = {slot for slot, reply in replies.items() if _is_missing_or_corrupt(reply)}
            newest = {slot: s.entries[-1] for slot, s in states.items() if s.entries}
            epoch = max((entry.epoch for entry in newest.values()), default=b"")
            encoded = next((e.record for e in newest.values() if e.epoch == epoch), b"")
            record = _try_decode_record(encoded)
            if record is None:
                if len(states) < view.read_quorum or newest or not suspect.holders:
                    found.append(suspect)  # corrupt, or its state is unknown
                continue  # otherwise it was deleted and collected meanwhile
            holders = frozenset(s for s, e in newest.items() if e.epoch == epoch and not e.bare)
            floored = frozenset(slot for slot, s in states.items() if epoch <= s.floor)
            unresponsive = frozenset(range(view.n)) - states.keys() - corrupt
            found.append(
                CountedKey(suspect.key, record.kind, epoch, holders, floored, unresponsive)
            )
            for slot in holders:
                checks = ((suspect.key, check) for check in _build_shard_checks(record))
                files.setdefault(slot, []).extend(checks)
        lost, late = await self._check_shard_files(view, files)
        checked = []
        for each in found:
            holders = frozenset(s for s in each.holders if (s, each.key) not in lost | late)
            unresponsive = each.unresponsive | {s for s, key in late if key == each.key}
            checked.append(replace(each, holders=holders, unresponsive=unresponsive))
        return checked


def _group_identical_pages(
    pages: Mapping[int, drive_ops.CatalogPage],
) -> Iterable[tuple[tuple[drive_ops.CatalogEntry, ...], list[int]]]:
    """Groups slots by the entries of their pages, so that identical pages are processed once."""
    slots: dict[int, list[int]] = {}
    for slot, page in pages.items():
        slots.setdefault(id(page.entries), []).append(slot)
    return [(pages[alike[0]].entries, alike) for alike in slots.values()]


def _build_shard_checks(record: Record) -> Iterable[drive_ops.ShardCheck]:
    if record.inline:
        return
    for part in record.parts:
        if part.data_id and part.size:
            layout = part.layout(record.k)
            yield drive_ops.ShardCheck(part.data_id, layout.shard_file_bytes)


def _try_decode_record(encoded: bytes) -> Record | None:
    try:
        return records.decode(encoded)
    except records.RecordError:
        return None


def _is_missing_or_corrupt(reply: drive_ops.Reply | None) -> bool:
    return isinstance(reply, drive_ops.Failed) and reply.fault in _LOST
