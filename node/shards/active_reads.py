"""Readings that take their time: drives are told not to clear away what they read.

Theory of operation. A shard file outlives its last record by DRIVE_UNLINK_AFTER_S (node.storage_engine.shards.deferred_unlink).
A client may take an object for hours, while others overwrite or delete it. So each node names the data of its long
readings to the drives, thrice in that time, whether their records are still there or not. A node that dies names
nothing more, and the files go.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from node.limits import SHARD_KEEP_INTERVAL_S
from node.protocol import drive_ops
from node.quorum.batches import call_slots
from node.quorum.sets import Cluster, SetView

KEEP_BATCH_SIZE = 1024  # ids of shard files in a message


class ActiveReads:
    """The readings of this node."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._readings: dict[object, tuple[float, int, Sequence[bytes]]] = {}  # the oldest first

    def begin(self, view: SetView, data_ids: Sequence[bytes]) -> Callable[[], None]:
        """-> what ends it; again is harmless."""
        token = object()
        self._readings[token] = (self._cluster.clock.monotonic(), view.index, data_ids)

        def end() -> None:
            self._readings.pop(token, None)

        return end

    def is_due(self) -> bool:
        """Whether there is a long one."""
        began, _, _ = next(iter(self._readings.values()), (float("inf"), 0, ()))
        return began <= self._cluster.clock.monotonic() - SHARD_KEEP_INTERVAL_S

    async def renew_keeps(self, deadline: float) -> None:
        """Names the data of the long ones to all drives of their sets. Who does not hear it hears the next one."""
        before = self._cluster.clock.monotonic() - SHARD_KEEP_INTERVAL_S
        for view in self._cluster.views:
            wanted = {
                data_id: None
                for began, index, data_ids in self._readings.values()
                if began <= before and index == view.index
                for data_id in data_ids
            }
            data_ids = tuple(wanted)
            for at in range(0, len(data_ids), KEEP_BATCH_SIZE):
                keep = drive_ops.ShardKeep(data_ids[at : at + KEEP_BATCH_SIZE])
                asked = dict.fromkeys(range(view.n), (keep,))
                await call_slots(self._cluster, view, asked, deadline=deadline)
