"""Frees a segment's garbage by moving its live shards elsewhere and deleting its file.

The copies are synced, then the entries switch to them, then the switch is synced, and only then is the file deleted.
A power failure at any step leaves every entry with an intact shard, and at worst some more garbage.
"""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Sequence
from functools import partial

from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.segment_table import IndexedShard
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.segment_files import SegmentFile
from node.storage_engine.segments.copier import ShardCopier
from node.storage_engine.segments.entries import StoredShard
from node.storage_engine.segments.worker import Steps

STEP_SHARDS = 512  # at most this many are copied at once; a vectored write takes 1024 buffers


class Compactor:
    """`progress_bytes` counts the garbage of all compactions, each in proportion to how far it has come."""

    def __init__(self, catalog: Catalog, copier: ShardCopier) -> None:
        self._catalog = catalog
        self._copier = copier
        self._had_read_errors: set[int] = set()
        self.progress_bytes = 0

    def compact_segment(self, number: int) -> Steps:
        """Empties and deletes a segment. Raises DriveError if some of its shards have to stay for now."""
        segments, table = self._catalog.segments, self._catalog.segments.table
        segments.seal(number)
        self._copier.seal(number)
        yield segments.sync  # puts the whole segment behind the mark, and closes its writer
        usage = table.get(number)
        # A read error may be transient, so a shard is given up only at the second attempt.
        is_last_attempt = number in self._had_read_errors and not self._catalog.no_parity
        is_empty = True
        offset = 0
        while page := self._list_next_shards(number, offset):
            offset = page[-1].location.offset + 1
            read = yield partial(self._read_shards, number, page, is_last_attempt)
            is_empty &= len(read) == len(page)
            yield from self._copier.move_shards(read)
            moved = sum(shard.location.length for shard in page)
            self.progress_bytes += moved * usage.garbage // max(usage.live, moved, 1)
        if not is_empty or table.get(number).live:
            raise DriveError(DriveFault.CORRUPT, "some shards are unreadable or not in the index")
        segments.close_reader(number)
        yield self._catalog.engine.sync_wal
        yield partial(self._unlink_file, number)
        table.remove(number)
        segments.missing.pop(number, None)
        self._had_read_errors.discard(number)
        if not usage.live:
            self.progress_bytes += usage.garbage

    def _list_next_shards(self, number: int, offset: int) -> list[IndexedShard]:
        return self._catalog.segments.table.list_shards(
            number, offset, STEP_SHARDS, self._copier.step_bytes
        )

    def _read_shards(
        self, number: int, shards: Sequence[IndexedShard], is_last_attempt: bool
    ) -> list[tuple[StoredShard, bytes | None]]:
        """Returns the shards with their bytes, or with None if they are lost. Omits those that must stay."""
        found: list[tuple[StoredShard, bytes | None]] = []
        try:
            with contextlib.closing(self._catalog.segments.directory.open(number)) as file:
                for shard in shards:
                    if not shard.key:
                        continue  # the scrub restores a corrupt index row
                    try:
                        data = _read_verified(file, shard)
                        if data is None and self._catalog.no_parity:
                            # The only copy moves as it is, and still fails its checksum.
                            data = file.read(shard.location.offset, shard.location.length)
                            if len(data) < shard.location.length:
                                continue
                        found.append((StoredShard.from_index(shard), data))
                    except OSError as error:
                        if error.errno != errno.EIO:
                            raise
                        self._had_read_errors.add(number)
                        if is_last_attempt:
                            found.append((StoredShard.from_index(shard), None))
                file.evict(0, shards[-1].location.offset)
        except OSError as error:
            raise from_os_error(error, "reading a segment", writing=False) from error
        return found

    def _unlink_file(self, number: int) -> None:
        directory = self._catalog.segments.directory
        try:
            directory.unlink(number)
            directory.sync()  # otherwise the file could return without its row
        except OSError as error:
            raise from_os_error(error, "deleting a segment", writing=True) from error


def _read_verified(file: SegmentFile, shard: IndexedShard) -> bytes | None:
    """Returns a shard with its checksum, or None if it is corrupt on the device as well as in the cache."""
    _, offset, length = shard.location
    for _ in range(2):
        data = file.read(offset, length)
        with contextlib.suppress(DriveError):
            row_format.verify_checksum(shard.key + shard.epoch, memoryview(data))
            return data
        file.evict(offset, length)
    return None
