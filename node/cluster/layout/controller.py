"""Makes the revisions of the layout that need no operator.

    a drive has failed for long     its slots are rebuilt elsewhere (node.cluster.layout.recovery)
    new drives are online           a plan uses them
    a full drive blocks a step      its slot is rebuilt elsewhere (node.cluster.layout.blocked_steps)
    a step has ended                emptied sets are dropped, and the next step begins (node.cluster.layout.steps)
    a node has no slot and no vote  it leaves, if it was asked to

Every node decides, so that it can report what it waits for. Only the leader proposes, and a decision applies only to
the revision that it was made for.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from node.base.config.settings import Settings
from node.base.errors import ClientError, DeadlineExceeded, Unavailable
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_edits import drop_departed_members
from node.cluster.drives.layout_sets import LayoutSet
from node.cluster.drives.members import MemberState
from node.cluster.drives.set_edits import drop_sets, put_set
from node.cluster.layout import blocked_steps, recovery, steps
from node.cluster.layout.acceptor import finish_by
from node.cluster.layout.agreement import LayoutAgreement
from node.cluster.layout.assessment import Facts, is_slot_complete
from node.cluster.layout.changes import use_new_drives
from node.cluster.layout.drive_watch import DriveWatch
from node.cluster.quorum.cluster import Cluster
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.heartbeat_fields import REVISION
from node.runtime.interfaces import CpuExecutor
from node.runtime.observe.log import get_logger

PLAN_TIMEOUT_S = 45.0  # leaves the job time to propose the result
STEP_TIMEOUT_S = 10.0
RETRY_S = 2.0
_RETRY_COST_FACTOR = 20  # a recovery that does not fit takes at most this fraction of a core
_NEW_SET_PATIENCE_S = 60.0  # a new set with failed drives may block the deletion of buckets
_BLOCKED_STEP_PATIENCE_S = 10.0  # deleted copies may yet free the space

Decision = tuple[str, ClusterLayout]  # what a revision does or, if it is unchanged, waits for


@dataclass(frozen=True, slots=True, kw_only=True)
class Observations:
    """What the controller learns from the layers above it."""

    collect_facts: Callable[[], Facts]
    have_old_requests_ended: Callable[[], bool]  # those under an earlier placement, on online nodes
    collect_refused_bytes: Callable[[], dict[int, int]]  # by target of the running step
    is_rebuild_paused: Callable[[], bool]
    require_data_elsewhere: Callable[[str, str], Awaitable[None]]  # takes a node and a path
    # By drive id, why an emptied drive must not leave yet.
    explain_held_drives: Callable[[ClusterLayout], Awaitable[Mapping[str, str]]]


class LayoutController:
    def __init__(
        self,
        settings: Settings,
        cluster: Cluster,
        bootstrap: ClusterBootstrap,
        agreement: LayoutAgreement,
        observations: Observations,
        cpu: CpuExecutor,
    ) -> None:
        self._cluster = cluster
        self._bootstrap = bootstrap
        self._agreement = agreement
        self._observations = observations
        self._cpu = cpu
        self._log = get_logger("holdfast.layout")
        self._idle_revision = -1
        self._next_recovery_at = 0.0
        self._blocked_since = (-1, 0.0)  # a revision and a time
        self._held: Mapping[str, str] = {}
        self.watch = DriveWatch(settings, cluster)
        self.awaited: tuple[str, ...] = ()  # what keeps the running change from its next step
        self.takeover_problems: tuple[str, ...] = ()  # why a recovery that is due does not begin

    def is_due(self) -> bool:
        """Also notes which drives have failed, so call it periodically."""
        layout = self._bootstrap.cluster
        if layout is None or not layout.has_layout:
            return False
        self.watch.update(layout)
        if self._idle_revision != layout.revision and not _has_work(layout):
            self._idle_revision = layout.revision
        has_problems = self.watch.failed or self.awaited or self.takeover_problems
        # A step may take hours, in which only the leader has anything to decide.
        is_bystander = bool(layout.former_ranges) and not self._cluster.is_leader()
        return bool(has_problems) or (self._idle_revision != layout.revision and not is_bystander)

    async def run_once(self) -> None:
        layout = self._bootstrap.cluster
        assert layout is not None
        self.watch.update(layout)
        reported = self._observations.collect_facts()
        facts = {drive: each for drive, each in reported.items() if self.watch.is_online(drive)}
        is_shrinking = any(drive.state is MemberState.LEAVING for drive in layout.drives)
        self._held = await self._observations.explain_held_drives(layout) if is_shrinking else {}
        for decide in (self._use_drives, self._clean_up, self._take_step):
            event, changed = await decide(layout, facts)
            if changed != layout:
                break
        self.awaited = (event,) if event and changed == layout else ()
        if changed == layout or not self._cluster.is_leader():
            return
        try:
            result = await self._agreement.change(
                lambda newest: changed if newest.revision == layout.revision else newest,
                deadline=self._cluster.clock.monotonic() + STEP_TIMEOUT_S,
            )
        except Unavailable as error:
            self.awaited = (str(error),)
            return
        if (result.sets, result.drives, result.plan) == (
            changed.sets,
            changed.drives,
            changed.plan,
        ):
            self._log.info(event, revision=result.revision)

    async def _plan[T](self, work: Callable[..., T], *arguments: object) -> T:
        clock = self._cluster.clock
        try:
            async with finish_by(clock, clock.monotonic() + PLAN_TIMEOUT_S, "planning"):
                return await self._cpu.run(work, *arguments)
        except DeadlineExceeded as error:
            self.awaited = (f"{error} on {self._cluster.me}, and is repeated",)
            raise

    # ---- failed and new drives -------------------------------------------------------------------

    async def _use_drives(self, layout: ClusterLayout, facts: Facts) -> Decision:
        watch, clock = self.watch, self._cluster.clock
        lost = recovery.list_lost_drives(layout) & watch.failed
        due = sorted(d for d in watch.failed - lost if watch.seconds_until_recovery(d) == 0)
        due = [drive for drive in due if _has_alternative(layout, facts, drive)]
        new = watch.list_drives_to_use(layout)
        if not due:
            self.takeover_problems = ()
        is_unreported = any(watch.is_online(d.id) and d.id not in facts for d in layout.drives)
        if not (due or lost or new) or is_unreported or clock.monotonic() < self._next_recovery_at:
            return "", layout
        problems = {drive: await self._check_takeover(layout, facts, drive) for drive in due}
        self.takeover_problems = tuple(
            f"{layout.drives_by_id[drive]} is not rebuilt elsewhere, because {problem}"
            for drive, problem in problems.items()
            if problem
        )
        failed = [drive for drive, problem in problems.items() if not problem]
        began, changed = clock.monotonic(), layout
        if self._cluster.is_leader():
            changed = await self._plan(
                use_new_drives if new else recovery.recover, layout, facts, failed
            )
        took_s = clock.monotonic() - began
        self._next_recovery_at = began + max(
            RETRY_S, took_s * _RETRY_COST_FACTOR * (changed == layout)
        )
        if absent := _name_drives(layout, lost.union(failed)):
            return f"redundancy is being restored without {absent}", changed
        return f"planned with {_name_drives(layout, new)}", changed

    async def _check_takeover(self, layout: ClusterLayout, facts: Facts, drive_id: str) -> str:
        """Returns why only an operator may give up the drive, or ""."""
        if self._observations.is_rebuild_paused():
            return "the rebuild job is paused"
        for each in (s for s in layout.sets_with_keys if drive_id in s.drives):
            # A mirror acknowledges a write only when both drives have it, so either one is complete.
            needed = max(min(each.geometry.write_quorum, each.geometry.n - 1), each.geometry.k)
            if not recovery.can_rebuild(layout, facts, each):
                return "too few drives of its erasure set are left; bring it back"
            if sum(is_slot_complete(slot, facts) for slot in each.slots) < needed:
                return "too many drives of its erasure set are missing; bring them back, or remove them with --lost"
        drive = layout.drives_by_id[drive_id]
        try:
            await self._observations.require_data_elsewhere(drive.node, drive.path)
        except ClientError:
            return "it may hold the only copy of some data; see `holdfast heal unreadable`"
        return ""

    # ---- planned changes -------------------------------------------------------------------------

    async def _clean_up(self, layout: ClusterLayout, facts: Facts) -> Decision:
        watch = self.watch
        gone = {drive for drive in watch.failed if watch.measure_age_s(drive) > _NEW_SET_PATIENCE_S}
        unused = [s.index for s in layout.sets if s.is_new and not gone.isdisjoint(s.drives)]
        if self._observations.have_old_requests_ended():
            unused += steps.list_unused_sets(layout)
        if unused:
            layout = drop_sets(layout, unused)
            return "empty erasure sets dropped", drop_departed_members(layout, self._held)
        for each in layout.sets:
            if each.superseded and _is_rebuilt(each, facts):
                return f"erasure set {each.index} rebuilt", put_set(
                    layout, replace(each, superseded=())
                )
        return "members removed", drop_departed_members(layout, self._held)

    async def _take_step(self, layout: ClusterLayout, facts: Facts) -> Decision:
        if layout.former_ranges:
            return self._unblock_step(layout, facts)  # node.services.rebalance.job ends it
        if steps.list_unused_sets(layout):
            return "requests that began before the move are still running", layout
        if not layout.plan:
            if absent := [d for d in layout.spares if d.is_new and d.id not in facts]:
                return f"{absent[0]} is not online yet", layout
            for drive in layout.drives:
                if drive.state is MemberState.LEAVING and drive.id in self._held:
                    return self._held[drive.id], layout
            leaving = _list_leaving_voters(layout)
            return f"{leaving[0]} still counts as a lock server" if leaving else "", layout
        members = self._cluster.membership
        for peer in members.online_peers():
            if (
                peer in layout.nodes
                and members.peer_heartbeat_value(peer, REVISION) < layout.revision
            ):
                return f"{peer} has not stored the change yet", layout
        step = await self._plan(steps.choose_step, layout, facts)

        def is_ready(each: LayoutSet) -> bool:
            is_known = not each.is_new or self.watch.is_announced(each.index)
            return is_known and all(is_slot_complete(slot, facts) for slot in each.slots)

        return steps.advance(layout, facts, step, is_ready)

    def _unblock_step(self, layout: ClusterLayout, facts: Facts) -> Decision:
        refused, now = self._observations.collect_refused_bytes(), self._cluster.clock.monotonic()
        if not refused or self._blocked_since[0] != layout.revision:
            self._blocked_since = layout.revision, now
        is_due = now - self._blocked_since[1] >= _BLOCKED_STEP_PATIENCE_S
        if not is_due or self._observations.is_rebuild_paused():
            return "", layout
        changed = blocked_steps.relieve_full_drive(layout, facts, refused)
        return "" if changed is layout else "slot of full drive handed over", changed


def is_changing(layout: ClusterLayout) -> bool:
    """Returns whether a change has steps left, other than rebuilding or deleting slots."""
    return (
        layout.is_placement_changing
        or any(drive.is_new and drive.state is MemberState.ACTIVE for drive in layout.drives)
        or bool(steps.list_unused_sets(layout) or _list_leaving_voters(layout))
        or drop_departed_members(layout) is not layout
    )


def _has_work(layout: ClusterLayout) -> bool:
    is_recovering = any(s.superseded for s in layout.sets) or any(
        d.is_evicted for d in layout.drives
    )
    return is_recovering or is_changing(layout)


def _has_alternative(layout: ClusterLayout, facts: Facts, drive: str) -> bool:
    """Returns whether any online drive is outside one of this drive's present or planned sets."""
    sets = (*(each.drives for each in layout.sets), *(each.drives for each in layout.plan))
    return any(drive in drives and facts.keys() - drives for drives in sets)


def _is_rebuilt(erasure_set: LayoutSet, facts: Facts) -> bool:
    """If a rebuild has not found all data, a superseded slot may hold the only copy."""
    return all(
        is_slot_complete(slot, facts) and not facts[slot.drive].slots[slot.id].lacks_data
        for slot in erasure_set.slots
    )


def _list_leaving_voters(layout: ClusterLayout) -> list[str]:
    return [v for v in layout.voters if layout.nodes_by_id[v].state is not MemberState.ACTIVE]


def _name_drives(layout: ClusterLayout, ids: Collection[str]) -> str:
    return ", ".join(sorted(str(layout.drives_by_id[drive]) for drive in ids))
