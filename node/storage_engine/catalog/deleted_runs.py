"""Remembers runs of deleted keys that a listing has stepped over, so that the next listing seeks past them.

Deleting a key's versions one by one looks for the newest remaining one each time, behind the tombstones of all the
others, and so does a consumer that lists and deletes the head of a queue. Without this cache that is quadratic. A run
holds only committed tombstones, promises and collected keys. Every write of a register cuts its key out of the run.
The cache is in memory only, so the first listing after a restart steps over a run once more.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from dataclasses import dataclass, replace

MIN_RUN_ROWS = 32  # stepping over fewer is no slower than a seek
MAX_RUNS = 512


@dataclass(slots=True)
class DeletedRun:
    """The register rows from `start` up to `end` (exclusive). There is none below `first_row`.

    `rows` estimates the steps that a seek saves. `newest_epoch` is at least that of every tombstone.
    """

    start: bytes
    end: bytes
    first_row: bytes = b""
    rows: int = 0
    newest_epoch: bytes = b""
    used_at: int = 0


class DeletedRuns:
    """The runs of one catalog: sorted, and with a gap between any two."""

    def __init__(self) -> None:
        self.runs: list[DeletedRun] = []
        self._uses = 0

    def find_next(self, row: bytes) -> DeletedRun | None:
        """Returns the run that contains `row`, or else the first one after it."""
        index = bisect_right(self.runs, row, key=_get_end)
        return self.runs[index] if index < len(self.runs) else None

    def mark_used(self, run: DeletedRun) -> None:
        run.used_at = self._uses = self._uses + 1

    def add(self, run: DeletedRun) -> None:
        """Merges a run with those that it touches. A short one that touches none is not kept."""
        low = bisect_left(self.runs, run.start, key=_get_end)
        high = bisect_right(self.runs, run.end, key=_get_start)
        if low == high and run.rows < MIN_RUN_ROWS:
            return
        parts = [run, *self.runs[low:high]]
        merged = DeletedRun(
            min(part.start for part in parts),
            max(part.end for part in parts),
            min(part.first_row for part in parts),
            sum(part.rows for part in parts),
            max(part.newest_epoch for part in parts),
        )
        self.mark_used(merged)
        self._replace(low, high, [merged])

    def exclude(self, row: bytes) -> None:
        """Cuts a row that is being written out of its run. Halving the estimate limits the number of fragments."""
        index = bisect_right(self.runs, row, key=_get_end)
        if index == len(self.runs) or row < (run := self.runs[index]).start:
            return
        behind = row + b"\0"
        parts = [replace(run, end=row)] if row > run.first_row else []
        if behind < run.end:
            parts.append(replace(run, start=behind, first_row=max(run.first_row, behind)))
        for part in parts:
            part.rows //= len(parts)
        self._replace(index, index + 1, [part for part in parts if part.rows >= MIN_RUN_ROWS])

    def _replace(self, low: int, high: int, runs: list[DeletedRun]) -> None:
        self.runs[low:high] = runs
        if len(self.runs) > MAX_RUNS:  # an eighth goes at once, so that the search is rare
            kept = sorted(self.runs, key=lambda run: run.used_at)[MAX_RUNS // 8 + 1 :]
            self.runs = sorted(kept, key=_get_start)


class RunTracker:
    """Builds runs from the rows that one scan passes. `run` is the one that is still growing."""

    def __init__(self, runs: DeletedRuns) -> None:
        self._runs = runs
        self._has_collected_keys = False
        self.run: DeletedRun | None = None

    def add_tombstone(self, row: bytes, epoch: bytes, previous: bytes, start: bytes) -> None:
        """`previous` is the row before it, or empty if it is the first row from `start` on."""
        if (run := self.run) is None:
            run = self.run = DeletedRun(previous + b"\0" if previous else start, b"", row)
        run.end = row + b"\0"
        run.rows += 1
        if epoch > run.newest_epoch:
            run.newest_epoch = epoch

    def add_collected_keys(self, start: bytes, count: int) -> None:
        """Records that RocksDB holds the markers of at least `count` deleted rows from `start` on."""
        self.run = self.run or DeletedRun(start, start, start)
        self.run.rows += count
        self._has_collected_keys = True

    def finish(self, end: bytes) -> None:
        """Stores the run. It reaches to `end` only if its last row is unknown, because new keys would split it."""
        if (run := self.run) is not None:
            if self._has_collected_keys:
                run.end = end
            if run.start < run.end:
                self._runs.add(run)
        self.run, self._has_collected_keys = None, False


def _get_start(run: DeletedRun) -> bytes:
    return run.start


def _get_end(run: DeletedRun) -> bytes:
    return run.end
