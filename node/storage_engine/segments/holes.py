"""Frees a segment's garbage in place, by punching holes between its live shards.

A hole is derived from the absence of index rows, so it is punched only if the rows add up to the segment's counter of
live bytes, and only after the releases that made it are durable.
"""

from __future__ import annotations

import contextlib
import errno
from collections.abc import Generator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.segment_store import sync_error
from node.storage_engine.catalog.segment_table import IndexSum, SegmentTable, SegmentUsage
from node.storage_engine.errors import from_os_error
from node.storage_engine.segment_files import BLOCK_BYTES
from node.storage_engine.segments.worker import Step, Steps, release_lock

INDEX_ROWS_PER_TURN = 512
HOLES_PER_STEP = 64

Hole = tuple[int, int]  # offset, length


@dataclass(frozen=True, slots=True)
class IndexSurvey:
    """What the index says about a segment, and the segment's counters at the same moment."""

    usage: SegmentUsage
    live: int | None  # None if a row is corrupt or was just restored
    released: int  # during the survey, too late to be among the holes
    end: int  # of the last live shard
    holes: list[Hole]  # the whole blocks that hold no live shard

    @property
    def is_consistent(self) -> bool:
        return self.live == self.usage.live

    @property
    def hole_bytes(self) -> int:
        return sum(length for _, length in self.holes)


def survey_index(table: SegmentTable, number: int) -> Generator[Step, Any, IndexSurvey]:
    """Reads a segment's index rows, while operations continue to add and release shards."""
    counted = table.index_sum = IndexSum(number)
    holes: list[Hole] = []
    end = 0
    try:
        while page := table.list_shards(number, counted.offset, INDEX_ROWS_PER_TURN):
            for (_, offset, length), key, _ in page:
                _add_hole(holes, end, offset)
                end = max(end, offset + length)
                counted.found += length
                counted.is_valid &= bool(key)
            counted.offset = page[-1].location.offset + 1
            yield release_lock
    finally:
        table.index_sum = None
    usage = table.get(number)
    _add_hole(holes, end, usage.size)
    live = counted.found - counted.released if counted.is_valid else None
    return IndexSurvey(usage, live, counted.released, end, holes)


def _add_hole(holes: list[Hole], start: int, end: int) -> None:
    start += -start % BLOCK_BYTES
    end -= end % BLOCK_BYTES
    if end > start:
        holes.append((start, end - start))


class HolePuncher:
    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self.is_supported = catalog.segments.directory.do_holes_free_space()  # until one is refused

    def punch_holes(self, number: int, survey: IndexSurvey) -> Steps:
        """Frees what it can, and records the rest as tolerated so that the segment is not chosen again."""
        table, holes = self._catalog.segments.table, survey.usage.holes
        if self.is_supported and survey.is_consistent and survey.hole_bytes > holes:
            yield self._catalog.engine.sync_wal
            for at in range(0, len(survey.holes), HOLES_PER_STEP):
                some = survey.holes[at : at + HOLES_PER_STEP]
                self.is_supported = yield partial(self._punch, number, some)
                if not self.is_supported:
                    return  # the segment is chosen again, now for compaction
            holes = survey.hole_bytes
        tolerated = max(0, survey.usage._replace(holes=holes).garbage - survey.released)
        table.set(number, table.get(number)._replace(holes=holes, tolerated=tolerated))

    def _punch(self, number: int, holes: Sequence[Hole]) -> bool:
        """Returns False if the file system cannot punch holes."""
        directory = self._catalog.segments.directory
        try:
            with contextlib.closing(directory.open(number, writable=True)) as file:
                for offset, length in holes:
                    file.punch_hole(offset, length)
                try:
                    file.sync()  # the counters must not claim holes that a power failure can undo
                except OSError as error:
                    raise sync_error(error) from error
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.ENOSYS):
                raise from_os_error(error, "punching a hole", writing=True) from error
            return False
        return True
