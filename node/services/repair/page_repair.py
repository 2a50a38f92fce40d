"""Repairs a page of small objects with one read per source drive and one synced batch per target drive.

Only plain keys are repaired here: every source holds the same committed version, nothing else, and no newer promise.
The sources are at least a read quorum, so node.base.protocol.read_rules would select that version, and its epoch is the
highest of every source (tests/model/commit_model.py, operation "page"). All other keys are left to the caller.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

import msgspec

from erasure import frame
from erasure.codec import get_codec
from node.base.limits import REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.drive_ops import DriveFault, RepairPage
from node.base.protocol.record import RecordKind
from node.base.protocol.register import RepairOutcome
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives, run_ops_on_slots

PAGE_KEYS = 256
PAGE_READ_TIMEOUT_S = 10.0  # for all attempts; after this, the keys are repaired without pages

_DECODED_KEYS = 64  # between yields to the event loop, in which client requests wait
_OBJECT = int(RecordKind.OBJECT)  # enum lookups are slow
_BELOW_FLOOR = int(RepairOutcome.BELOW_FLOOR)


@dataclass(slots=True)
class PageResult:
    """The outcome of one page, which covers the keys up to `last_key`, or all requested ones if that is None."""

    keys: list[bytes]  # all that a source holds or has promised, in order
    last_key: bytes | None
    floor: bytes  # the highest floor of the sources
    refusals: dict[bytes, frozenset[int]] = field(default_factory=dict)  # by each key that was sent
    sizes: dict[bytes, int] = field(default_factory=dict)  # object sizes of the keys that were sent
    with_shard_files: set[bytes] = field(default_factory=set)


class _PlainVersion(msgspec.Struct, gc=False):
    key: bytes
    encoded: bytes
    record: records.Record
    frames: Sequence[drive_ops.Shard]  # from the sources that sent shards, in their order
    rebuilt: dict[int, bytes] = {}  # framed shards by target slot


class PageRepairer:
    """Copies plain keys to the drives that are missing them, a page at a time."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._pages_read = 0

    async def repair_page(
        self,
        view: SetView,
        selection: drive_ops.ReadRepairPage,
        targets: Collection[int],
        adopted: Collection[int] | None,
    ) -> PageResult | None:
        """Repairs the first page of `selection` on `targets`. For `adopted`, see KeyRepairer.repair.

        Returns None, and changes nothing, if too few sources respond.
        """
        if not targets:
            return None
        pages = await self._read_sources(view, selection, targets, adopted)
        if pages is None:
            return None
        last_key = min((page.keys[-1] for page in pages.values() if page.more), default=None)
        keys = sorted(set().union(*(page.keys for page in pages.values())))
        result = PageResult(
            keys if last_key is None else [key for key in keys if key <= last_key],
            last_key,
            max(page.floor for page in pages.values()),
        )
        versions = _select_plain_versions(view, list(pages.values()), result)
        shard_slots = list(pages)[: view.geometry.k]
        versions = await _reconstruct_shards(view, versions, shard_slots, list(targets))
        if versions:
            await self._store_versions(view, versions, targets, adopted is not None, result)
        return result

    async def _read_sources(
        self,
        view: SetView,
        selection: drive_ops.ReadRepairPage,
        targets: Collection[int],
        adopted: Collection[int] | None,
    ) -> dict[int, RepairPage] | None:
        """Returns the pages of enough sources by slot. The first has the records, and the first k the shards."""
        needed = max(view.read_quorum, view.geometry.k)
        intact = set(view.occupied) - self._cluster.rebuilding_slots(view) - set(targets)
        if adopted is not None:
            needed = max(needed, min(rebuild_quorum_size(view), len(intact)))
            intact.intersection_update(adopted)
        spare = self._order_sources(view, intact)
        ops = [
            (msgspec.structs.replace(selection, records=at == 0, shards=at < view.geometry.k),)
            for at in range(needed)
        ]
        found: dict[int, tuple[int, RepairPage]] = {}  # by position in `ops`
        deadline = self._clock.monotonic() + PAGE_READ_TIMEOUT_S
        while vacant := [at for at in range(needed) if at not in found]:
            if len(spare) < len(vacant):
                return None
            asked = {spare.pop(0): at for at in vacant}
            wanted = {slot: ops[at] for slot, at in asked.items()}
            responses = await run_ops_on_slots(self._cluster, view, wanted, deadline=deadline)
            for slot, (reply,) in responses.items():
                if isinstance(reply, RepairPage):
                    found[asked[slot]] = slot, reply
        return dict(found[at] for at in range(needed))

    def _order_sources(self, view: SetView, slots: set[int]) -> list[int]:
        """Returns the online `slots` by preference. Equally near drives take turns, so that all share the reads."""
        cluster = self._cluster
        self._pages_read += 1
        avoided, is_far = cluster.slots_avoided_for_reads(view), cluster.topology.is_at_other_site
        return sorted(
            slots & cluster.online_slots(view),
            key=lambda slot: (
                slot in avoided,
                view.node_of[slot] != cluster.me,
                is_far(view.node_of[slot]),
                (slot + self._pages_read * view.drives_per_node) % view.n,
            ),
        )

    async def _store_versions(
        self,
        view: SetView,
        versions: Sequence[_PlainVersion],
        targets: Collection[int],
        refill: bool,
        result: PageResult,
    ) -> None:
        """Sends the versions to the targets, whose node passes them to each drive as one batch."""
        wanted = {
            slot: [
                drive_ops.Repair(
                    v.key,
                    v.encoded,
                    v.rebuilt.get(slot, b""),
                    v.record.epoch if refill else b"",
                    refill,
                )
                for v in versions
            ]
            for slot in targets
        }
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        responses = await run_ops_awaiting_slow_drives(
            self._cluster, view, wanted, deadline=deadline
        )
        silent = frozenset(targets).difference(responses)
        refusals = dict.fromkeys((version.key for version in versions), silent)
        # A corrupt row needs more promises, and a floor needs the target's state.
        unresolved = set()
        for slot, replies in responses.items():
            for version, reply in zip(versions, replies, strict=True):
                if isinstance(reply, drive_ops.RepairDone):
                    if reply.verdict == _BELOW_FLOOR:
                        unresolved.add(version.key)
                elif isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.CORRUPT:
                    unresolved.add(version.key)
                else:
                    refusals[version.key] |= {slot}
        result.refusals = {key: slots for key, slots in refusals.items() if key not in unresolved}
        result.sizes = {version.key: version.record.size for version in versions}


