"""Scrubs drives: periodically reads and verifies everything that they store, at a limited rate.

Each node scrubs its own drives concurrently: the catalog row by row (the drive verifies rows and inline shards),
and the rows' shard files block by block. A pass starts SCRUB_EVERY_S after the last one ended or the drive was
added. The cursor is saved on the drive, so a restart repeats only a few seconds of work. Faults are queued for
repair on the drives of the set. Nothing is deleted here: repair quarantines a corrupt file when it installs the
rebuilt one. A pass reads at most SCRUB_BYTES_PER_S and SCRUB_KEYS_PER_S per drive unless an operator requested it.
At these rates, a drive of 16 TB with 200 million keys takes about eight days.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

import msgspec

from node.base.errors import DriveFailed, HoldfastError
from node.base.limits import MIB, REPAIR_DEADLINE_S, SCRUB_EVERY_S
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault, ScrubState
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.quorum.cluster import Cluster, SetView
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.integrity import IntegrityMetrics
from node.services.jobs.job import JobHandle
from node.services.jobs.progress import Progress
from node.services.repair.drive_steps import DriveSteps

SCRUB_BYTES_PER_S = 32 * MIB  # per drive; the scheduler allows less while clients are busy
SCRUB_CHUNK_BYTES = 4 * MIB  # verified in one operation
SCRUB_PAGE_KEYS = 100
SCRUB_KEYS_PER_S = 2000
SCRUB_MARK_S = 5.0  # interval between saves of the cursor
SCRUB_RUN_S = 30.0

_replace_fields = msgspec.structs.replace


@dataclass(slots=True)
class _ScrubPass:
    """The state of one drive's scrub during a job run."""

    drive: LocalDriveStatus
    view: SetView
    slot: int
    state: ScrubState
    until: float
    marked_at: float

    @property
    def drive_name(self) -> str:
        return f"{self.view.node_of[self.slot]}{self.drive.path}"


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
        self.states: dict[bytes, ScrubState] = {}  # by drive id; newer than the drive checks
        self._requested: set[bytes] = set()  # drives for which an operator requested a new pass
        self._unthrottled: set[bytes] = set()  # drives on which that pass is running
        # By drive id: the file and block at which the last run stopped.
        self._resume_at: dict[bytes, tuple[bytes, int]] = {}

    def request_scrub(self) -> None:
        self._requested = {
            drive.drive_id for drive in self._drives.local_drives() if drive.drive_id
        }

    async def run_once(self) -> None:
        """Continues every pass that is due or in progress, for at most SCRUB_RUN_S."""
        now = self._clock.monotonic()
        passes = []
        for drive in self._drives.local_drives():
            view = self._cluster.set_for_slot(drive.drive_id)
            usage = drive.usage
            is_online = drive.state is DriveState.ONLINE
            if not is_online or view is None or usage is None or usage.rebuilding:
                self.states.pop(drive.drive_id, None)  # it may return with a different saved cursor
                continue
            state = self.states.setdefault(drive.drive_id, usage.scrub)
            slot = view.slot_ids.index(drive.drive_id)
            scrub = _ScrubPass(drive, view, slot, state, now + SCRUB_RUN_S, now)
            if drive.drive_id in self._requested:
                self._requested.discard(drive.drive_id)
                self._unthrottled.add(drive.drive_id)
                self._resume_at.pop(drive.drive_id, None)
                await self._start_pass(scrub)
                passes.append(scrub)
            elif state.started_s or await self._start_pass_if_due(scrub):
                passes.append(scrub)
            self._observer.set_last_scrub_time(drive.path, scrub.state.finished_s)
        self._job.untrack_all(keep=[scrub.drive.path for scrub in passes])
        outcomes = await asyncio.gather(*map(self._continue_pass, passes), return_exceptions=True)
        for scrub, outcome in zip(passes, outcomes, strict=True):
            if isinstance(outcome, HoldfastError):
                # The other drives continue. This one resumes at its cursor in the next run.
                self._track(scrub).blocked = str(outcome)
                self._log.warning("scrub interrupted", drive=scrub.drive_name, error=str(outcome))
            elif outcome is not None:
                raise outcome

    async def _start_pass_if_due(self, scrub: _ScrubPass) -> bool:
        """Starts a pass if one is due. A drive that was never scrubbed counts as verified when it was added."""
        now, state = self._clock.now(), scrub.state
        if not state.finished_s:
            await self._save_state(scrub, _replace_fields(state, finished_s=now))
        # A clock that was set back must not postpone the next pass indefinitely.
        if 0 <= now - scrub.state.finished_s < SCRUB_EVERY_S:
            return False
        await self._start_pass(scrub)
        return True

    async def _start_pass(self, scrub: _ScrubPass) -> None:
        fresh = ScrubState(started_s=self._clock.now(), finished_s=scrub.state.finished_s)
        self._track(scrub).finish()  # a pass that this one replaces
        await self._save_state(scrub, fresh)
        self._log.info("scrub started", drive=scrub.drive_name)

    async def _save_state(self, scrub: _ScrubPass, state: ScrubState) -> None:
        scrub.state = self.states[scrub.drive.drive_id] = state
        scrub.marked_at = self._clock.monotonic()
        await self._drives.request_decoded_reply(
            scrub.drive.drive_id,
            drive_ops.SaveScrubState(state),
            deadline=scrub.marked_at + REPAIR_DEADLINE_S,
        )

    def _track(self, scrub: _ScrubPass) -> Progress:
        usage = scrub.drive.usage
        return self._job.track(
            scrub.drive.path, total=usage.keys_estimate if usage else None, done=scrub.state.keys
        )

    def _has_run_ended(self, scrub: _ScrubPass) -> bool:
        return self._clock.monotonic() >= scrub.until or self._job.paused

    async def _continue_pass(self, scrub: _ScrubPass) -> None:
        progress = self._track(scrub)
        while not self._has_run_ended(scrub):
            op = drive_ops.Scrub(
                scrub.state.after,
                scrub.slot,
                scrub.view.stride,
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
                await self._finish_pass(scrub, state)
                return
            scrub.state = self.states[scrub.drive.drive_id] = state
            if self._clock.monotonic() > scrub.marked_at + SCRUB_MARK_S:
                await self._save_state(scrub, state)
        await self._save_state(scrub, scrub.state)

    async def _finish_pass(self, scrub: _ScrubPass, state: ScrubState) -> None:
        now = self._clock.now()
        self._unthrottled.discard(scrub.drive.drive_id)
        self._track(scrub).finish()
        await self._save_state(scrub, _replace_fields(state, started_s=0.0, finished_s=now))
        self._observer.set_last_scrub_time(scrub.drive.path, now)
        self._log.info(
            "scrub finished", drive=scrub.drive_name, keys=state.keys, faults=state.faults
        )

    async def _verify_files(
        self, scrub: _ScrubPass, page: drive_ops.ScrubPage
    ) -> tuple[int, int] | None:
        """Verifies a page's shard files. Returns (faults, bytes read), or None if the run ends first."""
        drive_id = scrub.drive.drive_id
        left = self._resume_at.pop(drive_id, None)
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
                self._resume_at[drive_id] = (data_id, block)
                return None
            reason, read, block = await self._verify_file(scrub, data_id, size, block)
            total += read
            if block:
                self._resume_at[drive_id] = (data_id, block)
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
            read = drive_ops.Placed(*stamp, drive_ops.encode(read))
        state = await self._run_drive_op(scrub, read)
        return isinstance(state, drive_ops.KeyState) and any(
            e.epoch == epoch for e in state.entries
        )

    async def _run_drive_op(self, scrub: _ScrubPass, op: drive_ops.DriveOp) -> drive_ops.Reply:
        async with self._steps.step():
            deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
            return await self._drives.request_decoded_reply(
                scrub.drive.drive_id, op, deadline=deadline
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
        self._cluster.send_one_way_ops(scrub.view, range(scrub.view.n), entry, deadline=deadline)
