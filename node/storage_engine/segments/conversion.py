"""Moves the shards that catalog format 1 stored as RocksDB blobs into segments, in the order of their keys.

The cursor is a catalog row that follows the entries it has passed in the log, so a restart resumes without missing any.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice

from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.errors import DriveError
from node.storage_engine.segments.copier import ShardCopier
from node.storage_engine.segments.entries import StoredShard
from node.storage_engine.segments.worker import Steps, release_lock

PAGE_KEYS = 256


class BlobConverter:
    def __init__(
        self, catalog: Catalog, copier: ShardCopier, measure_room: Callable[[], int]
    ) -> None:
        self._catalog = catalog
        self._copier = copier
        self._measure_room = measure_room
        self._had_read_error = False  # in the page at the cursor

    def convert_next_page(self) -> Steps:
        catalog = self._catalog
        shards, last_key = self._list_blob_shards()
        # A read error may be transient, so a shard is given up only at the second attempt.
        is_last_attempt = self._had_read_error
        while shards:
            step_bytes = min(self._copier.step_bytes, self._measure_room())
            if step_bytes <= 0:
                return  # the page is listed again later, without the shards that have moved
            read = yield partial(self._read_shards, shards, step_bytes, is_last_attempt)
            yield from self._copier.move_shards(read)
            shards = shards[len(read) :]
        self._had_read_error = False
        if last_key:
            catalog.put_with_checksum(row_format.ROW_CONVERSION, last_key)
        else:
            catalog.delete(row_format.ROW_CONVERSION)
            catalog.is_converting = False
        yield release_lock

    def _list_blob_shards(self) -> tuple[list[StoredShard], bytes]:
        """Returns the blob shards of the next keys, and the last of those keys, or b"" if no more follow."""
        catalog = self._catalog
        catalog.write_pending_batch()
        rows = list(islice(catalog.scan_rows(row_format.REGISTER, self._load_cursor()), PAGE_KEYS))
        found: list[StoredShard] = []
        for row, value in rows:
            with contextlib.suppress(DriveError):  # repair replaces a corrupt row and its shards
                found += (
                    StoredShard(row[1:], entry.epoch, entry.shard)
                    for entry in row_format.decode_register(row, value).entries
                    if entry.shard == row_format.SHARD_APART
                )
        return found, rows[-1][0][1:] if len(rows) == PAGE_KEYS else b""

    def _load_cursor(self) -> bytes:
        row = row_format.ROW_CONVERSION
        value = self._catalog.get(row) or b""
        try:
            return row_format.verify_checksum(row, value)
        except DriveError:
            return b""  # only progress is lost

    def _read_shards(
        self, shards: Sequence[StoredShard], step_bytes: int, is_last_attempt: bool
    ) -> list[tuple[StoredShard, bytes | None]]:
        """Reads the first shards, up to the size of a step. A lost one has None instead of its bytes."""
        found: list[tuple[StoredShard, bytes | None]] = []
        left = step_bytes
        for shard in shards[:PAGE_KEYS]:
            row = shard.key + shard.epoch
            try:
                data = self._catalog.engine.get_inline_shard(row)
                row_format.verify_checksum(row, memoryview(data or b""))
            except DriveError as error:
                if error.fault is not DriveFault.CORRUPT and not is_last_attempt:
                    self._had_read_error = True
                    raise
                data = None
            found.append((shard, data))
            left -= len(data or b"")
            if left <= 0:
                break
        return found
