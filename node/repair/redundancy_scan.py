"""Counts the shards of every object in each erasure set, which shows whether repair is complete.

The catalogs of a set's drives are scanned in step, a page at a time. A key's shard count is the number of drives
that hold its newest version, with shard files of the right size. Keys that appear degraded are rechecked at the end
of their set, because most were being written, so a cluster under load can still be found healthy. Drives that did
not respond are listed, and not counted as missing shards. Only the scrub reads the data itself.

A background scan keeps a cursor, so it spans job runs, yields to clients between pages and resumes after an error.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from erasure.stripe import StripeLayout
from node.buckets.throttle import BackgroundThrottle
from node.drives.dispatcher import DriveDispatcher
from node.errors import DeadlineExceeded, HoldfastError, QuorumLost
from node.limits import REDUNDANCY_SCAN_PAGE, REPAIR_DEADLINE_S
from node.protocol import drive_ops
from node.protocol import record as records
from node.protocol.drive_ops import DriveFault
from node.protocol.record import Record, RecordKind
from node.quorum.erasure_sets import Cluster, SetView
from node.quorum.slot_requests import run_ops_on_slots

SCAN_PAGE_TIMEOUT_S = 5.0  # per page and drive
SHARD_CHECK_BATCH = 8  # shard files of one drive per message
MAX_RECHECKED_KEYS = 20_000  # per set
RECHECK_DELAY_S = 2.0  # from the start of the set's scan, so that writes in flight finish
MAX_DEGRADED_KEYS = 20_000  # degraded keys handed to repair
_LOST = frozenset({DriveFault.NOT_FOUND, DriveFault.CORRUPT})
_MAX_ATTEMPTS = 3  # attempts per drive and page


@dataclass(frozen=True, slots=True, kw_only=True)
class DegradedKey:
    """A key whose version `epoch` is stored on the slots `holders` and missing from the slots `missed`."""

    set_index: int
    key: bytes
    epoch: bytes
    holders: frozenset[int]
    missed: frozenset[int]


@dataclass(slots=True, kw_only=True)
class SetRedundancy:
    """The shard counts of one erasure set.

    `by_shards` maps a shard count to a number of objects. `unverified` counts those whose only absent shards are on
    drives that did not respond.
    """

    index: int
    n: int
    k: int
    objects: int = 0
    tombstones: int = 0
    degraded_tombstones: int = 0
    unreadable: int = 0  # objects with fewer than k shards
    by_shards: Counter[int] = field(default_factory=Counter)
    unverified: Counter[int] = field(default_factory=Counter)
    unresponsive: set[str] = field(default_factory=set)  # drives that missed a request

    @property
    def all_drives_responded(self) -> bool:
        return not self.unresponsive

    @property
    def is_healthy(self) -> bool:
        return (
            self.all_drives_responded
            and not self.degraded_tombstones
            and all(shards == self.n for shards, objects in self.by_shards.items() if objects)
        )


@dataclass(slots=True)
class RedundancyReport:
    """The result of a redundancy scan. `degraded` is a bounded list of degraded keys, for repair."""

    sets: list[SetRedundancy] = field(default_factory=list)
    degraded: list[DegradedKey] = field(default_factory=list)
    began_s: float = 0.0
    finished_s: float = 0.0

    @property
    def object_count(self) -> int:
        return sum(each.objects for each in self.sets)

    @property
    def tombstone_count(self) -> int:
        return sum(each.tombstones for each in self.sets)

    @property
    def objects_by_shard_count(self) -> Counter[int]:
        return sum((each.by_shards for each in self.sets), Counter())

    @property
    def all_drives_responded(self) -> bool:
        return all(each.all_drives_responded for each in self.sets)

    @property
    def is_healthy(self) -> bool:
        """Whether every drive was read and no shard is missing. This is the only evidence that repair is complete."""
        return all(each.is_healthy for each in self.sets)

    @property
    def degraded_keys(self) -> list[bytes]:
        return [each.key for each in self.degraded]


@dataclass(frozen=True, slots=True)
class _ScannedKey:
    """The scan result for one key."""

    key: bytes
    kind: int
    epoch: bytes
    holders: frozenset[int]
    floored: frozenset[int] = frozenset()  # slots whose floor covers this tombstone
    unresponsive: frozenset[int] = frozenset()  # slots that did not respond


@dataclass(slots=True)
class ScanProgress:
    """The cursor and partial result of a running redundancy scan."""

    report: RedundancyReport
    began: float  # monotonic
    expected: int  # upper bound on the keys, from this node's drives
    keys: int = 0
    at: int = 0  # position of the set being scanned
    after: bytes = b""
    to_recheck: list[_ScannedKey] = field(default_factory=list)
    set_began: float = 0.0
    views: tuple[SetView, ...] = ()  # the sets at the start of the scan


class RedundancyScanner:
    """Runs redundancy scans, for a waiting caller (`scan_now`) or in the background (`request_scan`, `run_once`)."""

    def __init__(
        self, cluster: Cluster, dispatcher: DriveDispatcher, throttle: BackgroundThrottle
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._drives = dispatcher
        self._throttle = throttle
        self._wanted = False
        self.progress: ScanProgress | None = None
        self.last: RedundancyReport | None = None
        self.problem = ""  # why the background scan is blocked

    # ---- running a scan --------------------------------------------------------------------------
    async def scan_now(self, *, deadline: float) -> RedundancyReport:
        """Runs a separate, complete scan now. Raises QuorumLost or DeadlineExceeded."""
        scan = self._start_scan()
        while not await self._scan_page(scan):
            if self._clock.monotonic() >= deadline:
                raise DeadlineExceeded(
                    f"the redundancy scan timed out after {scan.keys} objects; run it in the background"
                )
        self.last = scan.report
        return scan.report

    def request_scan(self) -> None:
        """Requests a background scan. One that is already running satisfies the request."""
        self._wanted = True

    @property
    def is_running(self) -> bool:
        return self._wanted or self.progress is not None

    async def run_once(self, until: float) -> RedundancyReport | None:
        """Continues the background scan up to `until`. Returns the report if the scan has just finished."""
        if self.progress is None:
            if not self._wanted:
                return None
            self.progress = self._start_scan()
        scan = self.progress
        while self._clock.monotonic() < until:
            began = self._clock.monotonic()
            try:
                ended = await self._scan_page(scan)
            except HoldfastError as error:
                self.problem = str(error)  # the next run retries this page
                raise
            self.problem = ""
            if ended:
                self.progress, self._wanted = None, False
                self.last = scan.report
                return scan.report
            await self._throttle.sleep_after_work(self._clock.monotonic() - began)
        return None

    def _start_scan(self) -> ScanProgress:
        report = RedundancyReport(began_s=self._clock.now())
        for view in self._cluster.views:
            report.sets.append(SetRedundancy(index=view.index, n=view.n, k=view.geometry.k))
        now = self._clock.monotonic()
        return ScanProgress(
            report, now, self._estimate_key_count(), set_began=now, views=self._cluster.views
        )

    def _estimate_key_count(self) -> int:
        """Returns an upper bound on the keys: the sum of the highest drive estimate in each set."""
        most: dict[int, int] = {}
        for drive in self._drives.local_drives():
            view = self._cluster.set_for_drive(drive.drive_id)
            if view is not None and drive.usage is not None:
                most[view.index] = max(most.get(view.index, 0), drive.usage.keys_estimate)
        return sum(most.values())

    # ---- one page -------------------------------------------------------------------------------
    async def _scan_page(self, scan: ScanProgress) -> bool:
        """Scans one page. Returns whether it was the last page of the last set."""
        view, report = self._cluster.latest_set_view(scan.views[scan.at]), scan.report.sets[scan.at]
        pages = await self._fetch_page_from_each_drive(view, scan.after)
        horizon = min(
            (p.entries[-1].key for p in pages.values() if p.more and p.entries), default=None
        )
        for scanned_key in await self._find_slots_holding_keys(view, pages, horizon):
            scan.keys += 1
            if (_find_missing_slots(view, scanned_key) or scanned_key.unresponsive) and len(
                scan.to_recheck
            ) < MAX_RECHECKED_KEYS:
                scan.to_recheck.append(scanned_key)
            else:
                _add_to_report(view, scan, scanned_key)
        report.unresponsive.update(_drive_names(view, set(range(view.n)) - pages.keys()))
        if horizon is not None:
            scan.after = horizon
            return False
        await self._recheck_degraded(view, scan)
        scan.at += 1
        scan.after, scan.set_began = b"", self._clock.monotonic()
        scan.report.finished_s = self._clock.now()
        return scan.at == len(scan.report.sets)

    async def _fetch_page_from_each_drive(
        self, view: SetView, after: bytes
    ) -> dict[int, drive_ops.CatalogPage]:
        """Returns a page from each drive, retrying late ones. Raises QuorumLost.

        One drive sends its page and the others compare digests, as in node.buckets.quorum_listing.
        """
        op = drive_ops.ListEntries(after, REDUNDANCY_SCAN_PAGE)
        able = self._cluster.online_slots(view) - self._cluster.rebuilding_slots(view)
        near = [s for m in self._cluster.members_by_preference(view) for s in m.slots if s in able][
            :1
        ]
        pages = await self._send_page_request(view, near, op)
        first = next(iter(pages.values()), None)
        if first is not None:
            limit = len(first.entries) if first.more else REDUNDANCY_SCAN_PAGE
            op = drive_ops.ListEntries(after, limit, known=drive_ops.catalog_page_digest(first))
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
        self, view: SetView, slots: Iterable[int], op: drive_ops.ListEntries
    ) -> dict[int, drive_ops.CatalogPage]:
        ops = dict.fromkeys(slots, (op,))
        deadline = self._clock.monotonic() + SCAN_PAGE_TIMEOUT_S
        found = await run_ops_on_slots(self._cluster, view, ops, deadline=deadline)
        return {s: a[0] for s, a in found.items() if isinstance(a[0], drive_ops.CatalogPage)}

    async def _find_slots_holding_keys(
        self, view: SetView, pages: Mapping[int, drive_ops.CatalogPage], horizon: bytes | None
    ) -> list[_ScannedKey]:
        """Returns each key up to `horizon` with the slots that hold its newest version and all of its files."""
        held: dict[bytes, dict[int, drive_ops.CatalogEntry]] = {}
        for listed, slots in _group_identical_pages(pages):
            for entry in listed:
                if horizon is None or entry.key <= horizon:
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
        found = []
        for key, (epoch, kind) in epochs.items():
            holders = frozenset(
                slot
                for slot, entry in held[key].items()
                if epoch and entry.newest == epoch and (slot, key) not in lost | late
            )
            unresponsive = unread | frozenset(slot for slot, other in late if other == key)
            floored = frozenset[int]()
            if kind == RecordKind.TOMBSTONE:
                floored = frozenset(slot for slot, page in pages.items() if epoch <= page.floor)
            found.append(_ScannedKey(key, kind, epoch, holders, floored, unresponsive))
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
            answers = await run_ops_on_slots(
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

    # ---- rechecking ------------------------------------------------------------------------------
    async def _recheck_degraded(self, view: SetView, scan: ScanProgress) -> None:
        suspects, scan.to_recheck = scan.to_recheck, []
        wait_s = scan.set_began + RECHECK_DELAY_S - self._clock.monotonic()
        if suspects and wait_s > 0:
            await self._clock.sleep(wait_s)
        for begin in range(0, len(suspects), REDUNDANCY_SCAN_PAGE):
            for scanned_key in await self._reread_keys(
                view, suspects[begin : begin + REDUNDANCY_SCAN_PAGE]
            ):
                _add_to_report(view, scan, scanned_key)

    async def _reread_keys(self, view: SetView, suspects: list[_ScannedKey]) -> list[_ScannedKey]:
        reads = [drive_ops.Read(scanned_key.key) for scanned_key in suspects]
        ops = dict.fromkeys(range(view.n), reads)
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        answers = await run_ops_on_slots(self._cluster, view, ops, deadline=deadline)
        found: list[_ScannedKey] = []
        files: dict[int, list[tuple[bytes, drive_ops.ShardCheck]]] = {}
        for at, scanned_key in enumerate(suspects):
            replies = {slot: given[at] for slot, given in answers.items()}
            states = {slot: r for slot, r in replies.items() if isinstance(r, drive_ops.KeyState)}
            corrupt = {slot for slot, reply in replies.items() if _is_missing_or_corrupt(reply)}
            newest = {slot: s.entries[-1] for slot, s in states.items() if s.entries}
            epoch = max((entry.epoch for entry in newest.values()), default=b"")
            encoded = next((e.record for e in newest.values() if e.epoch == epoch), b"")
            record = _try_decode_record(encoded)
            if record is None:
                if len(states) < view.read_quorum or newest or not scanned_key.holders:
                    found.append(scanned_key)  # corrupt, or its state is unknown
                continue  # otherwise it was deleted and collected meanwhile
            holders = frozenset(s for s, e in newest.items() if e.epoch == epoch and not e.bare)
            floored = frozenset(slot for slot, s in states.items() if epoch <= s.floor)
            unresponsive = frozenset(range(view.n)) - states.keys() - corrupt
            found.append(
                _ScannedKey(scanned_key.key, record.kind, epoch, holders, floored, unresponsive)
            )
            for slot in holders:
                checks = ((scanned_key.key, check) for check in _build_shard_checks(record))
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
            layout = StripeLayout(part.size, record.k, part.stripe_bytes)
            yield drive_ops.ShardCheck(part.data_id, layout.shard_file_bytes)


def _try_decode_record(encoded: bytes) -> Record | None:
    try:
        return records.decode(encoded)
    except records.RecordError:
        return None


def _is_missing_or_corrupt(reply: drive_ops.Reply | None) -> bool:
    return isinstance(reply, drive_ops.Failed) and reply.fault in _LOST


def _drive_names(view: SetView, slots: Iterable[int]) -> list[str]:
    return [f"{view.slots[slot].node}{view.slots[slot].path}" for slot in slots]


def _find_missing_slots(view: SetView, scanned_key: _ScannedKey) -> frozenset[int]:
    """Returns the slots known to be missing the version. A collected tombstone is not missing."""
    there = scanned_key.holders | scanned_key.unresponsive
    if scanned_key.kind == RecordKind.TOMBSTONE:
        there |= scanned_key.floored
    return frozenset(range(view.n)) - there


def _add_to_report(view: SetView, scan: ScanProgress, scanned_key: _ScannedKey) -> None:
    report = scan.report.sets[scan.at]
    missed = _find_missing_slots(view, scanned_key)
    report.unresponsive.update(_drive_names(view, scanned_key.unresponsive))
    if scanned_key.kind == RecordKind.TOMBSTONE:
        report.tombstones += 1
        report.degraded_tombstones += bool(missed)
    else:
        report.objects += 1
        report.by_shards[len(scanned_key.holders)] += 1
        report.unverified[len(scanned_key.holders)] += bool(scanned_key.unresponsive) and not missed
        bucket = scanned_key.key.partition(b"\0")[0].decode(errors="replace")
        report.unreadable += view.n - len(missed) < view.geometry_for(bucket).k
    if missed and len(scan.report.degraded) < MAX_DEGRADED_KEYS:
        key, epoch, holders = scanned_key.key, scanned_key.epoch, scanned_key.holders
        scan.report.degraded.append(
            DegradedKey(set_index=view.index, key=key, epoch=epoch, holders=holders, missed=missed)
        )
