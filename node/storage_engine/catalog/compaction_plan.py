"""Decides which of the catalog's files are worth rewriting to free deleted data. No I/O.

Every plan obeys two limits: it rewrites at most `cost_ratio` bytes for each byte that it frees, and it never needs
more temporary space than the drive has.
"""

from __future__ import annotations

import bisect
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import groupby

from node.base.limits import KIB, MIB

MIN_GARBAGE_BYTES = 32 * KIB  # less is not worth the syncs of a compaction


@dataclass(frozen=True, slots=True)
class CatalogSizes:
    """The RocksDB settings that decide how much temporary space a compaction needs."""

    memtable_bytes: int = 4 * MIB
    new_files: int = 10  # level 0 files that trigger a compaction; writes stop at six times as many
    base_level_bytes: int = 256 * MIB
    file_bytes: int = 64 * MIB
    compaction_bytes: int = 1600 * MIB
    wal_bytes: int = 32 * MIB
    # Rewritten blobs are sorted. With many files to a step, deletes in key order empty whole files.
    blob_file_bytes: int = 64 * MIB
    catalogs: int = 1  # on the drive

    def divide(self, catalogs: int) -> CatalogSizes:
        """Returns one catalog's share. The process runs one compaction at a time, so their size stays."""
        return replace(
            self,
            memtable_bytes=max(128 * KIB, self.memtable_bytes // catalogs),
            base_level_bytes=max(512 * KIB, self.base_level_bytes // catalogs),
            catalogs=catalogs,
        )

    @classmethod
    def fit_into(cls, reserve_bytes: int) -> CatalogSizes:
        """Returns the largest sizes, up to the defaults, with which every compaction fits into the reserve."""
        most = cls()
        memtable_bytes = min(most.memtable_bytes, max(128 * KIB, reserve_bytes // 48))
        return cls(
            memtable_bytes,
            min(most.new_files, max(3, reserve_bytes // (16 * memtable_bytes))),
            min(most.base_level_bytes, max(512 * KIB, reserve_bytes // 4)),
            min(most.file_bytes, max(256 * KIB, reserve_bytes // 16)),
            min(most.compaction_bytes, max(MIB, reserve_bytes * 3 // 8)),
            min(most.wal_bytes, max(MIB, reserve_bytes // 2)),
            min(most.blob_file_bytes, max(64 * KIB, reserve_bytes // 64)),
        )


@dataclass(frozen=True, slots=True)
class TableFile:
    name: str
    level: int
    size_bytes: int
    first: bytes
    last: bytes
    deletions: int = 0

    def overlaps(self, first: bytes, last: bytes) -> bool:
        return self.first <= last and self.last >= first


@dataclass(frozen=True, slots=True)
class BlobFile:
    size_bytes: int
    blobs: int
    garbage_bytes: int


@dataclass(frozen=True, slots=True)
class GarbageRange:
    """The rows from `first` to `last` (inclusive), and the size of their obsolete values."""

    first: bytes
    last: bytes
    garbage_bytes: int


def group_by_bottom_file(
    samples: Iterable[tuple[bytes, int]], tables: Sequence[TableFile]
) -> list[tuple[GarbageRange, int]]:
    """Sums sorted (row, bytes) samples for each file of the lowest level. Returns each range with its file's size."""
    lowest = max((table.level for table in tables), default=0)
    bottom = sorted((t for t in tables if t.level == lowest > 0), key=lambda table: table.first)
    starts = [table.first for table in bottom[1:]]
    found = []
    for index, group in groupby(samples, lambda sample: bisect.bisect_right(starts, sample[0])):
        rows, sizes = zip(*group, strict=True)
        file_bytes = bottom[index].size_bytes if bottom else 0
        found.append((GarbageRange(rows[0], rows[-1], sum(sizes)), file_bytes))
    return found


def _list_rewritten_tables(
    tables: Sequence[TableFile], rows: GarbageRange, sizes: CatalogSizes
) -> list[TableFile]:
    """Returns the files that a compaction of `rows` rewrites. Level 0 spans all keys, and is merged as a whole."""
    found = [table for table in tables if not table.level]
    first, last = rows.first, rows.last
    for depth, level in enumerate(sorted({table.level for table in tables} - {0})):
        files = [table for table in tables if table.level == level]
        # If the first level with files is larger, RocksDB puts an empty base level above it.
        is_base = not depth and sum(table.size_bytes for table in files) <= sizes.base_level_bytes
        found += [table for table in files if is_base or table.overlaps(first, last)]
        # Files move down whole, and are merged with every file that they overlap.
        moved = [table for table in files if table.overlaps(rows.first, rows.last)]
        first = min([rows.first, *(table.first for table in moved)])
        last = max([rows.last, *(table.last for table in moved)])
    return found


def choose_row_range(
    ranges: Sequence[tuple[GarbageRange, int]],
    tables: Sequence[TableFile],
    sizes: CatalogSizes,
    *,
    cost_ratio: int,
    free_bytes: int,
) -> GarbageRange | None:
    """Returns the range that frees the most within both limits. `tables` includes the memtable, at level 0."""
    # Samples are noisy, so a file qualifies with half of the garbage that the whole range needs.
    qualifies = [rows.garbage_bytes * 2 * cost_ratio >= size for rows, size in ranges]
    runs = [list(run) for ok, run in groupby(range(len(ranges)), qualifies.__getitem__) if ok]
    if not runs:
        return None
    spans = {(run[0], run[-1]) for run in runs} | {(runs[0][0], runs[-1][-1])}
    candidates = [_merge([rows for rows, _ in ranges[low : high + 1]]) for low, high in spans]
    # Files that are far apart can be neighbors in `ranges`, so the best single file is a candidate too.
    candidates.append(max((rows for rows, _ in ranges), key=lambda rows: rows.garbage_bytes))
    for rows in sorted(candidates, key=lambda rows: -rows.garbage_bytes)[:16]:
        rewritten = _list_rewritten_tables(tables, rows, sizes)
        cost = sum(table.size_bytes for table in rewritten)
        if rows.garbage_bytes < max(MIN_GARBAGE_BYTES, cost / cost_ratio):
            continue
        if min(cost - rows.garbage_bytes, _largest_step_bytes(rewritten, sizes)) < free_bytes:
            return rows
    return None


def _merge(ranges: Sequence[GarbageRange]) -> GarbageRange:
    garbage_bytes = sum(rows.garbage_bytes for rows in ranges)
    return GarbageRange(ranges[0].first, ranges[-1].last, garbage_bytes)


def _largest_step_bytes(tables: Sequence[TableFile], sizes: CatalogSizes) -> int:
    """Returns the most that RocksDB writes before it deletes the input. Only level 0 moves in a single step."""
    largest = max((table.size_bytes for table in tables), default=0)
    new_bytes = sum(table.size_bytes for table in tables if not table.level)
    return max(new_bytes + sizes.base_level_bytes, sizes.compaction_bytes) + largest


def count_blob_files_to_rewrite(
    files: Sequence[BlobFile], *, cost_ratio: int, free_bytes: int
) -> int:
    """Returns how many of the oldest blob files to rewrite in the next step. RocksDB can only start at the oldest.

    A step that frees nothing is allowed if it lets a later step reach enough garbage in younger files.
    """
    worthwhile = fitting = live = garbage = 0
    for count, file in enumerate(files, start=1):
        live += file.size_bytes - file.garbage_bytes
        garbage += file.garbage_bytes
        # The rest is for the index and the segments. RocksDB also takes more files as their number grows.
        if live <= free_bytes // 3 or (count == 1 and live <= free_bytes * 3 // 4):
            fitting = count
        has_garbage = file.garbage_bytes * 2 * cost_ratio >= file.size_bytes
        if has_garbage and garbage >= max(MIN_GARBAGE_BYTES, live / cost_ratio):
            worthwhile = count
    return min(worthwhile, fitting)
