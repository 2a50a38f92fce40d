"""Deletes a tombstone once every drive of its erasure set has committed it and holds no older version.

The model-checked rule: tombstone T may be dropped when every drive of the set either has T marked committed and
synced, with nothing older, or holds nothing and has a floor at or above T (as does a drive that already dropped T).
Both states are stable, so responses may be old or from different moments, two nodes may collect the same tombstone,
and an interrupted run is simply continued. A drive that drops T raises its floor to its promise for the key, in the
same synced batch.

A floor applies to all keys of a drive. Raising it forces a retry of any write of a new key that has just read its
epochs, and turns a repair below it into a new write. Tombstones are therefore dropped in bursts COLLECT_INTERVAL_S
apart, only while all drives are online, and after the repair queue unless that takes too long. They are dropped
COLLECT_GRACE_S after they were seen on all drives, which is longer than any listing takes, so no listing sees one
drive before it had the tombstone and another after it dropped it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from node.drives.dispatcher import DriveDispatcher
from node.drives.monitored_drive import DriveState
from node.errors import HoldfastError, QuorumLost
from node.limits import COLLECT_AFTER_S, COLLECT_GRACE_S, COLLECT_STRAY_S, REPAIR_DEADLINE_S
from node.observe.metrics.repair import RepairMetrics
from node.protocol import drive_ops
from node.protocol import record as records
from node.protocol.drive_ops import TombstoneState
from node.quorum.erasure_sets import SYSTEM_BUCKET, Cluster, SetView
from node.repair.key_repair import KeyRepairer
from node.repair.work_assignment import rendezvous_rank

COLLECT_PAGE = 256  # tombstones per set that a node drops in one run
COLLECT_WAITING = 4096  # tombstones in their grace period
COLLECT_MAX_DEFER_S = 3600.0  # how long the repair queue may defer collection

Tombstone = tuple[bytes, bytes]  # key, epoch


@dataclass(slots=True)
class _SetProgress:
    """The scan cursor of one set, and the time at which each collectable tombstone may be dropped.

    Each scan uses a different local drive, because an interrupted run leaves tombstones on only some drives.
    """

    after: bytes = b""
    scans: int = 0
    due_at: dict[Tombstone, float] = field(default_factory=dict)


class TombstoneCollector:
    """Collects the tombstones that are assigned to this node."""

    def __init__(
        self,
        cluster: Cluster,
        dispatcher: DriveDispatcher,
        repairer: KeyRepairer,
        observer: RepairMetrics,
        busy: Callable[[], bool],
    ) -> None:
        """`busy` returns whether repairs are waiting."""
        self._cluster = cluster
        self._clock = cluster.clock
        self._drives = dispatcher
        self._repairer = repairer
        self._observer = observer
        self._busy = busy
        self._busy_since: float | None = None
        self._progress: dict[int, _SetProgress] = {}
        self.collected = 0

    async def run_once(self) -> None:
        """Drops at most one burst of tombstones per set."""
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
                depth = max(depth, await self._collect_in_erasure_set(view, waits=waits))
            except HoldfastError as error:  # continue with the other sets
                problem = problem or error
        self._observer.set_tombstone_count(depth)
        if problem is not None:
            raise problem

    async def _collect_in_erasure_set(self, view: SetView, *, waits: bool) -> int:
        progress = self._progress.setdefault(view.index, _SetProgress())
        page = await self._list_candidates(view, progress)
        if page is None:
            return 0
        if waits or len(self._cluster.online_slots(view)) < view.n:
            return page.depth
        progress.after = page.next_after
        progress.scans += not page.next_after
        await self._drop_due_tombstones(view, progress)
        mine = self._select_own_tombstones(view, progress, page)
        if mine:
            due_at = self._clock.monotonic() + COLLECT_GRACE_S
            progress.due_at.update(
                dict.fromkeys(await self._filter_collectable(view, mine), due_at)
            )
        return page.depth

    def _select_own_tombstones(
        self, view: SetView, progress: _SetProgress, page: drive_ops.TombstonePage
    ) -> list[Tombstone]:
        names = [member.node for member in view.members]
        stray_s = self._clock.now() - COLLECT_STRAY_S
        mine = [
            (key, epoch)
            for key, epoch, since_s in page.entries
            if (key, epoch) not in progress.due_at
            and not self._may_hide_copy_in_previous_set(view, key)
            and (since_s < stray_s or rendezvous_rank(key, self._cluster.me, names) == 0)
        ]
        return mine[: max(COLLECT_WAITING - len(progress.due_at), 0)]

    def _may_hide_copy_in_previous_set(self, view: SetView, key: bytes) -> bool:
        if not self._cluster.is_rebalancing:
            return False
        bucket, name = records.split_catalog_key(key)
        # Uploads are placed by their object's name, which is not worth deriving here.
        return (
            bucket == SYSTEM_BUCKET or self._cluster.set_for_key(bucket, name).index == view.index
        )

    async def _list_candidates(
        self, view: SetView, progress: _SetProgress
    ) -> drive_ops.TombstonePage | None:
        """Returns a page of tombstones from one local drive. Collectable ones are on all or nearly all drives."""
        drives = [
            drive.drive_id
            for drive in self._drives.local_drives()
            if drive.state is DriveState.ONLINE and drive.drive_id in view.drive_of
        ]
        if not drives:
            return None
        drive = drives[progress.scans % len(drives)]
        op = drive_ops.ListTombstones(
            progress.after, COLLECT_PAGE, self._clock.now() - COLLECT_AFTER_S
        )
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        reply = await self._drives.request_decoded_reply(drive, op, deadline=deadline)
        return reply if isinstance(reply, drive_ops.TombstonePage) else None

    async def _filter_collectable(
        self, view: SetView, tombstones: list[Tombstone]
    ) -> list[Tombstone]:
        """Returns the tombstones that satisfy the collection rule. Raises QuorumLost unless all drives respond."""
        op = drive_ops.CheckTombstones(tuple(tombstones))
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        answers = await self._repairer.run_one_op_per_slot(
            view, dict.fromkeys(range(view.n), op), deadline
        )
        kinds = [r.kinds for r in answers.values() if isinstance(r, drive_ops.TombstoneStates)]
        if len(kinds) < view.n:
            raise QuorumLost(
                f"cannot check tombstones: {len(kinds)} of {view.n} drives responded, all needed"
            )
        collectable, blocked = [], 0
        for index, tombstone in enumerate(tombstones):
            seen = {kind[index] for kind in kinds}
            if seen <= {TombstoneState.ALONE, TombstoneState.GONE}:
                collectable.append(tombstone)
            elif TombstoneState.LACKING in seen:
                blocked += 1
                slots = [slot for slot in answers if _is_tombstone_missing(answers[slot], index)]
                self._queue_repair(view, tombstone, tuple(slots))
        if blocked:
            self._observer.count_uncollectable_tombstones(blocked)
        return collectable

    def _queue_repair(self, view: SetView, tombstone: Tombstone, slots: tuple[int, ...]) -> None:
        """Queues a repair for a tombstone whose commit notification and repair entry were lost."""
        key, epoch = tombstone
        mine = view.by_node[self._cluster.me].slots
        entry = drive_ops.EnqueueRepair(key, epoch, slots)
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        self._cluster.send_one_way_ops(view, mine, entry, deadline=deadline)

    async def _drop_due_tombstones(self, view: SetView, progress: _SetProgress) -> None:
        now = self._clock.monotonic()
        due = [each for each, due_at in progress.due_at.items() if due_at <= now][:COLLECT_PAGE]
        if not due:
            return
        for tombstone in due:
            del progress.due_at[tombstone]  # if a drive keeps it, it becomes a candidate again
        op = drive_ops.CollectTombstones(*due[0], tuple(due[1:]))
        answers = await self._repairer.run_one_op_per_slot(
            view, dict.fromkeys(range(view.n), op), now + REPAIR_DEADLINE_S
        )
        done = sum(isinstance(reply, drive_ops.Done) for reply in answers.values())
        if done < view.n:
            raise QuorumLost(
                f"cannot collect {len(due)} tombstones: {done} of {view.n} drives confirmed, all needed"
            )
        self.collected += len(due)
        self._observer.count_collected_tombstones(len(due))


def _is_tombstone_missing(reply: drive_ops.Reply, index: int) -> bool:
    return (
        isinstance(reply, drive_ops.TombstoneStates)
        and reply.kinds[index] == TombstoneState.LACKING
    )
