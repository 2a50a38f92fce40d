"""Rebuilds replacement slots from the other slots of their erasure set. Within a set, each slot is another drive.

The lost drive may have held, accepted or promised anything, so until the rebuild ends its replacement responds
REBUILDING for keys that it does not have, which counts as no response. Coordinators may still be counting the lost
drive's votes, so the rebuild follows these rules (checked in tests/model, operations "rebuild" and "page"):

    view       The number of replacements in the set, which every commit carries. Each drive that takes part
               first adopts the new view durably and then refuses older commits. Otherwise a write that the
               lost drive accepted could still be completed by others, counting the lost vote.
    promises   Each key is rebuilt from W drives that adopted the view and gets their highest epoch: one of
               them helped to prove dead whatever the lost drive did. The same applies to keys that have only
               a promise, to floors and to bucket generations.

No drive adopts the view before every online node knows it, so no client commit is refused because of it. One scan in
key order serves all replacement drives that a node has in a set (node.services.repair.rebuild.scan), and each drive
stores its own checkpoint (node.services.repair.rebuild.progress); concurrent writes go to the repair queue. In-doubt
and unreadable keys are retried, and the rebuild ends when none is left. An unreadable object gets only its record.
Otherwise one lost object would keep every replacement drive in its set from voting, and could never be deleted.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Collection, Sequence

from node.base.errors import DriveFailed, HoldfastError
from node.base.limits import REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.quorum.cluster import Cluster, SetView
from node.runtime.observe.log import Log
from node.services.jobs.job import JobHandle
from node.services.repair.key_repair import KeyRepairer, RepairTask
from node.services.repair.rebuild.fences import adopt_view, copy_bucket_fences
from node.services.repair.rebuild.new_sets import copy_fences_to_new_sets
from node.services.repair.rebuild.progress import DriveProgress, RebuildProgress
from node.services.repair.rebuild.ranges import describe_failure
from node.services.repair.rebuild.scan import RebuildScan

REBUILD_RUN_S = 20 * 3600.0  # a run starts no round after this, so that it ends before its timeout
ROUND_S = 300.0  # of scanning between two retries of the failed keys
RETRY_S = 10.0  # spent on failed keys per round
RETRY_CONCURRENCY = 4
RECHECK_S = 3.0  # between checks for new drives and blocked sets while other sets are being rebuilt
NEW_SET_PATIENCE_S = 5.0  # until then, a failure is retried quickly: peers may not know the set yet
_NEW_SETS = -1  # in place of a set's index


class DriveRebuilder:
    """Coordinates the rebuild of this node's replacement slots. `rebuilds` has their progress by slot id."""

    def __init__(
        self,
        cluster: Cluster,
        dispatcher: DriveDispatcher,
        repairer: KeyRepairer,
        log: Log,
        job: JobHandle,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._drives = dispatcher
        self._repairer = repairer
        self._log = log
        self._job = job
        self.rebuilds: dict[bytes, RebuildProgress] = {}
        self._finished: set[bytes] = set()  # finished, possibly before a drive check reports it
        self._retry_at = 0.0
        self._drive_progress: dict[str, DriveProgress] = {}  # by path
        self._new_set_problems: dict[int, str] = {}  # those that were logged, by set
        self._new_set_failing_since: dict[int, float] = {}

    def is_due(self) -> bool:
        if not (self._drives.is_any_slot_rebuilding() or self.rebuilds):
            return False
        return self._clock.monotonic() >= self._retry_at or any(
            view.index not in self._new_set_problems for view in self._list_new_slots()
        )

    async def run_once(self) -> None:
        """Rebuilds all erasure sets concurrently, until each is finished, blocked or paused."""
        until = self._clock.monotonic() + REBUILD_RUN_S
        tasks: dict[int, asyncio.Task[None]] = {}
        try:
            while True:
                self._forget_absent_slots()
                waiting = self._list_rebuilding_slots().keys()
                for view in self._cluster.views:
                    is_due = view.index not in tasks and self._clock.monotonic() < until
                    if is_due and not waiting.isdisjoint(view.slot_ids):
                        tasks[view.index] = asyncio.ensure_future(self._rebuild_set(view, until))
                if _NEW_SETS not in tasks and (new := self._list_new_slots()):
                    tasks[_NEW_SETS] = asyncio.ensure_future(self._prepare_new_sets(new))
                if tasks:
                    await asyncio.wait(tasks.values(), timeout=RECHECK_S)
                for index in [index for index, task in tasks.items() if task.done()]:
                    tasks.pop(index).result()
                if not tasks:
                    # News of a replacement spreads within a second, whereas other obstacles last.
                    if self.rebuilds and self._cluster.do_all_nodes_know_replacements():
                        self._retry_at = self._clock.monotonic() + RECHECK_S
                    return
        finally:
            for task in tasks.values():
                task.cancel()
            await asyncio.gather(*tasks.values(), return_exceptions=True)

    def _list_rebuilding_slots(self) -> dict[bytes, LocalDriveStatus]:
        return {
            local.slot_id: local
            for local in self._drives.local_slots()
            if local.state is DriveState.ONLINE
            and local.usage is not None
            and local.usage.rebuilding
            and local.slot_id not in self._finished
        }

    def _list_replacements(self, view: SetView) -> dict[bytes, LocalDriveStatus]:
        """Leaves out a slot that was replaced in turn, and all of them once the set's keys have moved away."""
        return {
            slot_id: local
            for slot_id, local in self._list_rebuilding_slots().items()
            if slot_id in view.slot_ids and self._cluster.set_for_slot(slot_id) is not None
        }

    def _forget_absent_slots(self) -> None:
        self._finished &= {local.slot_id for local in self._drives.local_slots()}
        waiting = self._list_rebuilding_slots()
        for slot_id in list(self.rebuilds):
            if slot_id not in waiting or self._cluster.set_for_slot(slot_id) is None:
                self._forget_slot(slot_id)

    def _forget_slot(self, slot_id: bytes) -> None:
        if (progress := self.rebuilds.pop(slot_id, None)) is None:
            return
        progress.set_total(progress.keys)
        progress.set_problem("")
        if all(other.path != progress.path for other in self.rebuilds.values()):
            self._drive_progress.pop(progress.path).tracker.finish()

    # ---- new sets -----------------------------------------------------------------------------------
    def _list_new_slots(self) -> dict[SetView, list[int]]:
        waiting = self._list_rebuilding_slots()
        return {
            view: slots
            for view in self._cluster.coming_views
            if (slots := [at for at, slot_id in enumerate(view.slot_ids) if slot_id in waiting])
        }

    async def _prepare_new_sets(self, new: dict[SetView, list[int]]) -> None:
        problems = await copy_fences_to_new_sets(self._cluster, new)

        async def finish(view: SetView, slot: int) -> None:
            try:
                await self._send_to_slot(view.slot_ids[slot], drive_ops.FinishRebuild(ep.ZERO))
                self._finished.add(view.slot_ids[slot])
            except HoldfastError as error:
                problems[view] = str(error)

        ready = [(view, slot) for view in new if view not in problems for slot in new[view]]
        await asyncio.gather(*(finish(*each) for each in ready))
        for drive_id in dict.fromkeys(view.slots[slot].drive_id for view, slot in ready):
            self._drives.check_health_now(drive_id)
        self._report_new_set_problems({view.index: text for view, text in problems.items()})

    def _report_new_set_problems(self, problems: dict[int, str]) -> None:
        now = self._clock.monotonic()
        since = {index: self._new_set_failing_since.get(index, now) for index in problems}
        lasting = {i: text for i, text in problems.items() if now - since[i] >= NEW_SET_PATIENCE_S}
        for index, text in lasting.items():
            self._retry_at = now + RECHECK_S
            if self._new_set_problems.get(index) != text:
                self._log.warning("new erasure set blocked", set=index, error=text)
        self._new_set_failing_since, self._new_set_problems = since, lasting

    # ---- sets with keys -----------------------------------------------------------------------------
    async def _rebuild_set(self, view: SetView, until: float) -> None:
        try:
            while self._clock.monotonic() < until and await self._run_round(view):
                view = self._cluster.latest_set_view(view)
        except HoldfastError as error:
            if self._job.paused or self._cluster.topology.stamp != view.stamp:
                return  # the next run uses the new placement
            for slot_id in view.slot_ids:
                if slot_id in self.rebuilds:
                    self._report_problem(self.rebuilds[slot_id], str(error))

    async def _run_round(self, view: SetView) -> bool:
        """Continues the rebuild of one set and returns whether to run another round. Raises QuorumLost."""
        found = self._list_replacements(view)
        drives = [await self._load_progress(view, drive) for drive in found.values()]
        if not drives:
            return False
        adopted = await adopt_view(self._cluster, view, [drive.slot for drive in drives])
        for drive in drives:
            drive.set_total(max((each.keys_estimate for each in adopted.values()), default=0))
        if self._job.paused:
            return False
        if fresh := [drive for drive in drives if not drive.has_bucket_fences]:
            await self._copy_fences(view, fresh)
        has_recovered_keys = await self._retry_failed_keys(view, adopted.keys(), drives)
        if complete := [drive for drive in drives if drive.ended and not drive.failed_keys]:
            await self._finish_rebuilds(view, complete)
        scanning = [drive for drive in drives if drive.can_scan]
        if not scanning:
            return has_recovered_keys
        others = found.keys() - {drive.slot_id for drive in complete}
        scan = RebuildScan(
            self._cluster,
            view,
            adopted.keys(),
            scanning,
            self._save_checkpoint,
            is_outdated=lambda: (
                self._list_replacements(view).keys() != others
                or self._cluster.topology.stamp != view.stamp
            ),
        )
        scans = Counter(local.path for local in self._list_rebuilding_slots().values())
        most = max(1, *(scans[drive.path] for drive in scanning))
        await scan.run(self._job, self._clock.monotonic() + ROUND_S, most)
        return True

    def _report_problem(self, drive: RebuildProgress, problem: str) -> None:
        if problem != drive.problem:
            self._log.warning("drive rebuild blocked", drive=drive.path, error=problem)
        drive.set_problem(problem)

    # ---- checkpoints --------------------------------------------------------------------------------
    async def _load_progress(self, view: SetView, local: LocalDriveStatus) -> RebuildProgress:
        slot_id, path = local.slot_id, local.path
        if slot_id not in self.rebuilds:
            stored = await self._send_to_slot(slot_id, drive_ops.LoadRebuildCheckpoint())
            assert isinstance(stored, drive_ops.RebuildCheckpoint)
            drive = self._drive_progress.setdefault(path, DriveProgress(self._job.track(path)))
            slot = view.slot_ids.index(slot_id)
            self.rebuilds[slot_id] = RebuildProgress(local, slot, stored, drive)
            self._log.info("drive rebuild started", drive=path, set=view.index, keys=stored.keys)
        return self.rebuilds[slot_id]

    async def _save_checkpoint(self, drive: RebuildProgress) -> None:
        op = drive_ops.SaveRebuildCheckpoint(drive.build_checkpoint())
        await self._send_to_slot(drive.slot_id, op)

    async def _send_to_slot(self, slot_id: bytes, op: drive_ops.DriveOp) -> drive_ops.Reply:
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        try:
            return await self._drives.request_decoded_reply(slot_id, op, deadline=deadline)
        except DriveFailed as error:
            if error.fault == DriveFault.NOT_FOUND:
                self._forget_slot(slot_id)  # it was reopened; the next round loads what it kept
            raise

    # ---- fences and failed keys ---------------------------------------------------------------------
    async def _copy_fences(self, view: SetView, drives: Sequence[RebuildProgress]) -> None:
        slots = [drive.slot for drive in drives]
        floor = await copy_bucket_fences(self._cluster, view, slots, self._job)
        for drive in drives:
            drive.has_bucket_fences, drive.floor = True, max(drive.floor, floor)

    async def _retry_failed_keys(
        self, view: SetView, adopted: Collection[int], drives: Sequence[RebuildProgress]
    ) -> bool:
        """Retries the keys that have waited longest, and returns whether any of them was rebuilt."""
        missed: dict[bytes, frozenset[int]] = {}
        for drive in drives:
            for key in drive.failed_keys:
                missed[key] = missed.get(key, frozenset()) | {drive.slot}
        if not missed:
            return False
        # Data is given up only when nothing else is left to do, because most failures are temporary.
        is_last_resort = not any(drive.can_scan for drive in drives)
        results = await self._repairer.repair_all(
            [RepairTask(view, key, slots) for key, slots in missed.items()],
            self._job,
            adopted=adopted,
            bare=is_last_resort,
            concurrency=RETRY_CONCURRENCY,
            until=self._clock.monotonic() + RETRY_S,
        )
        has_recovered_keys = False
        for drive in drives:
            tried = [key for key in drive.failed_keys if key in results]
            for key in tried:
                del drive.failed_keys[key]  # a key that fails again moves to the end
                if reason := describe_failure(results[key], drive.slot):
                    drive.failed_keys[key] = reason
            if any(key not in drive.failed_keys for key in tried):
                has_recovered_keys = True
                drive.set_problem("")
                await self._save_checkpoint(drive)
            elif tried and not drive.can_scan:
                self._report_problem(drive, drive.describe_failed_keys(min(tried)))
        return has_recovered_keys

    async def _finish_rebuilds(self, view: SetView, drives: Sequence[RebuildProgress]) -> None:
        await self._copy_fences(view, drives)  # to include what was fenced during the scan
        for drive in drives:
            op = drive_ops.FinishRebuild(drive.floor, checkpointed=True)
            await self._send_to_slot(drive.slot_id, op)
            self._forget_slot(drive.slot_id)
            self._finished.add(drive.slot_id)
            self._drives.check_health_now(drive.drive_id)  # repair waits for its report
            self._log.info(
                "drive rebuild finished", drive=drive.path, set=view.index, keys=drive.keys
            )
