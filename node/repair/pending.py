"""What lies in the queues of this node's drives, and whose turn it is to work on it.

Every node looks at the entries of its own drives. Of the nodes that hold an entry's key the first alive one, in
an order hashed from the key, works on it; the others only when it has had its time. Two that work on the same
key harm nothing: each step is one that the drives judge for themselves.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass
from hashlib import blake2b

from node.drives.gate import DriveGate, DriveState
from node.errors import HoldfastError
from node.limits import REPAIR_DEADLINE_S
from node.protocol import drive_ops
from node.quorum.sets import Cluster, SetView

REPAIR_PAGE = 1000
TAKEOVER_DELAY_S = 10.0  # what each node in the queue gets before the next one tries


@dataclass(frozen=True, slots=True)
class _Candidates:
    """Of the entries that miss the same slots: the nodes that can help, and for how long those to be helped are there.

    `there_s` None: none of them is. `able`: in the set's order.
    """

    able: tuple[str, ...]
    there_s: float | None


class WorkAssignment:
    """Who works on what is pending of a set, as things stood when a page of it was read.

    Queues grow to millions of entries, and nearly all of them miss the same few slots.
    """

    def __init__(self, cluster: Cluster, view: SetView) -> None:
        self._cluster = cluster
        self._view = view
        self._alive = frozenset(member.node for member in cluster.online_members(view))
        self._filling = cluster.filling(view)
        self._outlooks: dict[tuple[int, ...], _Candidates] = {}

    def candidates(self, missed: tuple[int, ...]) -> _Candidates:
        known = self._outlooks.get(missed)
        if known is None:
            known = self._outlooks[missed] = self._find_candidates(missed)
        return known

    def _find_candidates(self, missed: tuple[int, ...]) -> _Candidates:
        view, me, membership = self._view, self._cluster.me, self._cluster.membership
        # A drive that is being filled gets all it lacks by that; what it misses meanwhile waits for the end.
        lacking = set(missed) - self._filling
        there = self._alive.intersection(view.node_of[slot] for slot in lacking)
        able = tuple(
            member.node
            for member in view.members
            if member.node in self._alive and not lacking.issuperset(member.slots)
        )
        since_s = [membership.state(node).since_s for node in there - {me}]
        return _Candidates(able, min(since_s, default=math.inf) if there else None)


@dataclass(frozen=True, slots=True)
class QueuePage:
    """One drive's entries; `cursor` b"": there are no more behind them."""

    drive_id: bytes
    view: SetView
    entries: tuple[drive_ops.PendingEntry, ...]
    depth: int
    cursor: bytes
    line: WorkAssignment


class PendingQueue:
    """Reads the queues: in-doubt writes (`writes`) or repair entries."""

    def __init__(self, cluster: Cluster, gate: DriveGate, *, writes: bool) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._gate = gate
        self._writes = writes
        self.last_error = ""

    async def first(self) -> list[QueuePage]:
        """The first page of each drive that serves, asked for at the same moment."""
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        op = self._page_op(b"")
        asked = [
            (drive.drive_id, view, self._gate.call(drive.drive_id, op, deadline=deadline))
            for drive in self._gate.local_drives()
            if drive.state is DriveState.ONLINE
            and (view := self._cluster.view_of_drive(drive.drive_id)) is not None
        ]
        pages = []
        for drive_id, view, answer in asked:
            try:
                reply = drive_ops.decode_reply(await answer)
            except HoldfastError as error:
                self.last_error = str(error)
                continue
            if isinstance(reply, drive_ops.PendingPage):
                pages.append(self._page(drive_id, view, reply))
            elif isinstance(reply, drive_ops.Failed):
                self.last_error = f"{reply.fault} {reply.detail}"
        return pages

    async def after(self, page: QueuePage) -> QueuePage | None:
        """The page behind one; None at the end, or when the drive fails."""
        if not page.cursor:
            return None
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        try:
            reply = await self._gate.ask(
                page.drive_id, self._page_op(page.cursor), deadline=deadline
            )
        except HoldfastError as error:
            self.last_error = str(error)
            return None
        if not isinstance(reply, drive_ops.PendingPage):
            return None
        return self._page(page.drive_id, page.view, reply)

    def _page_op(self, after: bytes) -> drive_ops.Pending:
        return drive_ops.Pending(after, REPAIR_PAGE, writes=self._writes, repairs=not self._writes)

    def _page(self, drive_id: bytes, view: SetView, page: drive_ops.PendingPage) -> QueuePage:
        depth = page.depth_in_doubt if self._writes else page.depth_repair
        cursor = page.entries[-1].key if page.more and page.entries else b""
        return QueuePage(
            drive_id, view, page.entries, depth, cursor, WorkAssignment(self._cluster, view)
        )

    def age_s(self, entry: drive_ops.PendingEntry) -> float:
        """By the wall clock. An entry of the future is as old as can be: the clock was set back since."""
        age_s = self._clock.now() - entry.since_s
        return age_s if age_s >= 0 else REPAIR_DEADLINE_S

    def is_due(self, page: QueuePage, entry: drive_ops.PendingEntry, after_s: float = 0.0) -> bool:
        """Whether it is for this node to work on an entry now, which is left alone for `after_s` at first.

        Those before it in the queue have their time first. It counts from when something could be done: entries grow
        old while a node is away, and all the others would start on them at once when it returns.
        """
        outlook = page.line.candidates(entry.missed)
        if entry.decided and outlook.there_s is None:
            return False  # nobody is there to be repaired
        age_s = self.age_s(entry)
        wait_s = TAKEOVER_DELAY_S * rank_of(entry.key, self._cluster.me, outlook.able)
        if wait_s and outlook.there_s is not None:
            age_s = min(age_s, outlook.there_s)
        return age_s >= after_s + wait_s


def rank_of(key: bytes, me: str, nodes: Collection[str]) -> int:
    """My place among `nodes` for this key; behind them all where I am none of them."""
    order = sorted(nodes, key=lambda node: _rank(key, node))
    return order.index(me) if me in order else len(order)


def _rank(key: bytes, node: str) -> bytes:
    return blake2b(key + b"\0" + node.encode(), digest_size=8).digest()
