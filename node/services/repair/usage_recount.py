"""Has this node's drives recount their usage counters when those are unknown, and periodically as a check."""

from __future__ import annotations

import asyncio

from node.base.errors import HoldfastError
from node.base.limits import RECOUNT_EVERY_S
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.runtime.interfaces import Clock
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.buckets import BucketMetrics
from node.services.jobs.job import JobHandle
from node.services.jobs.progress import Progress
from node.services.repair.drive_steps import DriveSteps

RECOUNT_PAGE_KEYS = 500
RECOUNT_DEADLINE_S = 5.0
RECOUNT_RUN_S = 30.0


class UsageRecounter:
    """Paces the recounts. Each drive stores its own cursor (node.storage_engine.catalog.usage_recount)."""

    def __init__(
        self,
        clock: Clock,
        drives: DriveDispatcher,
        job: JobHandle,
        observer: BucketMetrics,
        log: Log,
    ) -> None:
        self._clock = clock
        self._drives = drives
        self._job = job
        self._steps = DriveSteps(job)
        self._observer = observer
        self._log = log

    async def run_once(self) -> None:
        until = self._clock.monotonic() + RECOUNT_RUN_S
        due = list(filter(self._is_recount_due, self._drives.local_drives()))
        self._job.untrack_all(keep=[drive.path for drive in due])
        await asyncio.gather(*(self._recount_drive(drive, until) for drive in due))

    def _is_recount_due(self, drive: LocalDriveStatus) -> bool:
        if drive.state is not DriveState.ONLINE or drive.usage is None or drive.usage.rebuilding:
            return False
        if drive.usage.needs_recount:
            return True
        # A clock that was set back must not postpone the next recount indefinitely.
        return not 0 <= self._clock.now() - drive.usage.counted_s < RECOUNT_EVERY_S

    async def _recount_drive(self, drive: LocalDriveStatus, until: float) -> None:
        assert drive.usage is not None
        progress = self._job.track(drive.path, total=drive.usage.keys_estimate)
        try:
            while self._clock.monotonic() < until and not self._job.paused:
                if await self._recount_page(drive, progress):
                    return
        except HoldfastError as error:  # this drive resumes in the next run
            progress.blocked = str(error)
            self._log.warning("usage recount interrupted", drive=drive.path, error=str(error))

    async def _recount_page(self, drive: LocalDriveStatus, progress: Progress) -> bool:
        """Returns whether the recount has finished."""
        async with self._steps.step():
            reply = await self._drives.request_decoded_reply(
                drive.drive_id,
                drive_ops.Recount(RECOUNT_PAGE_KEYS),
                deadline=self._clock.monotonic() + RECOUNT_DEADLINE_S,
            )
        assert isinstance(reply, drive_ops.RecountProgress)
        # The drive's count may include keys from before a restart, which must not count towards the rate.
        progress.add(min(max(reply.keys - progress.done, 0), RECOUNT_PAGE_KEYS))
        progress.done, progress.blocked = reply.keys, ""
        if reply.done:
            progress.finish()
            self._observer.count_usage_corrections(reply.corrected)
            log = self._log.warning if reply.corrected else self._log.info
            log(
                "usage recount finished",
                drive=drive.path,
                keys=reply.keys,
                corrected=reply.corrected,
            )
            self._drives.check_health_now(drive.drive_id)  # or it would still seem due
        return reply.done