def rebuild_quorum_size(view: SetView) -> int:
    """Returns how many other drives must respond to cover a lost drive's promises: W, or all if there are fewer."""
    return min(max(view.geometry.write_quorum, view.system_geometry.write_quorum), view.n - 1)


def find_agreed_keys(pages: Sequence[RepairPage]) -> set[bytes]:
    """Returns the keys that are plain, with the same epoch, on every source."""
    first = pages[0]
    agreed = set(zip(first.keys, first.epochs, strict=True))
    for page in pages[1:]:
        if page.epochs != first.epochs or page.keys != first.keys:
            agreed.intersection_update(zip(page.keys, page.epochs, strict=True))
    return {key for key, epoch in agreed if epoch}


def _select_plain_versions(
    view: SetView, pages: Sequence[RepairPage], result: PageResult
) -> list[_PlainVersion]:
    """Returns the plain versions without shard files, and notes those with shard files in `result`."""
    first, agreed = pages[0], find_agreed_keys(pages)
    columns = [_align_shards(page, first.keys) for page in pages[: view.geometry.k]]
    versions = []
    for key, encoded, *frames in zip(first.keys, first.records, *columns, strict=True):
        if key not in agreed:
            continue
        if not encoded:
            result.with_shard_files.add(key)
            continue
        try:
            record = records.decode(encoded)
        except records.RecordError:
            continue
        if record.epoch < view.horizon:  # otherwise the lookup reports the newer placement
            versions.append(_PlainVersion(key, encoded, record, frames))
    return versions


def _align_shards(page: RepairPage, keys: tuple[bytes, ...]) -> Sequence[drive_ops.Shard]:
    """Returns the page's shard for each of `keys`, or no bytes."""
    if page.keys == keys:
        return page.shards
    by_key = dict(zip(page.keys, page.shards, strict=True))
    return [by_key.get(key, b"") for key in keys]


async def _reconstruct_shards(
    view: SetView, versions: Sequence[_PlainVersion], sources: Sequence[int], targets: Sequence[int]
) -> list[_PlainVersion]:
    """Returns the versions that need no shards, and those whose shards for `targets` were reconstructed."""
    ready = []
    alike: dict[tuple[int, int], list[_PlainVersion]] = {}
    for version in versions:
        record = version.record
        if record.kind != _OBJECT or not record.size:
            ready.append(version)
        elif record.inline and record.n == view.n and record.k <= len(sources):
            alike.setdefault((record.k, record.rotation), []).append(version)
    for (k, rotation), some in alike.items():
        present = [view.shard_at(slot, rotation) for slot in sources[:k]]
        wanted = {slot: view.shard_at(slot, rotation) for slot in targets}
        for at in range(0, len(some), _DECODED_KEYS):
            await asyncio.sleep(0)
            ready += _reconstruct_together(some[at : at + _DECODED_KEYS], present, wanted, view.n)
    return ready


def _reconstruct_together(
    versions: Sequence[_PlainVersion], present: Sequence[int], wanted: Mapping[int, int], n: int
) -> list[_PlainVersion]:
    """Decodes versions that share a code and a rotation in one call, and returns those whose sources are intact.

    The code works on each byte position separately, so their shards can be concatenated.
    """
    k = len(present)
    intact, payloads = [], []
    for version in versions:
        frames = dict(zip(present, version.frames, strict=False))
        good = frame.verify_frames(frames, data_id=version.record.parts[0].data_id, block=0)
        if len(good) == k and set(map(len, good.values())) == {-(-version.record.size // k)}:
            intact.append(version)
            payloads.append(good.values())
    if not intact:
        return []
    rows = dict(zip(present, map(b"".join, zip(*payloads, strict=True)), strict=True))
    outputs = [memoryview(bytearray(len(rows[present[0]]))) for _ in wanted]
    get_codec(k, n).reconstruct(rows, list(wanted.values()), outputs)
    for (slot, shard), output in zip(wanted.items(), outputs, strict=True):
        end = 0
        for version in intact:
            begin, end = end, end - (-version.record.size // k)
            data_id = version.record.parts[0].data_id
            version.rebuilt[slot] = frame.encode_inline(
                output[begin:end], data_id=data_id, shard=shard
            )
    return intact
