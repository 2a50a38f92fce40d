"""Moves objects between erasure sets after pools are added, drained or reweighted.

During a placement change, requests find a key in either its owning or its previous set. One node coordinates
the scans of each set, whose key ranges run on all nodes (node.services.object_jobs.key_mover):
1. Copy each misplaced key to its owning set (node.services.repair.relocate).
2. Delete the previous copy once the new drives have verified the checksums of their shards.
3. When the online nodes have finished their requests under older placements, the leader seals those placements.
4. Confirm with a full scan that finds no misplaced key. It starts once a majority of the set's drives has stored the
   seal, so that no key can arrive in a previous set. When all sets are confirmed, the leader ends the change.

Without a stored layout there are no seals, so step 4 waits for every node, and the first node ends the change.
A scan's cursor is stored. Pending deletions are not: after a crash, the next scan finds those keys again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import msgspec

from node.base.errors import HoldfastError, QuorumLost
from node.base.limits import MAX_PENDING_MOVE_DELETES, MOVE_GRACE_S, REDUNDANCY_SCAN_PAGE
from node.cluster.layout.move_steps import MoveSteps
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.placement import find_voting_slots
from node.runtime.observe.log import Log
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.jobs.key_ranges import find_range_end
from node.services.jobs.progress import Progress
from node.services.object_jobs import key_mover
from node.services.object_jobs.key_mover import DeleteRequest, MisplacedKey, MoveRequest
from node.services.repair.work_assignment import rendezvous_rank

MOVE_RUN_S = 50.0
# With a stored layout, listings scan previous sets first and need no grace. This covers commit notifications.
DELETE_DELAY_S = 0.25
RETRY_S = 3.0  # between runs while blocked; shorter problems are normal while a new layout spreads
RESCAN_S = 60.0  # after a scan that found nothing, while earlier requests may still add keys
DELETE_RANGE_KEYS = 256
CURSOR_DEADLINE_S = 10.0
_CURSOR = "rebalance/set-{}"
PLACEMENT = "placement"  # heartbeat field: the node's placement revision
PLACING = "placing"  # heartbeat field: the oldest revision that its requests still use
_PROVEN = "moved_{}"  # heartbeat field: the revision for which a set is confirmed


@dataclass(slots=True)
class RebalanceStatus:
    """What this node has moved since the placement changed."""

    revision: int = 0  # 0: not rebalancing
    moved: int = 0
    moved_bytes: int = 0
    problem: str = ""


class _ErasureSetScan(msgspec.Struct):
    """One scan of an erasure set, as it is stored. The counts cover at least the keys up to `after`."""

    revision: int
    proof: bool  # started when no key could arrive in a previous set
    began_s: float  # wall clock
    after: bytes = b""
    seen: int = 0
    misplaced: int = 0
    failed: str = ""  # a key that could not be moved, and why


@dataclass(slots=True)
class _ErasureSetProgress:
    scan: _ErasureSetScan | None = None
    is_new: bool = True  # this node has not looked for a stored scan yet
    proven: int = 0
    rescan_at: float = 0.0
    clear: dict[MisplacedKey, float] = field(default_factory=dict)  # monotonic deletion times
    failed: str = ""  # from the last complete scan
    kept: str = ""  # a previous copy that could not be deleted, and why


@dataclass(slots=True)
class _MoveRanges:
    """Plans the ranges of a scan. It stops early, at `stopped_at`, if too many deletions are pending."""

    cluster: Cluster
    view: SetView
    state: _ErasureSetProgress
    scan: _ErasureSetScan
    status: RebalanceStatus
    progress: Progress
    store_scan: Callable[[], Awaitable[None]]
    stopped_at: bytes | None = None

    async def plan_range(self, cursor: bytes) -> tuple[bytes, bytes | None]:
        scan, keys = self.scan, REDUNDANCY_SCAN_PAGE
        end = await find_range_end(self.cluster, self.view, cursor, keys=keys)
        # A process that knows the seal passes it to every drive that it scans.
        sealed = scan.revision if scan.proof and self.view.stamp else 0
        request = MoveRequest(
            scan.revision, self.view.index, scan.began_s, cursor, end, keys, sealed=sealed
        )
        if len(self.state.clear) >= MAX_PENDING_MOVE_DELETES:
            self.stopped_at, end = end, None
        return key_mover.encode(request), end

    async def record_result(self, request: bytes, result: bytes) -> bytes | None:
        moved, scan = key_mover.decode_move_result(result), self.scan
        scan.seen += moved.seen
        scan.misplaced += moved.misplaced
        scan.failed = moved.failed or scan.failed
        due = self.cluster.clock.monotonic() + (DELETE_DELAY_S if self.view.stamp else MOVE_GRACE_S)
        self.state.clear.update(dict.fromkeys(moved.moved, due))
        if not self.state.kept:  # otherwise each scan finds the same keys again
            self.status.moved += len(moved.moved)
        self.status.moved_bytes += moved.moved_bytes
        self.progress.add(moved.seen, moved.moved_bytes)
        if moved.rest_after is None:
            return None
        rest = msgspec.structs.replace(key_mover.decode_request(request), after=moved.rest_after)
        return key_mover.encode(rest)

    async def save_cursor(self, cursor: bytes) -> None:
        self.scan.after = cursor
        await self.store_scan()


@dataclass(slots=True)
class _DeleteRanges:
    """Plans the deletion of previous copies. The cursor is an index into `due`."""

    revision: int
    set_index: int
    state: _ErasureSetProgress
    due: list[MisplacedKey]

    async def plan_range(self, cursor: int) -> tuple[bytes, int | None]:
        end = cursor + DELETE_RANGE_KEYS
        request = DeleteRequest(self.revision, self.set_index, self.due[cursor:end])
        return key_mover.encode(request), end if end < len(self.due) else None

    async def record_result(self, request: bytes, result: bytes) -> None:
        self.state.kept = result.decode() or self.state.kept
        deleted = key_mover.decode_request(request)
        assert isinstance(deleted, DeleteRequest)
        for key in deleted.keys:
            self.state.clear.pop(key, None)

    async def save_cursor(self, cursor: int) -> None:
        """Stores nothing, because a scan finds the copies that remain."""


class Rebalancer:
    """Finds objects that are in the wrong erasure set and moves them."""

    def __init__(
        self,
        cluster: Cluster,
        documents: DocumentStore,
        job: JobHandle,
        log: Log,
        expected: Callable[[SetView], int],
        steps: MoveSteps,
    ) -> None:
        """`expected(view)` estimates a set's keys."""
        self._cluster = cluster
        self._clock = cluster.clock
        self._documents = documents
        self._job = job
        self._log = log
        self._expected = expected
        self._steps = steps
        self._sets: dict[int, _ErasureSetProgress] = {}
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
        revision = cluster.topology.revision if cluster.is_rebalancing else 0
        if self.status.revision != revision:
            self._sets.clear()
            self._blocked_since = None
            self._job.untrack_all()
            self.status = RebalanceStatus(revision)
        if not cluster.is_rebalancing:
            return
        own = [view for view in cluster.views if self._is_coordinator(view)]
        problem = ""
        try:
            self._require_peers_have_placement()
            await self._seal_if_due(revision)
            until = self._clock.monotonic() + MOVE_RUN_S
            for view in own:
                state = self._sets.setdefault(view.index, _ErasureSetProgress())
                await self._rebalance_set(view, state, until)
            if self._ends_moves() and self._all_sets_rebalanced(revision):
                await self._steps.finish(revision, self._new_deadline())
            states = [self._sets[view.index] for view in own]
            failed = max((state.failed for state in states), default="")
            if failed and not self._job.paused:
                raise QuorumLost(f"some keys cannot be moved, such as {failed}")
            if self._is_waiting_for_old_requests(states):
                nodes = ", ".join(self._list_nodes_with_old_requests())
                raise QuorumLost(f"waiting for requests on {nodes} that began before the move")
            kept = max((state.kept for state in states), default="")
            if kept and not self._job.paused:
                raise QuorumLost(f"cannot delete a previous copy: {kept}")
        except HoldfastError as error:
            problem = self._note_problem(str(error))
        else:
            self._blocked_since = None
        self.status.problem = problem or ("paused" if self._job.paused else "")
        self._report_blockers(own, problem)

    def _is_waiting_for_old_requests(self, states: list[_ErasureSetProgress]) -> bool:
        """Returns whether nothing else is left to do on this node."""
        is_idle = all(state.rescan_at and not state.scan and not state.clear for state in states)
        is_open = self._cluster.topology.has_layout and not self._is_old_placement_closed()
        return is_idle and is_open and not self.have_old_requests_ended()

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

    async def _seal_if_due(self, revision: int) -> None:
        topology = self._cluster.topology
        is_open = topology.has_layout and topology.sealed < revision
        if is_open and self._ends_moves() and self.have_old_requests_ended():
            await self._steps.seal(revision, self._new_deadline())

    def _is_coordinator(self, view: SetView) -> bool:
        alive = [member.node for member in self._cluster.online_members(view)]
        return rendezvous_rank(b"set %d" % view.index, self._cluster.me, alive) == 0

    def _track(self, view: SetView, done: int = 0) -> Progress:
        return self._job.track(_format_subject(view), total=self._expected(view), done=done)

    def _report_blockers(self, own: list[SetView], problem: str) -> None:
        if not (problem or self._cluster.topology.has_layout or self.have_old_requests_ended()):
            problem = "cannot finish until every node is online and uses the new placement"
        left = [v for v in own if v.index not in self._sets or not self._sets[v.index].proven]
        self._job.untrack_all(keep=[_format_subject(view) for view in left])
        for view in left:
            self._track(view).blocked = problem

    def heartbeat_fields(self) -> dict[str, int]:
        known = self._cluster.topology.revision
        if not self._steps.is_placement_stored and not self._cluster.topology.has_layout:
            known = max(known - 1, 0)  # a power failure would revert it
        found = {
            PLACEMENT: known,
            PLACING: min(known, self._cluster.oldest_placement_revision_in_use()),
        }
        found.update({_PROVEN.format(i): s.proven for i, s in self._sets.items() if s.proven})
        return found

    def _read_heartbeat_field(self, node: str, name: str) -> int:
        if node == self._cluster.me:
            return self.heartbeat_fields().get(name, 0)
        return self._cluster.membership.peer_state(node).versions.get(name, 0)

    def _require_peers_have_placement(self) -> None:
        """Raises QuorumLost if an online node uses an older placement, in which relocated keys are closed."""
        revision = self._cluster.topology.revision
        for node in self._cluster.membership.online_peers():
            if (
                node in self._cluster.nodes
                and self._read_heartbeat_field(node, PLACEMENT) < revision
            ):
                raise QuorumLost(f"{node} has not received the new placement yet")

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

    async def _store_seal(self, view: SetView) -> None:
        """Raises QuorumLost unless every read quorum of the set now includes a sealed drive."""
        sealed = len(await find_voting_slots(self._cluster, self._cluster.latest_set_view(view)))
        if sealed <= view.n // 2:
            raise QuorumLost(
                f"cannot seal erasure set {view.index}: {sealed} of {view.n} drives are available, "
                f"{view.n // 2 + 1} needed; reconnect or replace the others"
            )

    def _all_sets_rebalanced(self, revision: int) -> bool:
        return self._is_old_placement_closed() and all(
            any(
                self._read_heartbeat_field(m.node, _PROVEN.format(view.index)) == revision
                for m in view.members
            )
            for view in self._cluster.views
        )

    async def _rebalance_set(self, view: SetView, state: _ErasureSetProgress, until: float) -> None:
        revision, now = self.status.revision, self._clock.monotonic()
        if due := [key for key, at in state.clear.items() if at <= now]:
            deletions = _DeleteRanges(revision, view.index, state, due)
            await self._job.run_ranges(deletions, 0, until=until)
            return  # a scan would find tombstones that are not yet marked as committed
        if state.proven or self._job.paused or len(state.clear) >= MAX_PENDING_MOVE_DELETES:
            return
        if state.scan is None:
            if state.clear:
                return  # a scan would only find these keys again
            if now < state.rescan_at and not self._is_old_placement_closed():
                return
            state.scan = await self._begin_or_resume_scan(view, state)
        scan = state.scan
        store_scan = partial(self._store_scan, view, scan)
        progress = self._track(view)
        ranges = _MoveRanges(self._cluster, view, state, scan, self.status, progress, store_scan)
        if not await self._job.run_ranges(ranges, scan.after, until=until):
            return
        if ranges.stopped_at is not None:
            await ranges.save_cursor(ranges.stopped_at)
            return
        state.scan, state.failed = None, scan.failed
        if scan.after:
            with suppress(HoldfastError):  # otherwise the next coordinator repeats its end
                name = _CURSOR.format(view.index)
                await self._documents.delete(name, expected=None, deadline=self._new_deadline())
        if not scan.misplaced:
            state.kept, state.rescan_at = "", self._clock.monotonic() + RESCAN_S
        if scan.proof and not scan.misplaced:
            state.proven = revision
            self._log.info("erasure set rebalanced", set=view.index)

    async def _begin_or_resume_scan(
        self, view: SetView, state: _ErasureSetProgress
    ) -> _ErasureSetScan:
        is_proof = self._is_old_placement_closed()
        if is_proof and self._cluster.topology.has_layout:
            await self._store_seal(view)
        scan = _ErasureSetScan(self.status.revision, is_proof, self._clock.now())
        if state.is_new:
            state.is_new = False
            with suppress(HoldfastError):  # the document may be in a set that is offline
                name = _CURSOR.format(view.index)
                document = await self._documents.read(name, deadline=self._new_deadline())
                stored = document and msgspec.json.decode(document.data, type=_ErasureSetScan)
                if stored and stored.revision == scan.revision:
                    scan = stored
        self._track(view).finish()
        self._track(view, scan.seen)
        return scan

    async def _store_scan(self, view: SetView, scan: _ErasureSetScan) -> None:
        name, data = _CURSOR.format(view.index), msgspec.json.encode(scan)
        with suppress(HoldfastError):  # losing it only repeats work
            await self._documents.write(name, data, expected=None, deadline=self._new_deadline())


def _format_subject(view: SetView) -> str:
    return f"erasure set {view.index}"
