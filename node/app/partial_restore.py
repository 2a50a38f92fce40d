"""Tells a partly restored cluster from drives that have merely lost writes (decision 0068).

Only a node that was not restored can expose the restored drives. If a write quorum of them served before meeting it,
each side may have writes that the other lacks, and their epochs cannot be compared. So they must never serve together.
"""

from __future__ import annotations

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
from node.services.repair.rollback_recovery import SPREAD_S, find_serving_slots

_STOP_TIMEOUT_S = 1.5  # another node may be waiting for the command
_POLL_S = 0.1


class PartialRestoreCheck:
    """A *rival* is a slot that still serves on a node which this node's rolled-back drives have served without."""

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

    async def run_once(self) -> None:
        stopped = self._list_rolled_back()
        self._rivals = {each.path: self._rivals.get(each.path, {}) for each in stopped}
        for drive in stopped:
            self._serving_since = {}
            await self._find_rivals(drive)
        if not stopped:
            await self._store_unmet_peers()

    def list_problems(self) -> Iterator[Problem]:
        for drive in self._list_rolled_back():
            name = self._cluster.me + drive.path
            if self._was_rejected(drive):
                summary = f"{name} belongs to the copy of this cluster that was not chosen"
                remedy = (
                    "accept the remaining drives of the chosen copy; this drive is then rebuilt"
                )
            elif rivals := self._rivals.get(drive.path):
                accept = f"holdfast drive accept {shlex.quote(name)}"
                nodes = ", ".join(sorted(set(rivals.values())))
                summary = f"{name} was used after a return to an older state, and {nodes} has writes that it lacks"
                remedy = (
                    f"to keep the restored copy and give up those writes, run `{accept}`. "
                    "To keep the other copy, first put back this drive's data from before the restore"
                )
            else:
                continue
            yield make_problem("CopiesDiverged", name, summary, remedy)

    async def prepare_to_accept(self, drive: LocalDriveStatus, *, force: bool) -> None:
        """Stops the rivals of a drive or slot, also after a return. Raises ClientError if it must not serve."""
        if self._was_rejected(drive) and not force:
            raise ClientError(
                f"{drive.path} belongs to the copy that was not chosen: accept the chosen copy's drives. "
                "If they are lost, --force mixes both copies, which can lose writes of each"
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

    def _was_rejected(self, drive: LocalDriveStatus) -> bool:
        slots = (slot for view in self._cluster.views for slot in _list_own_slots(view, drive))
        return any(map(self._rollback_check.is_rejected, slots))

    async def _find_rivals(self, drive: LocalDriveStatus) -> dict[bytes, str]:
        rivals = self._rivals.setdefault(drive.path, {})
        unmet = self._list_unmet_peers()
        companions = {self._cluster.me, *self._members.online_peers()} - unmet
        for view in self._list_sets(drive) if unmet else ():
            if sum(slot.node in companions for slot in view.slots) < view.geometry.write_quorum:
                continue
            serving = await find_serving_slots(self._cluster, view, view.occupied)
            if len(serving) < view.geometry.k:  # otherwise they know every acknowledged write
                slots = (view.slots[at] for at in serving)
                rivals.update({each.slot_id: each.node for each in slots if each.node in unmet})
        return rivals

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
