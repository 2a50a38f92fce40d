"""Keeps drives from unlinking shard files that a long download is still reading.

A shard file outlives its last record by at least DRIVE_LOW_SPACE_UNLINK_AFTER_S, but a download may take hours while
the object is overwritten or deleted. Each node therefore sends the data ids of its long reads to the drives several
times in that period, whether or not their records still exist. If the node fails, the renewals stop and the files are
unlinked.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from node.base.limits import SHARD_KEEP_INTERVAL_S
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_on_slots

KEEP_BATCH_SIZE = 1024  # data ids per message


class ActiveReads:
    """The object reads in progress on this node."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._readings: dict[object, tuple[float, SetView, Sequence[bytes]]] = {}  # oldest first

    def register_read(self, view: SetView, data_ids: Sequence[bytes]) -> Callable[[], None]:
        """Registers a read and returns an idempotent function that ends it."""
        token = object()
        self._readings[token] = (self._cluster.clock.monotonic(), view, data_ids)
        self._cluster.old_views.transfers[token] = view.revision

        def end() -> None:
            self._readings.pop(token, None)
            self._cluster.old_views.transfers.pop(token, None)

        return end

    def has_reads(self) -> bool:
        return bool(self._readings)

    def needs_pin_renewal(self) -> bool:
        began, _, _ = next(iter(self._readings.values()), (float("inf"), None, ()))
        return began <= self._cluster.clock.monotonic() - SHARD_KEEP_INTERVAL_S

    async def renew_shard_pins(self, deadline: float) -> None:
        """Sends the data ids of long reads to all drives of their sets. The next renewal makes up for a lost one."""
        before = self._cluster.clock.monotonic() - SHARD_KEEP_INTERVAL_S
        deadline = min(deadline, self._cluster.clock.monotonic() + SHARD_KEEP_INTERVAL_S)
        cluster, requests = self._cluster, []
        # A read may outlast the move that empties its set.
        views = {view.index: view for _, view, _ in self._readings.values()}
        for view in map(cluster.latest_set_view, views.values()):
            wanted = {
                data_id: None
                for began, used, data_ids in self._readings.values()
                if began <= before and used.index == view.index
                for data_id in data_ids
            }
            data_ids = tuple(wanted)
            for at in range(0, len(data_ids), KEEP_BATCH_SIZE):
                keep = drive_ops.ShardPin(data_ids[at : at + KEEP_BATCH_SIZE])
                asked = dict.fromkeys(range(view.n), (keep,))
                requests.append(run_ops_on_slots(cluster, view, asked, deadline=deadline))
        # A hung drive or node must not delay the pins of other drives, in this renewal or the next.
        await asyncio.gather(*requests)
