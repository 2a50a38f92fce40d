"""Reports corrupt objects to the operator, whichever client or background job reads them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable

from node.base.errors import DataCorrupt
from node.base.model.objects import MemoryCredit, ObjectReader
from node.base.model.versions import VERSION_PREFIX, version_id_or_null
from node.base.protocol.record import Record, split_catalog_key
from node.cluster.quorum.cluster import SYSTEM_BUCKET
from node.runtime.observe.log import get_logger


def log_corrupt_object(name: bytes, record: Record, error: DataCorrupt) -> None:
    """Logs which version has to be restored. `name` is its catalog key."""
    bucket, key = split_catalog_key(name)
    if bucket == SYSTEM_BUCKET and key.startswith(VERSION_PREFIX):  # a noncurrent version
        bucket, _, key = key.removeprefix(VERSION_PREFIX).rpartition("\0")[0].partition("/")
    get_logger("objects").error(
        "object data corrupt",
        bucket=bucket,
        key=key,
        version_id=version_id_or_null(record),
        reason=str(error),
    )


class CorruptionReportingReader:
    """Wraps an `ObjectReader` and calls `report` if its data is corrupt."""

    def __init__(self, reader: ObjectReader, report: Callable[[DataCorrupt], None]) -> None:
        self.record = reader.record
        self.start = reader.start
        self.end = reader.end
        self._reading = reader
        self._report = report

    @property
    def min_memory_bytes(self) -> int:
        return self._reading.min_memory_bytes

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        try:
            async for chunk in self._reading.chunks(credit):
                yield chunk
                del chunk  # the next chunk needs its memory
        except DataCorrupt as error:
            self._report(error)
            raise

    async def close(self) -> None:
        await self._reading.close()
