"""Takes the steps of a layout change that need no operator, and lets spares take over from failed drives.

    new sets are ready              their keys begin to move (node.services.object_jobs.rebalance)
    the move has ended              retired sets are dropped, and their drives become spares or leave
    a node has no slot and no vote  it leaves, if it was asked to

Every node watches the drives, so a new leader knows how long one has failed. Only the leader proposes, and a step
applies only to the revision that it was decided on.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass

from node.base.config.settings import Settings
from node.base.errors import ClientError, Unavailable
from node.cluster.drives.format_file import DriveFormat
from node.cluster.drives.layout_edits import drop_departed_members, drop_pool, start_move
from node.cluster.drives.members import LayoutDrive, MemberState
from node.cluster.layout.agreement import LayoutAgreement
from node.cluster.layout.assessment import Facts
from node.cluster.layout.spares import list_vacant_slots, use_spares
from node.cluster.quorum.cluster import DRIVES_ONLINE, DRIVES_REBUILDING, Cluster
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.pools import REVISION
from node.runtime.observe.log import get_logger

STEP_TIMEOUT_S = 10.0
TAKEOVER_RETRY_S = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Observations:
    """What the controller learns from the layers above it."""

    collect_facts: Callable[[], Facts]
    have_old_requests_ended: Callable[[], bool]  # those under an earlier placement, on online nodes
    is_rebuild_paused: Callable[[], bool]
    require_data_elsewhere: Callable[[str, str], Awaitable[None]]  # takes a node and a path


class LayoutController:
    def __init__(
        self,
        settings: Settings,
        cluster: Cluster,
        bootstrap: ClusterBootstrap,
        agreement: LayoutAgreement,
        observations: Observations,
    ) -> None:
        self._settings = settings
        self._cluster = cluster
        self._bootstrap = bootstrap
        self._agreement = agreement
        self._observations = observations
        self._log = get_logger("holdfast.layout")
        self._failed_since: dict[str, tuple[float, bool]] = {}  # and whether its node is online
        self._next_takeover_at = 0.0
        self.awaited: tuple[str, ...] = ()  # what keeps the running change from its next step
        self.takeover_problems: tuple[str, ...] = ()  # why spares do not take over when it is due

    def is_due(self) -> bool:
        """Also notes which drives have failed, so call it periodically."""
        layout = self._bootstrap.cluster
        if layout is None or not layout.has_layout:
            return False
        self._watch_drives(layout)
        has_work = self._failed_since or self.awaited or self.takeover_problems
        return bool(has_work) or is_changing(layout)

    async def run_once(self) -> None:
        layout = self._bootstrap.cluster
        assert layout is not None
        self.awaited = tuple(self._list_awaited(layout))
        event, changed = "spare drives take over", await self._plan_takeover(layout)
        if changed == layout:
            event, changed = self._plan_step(layout)
        if changed == layout or not self._cluster.is_leader():
            return
        try:
            result = await self._agreement.change(
                lambda newest: changed if newest.revision == layout.revision else newest,
                deadline=self._cluster.clock.monotonic() + STEP_TIMEOUT_S,
            )
        except Unavailable as error:
            self.awaited = (*self.awaited, str(error))
            return
        if (result.pools, result.drives) == (changed.pools, changed.drives):
            former = layout.slots_by_id.keys() - result.slots_by_id.keys()
            drives = sorted(str(layout.drives_by_id[d]) for d in former)
            self._log.info(event, revision=result.revision, former_drives=drives)

    # ---- planned changes -------------------------------------------------------------------------
    def _plan_step(self, layout: DriveFormat) -> tuple[str, DriveFormat]:
        if layout.coming_weights is not None and not any(self._list_unready(layout)):
            return "objects begin to move", start_move(layout, layout.coming_weights)
        if (
            emptied := _list_emptied_pools(layout)
        ) and self._observations.have_old_requests_ended():
            for number in emptied:
                layout = drop_pool(layout, number)
            return "empty erasure sets dropped", drop_departed_members(layout)
        return "members removed", drop_departed_members(layout)

    def _list_awaited(self, layout: DriveFormat) -> Iterator[str]:
        if layout.coming_weights is not None:
            yield from self._list_unready(layout)
        elif _list_emptied_pools(layout):
            yield "requests that began before the move are still running"
        elif not layout.is_placement_changing:
            for node in layout.voters:
                if layout.nodes_by_id[node].state is not MemberState.ACTIVE:
                    yield f"{node} still counts as a lock server"

    def _list_unready(self, layout: DriveFormat) -> Iterator[str]:
        members = self._cluster.membership
        for peer in members.online_peers():
            is_behind = members.peer_heartbeat_value(peer, REVISION) < layout.revision
            if is_behind and peer in layout.nodes:
                yield f"{peer} has not stored the change yet"
        for number, pool in enumerate(layout.pools):
            if layout.final_weights[number] and not layout.weights[number]:
                for drive in (layout.drives_by_id[d] for d in pool.drive_ids):
                    if not self._is_online(drive):
                        yield f"{drive} is not online: bring it back, or run `holdfast layout cancel`"
                    elif not self._is_complete(drive):
                        yield f"{drive} is being prepared"

    # ---- failed drives ---------------------------------------------------------------------------
    def _watch_drives(self, layout: DriveFormat) -> None:
        now, failed = self._cluster.clock.monotonic(), {}
        for drive in (layout.drives_by_id[d] for d in layout.slots_by_id):
            if not self._is_online(drive):
                has_node = self._is_node_online(drive.node)
                since, had_node = self._failed_since.get(drive.id, (now, has_node))
                # The drives of a node that has just returned are still starting.
                failed[drive.id] = (since if had_node == has_node else now), has_node
        self._failed_since = failed

    def seconds_until_takeover(self, drive_id: str) -> float | None:
        """Returns None unless the drive has failed in a slot. The delay is infinite if it is switched off."""
        if (failure := self._failed_since.get(drive_id)) is None:
            return None
        since, has_node = failure
        settings = self._settings
        delay_s = settings.drive_failure_delay_s if has_node else settings.node_failure_delay_s
        return max(since + delay_s - self._cluster.clock.monotonic(), 0.0)

    async def _plan_takeover(self, layout: DriveFormat) -> DriveFormat:
        vacant, now = list_vacant_slots(layout), self._cluster.clock.monotonic()
        due = [d for d in self._failed_since if self.seconds_until_takeover(d) == 0]
        if not layout.spares or not (due or vacant):
            self.takeover_problems = ()
            return layout
        if now < self._next_takeover_at:
            return layout
        self._next_takeover_at = now + TAKEOVER_RETRY_S
        facts = self._observations.collect_facts()
        replaceable = layout.slots_by_id.keys() - use_spares(layout, facts, due).slots_by_id.keys()
        problems = {
            d: await self._check_takeover(layout, d) for d in sorted(replaceable - {*vacant})
        }
        self.takeover_problems = tuple(
            f"no spare takes over from {layout.drives_by_id[d]}, because {problem}"
            for d, problem in problems.items()
            if problem
        )
        return use_spares(layout, facts, [d for d, problem in problems.items() if not problem])

    async def _check_takeover(self, layout: DriveFormat, drive_id: str) -> str:
        """Returns why only an operator may give up the drive, or ""."""
        if self._observations.is_rebuild_paused():
            return "the rebuild job is paused"
        number, row, _ = layout.slots_by_id[drive_id]
        pool, drive = layout.pools[number], layout.drives_by_id[drive_id]
        complete = sum(self._is_complete(layout.drives_by_id[d]) for d in pool.sets[row])
        # A mirror acknowledges a write only when both drives have it, so either one is complete.
        if complete < min(pool.geometry.write_quorum, pool.geometry.n - 1):
            return "too many drives of its erasure set are missing; bring them back, or remove them with --lost"
        try:
            await self._observations.require_data_elsewhere(drive.node, drive.path)
        except ClientError:
            return "it may hold the only copy of some data; see `holdfast heal unreadable`"
        return ""

    # ---- heartbeats ------------------------------------------------------------------------------
    def _is_node_online(self, node: str) -> bool:
        return node == self._cluster.me or node in self._cluster.membership.online_peers()

    def _has_bit(self, drive: LayoutDrive, field: str, own: Callable[[], int]) -> bool:
        read = self._cluster.membership.peer_heartbeat_value
        mask = own() if drive.node == self._cluster.me else read(drive.node, field)
        return bool(mask >> drive.number & 1)

    def _is_online(self, drive: LayoutDrive) -> bool:
        if drive.state is MemberState.LOST or not self._is_node_online(drive.node):
            return False
        return self._has_bit(drive, DRIVES_ONLINE, self._cluster.own_drives)

    def _is_complete(self, drive: LayoutDrive) -> bool:
        own = self._cluster.own_rebuilding
        return self._is_online(drive) and not self._has_bit(drive, DRIVES_REBUILDING, own)


def is_changing(layout: DriveFormat) -> bool:
    """Returns whether a change has steps left, other than rebuilding or emptying drives."""
    return (
        layout.is_placement_changing
        or bool(_list_emptied_pools(layout))
        or any(layout.nodes_by_id[node].state is not MemberState.ACTIVE for node in layout.voters)
        or drop_departed_members(layout) is not layout
    )


def _list_emptied_pools(layout: DriveFormat) -> list[int]:
    return [
        number
        for number, pool in enumerate(layout.pools)
        if pool.is_retiring and not pool.removed and not layout.may_hold_keys(number)
    ]
