"""Tells a partly restored cluster from drives that have merely lost writes (decision 0068).

Only a node that was not restored can expose the restored drives. If a write quorum of them served before meeting it,
each side may have writes that the other lacks, and their epochs cannot be compared. So they must never serve together.
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Iterator

from node.base.errors import ClientError
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import LocalDriveStatus
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.membership import Membership
from node.cluster.state.rollback_check import RollbackCheck
from node.runtime.observe.problems import Problem, make_problem
from node.services.repair.rollback_recovery import (
    SPREAD_S,
    find_rolled_back_slots,
    find_serving_slots,
    read_backlogs,
)

_STOP_TIMEOUT_S = 1.5  # another node may be waiting for the command
_POLL_S = 0.1
_KEEP_THIS_COPY = (
    "stop all nodes, set aside the other nodes' drive contents, put back the restored drives' data from "
    "before the restore, start the nodes, and accept with --force each drive that stops"
)


class PartialRestoreCheck:
    """A *rival* is a slot with the other history, on a node that the local rolled-back drives have served without."""

    def __init__(
        self,
        cluster: Cluster,
        drives: DriveDispatcher,
        members: Membership,
        bootstrap: ClusterBootstrap,
        rollback_check: RollbackCheck,
    ) -> None:
        self._cluster, self._clock = cluster, cluster.clock
        self._drives, self._members = drives, members
        self._bootstrap, self._copies = bootstrap, bootstrap.finder.copies
        self._rollback_check = rollback_check
        self._serving_since: dict[str, float] = {}  # by node, while this one serves too
        self._met: set[str] = set()
        # The node of each rival, by local path. They are remembered, because the owner may stop them before choosing.
        self._rivals: dict[str, dict[bytes, str]] = {}
        self._stopped_mirrors: set[str] = set()  # local paths

    async def run_once(self) -> None:
        stopped = self._list_rolled_back()
        self._rivals = {each.path: self._rivals.get(each.path, {}) for each in stopped}
        for drive in stopped:
            self._serving_since = {}
            await self._find_rivals(drive)
        self._stopped_mirrors = {
            each.path for each in stopped if await self._is_mirror_stopped(each)
        }
        if not stopped:
            await self._store_unmet_peers()

    def list_problems(self) -> Iterator[Problem]:
        for drive in self._list_rolled_back():
            name = self._cluster.me + drive.path
            accept = f"holdfast drive accept {shlex.quote(name)}"
            if self._was_rejected(drive):
                summary = f"{name} belongs to the copy of this cluster that was not chosen"
                remedy = (
                    "accept the remaining drives of the chosen copy; this drive is then rebuilt"
                )
            elif self._is_suspended(drive):
                summary = f"{name} has writes that a restored copy of this cluster lacks, and waits for your choice"
                remedy = f"to keep the restored copy, accept its drives. To keep this one, {_KEEP_THIS_COPY}"
            elif rivals := self._rivals.get(drive.path):
                nodes = ", ".join(sorted(set(rivals.values())))
                summary = f"{name} was used after a return to an older state, and {nodes} has writes that it lacks"
                remedy = (
                    f"to keep the restored copy and give up those writes, run `{accept}`. "
                    "To keep the other copy, first put back this drive's data from before the restore, "
                    "and follow the runbook"
                )
            elif drive.path in self._stopped_mirrors:
                summary = f"{name} and the other half of its mirror may each have writes that the other lacks"
                remedy = (
                    "stop the nodes, and save the objects of each half with `holdfast recover`. Then start them, and "
                    f"to keep this half, run `{accept}`: the other half is rebuilt from it, and loses its own writes"
                )
            else:
                continue
            yield make_problem("CopiesDiverged", name, summary, remedy)

    async def is_contested(self, drive: LocalDriveStatus) -> bool:
        """Returns whether the owner must choose a copy before the drive or slot may be rebuilt."""
        if self._was_rejected(drive):
            return False
        rivals = await self._find_rivals(drive)
        return self._is_suspended(drive) or any(map(self._rollback_check.is_suspended, rivals))

    async def prepare_to_accept(self, drive: LocalDriveStatus, *, force: bool) -> None:
        """Stops the rivals of a drive or slot, also after a return. Raises ClientError if it must not serve."""
        if self._was_rejected(drive) and not force:
            raise ClientError(
                f"{drive.path} belongs to the copy that was not chosen: accept the chosen copy's drives. "
                "If they are lost, --force mixes both copies, which can lose writes of each"
            )
        if self._is_suspended(drive) and not force:
            raise ClientError(
                f"accepting {drive.path} would mix two copies. To keep its copy, {_KEEP_THIS_COPY}"
            )
        if not (rivals := await self._find_rivals(drive)):
            return
        self._rollback_check.reject_slots(rivals)
        deadline = self._clock.monotonic() + _STOP_TIMEOUT_S
        for view in self._list_sets(drive):
            serving = {at for at, slot in enumerate(view.slot_ids) if slot in rivals}
            while serving := await find_serving_slots(self._cluster, view, serving):
                if self._clock.monotonic() >= deadline:
                    node = view.slots[min(serving)].node
                    raise ClientError(
                        f"{node} still serves the other copy: try again, or stop it first"
                    )
                await self._clock.sleep(_POLL_S)

    def _list_rolled_back(self) -> list[LocalDriveStatus]:
        stores = (*self._drives.local_drives(), *self._drives.damaged_slots())
        return [each for each in stores if each.fault == DriveFault.ROLLED_BACK and each.drive_id]

    def _list_sets(self, drive: LocalDriveStatus) -> list[SetView]:
        return [view for view in self._cluster.views if _list_own_slots(view, drive)]

    def _list_slots(self, drive: LocalDriveStatus) -> list[bytes]:
        return [slot for view in self._cluster.views for slot in _list_own_slots(view, drive)]

    def _was_rejected(self, drive: LocalDriveStatus) -> bool:
        return any(map(self._rollback_check.is_rejected, self._list_slots(drive)))

    def _is_suspended(self, drive: LocalDriveStatus) -> bool:
        return any(map(self._rollback_check.is_suspended, self._list_slots(drive)))

    async def _is_mirror_stopped(self, drive: LocalDriveStatus) -> bool:
        """Each half has then exposed the other, and accepting one is enough to start the other's rebuild."""
        for view in self._list_sets(drive):
            if view.geometry.k == 1 < view.n:
                stopped = await find_rolled_back_slots(self._cluster, view, view.occupied)
                if len(stopped) == view.n:
                    return True
        return False

    async def _find_rivals(self, drive: LocalDriveStatus) -> dict[bytes, str]:
        rivals = self._rivals.setdefault(drive.path, {})
        unmet = self._list_unmet_peers()
        companions = {self._cluster.me, *self._members.online_peers()} - unmet
        is_suspended = self._rollback_check.is_suspended
        for view in self._list_sets(drive) if unmet else ():
            await self._suspend_in_set(view)
            others = {at: slot for at, slot in enumerate(view.slots) if slot.node in unmet}
            rivals.update({s.slot_id: s.node for s in others.values() if is_suspended(s.slot_id)})
            if sum(slot.node in companions for slot in view.slots) < view.geometry.write_quorum:
                continue
            serving = await find_serving_slots(self._cluster, view, view.occupied)
            if len(serving) < view.geometry.k:
                rivals.update({s.slot_id: s.node for at, s in others.items() if at in serving})
        return rivals

    def is_unmet(self, peer: str) -> bool:
        return peer in self._list_unmet_peers()

    async def suspend_other_history(self) -> None:
        await asyncio.gather(*map(self._suspend_in_set, self._cluster.views))

    async def _suspend_in_set(self, view: SetView) -> None:
        """Stops the unmet slots if they have writes of their own, and could serve with those that missed them."""
        cluster, peers = self._cluster, self._list_unmet_peers()
        unmet = {at for at in view.occupied if view.slots[at].node in peers}
        companions = set(view.occupied) - unmet
        own = {at for at in companions if view.slots[at].node == cluster.me}
        if not unmet or len(companions) < view.geometry.write_quorum:
            return
        if not own or not await find_rolled_back_slots(cluster, view, own):
            return
        # A probe of an offline node would make the starting peer wait for too long.
        online = {cluster.me, *self._members.online_peers()}
        asked = {at for at in view.occupied if view.slots[at].node in online}
        intact = companions - await find_rolled_back_slots(cluster, view, companions & asked)
        if not intact:  # the unmet slots are too few to serve
            return
        backlogs = await read_backlogs(cluster, view, unmet & asked, is_unchecked=True)
        groups = (group for each in backlogs.values() for group in each.groups if group.count)
        if any(intact <= set(group.missed) for group in groups):
            self._rollback_check.suspend_slots(view.slots[at].slot_id for at in unmet)

    def _list_unmet_peers(self) -> set[str]:
        missed = self._rollback_check.started_without or ()
        return {*self._copies.lineage.unmet_peers, *missed} - self._met

    async def _store_unmet_peers(self) -> None:
        """A peer that serves has sent its watermarks, so the local drives have compared them soon afterwards."""
        cluster, layout, now = self._cluster, self._bootstrap.cluster, self._clock.monotonic()
        if self._list_unmet_peers():
            serving = {v.slots[at].node for v in cluster.views for at in cluster.online_slots(v)}
            since = self._serving_since
            since = {node: since.get(node, now) for node in serving if cluster.me in serving}
            self._met.update(node for node, at in since.items() if now - at >= SPREAD_S)
            self._serving_since = since
        if layout is not None and layout.has_layout:
            unmet = self._list_unmet_peers() & layout.nodes_by_id.keys()
            if self._copies.record_unmet_peers(unmet):
                await self._bootstrap.write_format_to_local_drives()


def _list_own_slots(view: SetView, drive: LocalDriveStatus) -> list[bytes]:
    slots = (each.slot_id for each in view.slots if each.drive_id == drive.drive_id)
    return [slot for slot in slots if drive.slot_id in (b"", slot)]
