"""Coordinates redundancy scans, which count the shards of every object in some or all erasure sets.

A background scan is the job "scan": this node divides each set into ranges, which any node scans
(node.services.repair.scan.ranges). The cursor and the counts up to it are stored on this node's drives, so the scan
resumes after an error or a power-off. So are the drive replacements that finished scans have verified.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from dataclasses import replace

import msgspec

from node.base.errors import DeadlineExceeded, HoldfastError
from node.base.limits import REDUNDANCY_SCAN_PAGE
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum.cluster import Cluster, SetView
from node.services.jobs.job import JobHandle
from node.services.jobs.key_ranges import find_range_end
from node.services.repair.scan import ranges as scan_ranges
from node.services.repair.scan.ranges import RangeCounts, RangeScanner, ScanRange
from node.services.repair.scan.report import RedundancyReport, SetRedundancy
from node.services.repair.work_assignment import ask_local_slots, list_serving_slots

RANGE_KEYS = 4 * REDUNDANCY_SCAN_PAGE

_Cursor = tuple[int, bytes]  # the index of a set, and the last key before the range


class ScanProgress(msgspec.Struct):
    """A running background scan. `report` has the counts of the ranges before `cursor`."""

    report: RedundancyReport
    cursor: _Cursor
    is_full: bool  # it covers all sets
    expected: int  # upper bound on the keys
    keys: int = 0  # including those of finished ranges after the cursor
    began: float = 0.0  # monotonic
    replacements: dict[int, int] = {}  # SetView.number of the sets that were complete at its start


class _Checkpoint(msgspec.Struct, frozen=True):
    """What a node stores on each drive. The highest `number` is current."""

    number: int
    scan: ScanProgress | None = None
    elapsed_s: float = 0.0
    verified_replacements: dict[int, int] = {}


_decode_checkpoint = msgspec.msgpack.Decoder(
    _Checkpoint, dec_hook=scan_ranges.decode_counter
).decode


class RedundancyScanner:
    """Runs redundancy scans, for a waiting caller (`scan_now`) or in the background (`request_scan`, `run_once`)."""

    def __init__(self, cluster: Cluster, dispatcher: DriveDispatcher, job: JobHandle) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._drives = dispatcher
        self._job = job
        self._ranges = RangeScanner(cluster, job)
        self._wanted: set[int] = set()
        self._checkpoint_number: int | None = None  # until the drives have been read
        self._finished_ranges: list[RangeCounts] = []  # after the cursor
        self._verified_replacements: dict[int, int] = {}  # SetView.number by index
        self.progress: ScanProgress | None = None
        self.results: dict[int, SetRedundancy] = {}  # the latest of each set that was scanned
        self._last_full: tuple[float, float] | None = None  # when it began and finished
        self.problem = ""  # why the background scan is blocked

    @property
    def last(self) -> RedundancyReport | None:
        """The result of the last scan of all sets, updated with later scans of single sets and keys."""
        if self._last_full is None or self.results.keys() != {v.index for v in self._cluster.views}:
            return None  # objects have moved to other sets since
        return RedundancyReport(list(self.results.values()), *self._last_full)

    @property
    def is_running(self) -> bool:
        return bool(self._wanted) or self.progress is not None

    def is_set_complete(self, view: SetView) -> bool:
        """Returns whether all drives of the set are online and rebuilt."""
        cluster = self._cluster
        return len(cluster.online_slots(view)) == view.n and not cluster.rebuilding_slots(view)

    def has_unverified_replacement(self, view: SetView) -> bool:
        """Returns whether this node has yet to scan the set after the rebuild of its last replaced drive."""
        return view.number != self._verified_replacements.get(view.index, 0)

    def estimate_key_count(self, sets: Collection[int]) -> int:
        """Returns an upper bound on the keys of `sets`. Those without a local drive count as the largest with one."""
        most: dict[int, int] = {}
        for local in self._drives.local_slots():
            view = self._cluster.set_for_slot(local.slot_id)
            if view is not None and local.usage is not None:
                most[view.index] = max(most.get(view.index, 0), local.usage.keys_estimate)
        return sum(most.get(index, max(most.values(), default=0)) for index in sets)

    # ---- scans for a waiting caller --------------------------------------------------------------
    async def scan_now(self, *, deadline: float) -> RedundancyReport:
        """Runs a separate, complete scan in this process. Raises QuorumLost or DeadlineExceeded."""
        report = RedundancyReport(began_s=self._clock.now())
        for view in self._cluster.views:
            found = await self._ranges.scan_range(
                view,
                ScanRange(view.index, b"", None),
                contextlib.nullcontext,
                lambda: self._clock.monotonic() < deadline,
            )
            report.sets.append(found.counts)
            if found.last_key is not None:
                raise DeadlineExceeded(
                    f"the redundancy scan timed out after {report.object_count} objects; "
                    "run it in the background"
                )
        self._publish_report(report, is_full=True)
        return report

    async def recheck_degraded_keys(self, view: SetView) -> SetRedundancy:
        """Updates a set's result by counting only its degraded keys again. Raises QuorumLost."""
        await self._ranges.recheck_degraded_keys(view, counts := self.results[view.index])
        return counts

    def _publish_report(self, report: RedundancyReport, *, is_full: bool) -> None:
        report.finished_s = self._clock.now()
        if is_full:
            self.results, self._last_full = {}, (report.began_s, report.finished_s)
        self.results.update((each.index, each) for each in report.sets)

    # ---- background scans ------------------------------------------------------------------------
    def request_scan(self, sets: Collection[int] | None = None) -> None:
        """Requests a background scan of `sets`, by default all. A running one that covers them is enough."""
        self._wanted.update((view.index for view in self._cluster.views) if sets is None else sets)

    async def run_once(self, until: float) -> RedundancyReport | None:
        """Continues the background scan up to `until`. Returns its report if it has just finished."""
        await self.load_checkpoint()
        await self._start_wanted_scan()
        scan = self.progress
        if scan is None:
            return None
        self._finished_ranges = []
        scan.keys = sum(each.key_count for each in scan.report.sets)
        tracked = self._job.track(total=scan.expected, done=scan.keys)
        tracked.done = scan.keys
        try:
            is_finished = await self._job.run_ranges(self, scan.cursor, until=until)
        except HoldfastError as error:
            self.problem = tracked.blocked = str(error)  # the next run resumes at the cursor
            raise
        tracked.blocked = ""
        self.problem = "the job is paused" if self._job.paused and not is_finished else ""
        if not is_finished:
            return None
        self._add_finished_ranges(None)
        in_use = {view.index for view in self._cluster.views}
        scan.report.sets = [each for each in scan.report.sets if each.index in in_use]
        for each in scan.report.sets:
            if each.all_drives_responded and each.index in scan.replacements:
                self._verified_replacements[each.index] = scan.replacements[each.index]
        for index in (
            self._verified_replacements.keys() - self._cluster.topology.sets_by_index.keys()
        ):
            del self._verified_replacements[index]
        self._drop_covered_request(scan)
        self._publish_report(scan.report, is_full=scan.is_full)
        self.progress = None
        tracked.finish()
        await self._save_checkpoint()
        return scan.report

    async def _start_wanted_scan(self) -> None:
        if self.progress is not None:
            self._drop_covered_request(self.progress)
        if not self._wanted:
            return
        if self.progress is not None:
            self._wanted.update(each.index for each in self.progress.report.sets)
        views = [view for view in self._cluster.views if view.index in self._wanted]
        if views:
            sets = sorted(map(SetRedundancy.for_set, views), key=lambda each: each.index)
            self.progress = ScanProgress(
                RedundancyReport(sets, self._clock.now()),
                cursor=(sets[0].index, b""),
                is_full=len(views) == len(self._cluster.views),
                expected=self.estimate_key_count(self._wanted),
                began=self._clock.monotonic(),
                replacements={v.index: v.number for v in views if self.is_set_complete(v)},
            )
        self._wanted.clear()
        await self._save_checkpoint()

    def _drop_covered_request(self, scan: ScanProgress) -> None:
        if self._wanted <= {each.index for each in scan.report.sets}:
            self._wanted.clear()

    # ---- the source of ranges (node.services.jobs.ranges.RangeSource) ----
    async def plan_range(self, cursor: _Cursor) -> tuple[bytes, _Cursor | None]:
        assert self.progress is not None
        index, after = cursor
        views = {view.index: view for view in self._cluster.views}
        later = [each.index for each in self.progress.report.sets if each.index > index]
        end = None
        if index in views:
            async with self._job.step():
                end = await find_range_end(self._cluster, views[index], after, keys=RANGE_KEYS)
        request = msgspec.msgpack.encode(ScanRange(index, after, end))
        if end is not None:
            return request, (index, end)
        return request, (later[0], b"") if later else None

    async def record_result(self, request: bytes, result: bytes) -> bytes | None:
        assert self.progress is not None
        if not result:
            return None
        found = scan_ranges.decode_counts(result)
        self._finished_ranges.append(found)
        self.progress.keys += found.counts.key_count
        self._job.track().add(found.counts.key_count)
        if found.last_key is None:
            return None
        asked = scan_ranges.decode_range(request)
        return msgspec.msgpack.encode(ScanRange(asked.set_index, found.last_key, asked.end))

    async def save_cursor(self, cursor: _Cursor) -> None:
        assert self.progress is not None
        self._add_finished_ranges(cursor)
        self.progress.cursor = cursor
        await self._save_checkpoint()

    def _add_finished_ranges(self, cursor: _Cursor | None) -> None:
        """Adds the ranges before `cursor` to the report. Later ones would count twice if the scan resumed there."""
        assert self.progress is not None
        sets = {each.index: each for each in self.progress.report.sets}
        ranges, self._finished_ranges = self._finished_ranges, []
        for found in ranges:
            if cursor is None or (found.counts.index, found.after) < cursor:
                sets[found.counts.index].add_range(found.counts)
            else:
                self._finished_ranges.append(found)

    # ---- checkpoints -----------------------------------------------------------------------------
    async def _save_checkpoint(self) -> None:
        """Stores the scan without its lists of degraded keys, whose repair is already queued."""
        self._checkpoint_number = number = (self._checkpoint_number or 0) + 1
        stored, elapsed_s = None, 0.0
        if (scan := self.progress) is not None:
            sets = [replace(each, degraded=[]) for each in scan.report.sets]
            stored = msgspec.structs.replace(scan, report=replace(scan.report, sets=sets))
            elapsed_s = self._clock.monotonic() - scan.began
        checkpoint = _Checkpoint(number, stored, elapsed_s, self._verified_replacements)
        op = drive_ops.ScanCheckpoint(msgspec.msgpack.encode(checkpoint))
        slots = list_serving_slots(self._cluster, self._drives)
        one_per_drive = {local.drive_id: (view, local) for view, local in slots}
        await ask_local_slots(self._cluster, self._drives, op, one_per_drive.values())

    async def load_checkpoint(self) -> None:
        """Restores an interrupted scan. It does nothing once a drive has been read."""
        if self._checkpoint_number is not None:
            return
        replies = await ask_local_slots(self._cluster, self._drives, drive_ops.ScanCheckpoint())
        found: list[_Checkpoint] = []
        for _, _, reply in replies:
            if isinstance(reply, drive_ops.FileContents):
                try:
                    found.append(_decode_checkpoint(reply.data))
                except msgspec.MsgspecError:
                    found.append(_Checkpoint(0))  # it has none, or one from a later release
        if not found:
            return
        newest = max(found, key=lambda checkpoint: checkpoint.number)
        self._checkpoint_number = newest.number
        self._verified_replacements = newest.verified_replacements
        if newest.scan is not None:
            self.progress = newest.scan
            self.progress.began = self._clock.monotonic() - newest.elapsed_s
