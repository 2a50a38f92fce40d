"""Delays the deletion of unreferenced shard files, so that reads in progress can finish.

A file is deleted DRIVE_UNLINK_AFTER_S after the change that released it became durable. A longer GET extends that
time with ShardPin. Low space shortens both periods. The catalog is checked again before deletion, because a repair may
have restored the reference. Everything except the flush callback runs on the serving thread.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from node.base.limits import DRIVE_LOW_SPACE_PIN_S, DRIVE_LOW_SPACE_UNLINK_AFTER_S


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
        self._batches: deque[_UnlinkBatch] = deque()
        self._hurry_until = float("-inf")
        self._pinned: set[bytes] = set()  # due, but still being read
        self._read_at: dict[bytes, float] = {}  # by data id, oldest first

    def add(self, data_ids: Sequence[bytes]) -> Callable[[], None]:
        """Queues files, and returns a callback to call, on any thread, once the change is durable."""
        self._pinned.difference_update(data_ids)  # released again: this change must be durable too
        batch = _UnlinkBatch(data_ids)
        self._batches.append(batch)

        def flushed() -> None:
            batch.durable_at = self._monotonic()

        return flushed

    def mark_being_read(self, data_ids: Sequence[bytes]) -> None:
        now = self._monotonic()
        for data_id in data_ids:
            self._read_at.pop(data_id, None)
            self._read_at[data_id] = now

    def pop_due(self, *, space_is_low: bool = False) -> list[bytes]:
        """Removes and returns the files that may be deleted now."""
        keep_s = pin_s = self._keep_s
        now = self._monotonic()
        if space_is_low:
            # The first unlinks may end the shortage, but the files deleted with them should not wait longer for that.
            self._hurry_until = now + DRIVE_LOW_SPACE_PIN_S
        if now < self._hurry_until:
            keep_s = min(keep_s, DRIVE_LOW_SPACE_UNLINK_AFTER_S)
            pin_s = min(pin_s, DRIVE_LOW_SPACE_PIN_S)
        due = self._expire_pins(now - pin_s)
        while self._batches:
            durable_at = self._batches[0].durable_at
            if durable_at is None or durable_at > now - keep_s:
                break
            for data_id in self._batches.popleft().data_ids:
                if data_id in self._read_at:
                    self._pinned.add(data_id)
                else:
                    due.append(data_id)
        return [data_id for data_id in due if not self._owned(data_id)]

    def _expire_pins(self, before: float) -> list[bytes]:
        """Drops old pins, and returns the files that waited only for them."""
        due = []
        while self._read_at and self._read_at[first := next(iter(self._read_at))] <= before:
            del self._read_at[first]
            if first in self._pinned:
                self._pinned.remove(first)
                due.append(first)
        return due

    def pop_all(self) -> list[bytes]:
        """Removes and returns every file, for a clean shutdown after the final flush."""
        found = [*self._pinned, *(d for batch in self._batches for d in batch.data_ids)]
        self._batches.clear()
        self._pinned.clear()
        return [data_id for data_id in found if not self._owned(data_id)]
