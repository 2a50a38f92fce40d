"""Stores the progress of each bucket's replication resync scan, so that any node can start or resume it."""

from __future__ import annotations

import msgspec

from node.base.model.replication import ResyncProgress
from node.runtime.interfaces import Clock
from node.services.documents.store import DocumentStore

PREFIX = "replication/walks/"
_REQUESTS = "replication/resync-requests"  # only its version matters


class ResyncScanStore:
    """Reads and writes the stored progress of resync scans. All methods may raise Unavailable."""

    def __init__(self, documents: DocumentStore, clock: Clock) -> None:
        self._documents = documents
        self._clock = clock

    async def read(self, bucket: str, *, deadline: float) -> ResyncProgress:
        document = await self._documents.read(PREFIX + bucket, deadline=deadline)
        if document is None:
            return ResyncProgress()
        return msgspec.json.decode(document.data, type=ResyncProgress)

    async def start_scan(
        self, bucket: str, *, everything: bool, content: bool = False, deadline: float
    ) -> ResyncProgress:
        """Starts a scan from the first key. It also does what an unfinished one was asked to do."""
        previous = await self.read(bucket, deadline=deadline)
        everything |= previous.retry_resync or (previous.is_running and previous.everything)
        content |= previous.content and (previous.is_running or previous.retry_resync)
        scan = ResyncProgress(begun_s=self._clock.now(), everything=everything, content=content)
        await self.save(bucket, scan, deadline=deadline)
        await self.notify_leader(deadline=deadline)
        return scan

    async def notify_leader(self, *, deadline: float) -> None:
        await self._documents.write(_REQUESTS, b"{}", expected=None, deadline=deadline)

    async def read_request_count(self, *, deadline: float) -> int:
        """Returns a number that grows when a scan is started or a failure is reported."""
        document = await self._documents.read(_REQUESTS, deadline=deadline)
        return 0 if document is None else document.version

    async def save(self, bucket: str, scan: ResyncProgress, *, deadline: float) -> None:
        data = msgspec.json.encode(scan)
        await self._documents.write(PREFIX + bucket, data, expected=None, deadline=deadline)

    async def delete(self, bucket: str, *, deadline: float) -> None:
        await self._documents.delete(PREFIX + bucket, expected=None, deadline=deadline)
