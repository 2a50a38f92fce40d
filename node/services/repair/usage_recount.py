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
    """Recounts the slots of a drive in turn. Each stores its cursor (node.storage_engine.catalog.usage_recount)."""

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
        self._counted: dict[
            str, dict[bytes, int]
        ] = {}  # keys by slot id, for each drive in progress

    async def run_once(self) -> None:
        until = self._clock.monotonic() + RECOUNT_RUN_S
        due: dict[str, list[LocalDriveStatus]] = {}
        for local in filter(self._is_recount_due, self._drives.local_slots()):
            due.setdefault(local.path, []).append(local)
        self._job.untrack_all(keep=due)
        self._counted = {path: self._counted.get(path, {}) for path in due}
        await asyncio.gather(*(self._recount_drive(path, due[path], until) for path in due))

    def _is_recount_due(self, local: LocalDriveStatus) -> bool:
        if local.state is not DriveState.ONLINE or local.usage is None or local.usage.rebuilding:
            return False
        if local.usage.needs_recount:
            return True
        # A clock that was set back must not postpone the next recount indefinitely.
        return not 0 <= self._clock.now() - local.usage.counted_s < RECOUNT_EVERY_S

    async def _recount_drive(self, path: str, slots: list[LocalDriveStatus], until: float) -> None:
        usages = {local.slot_id: local.usage for local in slots if local.usage}
        estimates = {slot_id: usage.keys_estimate for slot_id, usage in usages.items()}
        progress = self._job.track(path, total=sum((self._counted[path] | estimates).values()))
        problem = ""
        # Unknown counters come first, because quotas need them.
        for local in sorted(slots, key=lambda each: usages[each.slot_id].counted_s):
            try:
                if not await self._recount_slot(local, progress, until):
                    return
            except HoldfastError as error:  # this slot resumes in the next run
                problem = str(error)
                self._log.warning("usage recount interrupted", drive=path, error=problem)
        progress.blocked = problem
        if not problem:
            progress.finish()

    async def _recount_slot(
        self, local: LocalDriveStatus, progress: Progress, until: float
    ) -> bool:
        while self._clock.monotonic() < until and not self._job.paused:
            if await self._recount_page(local, progress):
                return True
        return False

    async def _recount_page(self, local: LocalDriveStatus, progress: Progress) -> bool:
        """Returns whether the recount has finished."""
        async with self._steps.step():
            reply = await self._drives.request_decoded_reply(
                local.slot_id,
                drive_ops.Recount(RECOUNT_PAGE_KEYS),
                deadline=self._clock.monotonic() + RECOUNT_DEADLINE_S,
            )
        assert isinstance(reply, drive_ops.RecountProgress)
        # The drive's count may include keys from before a restart, which must not count towards the rate.
        counted = self._counted[local.path]
        progress.add(min(max(reply.keys - counted.get(local.slot_id, 0), 0), RECOUNT_PAGE_KEYS))
        counted[local.slot_id] = reply.keys
        progress.done, progress.blocked = sum(counted.values()), ""
        if reply.done:
            self._observer.count_usage_corrections(reply.corrected)
            log = self._log.warning if reply.corrected else self._log.info
            log(
                "usage recount finished",
                drive=local.path,
                keys=reply.keys,
                corrected=reply.corrected,
            )
            self._drives.check_health_now(local.drive_id)  # or it would still seem due
        return reply.done
