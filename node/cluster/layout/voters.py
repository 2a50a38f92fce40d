"""Moves the voters, which are also the lock servers, to the nodes that hold data (docs/decisions/0051).

Voters change one at a time, so the majorities of two consecutive revisions overlap. Those of revisions further apart
need not, so a revision must be *settled* before the next one is chosen: a majority of its voters have stored it and
refused older lock requests for a lease. Each node reports that in its heartbeats, so any leader can take the next step.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass

from msgspec.structs import replace

from node.base.limits import LOCK_LEASE_S
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.members import MemberState
from node.cluster.layout.agreement import LayoutAgreement
from node.cluster.state.heartbeat_fields import REVISION
from node.cluster.state.lock_server import LOCKS_RECOVERING, VOTERS_SETTLED, LockServer
from node.cluster.state.membership import Membership, PeerStatus
from node.runtime.interfaces import Clock
from node.runtime.observe.log import Log

LAGGING_PEER_S = 30.0  # how long an online peer may keep locking under the previous revision


def find_wanted_voters(layout: ClusterLayout) -> tuple[str, ...]:
    """Returns the members that hold a slot in a set that owns keys."""
    ids = (drive for each in layout.current_plan for drive in each.drives)
    drives = (layout.drives_by_id[drive] for drive in ids)
    holders = {drive.node for drive in drives if drive.state is not MemberState.LOST}
    return tuple(node for node in layout.nodes if node in holders)


def choose_next_voters(
    voters: tuple[str, ...], wanted: Collection[str], ready: Collection[str]
) -> tuple[str, ...]:
    """Returns the voters after one step, or unchanged if no step leaves a majority that is `ready` to grant locks.

    The order is kept, because contending clients queue at the first server.
    """
    without = {old: tuple(v for v in voters if v != old) for old in voters if old not in wanted}
    steps = [
        *(rest for old, rest in without.items() if old not in ready),
        *((*voters, new) for new in wanted if new in ready and new not in voters),
        *reversed(without.values()),
    ]
    return next((step for step in steps if _has_majority(step, ready)), voters)


def _has_majority(voters: Collection[str], nodes: Collection[str]) -> bool:
    return 2 * sum(voter in nodes for voter in voters) > len(voters)


@dataclass(slots=True)
class _Settling:
    """This node's progress with one revision of the voters, which it first saw in `layout`."""

    layout: ClusterLayout
    seen_at: float
    refusing_since: float | None = None


class VoterChanger:
    """Settles each revision of the voters on this node and, on the leader, proposes the next one."""

    def __init__(
        self,
        *,
        me: str,
        get_layout: Callable[[], ClusterLayout | None],
        is_leader: Callable[[], bool],
        agreement: LayoutAgreement,
        locks: LockServer,
        membership: Membership,
        clock: Clock,
        log: Log,
    ) -> None:
        self._me = me
        self._get_layout = get_layout
        self._is_leader = is_leader
        self._agreement = agreement
        self._locks = locks
        self._membership = membership
        self._clock = clock
        self._log = log
        self._settling: _Settling | None = None
        self._finished_revision = -1  # of the last layout that left nothing to do

    def is_due(self) -> bool:
        layout = self._get_layout()
        return bool(layout and layout.has_layout and layout.revision != self._finished_revision)

    async def run_once(self, deadline: float) -> None:
        layout = self._get_layout()
        assert layout is not None
        is_settled = self._read(self._me, VOTERS_SETTLED) >= layout.voters_revision
        if not is_settled:
            self._settle(layout)
        if set(layout.voters) == set(find_wanted_voters(layout)):
            if is_settled:
                self._finished_revision = layout.revision
        elif self._is_leader() and self._take_step(layout) is not layout:
            changed = await self._agreement.change(self._take_step, deadline=deadline)
            if changed.voters != layout.voters:
                self._log.info("voters changed", voters=", ".join(changed.voters))

    def _settle(self, layout: ClusterLayout) -> None:
        now, settling = self._clock.monotonic(), self._settling
        if settling is None or settling.layout.voters_revision != layout.voters_revision:
            settling = self._settling = _Settling(layout, now)
        if settling.refusing_since is None:
            # Waiting for peers only spares their requests. This node must have stored the revision in any case.
            is_late = now - settling.seen_at >= LAGGING_PEER_S
            awaited = (self._me, *(() if is_late else self._membership.online_peers()))
            if all(self._read(node, REVISION) >= settling.layout.revision for node in awaited):
                self._locks.refuse_revisions_before(layout.voters_revision)
                settling.refusing_since = self._clock.monotonic()
        elif now - settling.refusing_since >= LOCK_LEASE_S:
            self._locks.report_settled(layout.voters_revision)

    def _take_step(self, layout: ClusterLayout) -> ClusterLayout:
        """The edit of the layout. Applied to its own result it changes nothing, because that is not settled yet."""
        revision = layout.voters_revision
        settled = [node for node in layout.voters if self._read(node, VOTERS_SETTLED) >= revision]
        ready = set(filter(self._is_ready, layout.nodes))
        voters = choose_next_voters(layout.voters, find_wanted_voters(layout), ready)
        if voters == layout.voters or not _has_majority(layout.voters, settled):
            return layout
        return replace(layout, voters=voters, voters_revision=revision + 1)

    def _is_ready(self, node: str) -> bool:
        if node == self._me:
            return not self._locks.table.recovering
        peer = self._membership.peer_state(node)
        return peer.status is PeerStatus.UP and peer.versions.get(LOCKS_RECOVERING) == 0

    def _read(self, node: str, name: str) -> int:
        if node == self._me:
            return self._membership.local_heartbeat_value(name)
        return self._membership.peer_heartbeat_value(node, name)
