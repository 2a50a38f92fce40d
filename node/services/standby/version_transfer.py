"""Fetches a version's stored bytes from another store, verifies them and stages them in this store's geometry."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from dataclasses import dataclass

from msgspec.structs import replace

from node.base.errors import TargetFailed, Unavailable
from node.base.limits import DRIVE_STAGED_KEEP_S, INLINE_SHARD_BYTES, SYNC_BUDGET_S
from node.base.model.encryption import SEALS
from node.base.model.objects import MemoryCredit
from node.base.model.versions import version_id_or_null
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import ignore_result
from node.cluster.shards.upload_bodies import CopySourceBody
from node.runtime.interfaces import Clock
from node.services.objects.store import ObjectStore
from node.services.objects.version_names import KeyLocation
from node.services.repair.staged_copy import StagedCopy
from node.services.standby.key_messages import (
    MAX_RANGE_BYTES,
    ChangedMeanwhile,
    PrimaryData,
    ReadData,
    VersionState,
)
from node.services.standby.version_state import digest_data, verify_range

SHARED_RANGES = 16  # in memory, for all transfers together
_RANGES_AHEAD = 4  # of one transfer
_RETRY_DELAYS_S = (0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0)
_PIN_INTERVAL_S = DRIVE_STAGED_KEEP_S / 24
_FRESH_S = 2.0  # less than it takes another node to become the leader


class SourceVersion:
    """A version at another store. `seen_at` is when that store was last asked for it, on the monotonic clock."""

    def __init__(
        self,
        store: PrimaryData,
        name: tuple[str, str],
        state: VersionState,
        clock: Clock,
        seen_at: float,
    ) -> None:
        self.state = state
        self._store = store
        self._clock = clock
        self._seen_at = seen_at
        self._request = ReadData(
            bucket=name[0],
            key=name[1],
            version=version_id_or_null(state.record),
            data_digest=digest_data(state.record),
        )

    async def read(self, start: int, end: int) -> memoryview:
        """Raises ChangedMeanwhile if the version is gone."""
        if self.state.data and end - start == self.state.record.size:
            return verify_range(self.state.data, end - start)
        asked_at = self._clock.monotonic()
        response = await self._store.read_data(replace(self._request, start=start, end=end))
        if not response:
            raise ChangedMeanwhile("the version was deleted or overwritten while it was copied")
        self._seen_at = max(self._seen_at, asked_at)
        return verify_range(response, end - start)

    async def confirm_exists(self) -> None:
        """Keeps a node that was frozen from adding a version whose deletion its successor has seen.

        No condition on this store can do that, because the successor had nothing to delete.
        """
        if self._clock.monotonic() - self._seen_at > _FRESH_S:
            await self.read(0, 0)


class _RangeStream:
    """Reads a version from its start. Each range in memory needs one of the shared `slots`.

    It keeps one slot throughout, and borrows more only while no other transfer waits.
    """

    def __init__(self, source: SourceVersion, slots: asyncio.Semaphore) -> None:
        self._source, self._slots = source, slots
        self._size = source.state.record.size
        self._starts = deque(range(0, self._size, MAX_RANGE_BYTES))
        self._ahead: deque[asyncio.Task[memoryview]] = deque()
        self._left = memoryview(b"")
        self._held = 0

    async def open(self) -> None:
        """Waits for its turn, before the transfer takes any buffers."""
        if self._size > INLINE_SHARD_BYTES:
            await self._slots.acquire()
            self._held = 1

    async def read(self, most: int) -> memoryview:
        if not self._left:
            self._left = await self._next_range()
        chunk, self._left = self._left[:most], self._left[most:]
        return chunk

    async def _next_range(self) -> memoryview:
        if not self._held:
            return await self._source.read(0, self._size)
        self._release(self._held - max(len(self._ahead), 1))
        while self._starts and len(self._ahead) < _RANGES_AHEAD:
            if self._ahead:
                if self._slots.locked():
                    break
                await self._slots.acquire()
                self._held += 1
            self._ahead.append(asyncio.ensure_future(self._fetch(self._starts.popleft())))
        return await self._ahead.popleft()

    async def _fetch(self, start: int) -> memoryview:
        end = min(start + MAX_RANGE_BYTES, self._size)
        for delay_s in _RETRY_DELAYS_S if start else ():  # at the start, a failure loses nothing
            try:
                return await self._source.read(start, end)
            except ChangedMeanwhile:
                raise
            except Unavailable:
                await asyncio.sleep(delay_s)
        return await self._source.read(start, end)

    def _release(self, count: int) -> None:
        self._held -= count
        for _ in range(count):
            self._slots.release()

    def close(self) -> None:
        for task in self._ahead:
            task.cancel()
            task.add_done_callback(ignore_result)
        self._release(self._held)


@dataclass(slots=True)
class _PartReader:
    """Implements ObjectReader for the next `end` bytes of a stream."""

    stream: _RangeStream
    record: Record
    end: int
    start: int = 0
    min_memory_bytes: int = MAX_RANGE_BYTES

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        left = self.end
        while left:
            chunk = await self.stream.read(left)
            left -= len(chunk)
            yield chunk

    async def close(self) -> None:
        """Leaves the stream open for the next part."""


async def stage_version(
    objects: ObjectStore, placed: KeyLocation, source: SourceVersion, slots: asyncio.Semaphore
) -> StagedCopy:
    """Stores the version's data without a record, in the same parts."""
    cluster, view, record = objects.cluster, placed.view, source.state.record
    if sum(part.size for part in record.parts) != record.size:
        raise TargetFailed("the parts of the primary's version do not add up to its size")
    rotation = cluster.shard_rotation(view, placed.bucket, placed.key)
    copy = StagedCopy(view.geometry_for(placed.bucket), rotation)
    stream, pinned_at = _RangeStream(source, slots), cluster.clock.monotonic()
    try:
        await stream.open()
        for part in record.parts:
            if not part.size and len(record.parts) > 1:
                copy.parts.append(part)
                continue
            stored = await objects.body_writer.store(
                view,
                copy.geometry,
                rotation,
                CopySourceBody(_PartReader(stream, record, part.size)),
                number=part.number,
                may_inline=len(record.parts) == 1,
                is_part=len(record.parts) > 1,
                budget_s=SYNC_BUDGET_S,
            )
            copy.parts.append(replace(stored.part, etag=part.etag, checksums=part.checksums))
            copy.inline_shards = stored.shards
            if stored.staged is not None:
                copy.slots = stored.staged if copy.slots is None else copy.slots & stored.staged
            # The ETag of encrypted data is that of its plaintext, so only the digests of its ranges cover it.
            if part.etag and SEALS not in record.system and stored.part.etag != part.etag:
                raise TargetFailed("the copy does not match the MD5 of the primary's version")
            if cluster.clock.monotonic() >= pinned_at + _PIN_INTERVAL_S:
                pinned_at = cluster.clock.monotonic()
                objects.pin_staged_shards(view, copy.parts)
    except BaseException:
        copy.discard(cluster, view)
        raise
    finally:
        stream.close()
    return copy
