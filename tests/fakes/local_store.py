"""The real object store on one in-memory drive, with fault injection for tests of the API layers."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from typing import Any

from node.base.errors import QuorumLost
from node.base.model.buckets import BucketInfo
from node.base.model.objects import ObjectReader
from node.runtime.interfaces import Clock
from node.services.identity.service import IdentityService
from tests.fakes.in_process_cluster import InProcessCluster


class LocalStore:
    """Forwards to the store of a one-node cluster, which starts on first use and stops with its event loop."""

    def __init__(
        self,
        clock: Clock,
        identity: IdentityService,
        kind: type[InProcessCluster] = InProcessCluster,
        drives: int = 1,
    ) -> None:
        self.cluster = kind(nodes=1, drives=drives, clock=clock)
        for slot in range(drives):
            self.cluster.disk(slot).delay_s = 0.0
        self.failure: BaseException | None = None  # raised by every operation while set
        self.break_after: int | None = None  # downloads fail after this many bytes
        self.calls: Counter[str] = Counter()
        self.readers: list[_Reader] = []
        self.access_lines: list[str] = []
        self._identity = identity
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Starts the node on the running loop. A single node is ready immediately."""
        if self._task is None:
            self.cluster.start()
            engine = self.cluster.node(1).engine
            relabel = engine.identity.directory_writer.relabel_buckets
            self._identity.directory_writer.relabel_buckets = relabel
            engine.identity = self._identity  # holds the master keys
            self._task = asyncio.create_task(self._stop_when_cancelled())

    async def _stop_when_cancelled(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await self.cluster.__aexit__()

    @property
    def real(self) -> Any:
        self.start()
        return self.cluster.node(1).engine.migration.store

    def __getattr__(self, name: str) -> Any:
        if self.failure is not None:
            raise self.failure
        self.calls[name] += 1
        return getattr(self.real, name)

    async def get(self, *arguments: Any, **options: Any) -> Any:
        reader = await self.__getattr__("get")(*arguments, **options)
        self.readers.append(_Reader(reader, self.break_after))
        return self.readers[-1]

    def log_access(self, bucket: str, line: Callable[[BucketInfo], str]) -> None:
        def record(info: BucketInfo) -> str:
            self.access_lines.append(line(info))
            return self.access_lines[-1]

        self.real.log_access(bucket, record)


class _Reader:
    """Wraps an `ObjectReader` to record whether it was closed, and to fail in mid-stream."""

    def __init__(self, reader: ObjectReader, break_after: int | None) -> None:
        self.closed = False
        self._reader = reader
        self._left_bytes = float("inf") if break_after is None else break_after

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reader, name)

    async def chunks(self, *arguments: Any) -> AsyncIterator[bytes | memoryview]:
        async for chunk in self._reader.chunks(*arguments):
            if len(chunk) > self._left_bytes:
                if self._left_bytes:
                    yield chunk[: int(self._left_bytes)]
                raise QuorumLost("the drives are offline")
            self._left_bytes -= len(chunk)
            yield chunk

    async def close(self) -> None:
        await self._reader.close()
        self.closed = True
