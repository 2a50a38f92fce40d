"""Rebuilds drives that have lost acknowledged writes, if enough healthy drives remain.

A rolled-back drive stops responding (node.storage_engine.catalog.watermarks). Its data is stale but not lost: the
rebuild reuses every shard file that is still valid and reconstructs the rest (node.services.repair.rebuild.rebuilder).
The rebuild starts automatically while k healthy drives remain in each of its sets. They are a read quorum, so one of
them holds every acknowledged write. With fewer the operator must decide, because a current copy of the drive may exist.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable

from node.base.errors import HoldfastError
from node.base.limits import ROLLBACK_WARN_AFTER_S, WATERMARK_INTERVAL_S
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.record import SYSTEM_BUCKET, catalog_key
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import LocalDriveStatus
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives
from node.runtime.interfaces import Clock
from node.runtime.observe.log import Log

REMEDY = "restore its current contents, or accept it as it is with `holdfast drive accept`"
_PROBE = drive_ops.Read(catalog_key(SYSTEM_BUCKET, "probe"))
PROBE_TIMEOUT_S = 1.0  # another node may be waiting for the command
# The watermarks that exposed one drive need this long to reach the others, which may have rolled back too.
SPREAD_S = 3 * WATERMARK_INTERVAL_S
JUST_RENEWED_S = 600.0  # an operator may still be following the remedy
CONTESTED = "other drives may belong to another copy of the store (see CopiesDiverged)"

IsContested = Callable[[LocalDriveStatus], Awaitable[bool]]


async def find_serving_slots(cluster: Cluster, view: SetView, slots: Iterable[int]) -> set[int]:
    """Heartbeats do not yet show a drive that was just accepted. It replies REBUILDING until its rollback check."""
    return {
        slot
        for slot, (reply,) in (await _probe(cluster, view, slots)).items()
        if not isinstance(reply, drive_ops.Failed) or reply.fault == DriveFault.REBUILDING
    }


async def find_rolled_back_slots(cluster: Cluster, view: SetView, slots: Iterable[int]) -> set[int]:
    return {
        slot
        for slot, (reply,) in (await _probe(cluster, view, slots)).items()
        if isinstance(reply, drive_ops.Failed) and reply.fault == DriveFault.ROLLED_BACK
    }


async def read_backlogs(
    cluster: Cluster, view: SetView, slots: Iterable[int], *, is_unchecked: bool = False
) -> dict[int, drive_ops.BacklogSummary]:
    """Returns those of the slots that serve, by position. With `is_unchecked`, starting slots count too."""
    ops = dict.fromkeys(slots, (drive_ops.ReadBacklog(is_unchecked=is_unchecked),))
    deadline = cluster.clock.monotonic() + PROBE_TIMEOUT_S
    replies = await run_ops_awaiting_slow_drives(cluster, view, ops, deadline=deadline)
    return {at: r for at, (r,) in replies.items() if isinstance(r, drive_ops.BacklogSummary)}


async def _probe(
    cluster: Cluster, view: SetView, slots: Iterable[int]
) -> dict[int, list[drive_ops.Reply]]:
    probes, deadline = dict.fromkeys(slots, (_PROBE,)), cluster.clock.monotonic() + PROBE_TIMEOUT_S
    return await run_ops_awaiting_slow_drives(cluster, view, probes, deadline=deadline)


class RollbackRecovery:
    """Starts the rebuild of this node's rolled-back drives."""

    def __init__(
        self,
        cluster: Cluster,
        dispatcher: DriveDispatcher,
        renew: Callable[[str], Awaitable[None]],
        is_contested: IsContested,
        clock: Clock,
        log: Log,
    ) -> None:
        """`renew(path)` reformats a drive as an empty replacement."""
        self._cluster = cluster
        self._drives = dispatcher
        self._renew = renew
        self._is_contested = is_contested
        self._clock = clock
        self._log = log
        self._waits: dict[str, float] = {}  # by path: when the rebuild was first blocked
        self._renewed_at: dict[str, float] = {}  # by path
        self.stuck: dict[str, str] = {}  # by path: reason and remedy for a long block

    async def run_once(self) -> None:
        for drive in self._drives.local_drives():
            why = await self._try_start_rebuild(drive)
            if not why:
                self._waits.pop(drive.path, None)
                self.stuck.pop(drive.path, None)
                continue
            self._renewed_at.pop(drive.path, None)
            since = self._waits.setdefault(drive.path, self._clock.monotonic())
            if self._clock.monotonic() - since < ROLLBACK_WARN_AFTER_S:
                # Other nodes may still be starting, so it is too early to advise the operator.
                continue
            if drive.path not in self.stuck:
                self._log.warning(
                    "rebuild of rolled-back drive blocked",
                    drive=drive.path,
                    reason=why,
                    remedy=REMEDY,
                )
            self.stuck[drive.path] = f"The rebuild is blocked because {why}: {REMEDY}"

    def has_just_renewed(self, path: str) -> bool:
        """Accepting one drive can start the rebuild of the next one that the operator was told to accept."""
        return self._clock.monotonic() - self._renewed_at.get(path, -math.inf) < JUST_RENEWED_S

    async def is_needed_as_it_is(self, drive_id: bytes) -> bool:
        """Returns False if, in each of its sets, the other drives are a write quorum and can rebuild this one.

        Accepted drives have each forgotten different writes. With more of them than a write quorum, some could
        acknowledge a write below a version that only another remembers, which would then replace it.
        """
        views = self._list_sets(drive_id)
        needs = await asyncio.gather(*(self.is_needed_by(view, drive_id) for view in views))
        return any(needs) or not (views or self._is_member(drive_id))

    def _list_sets(self, drive_id: bytes) -> list[SetView]:
        return [v for v in self._cluster.views if any(s.drive_id == drive_id for s in v.slots)]

    def _is_member(self, drive_id: bytes) -> bool:
        """With a stored layout, only a listed drive has an id. It may be a spare, or have only empty slots."""
        return bool(drive_id) and self._cluster.topology.has_layout

    async def is_needed_by(self, view: SetView, drive_id: bytes) -> bool:
        others = (at for at, slot in enumerate(view.slots) if slot.drive_id != drive_id)
        serving = await find_serving_slots(self._cluster, view, others)
        intact = serving - self._cluster.rebuilding_slots(view)
        return len(serving) < view.geometry.write_quorum or len(intact) < view.geometry.k

    async def _try_start_rebuild(self, drive: LocalDriveStatus) -> str:
        """Starts the rebuild if the drive was rolled back. Returns the reason if it cannot start, else ""."""
        is_excluded = self._cluster.topology.has_layout and not drive.drive_id
        if drive.fault != DriveFault.ROLLED_BACK or is_excluded:
            return ""
        why = await self._reason_rebuild_is_blocked(drive)
        if not why:
            self._log.warning("drive lost acknowledged writes; rebuilding it", drive=drive.path)
            self._renewed_at[drive.path] = self._clock.monotonic()
            try:
                await self._renew(drive.path)
            except HoldfastError as error:
                why = str(error)
        return why

    async def _reason_rebuild_is_blocked(self, drive: LocalDriveStatus) -> str:
        if self._clock.monotonic() < self._waits.get(drive.path, math.inf) + SPREAD_S:
            return "the other drives are still being checked"
        views = self._list_sets(drive.drive_id)
        if not (views or self._is_member(drive.drive_id)):
            return "the drive belongs to no erasure set"
        for view in views:
            # Heartbeats do not yet show a drive that has just stopped.
            replies = await _probe(self._cluster, view, self._cluster.voting_slots(view))
            intact = sum(not isinstance(reply, drive_ops.Failed) for (reply,) in replies.values())
            if intact < view.geometry.k:
                return (
                    f"only {intact} drives of erasure set {view.index} hold all acknowledged writes"
                )
        # This comes last, because a drive of the other copy may have only just begun to serve.
        return CONTESTED if await self._is_contested(drive) else ""
