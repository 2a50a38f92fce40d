"""The data of a version that is stored in its new erasure set, but not yet committed."""

from __future__ import annotations

from dataclasses import dataclass, field

from erasure.geometry import Geometry
from node.base.errors import ClientError, HoldfastError, LockContended, QuorumLost, Undecided
from node.base.limits import BUFFER_WAIT_S
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.record import Part, Record
from node.base.protocol.stub import without_stub_mark
from node.cluster.quorum.cluster import Cluster, SetView


@dataclass(slots=True)
class StagedCopy:
    geometry: Geometry
    rotation: int
    parts: list[Part] = field(default_factory=list)
    slots: frozenset[int] | None = None  # those that have every part's file; None without files
    inline_shards: dict[int, bytes] | None = None  # by slot, if the copy is inline

    def build_record(self, record: Record, epoch: bytes, base: bytes, generation: int) -> Record:
        """Returns the metadata of `record` with this data."""
        return records.replace(
            without_stub_mark(record),
            epoch=epoch,
            base=base,
            bucket_generation=generation,
            k=self.geometry.k,
            n=self.geometry.n,
            rotation=self.rotation,
            inline=self.inline_shards is not None,
            parts=tuple(self.parts),
        )

    def discard_unless_in_doubt(
        self, cluster: Cluster, view: SetView, error: HoldfastError
    ) -> None:
        """After any other error, a commit may still succeed and need the files."""
        if isinstance(error, ClientError | LockContended | QuorumLost | Undecided):
            self.discard(cluster, view)

    def discard(self, cluster: Cluster, view: SetView) -> None:
        """Drops the files from all slots, because one that did not respond may have them too."""
        deadline = cluster.clock.monotonic() + BUFFER_WAIT_S
        for part in self.parts:
            if part.size and self.inline_shards is None:
                drop = drive_ops.StageDrop(part.data_id)
                cluster.send_one_way_ops(view, view.occupied, drop, deadline=deadline)
