"""Reconciles the catalog with the segment files when a drive opens, before it serves anything.

After a power failure, the catalog may refer to shards beyond the synced mark that never reached the disk. No such
shard was acknowledged, so its entry may be dropped. An entry before the mark is never dropped. Only what was written
after the last sync is read; of the other files, only the size is checked.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable

from node.base.limits import MIB
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.segment_store import Position, holds_copies, sync_error
from node.storage_engine.catalog.segment_table import IndexedShard, SegmentUsage
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.segment_files import SegmentFile
from node.storage_engine.segments import entries
from node.storage_engine.segments.entries import StoredShard

# After a failed sync, this much of the newest acknowledged shards, and of the newest copies, is verified again.
RECHECK_BYTES = 16 * MIB


def recover_segments(catalog: Catalog, *, after_sync_failure: bool = False) -> int:
    """Loads the segments and repairs what a crash left. Returns the number of shards lost. Raises DriveError."""
    segments = catalog.segments
    try:
        # A file can outlive a switch to format 2 that a power failure undid.
        _load_segments(catalog)
        if not catalog.uses_segments:
            return 0
        mark = segments.load_mark()
        lost = 0 if mark is None else _check_unsynced_shards(catalog, mark)
        if after_sync_failure or mark is None:
            lost += _check_recent_shards(catalog, copies=False)
            lost += _check_recent_shards(catalog, copies=True)
        segments.missing |= segments.find_truncated(segments.table.list_numbers())
    except OSError as error:
        raise from_os_error(error, "opening the segments", writing=True) from error
    catalog.write_pending_batch()
    # The shards that were kept are reported to readers from now on, so they must be behind a durable mark.
    segments.position = (segments.next_number, 0)
    segments.write_mark(segments.position)
    catalog.engine.sync_wal()
    return lost


def _load_segments(catalog: Catalog) -> None:
    """Loads the counters, recounts lost ones, quarantines orphaned files and notes missing ones."""
    segments, table = catalog.segments, catalog.segments.table
    corrupt = table.load()
    files = set(segments.directory.list_numbers())
    for number in {*corrupt, *files.difference(table.list_numbers())}:
        shards = [shard.location for shard in table.scan_shards(number)]
        if shards or number in corrupt:
            size = segments.measure_file(number) if number in files else 0
            live = sum(shard.length for shard in shards)
            table.set(number, SegmentUsage(max(size, live), live))
        else:
            with contextlib.suppress(OSError):  # the next start tries again
                segments.directory.quarantine(number)
    known = table.list_numbers()
    segments.missing = dict.fromkeys(set(known) - files, 0)
    segments.next_number = max(segments.load_next_number(), max((*known, *files), default=-1) + 1)


def _check_unsynced_shards(catalog: Catalog, mark: Position) -> int:
    segments, table = catalog.segments, catalog.segments.table
    numbers = [number for number in table.list_numbers(mark[0]) if not holds_copies(number)]
    lost = 0
    for number in numbers:
        offset = mark[1] if number == mark[0] else 0
        lost += _check_shards(catalog, number, offset, entries.drop_unsynced_shard)
    # The files that were being written may also be ahead of the catalog. Those bytes are garbage.
    last_copies = list(filter(holds_copies, table.list_numbers()))[-1:]
    for number in {*numbers, *last_copies} - segments.missing.keys():
        usage = table.get(number)
        table.set(number, usage._replace(size=max(usage.size, segments.measure_file(number))))
    if numbers:
        try:
            segments.directory.sync()
        except OSError as error:
            raise sync_error(error) from error
    return lost


def _check_recent_shards(catalog: Catalog, *, copies: bool) -> int:
    table = catalog.segments.table
    lost, left = 0, RECHECK_BYTES
    for number in reversed(table.list_numbers()):
        if left <= 0:
            break
        if holds_copies(number) == copies and number not in catalog.segments.missing:
            size = table.get(number).size
            lost += _check_shards(catalog, number, max(0, size - left), entries.mark_shard_lost)
            left -= size
    return lost


def _check_shards(
    catalog: Catalog, number: int, offset: int, on_broken: Callable[[Catalog, StoredShard], None]
) -> int:
    """Verifies a segment's shards from `offset` on against the device, and returns how many are broken."""
    shards = [shard for shard in catalog.segments.table.scan_shards(number, offset) if shard.key]
    if shards and number not in catalog.segments.missing:
        with contextlib.closing(catalog.segments.directory.open(number)) as file:
            try:
                file.sync()
            except OSError as error:
                raise sync_error(error) from error
            file.evict()  # after a failed sync, the cache holds pages that the device lacks
            shards = [shard for shard in shards if not _is_intact(file, shard)]
    for shard in shards:
        on_broken(catalog, StoredShard.from_index(shard))
    return len(shards)


def _is_intact(file: SegmentFile, shard: IndexedShard) -> bool:
    try:
        data = file.read(shard.location.offset, shard.location.length)
        row_format.verify_checksum(shard.key + shard.epoch, memoryview(data))
    except OSError, DriveError:
        return False
    return True
