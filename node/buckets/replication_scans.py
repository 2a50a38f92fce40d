"""Stores the progress of each bucket's replication resync scan, so that any node can start or resume it."""

from __future__ import annotations

import msgspec

from node.buckets.system_documents import Documents
from node.model.replication import ResyncScan
from node.runtime.interfaces import Clock

PREFIX = "replication/walks/"


class ReplicationScans:
    """Reads and writes the stored progress of resync scans. All methods may raise Unavailable."""

    def __init__(self, documents: Documents, clock: Clock) -> None:
        self._documents = documents
        self._clock = clock

    async def read(self, bucket: str, *, deadline: float) -> ResyncScan:
        document = await self._documents.read(PREFIX + bucket, deadline=deadline)
        return (
            ResyncScan()
            if document is None
            else msgspec.json.decode(document.data, type=ResyncScan)
        )

    async def begin(self, bucket: str, *, everything: bool, deadline: float) -> ResyncScan:
        """Starts a scan from the first key. If a running scan covers `everything`, the new one does too."""
        there = await self.read(bucket, deadline=deadline)
        everything = everything or (there.is_running and there.everything)
        walk = ResyncScan(begun_s=self._clock.now(), everything=everything)
        await self.keep(bucket, walk, deadline=deadline)
        return walk

    async def keep(self, bucket: str, walk: ResyncScan, *, deadline: float) -> None:
        data = msgspec.json.encode(walk)
        await self._documents.write(PREFIX + bucket, data, expected=None, deadline=deadline)

    async def forget(self, bucket: str, *, deadline: float) -> None:
        await self._documents.delete(PREFIX + bucket, expected=None, deadline=deadline)
