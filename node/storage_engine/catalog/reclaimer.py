"""Frees the space of deleted data in the catalog, which RocksDB frees only when new writes trigger a compaction.

Every health check starts a thread. If enough was deleted, the thread flushes the memtables, so that the
write-ahead log can go, and compacts what compaction_plan chooses: ranges of register rows, the tombstone index, and
the blob files that hold the inline shards of a drive without segments. Except for the index, it resumes after restarts.

The price that it pays for a freed byte depends on the situation. While deletes continue it waits for much garbage,
because waiting makes the work cheaper and RocksDB's own compactions may do it anyway.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import islice

from node.base.config.drive_reserve import DEFAULT_RESERVE
from node.base.limits import KIB, MIB
from node.storage_engine.catalog import compaction_plan, row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.compaction_plan import (
    BlobFile,
    CatalogSizes,
    GarbageRange,
    TableFile,
)
from node.storage_engine.errors import DriveError
from node.storage_engine.folder_files import FreeSpace

# The most bytes rewritten for one byte freed: while deletes continue, after they have paused, and when space is low.
BUSY_COST_RATIO, QUIET_COST_RATIO, LOW_SPACE_COST_RATIO = 4, 25, 50
MOVE_COST_RATIO = 2  # a move pauses often, and then deletes most of what a compaction has kept
QUIET_AFTER_S = 10.0
RETRY_AFTER_S = 30.0  # after a compaction failed
_PLANNING_SHARE = 0.02  # of the time; planning holds the GIL and takes longer on a larger catalog
_DELETE_BATCH_ROWS = 1000
# Level 0 grows during an exclusive compaction. In a larger catalog, it could grow until writes stall.
_EXCLUSIVE_MAX_BYTES = 2048 * MIB


def choose_sizes_for_full_drive(space: FreeSpace) -> CatalogSizes:
    """Returns sizes that work with only the reserve free. A reserve below the default does not shrink them."""
    total_bytes, _ = space.refresh()
    return CatalogSizes.fit_into(
        max(space.reserve_bytes, DEFAULT_RESERVE.reserved_bytes(total_bytes))
    )


class CatalogReclaimer:
    """Compacts one catalog, which must have been opened with `choose_sizes_for_full_drive`."""

    def __init__(
        self,
        catalog: Catalog,
        space: FreeSpace,
        log: Callable[[str], None],
        monotonic: Callable[[], float] = time.monotonic,
        count_catalogs: Callable[[], int] = lambda: 1,
    ) -> None:
        self._engine = engine = catalog.engine
        self._rows, self._shards = engine.row_files, engine.shard_files
        self._samples = catalog.garbage
        self._segments = catalog.segments.table
        self._space = space
        self._log = log
        self._monotonic = monotonic
        self._count_catalogs = count_catalogs
        self._tight_sizes = choose_sizes_for_full_drive(space)
        self._sizes = self._tight_sizes.divide(count_catalogs())
        self._thread: threading.Thread | None = None
        self._stopping = False
        self._not_before = 0.0
        self._deletes = (0, 0)
        self._deleted_at = monotonic()
        self._planned_for: object = None  # the situation in which the last plan found nothing to do
        self._row_garbage_offset = 0  # the stored samples minus `samples.sampled_bytes`
        self._compacted_index_bytes = 0  # of `samples.tombstone_index_bytes`
        self._unmerged_blob_bytes = 0  # deleted blobs that RocksDB does not count as garbage yet
        self._update_sampling_step()

    def measure_space(self) -> tuple[int, int]:
        """Returns estimates of the catalog's (live, reclaimable) bytes, without reading any file."""
        rows, shards = self._rows.size_bytes(), self._shards.size_bytes()
        row_garbage = self._row_garbage_offset + self._samples.sampled_bytes
        blob_garbage = self._shards.blob_garbage_bytes() + self._unmerged_blob_bytes
        reclaimable = min(rows, max(0, row_garbage)) + min(shards, blob_garbage)
        return rows + shards - reclaimable, reclaimable

    @property
    def has_work(self) -> bool:
        """Whether it is compacting, or has put off its next look."""
        is_running = self._thread is not None and self._thread.is_alive()
        return is_running or self._monotonic() < self._not_before

    def start_if_idle(self) -> None:
        """Calls `run_once` in a thread, unless the previous one is still at work."""
        if self._thread is None or not self._thread.is_alive():
            self._thread = threading.Thread(target=self.run_once, name="reclaim", daemon=True)
            self._thread.start()

    def start_and_wait(self, timeout_s: float) -> None:
        """Returns when nothing more is worth compacting. After `timeout_s`, the work continues in the background."""
        self.start_if_idle()
        if self._thread is not None:
            self._thread.join(timeout_s)

    def stop(self, timeout_s: float) -> None:
        """Abandons the compaction in progress. The catalog must be closed next."""
        self._stopping = True
        if self._thread is not None:
            self._thread.join(0.05)
            if self._thread.is_alive():
                self._engine.cancel_compactions()
                self._thread.join(timeout_s)

    def run_once(self) -> None:
        """Compacts until nothing more is worth it."""
        try:
            while not self._stopping and self._monotonic() >= self._not_before and self._step():
                pass
        except DriveError as error:
            self._not_before = self._monotonic() + RETRY_AFTER_S
            if not self._stopping:
                self._log(f"freeing catalog space failed: {error}")

    def _step(self) -> bool:
        """Runs the next compactions and returns whether there were any."""
        _, free_bytes = self._space.refresh()
        self._adapt_sizes(free_bytes)
        cost_ratio = self._choose_cost_ratio()
        # More free space can allow a plan that did not fit.
        situation = (self._deletes, cost_ratio, free_bytes.bit_length())
        if situation == self._planned_for:
            return False
        self._update_sampling_step()
        began = time.thread_time()
        compacted_rows = self._compact_rows(cost_ratio, free_bytes)
        if not compacted_rows:
            compacted_rows = self._compact_tombstone_index(cost_ratio, free_bytes)
        if self._compact_blobs(cost_ratio) or compacted_rows:
            return True
        self._planned_for = situation
        planning_s = time.thread_time() - began
        self._not_before = self._monotonic() + planning_s / _PLANNING_SHARE
        return False

    def _choose_cost_ratio(self) -> int:
        deletes = (self._samples.sampled_bytes, self._engine.deleted_shards)
        if deletes != self._deletes:
            self._deletes, self._deleted_at = deletes, self._monotonic()
        # Under overwrites, segments keep their garbage until space is low, so it stays low for as long as they last.
        # That garbage is much cheaper to free than the catalog's.
        if self._space.is_full or self._space.is_low(freed_bytes=self._segments.garbage_bytes):
            return LOW_SPACE_COST_RATIO
        if self._space.has_room_beside_step(self._rows.size_bytes() * self._count_catalogs()):
            return MOVE_COST_RATIO
        is_quiet = self._monotonic() - self._deleted_at >= QUIET_AFTER_S
        return QUIET_COST_RATIO if is_quiet else BUSY_COST_RATIO

    def _update_sampling_step(self) -> None:
        """Aims at 256 samples for a table file that is all garbage, and at 1024 for a small catalog."""
        step_bytes = min(self._sizes.file_bytes // 256, self._rows.size_bytes() // 1024)
        self._samples.step_bytes = max(4 * KIB, step_bytes)

    def _adapt_sizes(self, free_bytes: int) -> None:
        """Uses the default sizes for the top levels, which write less, while a small drive has space for them."""
        usual, catalogs = CatalogSizes(), self._count_catalogs()
        roomy = replace(
            self._tight_sizes,
            memtable_bytes=usual.memtable_bytes,
            new_files=usual.new_files,
            base_level_bytes=usual.base_level_bytes,
        ).divide(catalogs)
        needed_bytes = (
            self._space.reserve_bytes
            + 2 * usual.new_files * usual.memtable_bytes
            + min(self._rows.size_bytes(), 2 * usual.base_level_bytes)
        )
        margin_bytes = 0 if self._sizes == roomy else 16 * MIB  # prevents flapping
        tight = self._tight_sizes.divide(catalogs)
        wanted = roomy if free_bytes > needed_bytes + margin_bytes else tight
        if wanted != self._sizes and free_bytes > MIB:  # RocksDB stores its options in a file
            self._sizes = wanted
            self._engine.resize(wanted)

    def _flush(self) -> None:
        """Flushes both column families, because they share the write-ahead log."""
        self._rows.flush()
        self._shards.flush()

    # ---- register rows ---------------------------------------------------------------------------
    def _compact_rows(self, cost_ratio: int, free_bytes: int) -> bool:
        tables, sampled_bytes = self._rows.list_tables(), self._samples.sampled_bytes
        ranges = compaction_plan.group_by_bottom_file(self._read_samples(), tables)
        self._row_garbage_offset = sum(rows.garbage_bytes for rows, _ in ranges) - sampled_bytes
        chosen = self._choose_row_range(ranges, tables, cost_ratio, free_bytes)
        if chosen is None:
            return False
        # Rows that are sampled from here on may be too late for this compaction, and must stay.
        first, last = (row_format.GARBAGE + row[1:] for row in (chosen.first, chosen.last))
        covered = iter([row for row, _ in self._engine.scan(first, last + b"\0")])
        self._compact_range(chosen, free_bytes)
        while batch := dict.fromkeys(islice(covered, _DELETE_BATCH_ROWS)):
            self._engine.write(batch, {})
        self._row_garbage_offset -= chosen.garbage_bytes
        return True

    def _compact_tombstone_index(self, cost_ratio: int, free_bytes: int) -> bool:
        """Drops the markers that collected tombstones leave in their index. Every pass has to step over them."""
        deleted_bytes, first = self._samples.tombstone_index_bytes, row_format.TOMBSTONE
        index = GarbageRange(first, first + b"\xff", deleted_bytes - self._compacted_index_bytes)
        if index.garbage_bytes < compaction_plan.MIN_GARBAGE_BYTES or not self._choose_row_range(
            [(index, 0)], self._rows.list_tables(), cost_ratio, free_bytes
        ):
            return False
        self._compact_range(index, free_bytes)
        self._compacted_index_bytes = deleted_bytes
        return True

    def _compact_range(self, rows: GarbageRange, free_bytes: int) -> None:
        """Runs alone if one of RocksDB's own compactions would not fit beside it."""
        is_tight = free_bytes < 3 * self._sizes.compaction_bytes
        self._flush()
        exclusive = is_tight and self._rows.size_bytes() <= _EXCLUSIVE_MAX_BYTES
        self._rows.compact(rows.first, rows.last, exclusive=exclusive)

    def _choose_row_range(
        self,
        ranges: list[tuple[GarbageRange, int]],
        tables: list[TableFile],
        cost_ratio: int,
        free_bytes: int,
    ) -> GarbageRange | None:
        # A memtable shrinks when it is flushed: it has an index, and every version of a row.
        memtable = TableFile("", 0, self._rows.memtable_bytes() // 2, b"", b"\xff")
        return compaction_plan.choose_row_range(
            ranges, [*tables, memtable], self._sizes, cost_ratio=cost_ratio, free_bytes=free_bytes
        )

    def _read_samples(self) -> Iterator[tuple[bytes, int]]:
        """Yields (register row, obsolete bytes) in order."""
        end = row_format.prefix_upper_bound(row_format.GARBAGE)
        for row, value in self._engine.scan(row_format.GARBAGE, end):
            try:
                size_bytes = row_format.decode_bucket_generation(row, value)
            except DriveError:
                size_bytes = self._samples.step_bytes  # only an estimate is lost
            yield row_format.REGISTER + row[1:], size_bytes

    # ---- blob files ------------------------------------------------------------------------------
    def _compact_blobs(self, cost_ratio: int) -> bool:
        shards = self._shards
        tables, files = shards.list_tables(), shards.list_blob_files()
        unflushed_puts, unflushed_deletes = shards.count_memtable_entries()
        memtable_bytes = shards.memtable_bytes() if unflushed_puts else 0
        blobs = sum(file.blobs for file in files) + unflushed_puts
        blob_bytes = sum(file.size_bytes for file in files) + memtable_bytes
        deletes = sum(table.deletions for table in tables) + unflushed_deletes
        self._unmerged_blob_bytes = min(deletes, blobs) * blob_bytes // max(blobs, 1)
        index_bytes = sum(table.size_bytes for table in tables)
        _, free_bytes = self._space.refresh()
        # Merging is cheap, but worth its flush only if it can reveal enough garbage in some file.
        worthwhile = max(
            compaction_plan.MIN_GARBAGE_BYTES,
            (index_bytes + memtable_bytes + min(blob_bytes, self._sizes.blob_file_bytes))
            / cost_ratio,
        )
        if min(index_bytes, self._sizes.compaction_bytes) + memtable_bytes >= free_bytes:
            return False
        count = self._count_blob_files_to_rewrite(files, cost_ratio)
        if not count and self._unmerged_blob_bytes < worthwhile:
            return False
        # Merging the deletes into the index drops the files that are all garbage, and measures the others.
        if deletes or unflushed_puts or len({table.level for table in tables}) > 1:
            self._flush()
            shards.compact(None, None)
            self._unmerged_blob_bytes = 0
            files = shards.list_blob_files()
            count = self._count_blob_files_to_rewrite(files, cost_ratio)
        if count:
            shards.rewrite_oldest_blob_files(count, len(files))
        return True

    def _count_blob_files_to_rewrite(self, files: list[BlobFile], cost_ratio: int) -> int:
        _, free_bytes = self._space.refresh()
        # Clients and conversion may fill the space above the reserve during the step.
        usable_bytes = min(free_bytes, max(self._space.reserve_bytes, free_bytes // 4))
        return compaction_plan.count_blob_files_to_rewrite(
            files, cost_ratio=cost_ratio, free_bytes=usable_bytes
        )
