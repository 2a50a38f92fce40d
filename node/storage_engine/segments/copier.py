"""Copies shards into the segments that hold copies, for compaction and conversion.

Copies are synced before any entry refers to them. They have their own segments, so that a client's sync never waits
for them and long-lived shards end up together.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from functools import partial

from node.base.limits import KIB, MIB
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.row_format import ShardLocation
from node.storage_engine.catalog.segment_store import sync_error
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.segments import entries
from node.storage_engine.segments.entries import StoredShard
from node.storage_engine.segments.worker import Steps, release_lock

MIN_STEP_BYTES = 256 * KIB
MAX_STEP_BYTES = 4 * MIB
STEP_S = 0.1  # the longest that one write should keep the device from clients
SWITCHED_PER_TURN = 16  # entries changed per turn of the serving lock; each may cost a seek


class ShardCopier:
    """`step_bytes` is how much the caller should copy at once. It follows the speed of the drive."""

    def __init__(self, catalog: Catalog, monotonic: Callable[[], float]) -> None:
        self._catalog = catalog
        self._monotonic = monotonic
        self.output: int | None = None  # the segment that takes the next copies
        self.step_bytes = MIN_STEP_BYTES

    def seal(self, number: int) -> None:
        if self.output == number:
            self.output = None

    def move_shards(self, shards: Sequence[tuple[StoredShard, bytes | None]]) -> Steps:
        """Moves shards, given with their verified bytes and checksum. Those without bytes are marked as lost."""
        catalog, table = self._catalog, self._catalog.segments.table
        buffers = [memoryview(data) for _, data in shards if data is not None]
        number = offset = 0
        if buffers:
            number, offset = self._allocate(sum(map(len, buffers)))
            try:
                yield partial(self._write_and_sync, number, offset, buffers)
            except DriveError:
                self.seal(number)
                raise
        for count, (shard, data) in enumerate(shards, start=1):
            if data is None:
                entries.mark_shard_lost(catalog, shard)
            else:
                location = ShardLocation(number, offset, len(data))
                offset += len(data)
                if entries.replace_shard(
                    catalog, shard, row_format.encode_shard_location(location)
                ):
                    table.add_shard(location, shard.key, shard.epoch)
            if count % SWITCHED_PER_TURN == 0:
                yield release_lock

    def _allocate(self, length: int) -> tuple[int, int]:
        """Returns the place for the next copies. They count as garbage until an entry refers to them."""
        segments = self._catalog.segments
        number = self.output
        if number is None:
            number = self.output = segments.allocate_number(for_copies=True)
        usage = segments.table.get(number)
        segments.table.set(number, usage._replace(size=usage.size + length))
        if usage.size + length >= segments.segment_bytes:
            self.seal(number)
        return number, usage.size

    def _write_and_sync(self, number: int, offset: int, buffers: list[memoryview]) -> None:
        directory = self._catalog.segments.directory
        began = self._monotonic()
        try:
            opened = directory.open(number, writable=True) if offset else directory.create(number)
            with contextlib.closing(opened) as file:
                file.write(offset, buffers)
                try:
                    file.sync()
                    if not offset:
                        directory.sync()
                except OSError as error:
                    raise sync_error(error) from error
                file.evict()
        except OSError as error:
            raise from_os_error(error, "copying shards", writing=True) from error
        took_s = self._monotonic() - began
        if took_s > STEP_S:
            self.step_bytes = max(MIN_STEP_BYTES, self.step_bytes // 2)
        elif took_s < STEP_S / 2:
            self.step_bytes = min(MAX_STEP_BYTES, self.step_bytes * 2)
