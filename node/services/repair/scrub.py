"""Scrubs drives: periodically reads and verifies everything that they store, at a limited rate.

Each node scrubs its own drives concurrently: the catalog row by row (the drive verifies rows and inline shards),
and the rows' shard files block by block. A pass starts SCRUB_EVERY_S after the last one ended or the drive was
added. The cursor is saved on the drive, so a restart repeats only a few seconds of work. Faults are queued for
repair on the drives of the set. Nothing is deleted here: repair quarantines a corrupt file when it installs the
rebuilt one. A pass reads at most SCRUB_BYTES_PER_S and SCRUB_KEYS_PER_S per drive unless an operator requested it.
At these rates, a drive of 16 TB with 200 million keys takes about eight days.

Each slot has its own cursor. A pass starts on all slots of a drive together, and reads one after the other.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import dataclass

import msgspec

from node.base.errors import DriveFailed, HoldfastError
from node.base.limits import MIB, REPAIR_DEADLINE_S, SCRUB_EVERY_S
from node.base.model.operation_pairs import Operation, State, find_obstacle
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault, ScrubState
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import LocalDriveStatus
from node.cluster.quorum.cluster import Cluster
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.integrity import IntegrityMetrics
from node.services.jobs.job import JobHandle
from node.services.jobs.progress import Progress
from node.services.repair.drive_steps import DriveSteps
from node.services.repair.work_assignment import list_serving_slots

SCRUB_BYTES_PER_S = 32 * MIB  # per drive; the scheduler allows less while clients are busy
SCRUB_CHUNK_BYTES = 4 * MIB  # verified in one operation
SCRUB_PAGE_KEYS = 100
SCRUB_KEYS_PER_S = 2000
SCRUB_MARK_S = 5.0  # interval between saves of the cursor
SCRUB_RUN_S = 30.0

_replace_fields = msgspec.structs.replace


@dataclass(slots=True)
class _ScrubPass:
    """The state of one slot's scrub during a job run. It keeps no SetView, which would delay a layout change."""

    drive: LocalDriveStatus
    drive_name: str
    slot: int
    stride: int
    state: ScrubState
    until: float
    marked_at: float


