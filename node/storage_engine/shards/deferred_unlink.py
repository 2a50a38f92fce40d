"""Shard files whose last record went: kept for a while, for whoever is reading them.

Theory of operation. A file may go once the change that let it go is durable, and DRIVE_UNLINK_AFTER_S later: a
GET that began before an overwrite goes on reading the old version. One that takes longer has its files named now
and then (node.shards.active_reads), and they stay for as long from then on. Before a file goes the catalog is asked
again, since a repair may have brought it back meanwhile. All but the callback that tells of the flush runs on the
serving thread.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass


@dataclass(slots=True)
class _Batch:
    data_ids: Sequence[bytes]
    durable_at: float | None = None  # None: not flushed yet


class DeferredUnlinks:
    """`owned(data_id)`: whether a record or a staged file has this id again."""

    def __init__(
        self,
        owned: Callable[[bytes], bool],
        keep_s: float,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._owned = owned
        self._keep_s = keep_s
        self._monotonic = monotonic
        self.batches: deque[_Batch] = deque()
        self._read_at: dict[bytes, float] = {}  # by data id, the oldest first

    def add(self, data_ids: Sequence[bytes]) -> Callable[[], None]:
        """-> what is to be called, on any thread, once the change is durable."""
        batch = _Batch(data_ids)
        self.batches.append(batch)

        def flushed() -> None:
            batch.durable_at = self._monotonic()

        return flushed

    def are_read(self, data_ids: Sequence[bytes]) -> None:
        now = self._monotonic()
        for data_id in data_ids:
            self._read_at.pop(data_id, None)
            self._read_at[data_id] = now
        self._forget_readers(now - self._keep_s)

    def _forget_readers(self, before: float) -> None:
        while self._read_at and self._read_at[first := next(iter(self._read_at))] <= before:
            del self._read_at[first]

    def due(self, *, all_of_them: bool = False) -> list[bytes]:
        """Takes out the files that may go now; `all_of_them`: every one that is durable, however young."""
        found: list[bytes] = []
        before = self._monotonic() - self._keep_s
        self._forget_readers(before)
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
            self.batches.append(_Batch(still_read, max(self._read_at[d] for d in still_read)))
        return found

    def all(self) -> list[bytes]:
        """Takes out every file, at a tidy end: whatever let them go was flushed by then."""
        found = [d for batch in self.batches for d in batch.data_ids if not self._owned(d)]
        self.batches.clear()
        return found
