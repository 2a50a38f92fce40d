"""Computes bucket usage from the usage counters that each drive keeps.

Every drive of a set has the records of all its keys, so up-to-date drives have equal counters. The median of at
least R responses is used, because drives that missed writes or are applying them are at the extremes. The result is
exact once all writes are committed and most drives of each set have them, and until then is off by at most the
writes in flight. During a relocation, an object that is in both sets counts twice.

A drive whose counters are unknown (after a rebuild or a corrupt register) recounts them in the background.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence

from node.base.errors import HoldfastError, QuorumLost
from node.base.model.buckets import BucketUsage
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import UsageCounts
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_on_slots

USAGE_BATCH_BUCKETS = 1000  # per request
USAGE_TIMEOUT_S = 1.0
STATUS_WAIT_S = 0.3


class UsageReader:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.total: BucketUsage | None = None  # of all buckets, at the last refresh
        self._refreshing: asyncio.Future[None] | None = None

    async def read_bucket_usage(
        self, buckets: Sequence[str], *, deadline: float
    ) -> dict[str, BucketUsage]:
        """Returns the usage of each bucket. Raises QuorumLost if fewer than R drives of a set know it."""
        found: dict[str, BucketUsage] = {}
        for begin in range(0, len(buckets), USAGE_BATCH_BUCKETS):
            page = buckets[begin : begin + USAGE_BATCH_BUCKETS]
            found.update(zip(page, await self._fetch_usage(tuple(page), deadline), strict=True))
        return found

    async def read_total_usage(self, *, deadline: float) -> BucketUsage:
        """Returns the usage of all buckets together. Raises QuorumLost."""
        [total] = await self._fetch_usage((), deadline)
        return total

    async def refresh_cluster_total(self, *, deadline: float) -> BucketUsage | None:
        """Refreshes and returns the total, or None if it is unavailable."""
        try:
            self.total = await self.read_total_usage(deadline=deadline)
        except QuorumLost:
            self.total = None
        return self.total

    async def refresh_for_status(self) -> None:
        """Refreshes the total if the drives respond quickly, and keeps the last one otherwise."""
        cluster = self._cluster
        if self._refreshing is None or self._refreshing.done():
            self._refreshing = cluster.spawn_task(self._try_refresh())
            if not any(map(cluster.is_unresponsive, cluster.non_offline_nodes())):
                await asyncio.wait([self._refreshing], timeout=STATUS_WAIT_S)

    async def _try_refresh(self) -> None:
        deadline = self._cluster.clock.monotonic() + USAGE_TIMEOUT_S
        with contextlib.suppress(HoldfastError):
            self.total = await self.read_total_usage(deadline=deadline)

    async def _fetch_usage(self, buckets: tuple[str, ...], deadline: float) -> list[BucketUsage]:
        """Returns usage in the order of `buckets`, or the total of all buckets if it is empty."""
        sums = [UsageCounts()] * max(len(buckets), 1)
        until = min(deadline, self._cluster.clock.monotonic() + USAGE_TIMEOUT_S)
        op = drive_ops.ReadUsage(buckets)
        # The sets share one timeout, and a cluster of large servers has dozens of them.
        by_set = await asyncio.gather(
            *(self._fetch_erasure_set_counters(view, op, until) for view in self._cluster.views)
        )
        for responses in by_set:
            sums = [
                _add_counts(before, _median_counts([response[at] for response in responses]))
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

    async def _fetch_erasure_set_counters(
        self, view: SetView, op: drive_ops.ReadUsage, deadline: float
    ) -> list[tuple[UsageCounts, ...]]:
        requests = dict.fromkeys(range(view.n), (op,))
        responses = await run_ops_on_slots(
            self._cluster, view, requests, deadline=deadline, without=self._cluster.is_straggler
        )
        known = [
            reply.tallies
            for replies in responses.values()
            if isinstance(reply := replies[0], drive_ops.BucketUsages) and reply.tallies
        ]
        if len(known) < view.read_quorum:
            raise QuorumLost(
                f"bucket usage unavailable: {len(known)} of {view.n} drives reported it, "
                f"{view.read_quorum} needed"
            )
        return known


def _median_counts(counts: list[UsageCounts]) -> UsageCounts:
    ordered = sorted(counts, key=lambda each: (each.objects, each.size_bytes, each.older))
    return ordered[len(counts) // 2]


def _add_counts(first: UsageCounts, other: UsageCounts) -> UsageCounts:
    return UsageCounts(
        first.objects + other.objects,
        first.size_bytes + other.size_bytes,
        first.older + other.older,
        first.older_bytes + other.older_bytes,
    )
