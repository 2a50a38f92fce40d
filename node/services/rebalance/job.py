"""Moves keys between erasure sets, in a step of a layout change or after a change of the pools' weights.

During a move, requests find a key in either its owning or its previous set. One node coordinates each source
(node.services.rebalance.source_drain), whose key ranges run on all nodes (node.services.rebalance.key_mover):
1. Copy each misplaced key to its owning set (node.services.repair.relocate).
2. Delete the previous copy once the new drives have verified the checksums of their shards. System documents wait
   for the objects of all sources, which would be useless without them if a target were lost.
3. When the online nodes have finished their requests under older placements, the leader seals those placements.
4. Confirm with a full scan that finds no misplaced key. It starts once a majority of the source's drives has stored
   the seal, so that no key can arrive there. When all sources are confirmed, the leader ends the move.

Without a stored layout there are no seals, so step 4 waits for every node, and the first node ends the move.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from node.base.errors import HoldfastError, QuorumLost
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.layout.move_steps import MoveSteps
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.placement import find_voting_slots
from node.runtime.observe.log import Log
from node.services.buckets.listing import KeyLister
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.rebalance import source_drain
from node.services.rebalance.move_check import describe_obstacle
from node.services.rebalance.source_drain import CURSOR_DEADLINE_S, RebalanceStatus, SourceDrain
from node.services.repair.rebuild.new_sets import copy_fences_to_new_sets
from node.services.repair.tombstones import passes
from node.services.repair.work_assignment import rendezvous_rank

MOVE_RUN_S = 50.0
BLOCKED_RUN_S = 5.0  # a problem, and its remedy, are shown until the next run ends
RETRY_S = 3.0  # between runs while blocked; shorter problems are normal while a new layout spreads
PLACEMENT = "placement"  # heartbeat field: the node's placement revision
PLACING = "placing"  # heartbeat field: the oldest revision that its requests still use
SET_FIELDS = "moved_"  # begins the heartbeat fields that last only for one move
_PROVEN = "moved_{}"  # the revision for which a set is confirmed
_OBJECTS_MOVED = "moved_objects_{}"  # the revision for which only its documents are left
_REFUSED = "moved_refused_{}"  # the largest shard that a blocked source has yet to give a target


class Rebalancer:
    """Finds objects that are in the wrong erasure set and moves them."""

    def __init__(
        self,
        cluster: Cluster,
        drives: DriveDispatcher,
        documents: DocumentStore,
        lister: KeyLister,
        job: JobHandle,
        log: Log,
        steps: MoveSteps,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._documents = documents
        self._lister = lister
        self._job = job
        self._log = log
        self._steps = steps
        self._new_drain = partial(SourceDrain, cluster, drives, documents, job)
        self._drains: dict[int, SourceDrain] = {}
        self._sets_with_fences = {0}
        self._blocked_since: float | None = None
        self._retry_at = 0.0
        self.status = RebalanceStatus()

    def is_due(self) -> bool:
        has_work = self._cluster.is_rebalancing or self.status.revision != 0
        return has_work and self._clock.monotonic() >= self._retry_at

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + CURSOR_DEADLINE_S

    async def run_once(self) -> None:
        """Starts ranges for at most MOVE_RUN_S."""
        cluster = self._cluster
        revision = cluster.topology.placement if cluster.is_rebalancing else 0
        if self.status.revision != revision:
            self._drains.clear()
            self._blocked_since = None
            self._job.untrack_all()
            self.status = RebalanceStatus(revision)
        if not cluster.is_rebalancing:
            return
        own = [
            self._drains.setdefault(view.index, self._new_drain(self.status, view.index))
            for view in self._list_sources()
            if self._is_coordinator(view)
        ]
        if problem := self._describe_uninformed_peer() or await self._advance(own):
            problem = self._note_problem(problem)
        else:
            self._blocked_since = None
        self.status.problem = problem or ("paused" if self._job.paused else "")
        self._report_blockers(own, problem)

    def _list_sources(self) -> list[SetView]:
        """An older release expects a proof of every set."""
        topology = self._cluster.topology
        return [
            v for v in self._cluster.views if v.index in topology.sources or not topology.has_layout
        ]

    async def _advance(self, own: list[SourceDrain]) -> str:
        """Returns what blocks the move. A blocked source does not hold up the others, which may free its space."""
        run_s = MOVE_RUN_S if self._blocked_since is None else min(MOVE_RUN_S, BLOCKED_RUN_S)
        turns = [partial(self._drain, each, run_s / len(own)) for each in own]
        parts: list[Callable[[], Awaitable[None]]] = [self._seal_if_due, *turns, self._end_if_due]
        problems = []
        for part in parts:
            try:
                await part()
            except HoldfastError as error:
                problems.append(str(error))
        working = [] if self._job.paused else own
        problems += [f"some keys cannot be moved, such as {d.failed}" for d in working if d.failed]
        is_open = self._cluster.topology.has_layout and not self._is_old_placement_closed()
        nodes = ", ".join(self._list_nodes_with_old_requests())
        if is_open and nodes and self._cluster.is_rebalancing and all(d.is_idle for d in own):
            problems.append(f"waiting for requests on {nodes} that began before the move")
        problems += [f"cannot delete a previous copy: {d.kept}" for d in working if d.kept]
        return problems[0] if problems else ""

    async def _drain(self, drain: SourceDrain, run_s: float) -> None:
        was_proven, has_layout = drain.is_proven, self._cluster.topology.has_layout
        await drain.advance(
            self._clock.monotonic() + run_s,
            is_closed=self._is_old_placement_closed(),
            holds_documents=has_layout and not self._do_sources_report(_OBJECTS_MOVED, _PROVEN),
        )
        if drain.is_proven and not was_proven:
            self._log.info("erasure set rebalanced", set=drain.index)

    def _note_problem(self, problem: str) -> str:
        """Returns the problem if it is to be reported."""
        now = self._clock.monotonic()
        if self._blocked_since is None:
            self._blocked_since = now
        if self._cluster.topology.has_layout and now - self._blocked_since < RETRY_S:
            return ""
        self._retry_at = now + RETRY_S
        if problem != self.status.problem:
            self._log.warning("rebalancing blocked", error=problem)
        return problem

    def _ends_moves(self) -> bool:
        cluster = self._cluster
        return (
            cluster.is_leader() if cluster.topology.has_layout else cluster.me == cluster.nodes[0]
        )

    async def _seal_if_due(self) -> None:
        topology, revision = self._cluster.topology, self.status.revision
        if topology.has_layout and topology.sealed < revision and self._ends_moves():
            await self._complete_fences_of_targets()
            if self.have_old_requests_ended():
                await self._steps.seal(revision, self._new_deadline())

    async def _complete_fences_of_targets(self) -> None:
        """A pool that was added without a stored layout lacks earlier bucket fences, and its source may be dropped."""
        cluster, topology = self._cluster, self._cluster.topology
        original = {i for _, i in topology.points.original_ranges} if topology.points else set()
        lacking = (topology.targets & original) - self._sets_with_fences
        targets = {
            v: await find_voting_slots(cluster, v) for v in cluster.views if v.index in lacking
        }
        for view, slots in targets.items():
            if len(slots) <= view.n // 2:
                reason = describe_obstacle(cluster, view, set(range(view.n)) - slots)
                raise QuorumLost(reason or f"erasure set {view.index} has no write quorum")
        if targets and (problems := await copy_fences_to_new_sets(cluster, targets)):
            raise QuorumLost(max(problems.values()))
        self._sets_with_fences |= lacking

    async def _end_if_due(self) -> None:
        is_due = self._cluster.is_rebalancing and self._is_old_placement_closed()
        if is_due and self._ends_moves() and self._do_sources_report(_PROVEN):
            await self._steps.finish(self.status.revision, self._new_deadline())
            if self._cluster.topology.has_layout:
                with suppress(HoldfastError):  # the next move tries again
                    await self._delete_cursors_of_emptied_sets()

    async def _delete_cursors_of_emptied_sets(self) -> None:
        for prefix in (source_drain.CURSOR_PREFIX, passes.CURSOR_PREFIX):
            used = {f"{prefix}{i}" for i, share in self._cluster.topology.shares.items() if share}
            async for entry in self._lister.scan_system_bucket(prefix, self._new_deadline):
                if (name := entry.key.decode()) not in used:
                    await self._documents.delete(name, expected=None, deadline=self._new_deadline())

    def _is_coordinator(self, view: SetView) -> bool:
        alive = [member.node for member in self._cluster.online_members(view)]
        return rendezvous_rank(b"set %d" % view.index, self._cluster.me, alive) == 0

    def _report_blockers(self, own: list[SourceDrain], problem: str) -> None:
        if not (problem or self._cluster.topology.has_layout or self.have_old_requests_ended()):
            problem = "cannot finish until every node is online and uses the new placement"
        left = [drain for drain in own if not drain.is_proven]
        self._job.untrack_all(keep=[drain.subject for drain in left])
        for drain in left:
            drain.track().blocked = problem

    def heartbeat_fields(self) -> dict[str, int]:
        known = self._cluster.topology.revision
        if not self._steps.is_placement_stored and not self._cluster.topology.has_layout:
            known = max(known - 1, 0)  # a power failure would revert it
        found = {
            PLACEMENT: known,
            PLACING: min(known, self._cluster.oldest_placement_revision_in_use()),
        }
        for index, drain in self._drains.items():
            is_blocked = (drain.failed or drain.kept) and not self._job.paused
            for target, size in drain.shard_bytes.items() if is_blocked else ():
                name = _REFUSED.format(target)
                found[name] = max(size, found.get(name, 0))
            if drain.is_proven:
                found[_PROVEN.format(index)] = self.status.revision
            elif drain.has_moved_objects and self._cluster.topology.has_layout:
                found[_OBJECTS_MOVED.format(index)] = self.status.revision
        return found

    def collect_refused_bytes(self) -> dict[int, int]:
        """Returns the targets of blocked sources, each with the size of the largest shard that it has yet to take."""
        nodes = (self._cluster.me, *self._cluster.membership.online_peers())
        sizes = {
            target: max(self._read_heartbeat_field(node, _REFUSED.format(target)) for node in nodes)
            for target in self._cluster.topology.targets
        }
        return {target: size for target, size in sizes.items() if size > 0}

    def _read_heartbeat_field(self, node: str, name: str) -> int:
        if node == self._cluster.me:
            return self.heartbeat_fields().get(name, 0)
        return self._cluster.membership.peer_heartbeat_value(node, name)

    def _describe_uninformed_peer(self) -> str:
        """Names an online node that uses an older placement, in which relocated keys are closed."""
        revision = self._cluster.topology.revision
        for node in self._cluster.membership.online_peers():
            if (
                node in self._cluster.nodes
                and self._read_heartbeat_field(node, PLACEMENT) < revision
            ):
                return f"{node} has not received the new placement yet"
        return ""

    def _list_nodes_with_old_requests(self) -> list[str]:
        """Includes the offline nodes, unless a seal will stop their requests."""
        cluster, topology = self._cluster, self._cluster.topology
        alive = {cluster.me, *cluster.membership.online_peers()}
        return [
            node
            for node in cluster.nodes
            if (node not in alive and not topology.has_layout)
            or (node in alive and self._read_heartbeat_field(node, PLACING) < topology.revision)
        ]

    def have_old_requests_ended(self) -> bool:
        return not self._list_nodes_with_old_requests()

    def _is_old_placement_closed(self) -> bool:
        topology = self._cluster.topology
        if topology.has_layout:
            return topology.sealed >= topology.revision
        return self.have_old_requests_ended()

    def _do_sources_report(self, *fields: str) -> bool:
        """Returns whether each source has one of the heartbeat fields for this move."""
        return all(
            any(
                self._read_heartbeat_field(m.node, name.format(view.index)) == self.status.revision
                for m in view.members
                for name in fields
            )
            for view in self._list_sources()
        )
