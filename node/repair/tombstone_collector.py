"""The collector: tombstones that every drive of their set has, decided and alone, are let go.

Theory of operation. The checked rule: T may go when every drive of the set has T flagged decided, synced, with
nothing older left, or holds nothing and has a floor at or above T (which is what a drive is that let T go before,
whoever told it). Both stay true whatever comes later, so the drives need not be asked at one moment, an answer may
be old, two nodes may do the same, and a turn that stops anywhere is simply gone on with. Each drive that drops T
raises its floor to what it had promised for the key, in the same synced batch.

A floor is of all keys of its drive, which costs something elsewhere: a write of a new key whose highest epochs were
read just before is refused and tried again, and a repair below it becomes a write of its own. So tombstones go in
bursts, COLLECT_INTERVAL_S apart, only when all drives serve, and after the repair queue where that does not take too
long. And they go COLLECT_GRACE_S after they were seen everywhere, longer than any listing takes: no listing meets
one drive before it had the tombstone and another one after it let it go.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from node.drives.gate import DriveGate, DriveState
from node.errors import HoldfastError, QuorumLost
from node.limits import COLLECT_AFTER_S, COLLECT_GRACE_S, COLLECT_STRAY_S, REPAIR_DEADLINE_S
from node.protocol import drive_ops
from node.protocol import record as records
from node.protocol.drive_ops import TombstoneState
from node.quorum.sets import SYSTEM_BUCKET, Cluster, SetView
from node.repair.key_repair import KeyRepairer
from node.repair.pending import rank_of

COLLECT_PAGE = 256  # tombstones of a set that a node lets go in one turn
COLLECT_WAITING = 4096  # that were seen everywhere and have not gone yet
COLLECT_MAX_DEFER_S = 3600.0  # how long the repair queue may keep them waiting

Tombstone = tuple[bytes, bytes]  # key, epoch


class CollectObserver(Protocol):
    def tombstones(self, n: int) -> None:
        """The most tombstones that one of this node's drives has."""
        ...

    def collected(self, n: int) -> None: ...

    def collect_lacking(self, n: int) -> None:
        """Tombstones that could not go since a drive lacks them; repair brings them there."""
        ...


@dataclass(slots=True)
class _SetProgress:
    """Where the walk over one set is, and what was seen everywhere, by when it may go.

    Each walk goes over another drive of ours: a turn that broke off leaves tombstones on some drives alone.
    """

    after: bytes = b""
    walks: int = 0
    ripe: dict[Tombstone, float] = field(default_factory=dict)


