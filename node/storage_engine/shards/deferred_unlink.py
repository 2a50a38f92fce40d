"""Delays the deletion of unreferenced shard files, so that reads in progress can finish.

A file is deleted DRIVE_UNLINK_AFTER_S after the change that released it became durable. A longer GET extends that
time with ShardPin. The catalog is checked again before deletion, because a repair may have restored the reference.
Everything except the flush callback runs on the serving thread.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass


@dataclass(slots=True)
class _UnlinkBatch:
    data_ids: Sequence[bytes]
    durable_at: float | None = None  # None until flushed


class DeferredUnlinks:
    """A queue of files awaiting deletion. `owned(data_id)` returns whether a file is referenced or staged again."""

    def __init__(
        self,
        owned: Callable[[bytes], bool],
        keep_s: float,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._owned = owned
        self._keep_s = keep_s
        self._monotonic = monotonic
        self.batches: deque[_UnlinkBatch] = deque()
        self._read_at: dict[bytes, float] = {}  # by data id, oldest first

    def add(self, data_ids: Sequence[bytes]) -> Callable[[], None]:
        """Queues files, and returns a callback to call, on any thread, once the change is durable."""
        batch = _UnlinkBatch(data_ids)
        self.batches.append(batch)

        def flushed() -> None:
            batch.durable_at = self._monotonic()

        return flushed

    def mark_being_read(self, data_ids: Sequence[bytes]) -> None:
        now = self._monotonic()
        for data_id in data_ids:
            self._read_at.pop(data_id, None)
            self._read_at[data_id] = now
        self._expire_read_marks(now - self._keep_s)

    def _expire_read_marks(self, before: float) -> None:
        while self._read_at and self._read_at[first := next(iter(self._read_at))] <= before:
            del self._read_at[first]

    def pop_due(self, *, all_of_them: bool = False) -> list[bytes]:
        """Removes and returns the files that may be deleted now. `all_of_them` ignores the delay and readers."""
        found: list[bytes] = []
        before = self._monotonic() - self._keep_s
        self._expire_read_marks(before)
        still_read: list[bytes] = []
        while self.batches:
            durable_at = self.batches[0].durable_at
            if durable_at is None or (durable_at > before and not all_of_them):
                break
            for data_id in self.batches.popleft().data_ids:
                if self._owned(data_id):
                    continue
                is_read = data_id in self._read_at and not all_of_them
                (still_read if is_read else found).append(data_id)
        if still_read:
            self.batches.append(_UnlinkBatch(still_read, max(self._read_at[d] for d in still_read)))
        return found

    def pop_all(self) -> list[bytes]:
        """Removes and returns every file, for a clean shutdown after the final flush."""
        found = [d for batch in self.batches for d in batch.data_ids if not self._owned(d)]
        self.batches.clear()
        return found
