"""How much buckets hold: put together from the tallies that drives keep (node.storage_engine.catalog.usage_counters).

Theory of operation. Every drive of a set holds the records of all its keys, so drives that missed nothing have the same
tallies, and one answer a set is enough. At least R of them are asked, and the middle answer counts: those that
missed writes, or take them in right now, stand at the ends. So the figure is exact once all writes are decided and most
drives of each set have them; until then it is off by no more than what is under way. While objects move between
pools, one that lies in both homes counts in both.

A drive that does not know its tallies (it is being filled, or a register had rotted) counts them anew, in turns.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from node.buckets.throttle import Throttle
from node.drives.gate import DriveGate, DriveState, LocalDrive
from node.errors import HoldfastError, QuorumLost
from node.limits import RECOUNT_EVERY_S
from node.model.buckets import BucketUsage
from node.observe.log import Log
from node.protocol import drive_ops
from node.protocol.drive_ops import UsageCounts
from node.quorum.batches import call_slots
from node.quorum.sets import Cluster, SetView

USAGE_BATCH_BUCKETS = 1000  # buckets in one question
USAGE_TIMEOUT_S = 1.0  # how long drives may take to tell
RECOUNT_PAGE_KEYS = 250
RECOUNT_DEADLINE_S = 5.0
RECOUNT_RUN_S = 30.0


class UsageReader:
    """Asks the drives."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.total: BucketUsage | None = None  # of all buckets, as it was last heard

    async def of(self, buckets: Sequence[str], *, deadline: float) -> dict[str, BucketUsage]:
        """QuorumLost where fewer than R drives of a set know."""
        found: dict[str, BucketUsage] = {}
        for begin in range(0, len(buckets), USAGE_BATCH_BUCKETS):
            page = buckets[begin : begin + USAGE_BATCH_BUCKETS]
            found.update(zip(page, await self._ask(tuple(page), deadline), strict=True))
        return found

    async def refresh(self, *, deadline: float) -> BucketUsage | None:
        """The total anew; None while nobody knows it."""
        try:
            [self.total] = await self._ask((), deadline)
        except QuorumLost:
            self.total = None
        return self.total

    async def _ask(self, buckets: tuple[str, ...], deadline: float) -> list[BucketUsage]:
        """In the order of `buckets`; of all of them together where none is named."""
        sums = [UsageCounts()] * max(len(buckets), 1)
        until = min(deadline, self._cluster.clock.monotonic() + USAGE_TIMEOUT_S)
        for view in self._cluster.views:
            answers = await self._of_set(view, drive_ops.Tallies(buckets), until)
            sums = [
                _sum(before, _middle([answer[at] for answer in answers]))
                for at, before in enumerate(sums)
            ]
        return [
            BucketUsage(
                objects=each.objects,
                size_bytes=each.size_bytes,
                older_versions=each.older,
                older_bytes=each.older_bytes,
            )
            for each in sums
        ]

    async def _of_set(
        self, view: SetView, op: drive_ops.Tallies, deadline: float
    ) -> list[tuple[UsageCounts, ...]]:
        asked = dict.fromkeys(range(view.n), (op,))
        answers = await call_slots(
            self._cluster, view, asked, deadline=deadline, without=self._cluster.is_quiet
        )
        known = [
            reply.tallies
            for replies in answers.values()
            if isinstance(reply := replies[0], drive_ops.BucketUsages) and reply.tallies
        ]
        if len(known) < view.read_quorum:
            raise QuorumLost(
                f"{len(known)} of {view.n} drives know how much buckets hold, {view.read_quorum} are needed"
            )
        return known


def _middle(tallies: list[UsageCounts]) -> UsageCounts:
    return sorted(tallies, key=lambda each: (each.objects, each.size_bytes, each.older))[
        len(tallies) // 2
    ]


def _sum(one: UsageCounts, other: UsageCounts) -> UsageCounts:
    return UsageCounts(
        one.objects + other.objects,
        one.size_bytes + other.size_bytes,
        one.older + other.older,
        one.older_bytes + other.older_bytes,
    )


class RecountObserver(Protocol):
    def tallies_mended(self, n: int) -> None: ...


class Recounter:
    """Has this node's drives count anew: those that do not know, and each now and then as a proof."""

    def __init__(
        self,
        cluster: Cluster,
        gate: DriveGate,
        throttle: Throttle,
        observer: RecountObserver,
        log: Log,
    ) -> None:
        self._clock = cluster.clock
        self._gate = gate
        self._throttle = throttle
        self._observer = observer
        self._log = log

    async def run_once(self) -> None:
        until = self._clock.monotonic() + RECOUNT_RUN_S
        for drive in self._gate.local_drives():
            if not self._is_due(drive):
                continue
            try:
                await self._count(drive, until)
            except (
                HoldfastError
            ) as error:  # the others go on; this one is tried again from where it was
                self._log.warning("a count was cut short", drive=drive.path, error=str(error))

    def _is_due(self, drive: LocalDrive) -> bool:
        if drive.state is not DriveState.ONLINE or drive.usage is None or drive.usage.filling:
            return False
        # A clock that was set back may not put the next one off for ever.
        return not 0 <= self._clock.now() - drive.usage.counted_s < RECOUNT_EVERY_S

    async def _count(self, drive: LocalDrive, until: float) -> None:
        """Goes on where the last turn ended: the drive knows its place."""
        while (began := self._clock.monotonic()) < until:
            answer = await self._gate.ask(
                drive.drive_id,
                drive_ops.Recount(RECOUNT_PAGE_KEYS),
                deadline=began + RECOUNT_DEADLINE_S,
            )
            assert isinstance(answer, drive_ops.Recounted)
            if answer.done:
                self._observer.tallies_mended(answer.corrected)
                say = self._log.warning if answer.corrected else self._log.info
                say(
                    "buckets counted",
                    drive=drive.path,
                    keys=answer.keys,
                    corrected=answer.corrected,
                )
                return
            await self._throttle.delay(self._clock.monotonic() - began)