class Scrubber:
    """Scrubs this node's drives."""

    def __init__(
        self,
        cluster: Cluster,
        dispatcher: DriveDispatcher,
        job: JobHandle,
        observer: IntegrityMetrics,
        log: Log,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._drives = dispatcher
        self._job = job
        self._steps = DriveSteps(job)
        self._observer = observer
        self._log = log
        self.states: dict[bytes, ScrubState] = {}  # by slot id; newer than the drive checks
        self._passes: dict[bytes, list[_ScrubPass]] = {}  # of the latest run, by drive id
        self._requested: set[bytes] = set()  # drives for which an operator requested a new pass
        self._unthrottled: set[bytes] = set()  # drives on which that pass is running
        # By slot id: the file and block at which the last run stopped.
        self._resume_at: dict[bytes, tuple[bytes, int]] = {}

    def request_scrub(self) -> None:
        self._requested = {
            drive.drive_id for drive in self._drives.local_drives() if drive.drive_id
        }

    def is_about_to_start(self, drive_id: bytes) -> bool:
        """Returns whether a requested pass is waiting. Until it has run, a new date does not mean that it has ended."""
        return drive_id in self._requested and drive_id in self._passes

    def get_drive_state(self, drive_id: bytes) -> ScrubState | None:
        """Returns the totals of a drive's slots, or None if the latest run has skipped the drive."""
        slots = self._passes.get(drive_id)
        return _combine_states(slots) if slots else None

    def _update_slots(self) -> None:
        now = self._clock.monotonic()
        # An absent slot is forgotten, because it may return with a different saved cursor.
        known, self.states, self._passes = self.states, {}, {}
        for view, local in list_serving_slots(self._cluster, self._drives):
            if local.usage is not None and not local.usage.rebuilding:
                state = self.states[local.slot_id] = known.get(local.slot_id, local.usage.scrub)
                slot = view.slot_ids.index(local.slot_id)
                name = f"{self._cluster.me}{local.path}"
                scrub = _ScrubPass(local, name, slot, view.stride, state, now + SCRUB_RUN_S, now)
                self._passes.setdefault(local.drive_id, []).append(scrub)
        self._resume_at = {each: at for each, at in self._resume_at.items() if each in self.states}

    async def run_once(self) -> None:
        """Continues every pass that is due or in progress, for at most SCRUB_RUN_S."""
        self._update_slots()
        drives = self._passes.values()
        self._job.untrack_all(keep=[s.drive.path for d in drives for s in d if s.state.started_s])
        self._report_rebuilding_drives()
        for error in await asyncio.gather(*map(self._scrub_drive, drives), return_exceptions=True):
            if error is not None:
                raise error

    def _report_rebuilding_drives(self) -> None:
        """Shows why a requested pass does not begin."""
        obstacle = find_obstacle(Operation.SCRUB, State.REBUILD)
        waiting = self._requested - self._passes.keys()
        for _, local in list_serving_slots(self._cluster, self._drives):
            if obstacle and local.drive_id in waiting and local.usage and local.usage.rebuilding:
                self._job.track(local.path).blocked = str(obstacle)

    async def _scrub_drive(self, slots: list[_ScrubPass]) -> None:
        first = slots[0]
        with self._report_interruption(first):
            await self._date_new_slots(slots)
            await self._start_due_passes(slots)
        self._observer.set_last_scrub_time(first.drive.path, _combine_states(slots).finished_s)
        running = [scrub for scrub in slots if scrub.state.started_s]
        for scrub in running:
            with self._report_interruption(scrub):
                await self._continue_pass(scrub)
            if self._has_run_ended(scrub):
                break
        if (total := _combine_states(slots)).started_s:
            return
        self._unthrottled.discard(first.drive.drive_id)
        if running:
            self._track(first).finish()
            self._observer.set_last_scrub_time(first.drive.path, total.finished_s)
            self._log.info(
                "scrub finished", drive=first.drive_name, keys=total.keys, faults=total.faults
            )

    @contextlib.contextmanager
    def _report_interruption(self, scrub: _ScrubPass) -> Iterator[None]:
        """Lets the other slots continue. This one resumes at its cursor in the next run, unless it was dropped."""
        try:
            yield
        except HoldfastError as error:
            if self._cluster.set_for_slot(scrub.drive.slot_id) is not None:
                self._track(scrub).blocked = str(error)
                self._log.warning("scrub interrupted", drive=scrub.drive_name, error=str(error))

    async def _date_new_slots(self, slots: list[_ScrubPass]) -> None:
        """A new drive counts as verified now. A new slot takes its drive's date, because it links old shard files."""
        finished_s = _combine_states(slots).finished_s or self._clock.now()
        for scrub in slots:
            if not scrub.state.finished_s:
                await self._save_state(scrub, _replace_fields(scrub.state, finished_s=finished_s))

    async def _start_due_passes(self, slots: list[_ScrubPass]) -> None:
        now, drive_id = self._clock.now(), slots[0].drive.drive_id
        idle = [scrub for scrub in slots if not scrub.state.started_s]
        # A clock that was set back must not postpone the next pass indefinitely.
        due = [scrub for scrub in idle if not 0 <= now - scrub.state.finished_s < SCRUB_EVERY_S]
        if is_requested := drive_id in self._requested:
            self._unthrottled.add(drive_id)
        if is_requested or (due and len(idle) == len(slots)):
            due = slots
            self._track(slots[0]).finish()  # a pass that this one replaces
            self._log.info("scrub started", drive=slots[0].drive_name)
        for scrub in due:
            self._resume_at.pop(scrub.drive.slot_id, None)
            fresh = ScrubState(started_s=now, finished_s=scrub.state.finished_s)
            await self._save_state(scrub, fresh)
        if is_requested:
            self._requested.discard(drive_id)

    async def _save_state(self, scrub: _ScrubPass, state: ScrubState) -> None:
        scrub.state = self.states[scrub.drive.slot_id] = state
        scrub.marked_at = self._clock.monotonic()
        await self._drives.request_decoded_reply(
            scrub.drive.slot_id,
            drive_ops.SaveScrubState(state),
            deadline=scrub.marked_at + REPAIR_DEADLINE_S,
        )

    def _track(self, scrub: _ScrubPass) -> Progress:
        slots = self._passes[scrub.drive.drive_id]
        return self._job.track(
            scrub.drive.path,
            total=sum(each.drive.usage.keys_estimate for each in slots if each.drive.usage),
            done=sum(each.state.keys for each in slots),
        )

    def _has_run_ended(self, scrub: _ScrubPass) -> bool:
        return self._clock.monotonic() >= scrub.until or self._job.paused

    async def _continue_pass(self, scrub: _ScrubPass) -> None:
        progress = self._track(scrub)
        while not self._has_run_ended(scrub):
            op = drive_ops.Scrub(
                scrub.state.after,
                scrub.slot,
                scrub.stride,
                SCRUB_PAGE_KEYS,
                SCRUB_CHUNK_BYTES // 4,
            )
            began = self._clock.monotonic()
            page = await self._run_drive_op(scrub, op)
            assert isinstance(page, drive_ops.ScrubPage)
            progress.blocked = ""
            await self._limit_rate(scrub, page.size_bytes, began, page.keys)
            done = await self._verify_files(scrub, page)
            if done is None:
                break
            state_faults, read = done
            progress.add(page.keys + page.shards)
            state = _replace_fields(
                scrub.state,
                after=page.next_after,
                keys=scrub.state.keys + page.keys,
                size_bytes=scrub.state.size_bytes + page.size_bytes + read,
                faults=scrub.state.faults + state_faults,
            )
            if not page.next_after:
                ended = _replace_fields(state, started_s=0.0, finished_s=self._clock.now())
                await self._save_state(scrub, ended)
                return
            scrub.state = self.states[scrub.drive.slot_id] = state
            if self._clock.monotonic() > scrub.marked_at + SCRUB_MARK_S:
                await self._save_state(scrub, state)
        await self._save_state(scrub, scrub.state)

    async def _verify_files(
        self, scrub: _ScrubPass, page: drive_ops.ScrubPage
    ) -> tuple[int, int] | None:
        """Verifies a page's shard files. Returns (faults, bytes read), or None if the run ends first."""
        slot_id = scrub.drive.slot_id
        left = self._resume_at.pop(slot_id, None)
        files = list(page.files)
        block = 0
        names = [data_id for _, _, data_id, _ in files]
        if left is not None and left[0] in names:
            files, block = files[names.index(left[0]) :], left[1]
        else:
            for fault in page.faults:
                self._report_fault(scrub, *fault)
        faults, total = len(page.faults), 0
        for key, epoch, data_id, size in files:
            if self._has_run_ended(scrub):
                self._resume_at[slot_id] = (data_id, block)
                return None
            reason, read, block = await self._verify_file(scrub, data_id, size, block)
            total += read
            if block:
                self._resume_at[slot_id] = (data_id, block)
                return None
            if reason and await self._has_version(scrub, key, epoch):
                self._report_fault(scrub, key, epoch, reason)
                faults += 1
        return faults, total

    async def _verify_file(
        self, scrub: _ScrubPass, data_id: bytes, size: int, block: int
    ) -> tuple[str, int, int]:
        """Verifies a shard file. Returns (fault or "", bytes read, block to resume at or 0)."""
        read = 0
        while True:
            began = self._clock.monotonic()
            try:
                reply = await self._run_drive_op(
                    scrub, drive_ops.ShardScan(data_id, size, block, SCRUB_CHUNK_BYTES)
                )
            except DriveFailed as error:
                if error.fault == DriveFault.NOT_FOUND:
                    return "missing", read, 0
                if error.fault in (DriveFault.CORRUPT, DriveFault.IO):
                    return "rotten", read, 0  # an unreadable sector counts as corruption
                raise
            assert isinstance(reply, drive_ops.ShardScanProgress)
            read += reply.size_bytes
            await self._limit_rate(scrub, reply.size_bytes, began)
            block = reply.next_block
            if not block or self._has_run_ended(scrub):
                return "", read, block

    async def _has_version(self, scrub: _ScrubPass, key: bytes, epoch: bytes) -> bool:
        """Returns whether the version still exists. Its file may have been deleted with it during the check."""
        read: drive_ops.DriveOp = drive_ops.Read(key)
        if stamp := self._cluster.topology.stamp:
            read = drive_ops.Placed.wrap(stamp, drive_ops.encode(read))
        state = await self._run_drive_op(scrub, read)
        return isinstance(state, drive_ops.KeyState) and any(
            e.epoch == epoch for e in state.entries
        )

    async def _run_drive_op(self, scrub: _ScrubPass, op: drive_ops.DriveOp) -> drive_ops.Reply:
        async with self._steps.step():
            deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
            return await self._drives.request_decoded_reply(
                scrub.drive.slot_id, op, deadline=deadline
            )

    async def _limit_rate(
        self, scrub: _ScrubPass, size_bytes: int, began: float, keys: int = 0
    ) -> None:
        self._observer.count_scrubbed_bytes(scrub.drive.path, size_bytes)
        self._track(scrub).add(0, size_bytes)
        if scrub.drive.drive_id in self._unthrottled:
            return
        left_s = (
            began
            + max(size_bytes / SCRUB_BYTES_PER_S, keys / SCRUB_KEYS_PER_S)
            - self._clock.monotonic()
        )
        if left_s > 0:
            await self._clock.sleep(left_s)

    def _report_fault(self, scrub: _ScrubPass, key: bytes, epoch: bytes, reason: str) -> None:
        """Counts a fault and queues its repair on all drives of the set, so that the entry survives a drive loss."""
        self._observer.count_scrub_fault(reason)
        if reason != "missing":
            self._observer.count_corrupt_block(scrub.drive_name)
        self._log.warning("scrub found damaged data", drive=scrub.drive_name, reason=reason)
        entry = drive_ops.EnqueueRepair(key, epoch, (scrub.slot,))
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        if (view := self._cluster.set_for_slot(scrub.drive.slot_id)) is not None:
            self._cluster.send_one_way_ops(view, range(view.n), entry, deadline=deadline)


def _combine_states(slots: list[_ScrubPass]) -> ScrubState:
    states = [scrub.state for scrub in slots]
    return ScrubState(
        started_s=max(state.started_s for state in states),
        finished_s=min((state.finished_s for state in states if state.finished_s), default=0.0),
        keys=sum(state.keys for state in states),
        size_bytes=sum(state.size_bytes for state in states),
        faults=sum(state.faults for state in states),
    )