class TombstoneCollector:
    """Collects the tombstones whose turn falls to this node."""

    def __init__(
        self,
        cluster: Cluster,
        gate: DriveGate,
        repairer: KeyRepairer,
        observer: CollectObserver,
        busy: Callable[[], bool],
    ) -> None:
        """`busy`: repairs are waiting."""
        self._cluster = cluster
        self._clock = cluster.clock
        self._gate = gate
        self._repairer = repairer
        self._observer = observer
        self._busy = busy
        self._busy_since: float | None = None
        self._progress: dict[int, _SetProgress] = {}
        self.collected = 0

    async def run_once(self) -> None:
        """One burst for each set at the most."""
        now = self._clock.monotonic()
        if not self._busy():
            self._busy_since = None
        elif self._busy_since is None:
            self._busy_since = now
        waits = self._busy_since is not None and now < self._busy_since + COLLECT_MAX_DEFER_S
        depth = 0
        problem: HoldfastError | None = None
        for view in self._cluster.views:
            try:
                depth = max(depth, await self._set(view, waits=waits))
            except HoldfastError as error:  # of this set: the others go on
                problem = problem or error
        self._observer.tombstones(depth)
        if problem is not None:
            raise problem

    async def _set(self, view: SetView, *, waits: bool) -> int:
        turn = self._progress.setdefault(view.index, _SetProgress())
        page = await self._candidates(view, turn)
        if page is None:
            return 0
        if waits or len(self._cluster.online(view)) < view.n:
            return page.depth
        turn.after = page.next_after
        turn.walks += not page.next_after
        await self._drop_due(view, turn)
        mine = self._mine(view, turn, page)
        if mine:
            ripe_at = self._clock.monotonic() + COLLECT_GRACE_S
            turn.ripe.update(dict.fromkeys(await self._collectable(view, mine), ripe_at))
        return page.depth

    def _mine(
        self, view: SetView, turn: _SetProgress, page: drive_ops.TombstonePage
    ) -> list[Tombstone]:
        names = [member.node for member in view.members]
        stray_s = self._clock.now() - COLLECT_STRAY_S
        mine = [
            (key, epoch)
            for key, epoch, since_s in page.entries
            if (key, epoch) not in turn.ripe
            and not self._hides_more(view, key)
            and (since_s < stray_s or rank_of(key, self._cluster.me, names) == 0)
        ]
        return mine[: max(COLLECT_WAITING - len(turn.ripe), 0)]

    def _hides_more(self, view: SetView, key: bytes) -> bool:
        """While objects move, a tombstone at home is what says that the copy in the previous placement is dead."""
        if not self._cluster.moving:
            return False
        bucket, name = records.split_catalog_key(key)
        # Uploads have their home by the object's name, which is not worth finding out here.
        return bucket == SYSTEM_BUCKET or self._cluster.view(bucket, name).index == view.index

    async def _candidates(
        self, view: SetView, turn: _SetProgress
    ) -> drive_ops.TombstonePage | None:
        """From one drive of our own: what may go is on all of them, or nearly all."""
        drives = [
            drive.drive_id
            for drive in self._gate.local_drives()
            if drive.state is DriveState.ONLINE and drive.drive_id in view.drive_of
        ]
        if not drives:
            return None
        reply = await self._gate.ask(
            drives[turn.walks % len(drives)],
            drive_ops.Tombstones(turn.after, COLLECT_PAGE, self._clock.now() - COLLECT_AFTER_S),
            deadline=self._clock.monotonic() + REPAIR_DEADLINE_S,
        )
        return reply if isinstance(reply, drive_ops.TombstonePage) else None

    async def _collectable(self, view: SetView, tombstones: list[Tombstone]) -> list[Tombstone]:
        """Those that every drive has, decided and alone, or let go before. QuorumLost unless all answer."""
        ask = drive_ops.Standing(tuple(tombstones))
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        answers = await self._repairer.ask(view, dict.fromkeys(range(view.n), ask), deadline)
        kinds = [
            reply.kinds
            for reply in answers.values()
            if isinstance(reply, drive_ops.TombstoneStates)
        ]
        if len(kinds) < view.n:
            raise QuorumLost(f"{len(kinds)} of {view.n} drives told what they have of tombstones")
        whole, lacking = [], 0
        for index, tombstone in enumerate(tombstones):
            seen = {kind[index] for kind in kinds}
            if seen <= {TombstoneState.ALONE, TombstoneState.GONE}:
                whole.append(tombstone)
            elif TombstoneState.LACKING in seen:
                lacking += 1
                slots = [slot for slot, reply in answers.items() if _lacks(reply, index)]
                self._queue_repair(view, tombstone, tuple(slots))
        if lacking:
            self._observer.collect_lacking(lacking)
        return whole

    def _queue_repair(self, view: SetView, tombstone: Tombstone, slots: tuple[int, ...]) -> None:
        """The word "decided" and the queue went lost on the way; the repair job does the rest."""
        key, epoch = tombstone
        mine = view.by_node[self._cluster.me].slots
        self._cluster.notify_slots(
            view,
            mine,
            drive_ops.Enqueue(key, epoch, slots),
            deadline=self._clock.monotonic() + REPAIR_DEADLINE_S,
        )

    async def _drop_due(self, view: SetView, turn: _SetProgress) -> None:
        now = self._clock.monotonic()
        due = [tombstone for tombstone, ripe_at in turn.ripe.items() if ripe_at <= now][
            :COLLECT_PAGE
        ]
        if not due:
            return
        for tombstone in due:
            del turn.ripe[tombstone]  # one that a drive keeps is a candidate again
        op = drive_ops.Collect(*due[0], tuple(due[1:]))
        answers = await self._repairer.ask(
            view, dict.fromkeys(range(view.n), op), now + REPAIR_DEADLINE_S
        )
        done = sum(isinstance(reply, drive_ops.Done) for reply in answers.values())
        if done < view.n:
            raise QuorumLost(f"{done} of {view.n} drives let {len(due)} tombstones go")
        self.collected += len(due)
        self._observer.collected(len(due))


def _lacks(reply: drive_ops.Reply, index: int) -> bool:
    return (
        isinstance(reply, drive_ops.TombstoneStates)
        and reply.kinds[index] == TombstoneState.LACKING
    )
