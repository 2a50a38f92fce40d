"""Decides whether a bucket is empty, for DeleteBucket, without scanning all of its tombstones.

A bucket with noncurrent versions also has a current version or delete marker, so only those are checked. A short scan
decides most cases. Behind many tombstones the drives' key checksums decide
(node.storage_engine.catalog.usage_counters). Only those of drives without an in-doubt write count:

- Every acknowledged version is on one of any R drives. If R drives of each set have no key, the bucket is empty.
- If R drives have the same keys at the same versions, no delete of those was acknowledged, and it is not empty.

While the checksums are unknown or differ, the scan continues. If it runs out of time behind the fence, a retry resumes
it: no write can be acknowledged until the bucket has a new generation.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass

from node.base.errors import DeadlineExceeded
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.placement import scan_sources_first
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.services.buckets.listing import KeyLister, Slots

FIRST_SCAN_ROWS = 200
_UNFENCED_ROUNDS = 8  # after these, the check behind the fence decides
_CHECKSUM_TIMEOUT_S = 1.0
_MAX_SAVED_CURSORS = 64


@dataclass(frozen=True, slots=True)
class Fence:
    """The drives that refuse writes to a bucket up to `generation`."""

    generation: int
    slots: Slots


class EmptinessUndecided(DeadlineExceeded):
    """The scan behind the fence ran out of time, and has saved its progress."""


class EmptinessChecker:
    def __init__(self, cluster: Cluster, lister: KeyLister) -> None:
        self._cluster = cluster
        self._lister = lister
        self._saved_cursors: dict[tuple[str, int], bytes] = {}  # by bucket and generation

    async def is_empty(self, bucket: str, fence: Fence | None, *, deadline: float) -> bool:
        """Returns False if the bucket has a key. Without a fence, True only means that none was found quickly."""
        timer, only = self._lister.start_page_timer(deadline), fence.slots if fence else None
        after = self._saved_cursors.pop((bucket, fence.generation), b"") if fence else b""
        rounds = 0
        while True:
            live, cursor = await self._lister.list_entries(
                bucket,
                prefix=b"",
                after=after,
                limit=2,
                markers=True,
                only=only,
                max_skipped=None if rounds else FIRST_SCAN_ROWS,
                deadline=deadline,
            )
            if live or cursor is None:
                return not live
            if (verdict := await self._decide_by_checksums(bucket, only, deadline)) is not None:
                return verdict
            after, rounds = cursor, rounds + 1
            if fence is None and (rounds >= _UNFENCED_ROUNDS or timer.is_over()):
                return True
            if fence is not None and timer.is_over():
                if len(self._saved_cursors) >= _MAX_SAVED_CURSORS:
                    del self._saved_cursors[next(iter(self._saved_cursors))]
                self._saved_cursors[bucket, fence.generation] = after
                raise EmptinessUndecided(
                    "the bucket's deleted keys are still being checked; try again"
                )

    async def may_have_uploads(self, bucket: str, *, deadline: float) -> bool:
        """Returns False if the checksums prove that the bucket has no multipart uploads."""
        op = drive_ops.ReadKeyChecksum(bucket, uploads=True)
        by_set = await self._fetch_checksums(op, None, deadline)
        return any(_find_agreed_checksum(view, replies) != 0 for view, replies in by_set)

    async def _decide_by_checksums(
        self, bucket: str, only: Slots | None, deadline: float
    ) -> bool | None:
        """Returns whether the bucket is empty, or None if the checksums do not show it."""
        by_set = await self._fetch_checksums(drive_ops.ReadKeyChecksum(bucket), only, deadline)
        agreed = [_find_agreed_checksum(view, replies) for view, replies in by_set]
        if all(checksum == 0 for checksum in agreed):
            return True
        # While keys move, a set may still hold a key that was deleted in another.
        if any(agreed) and not any(view.is_rebalancing for view, _ in by_set):
            return False
        # The checksums of a bucket that is being written never agree, but they name one of its keys.
        key = next((r.in_doubt for _, replies in by_set for r in replies if r.in_doubt), None)
        if key is None:
            return None
        live, _ = await self._lister.list_entries(
            bucket, prefix=key, after=b"", limit=2, markers=True, only=only, deadline=deadline
        )
        return False if live else None

    async def _fetch_checksums(
        self, op: drive_ops.ReadKeyChecksum, only: Slots | None, deadline: float
    ) -> list[tuple[SetView, list[drive_ops.KeyChecksum]]]:
        cluster = self._cluster
        until = min(deadline, cluster.clock.monotonic() + _CHECKSUM_TIMEOUT_S)

        async def fetch(view: SetView) -> tuple[SetView, list[drive_ops.KeyChecksum]]:
            ops = dict.fromkeys(range(view.n) if only is None else only.get(view.index, ()), (op,))
            found = await run_ops_on_slots(
                cluster, view, ops, deadline=until, without=cluster.is_straggler
            )
            return view, [r for [r] in found.values() if isinstance(r, drive_ops.KeyChecksum)]

        return await scan_sources_first(cluster.views, fetch)


def _find_agreed_checksum(view: SetView, replies: Collection[drive_ops.KeyChecksum]) -> int | None:
    """Returns the checksum on which a read quorum of drives without in-doubt writes agrees, if any."""
    counts = Counter(reply.checksum for reply in replies if reply.in_doubt is None)
    agreed = [c for c, drives in counts.items() if c is not None and drives >= view.read_quorum]
    return min(agreed, default=None)
