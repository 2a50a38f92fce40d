"""The data of a version that is stored in its new erasure set, but not yet committed."""

from __future__ import annotations

from dataclasses import dataclass, field

from node.base.limits import BUFFER_WAIT_S
from node.base.protocol import drive_ops
from node.base.protocol.record import Part
from node.cluster.quorum.cluster import Cluster, SetView


@dataclass(slots=True)
class StagedCopy:
    rotation: int
    parts: list[Part] = field(default_factory=list)
    slots: frozenset[int] | None = None  # those that have every part's file; None without files
    inline_shards: dict[int, bytes] | None = None  # by slot, if the copy is inline

    def discard(self, cluster: Cluster, view: SetView) -> None:
        """Drops the files from all slots, because one that did not respond may have them too."""
        deadline = cluster.clock.monotonic() + BUFFER_WAIT_S
        for part in self.parts:
            if part.size and self.inline_shards is None:
                drop = drive_ops.StageDrop(part.data_id)
                cluster.send_one_way_ops(view, view.occupied, drop, deadline=deadline)
