"""Reads the repair and in-doubt queues on this node's drives, and decides which node handles each entry.

Every node reads the entries of its own drives. The online nodes that hold a key are ranked by a hash of it. The
first handles the entry, and each of the others takes over after a delay. Two nodes may safely handle the same key,
because the drives validate every step.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass
from hashlib import blake2b

from node.drives.dispatcher import DriveDispatcher
from node.drives.monitored_drive import DriveState
from node.errors import HoldfastError
from node.limits import REPAIR_DEADLINE_S
from node.protocol import drive_ops
from node.quorum.erasure_sets import Cluster, SetView

REPAIR_PAGE = 1000
TAKEOVER_DELAY_S = 10.0  # time that each node gets before the next takes over


@dataclass(frozen=True, slots=True)
class _CandidateNodes:
    """The nodes that can repair a given set of missed slots (`able`, in set order).

    `online_s` is how long the nodes with those slots have been online, or None if none is.
    """

    able: tuple[str, ...]
    online_s: float | None


class WorkAssignment:
    """Determines which nodes can handle the entries of one queue page, as of when the page was read.

    Results are cached: queues grow to millions of entries, and nearly all of them miss the same few slots.
    """

    def __init__(self, cluster: Cluster, view: SetView) -> None:
        self._cluster = cluster
        self._view = view
        self._alive = frozenset(member.node for member in cluster.online_members(view))
        self._rebuilding = cluster.rebuilding_slots(view)
        self._cache: dict[tuple[int, ...], _CandidateNodes] = {}

    def candidate_nodes(self, missed: tuple[int, ...]) -> _CandidateNodes:
        known = self._cache.get(missed)
        if known is None:
            known = self._cache[missed] = self._compute_candidate_nodes(missed)
        return known

    def _compute_candidate_nodes(self, missed: tuple[int, ...]) -> _CandidateNodes:
        view, me, membership = self._view, self._cluster.me, self._cluster.membership
        # A drive that is being rebuilt gets its data from the rebuild. Writes that it misses wait until that ends.
        missing = set(missed) - self._rebuilding
        there = self._alive.intersection(view.node_of[slot] for slot in missing)
        able = tuple(
            member.node
            for member in view.members
            if member.node in self._alive and not missing.issuperset(member.slots)
        )
        since_s = [membership.peer_state(node).since_s for node in there - {me}]
        return _CandidateNodes(able, min(since_s, default=math.inf) if there else None)


@dataclass(frozen=True, slots=True)
class QueuePage:
    """A page of one drive's queue. `cursor` is b"" on the last page."""

    drive_id: bytes
    view: SetView
    entries: tuple[drive_ops.PendingEntry, ...]
    depth: int
    cursor: bytes
    assignment: WorkAssignment


class DriveQueueReader:
    """Reads the queues of in-doubt writes (`writes`) or of repair entries."""

    def __init__(self, cluster: Cluster, dispatcher: DriveDispatcher, *, writes: bool) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._drives = dispatcher
        self._writes = writes

    async def read_first_pages(self) -> list[QueuePage]:
        """Returns the first page of each online drive, requested concurrently."""
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        op = self._build_list_op(b"")
        asked = [
            (drive.drive_id, view, self._drives.submit_op(drive.drive_id, op, deadline=deadline))
            for drive in self._drives.local_drives()
            if drive.state is DriveState.ONLINE
            and (view := self._cluster.set_for_drive(drive.drive_id)) is not None
        ]
        pages = []
        for drive_id, view, answer in asked:
            try:
                reply = drive_ops.decode_reply(await answer)
            except HoldfastError:
                continue  # the drive is read again in the next run
            if isinstance(reply, drive_ops.PendingPage):
                pages.append(self._build_page(drive_id, view, reply))
        return pages

    async def read_next_page(self, page: QueuePage) -> QueuePage | None:
        """Returns the next page, or None at the end or if the drive fails."""
        if not page.cursor:
            return None
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        try:
            reply = await self._drives.request_decoded_reply(
                page.drive_id, self._build_list_op(page.cursor), deadline=deadline
            )
        except HoldfastError:
            return None
        if not isinstance(reply, drive_ops.PendingPage):
            return None
        return self._build_page(page.drive_id, page.view, reply)

    def _build_list_op(self, after: bytes) -> drive_ops.ListPending:
        return drive_ops.ListPending(
            after, REPAIR_PAGE, writes=self._writes, repairs=not self._writes
        )

    def _build_page(self, drive_id: bytes, view: SetView, page: drive_ops.PendingPage) -> QueuePage:
        depth = page.depth_in_doubt if self._writes else page.depth_repair
        cursor = page.entries[-1].key if page.more and page.entries else b""
        return QueuePage(
            drive_id, view, page.entries, depth, cursor, WorkAssignment(self._cluster, view)
        )

    def age_s(self, entry: drive_ops.PendingEntry) -> float:
        """Returns an entry's wall-clock age. A future timestamp counts as old, because the clock was set back."""
        age_s = self._clock.now() - entry.since_s
        return age_s if age_s >= 0 else REPAIR_DEADLINE_S

    def is_due(self, page: QueuePage, entry: drive_ops.PendingEntry, after_s: float = 0.0) -> bool:
        """Returns whether this node should handle an entry now. No node does during the first `after_s`.

        Higher-ranked nodes go first. The delay counts from when repair became possible: entries age while a node is
        offline, and all other nodes would otherwise start on them together when it returns.
        """
        candidates = page.assignment.candidate_nodes(entry.missed)
        if entry.decided and candidates.online_s is None:
            return False  # no online drive needs the repair
        age_s = self.age_s(entry)
        rank = rendezvous_rank(entry.key, self._cluster.me, candidates.able)
        # An in-doubt write may have reached only the last-ranked node, and it may make its key unreadable meanwhile.
        wait_s = TAKEOVER_DELAY_S * (rank if entry.decided else min(rank, 1))
        if wait_s and candidates.online_s is not None:
            age_s = min(age_s, candidates.online_s)
        return age_s >= after_s + wait_s


def rendezvous_rank(key: bytes, me: str, nodes: Collection[str]) -> int:
    """Returns the rank of `me` among `nodes` for this key, or the rank after the last if it is not among them."""
    order = sorted(nodes, key=lambda node: _rendezvous_hash(key, node))
    return order.index(me) if me in order else len(order)


def _rendezvous_hash(key: bytes, node: str) -> bytes:
    return blake2b(key + b"\0" + node.encode(), digest_size=8).digest()
