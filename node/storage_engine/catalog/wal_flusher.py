"""Syncs the RocksDB write-ahead log (WAL) to disk, with one sync for all waiting writes (group commit).

The serving thread writes a batch without a sync and hands over the replies that need durability. The flusher takes
all waiting replies, notes the latest batch, syncs the segments that have new shards and then the log, and sends the
replies. Replies that arrive during a flush wait for the next.
Changes that no reply waits for are flushed within DRIVE_LAZY_SYNC_S.

On a device with a protected cache the handover costs more than the flush, so the serving thread flushes inline.
When flushes wait for the device longer than DRIVE_INLINE_SYNC_MAX_S for each log (a journal is a second one), they move
back to the flusher so that reads are not blocked.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence

from node.base import limits
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.errors import DriveError

EncodedReply = tuple[int, bytes]  # call id, encoded reply

_WEIGHT = 1 / 8  # weight of one flush in the moving average
# A busy machine delays single flushes, and threads would only add to its load. A slow device delays them all.
_SLOW_IN_A_ROW = 3
_STALL_S = 0.1  # one such flush is enough
_UNTIMED_FLUSHES = 15  # after one that confirms a slow device; timing costs two system calls


class WalFlusher:
    """Syncs a drive's write-ahead log in a background thread and then sends the replies that waited for it."""

    def __init__(
        self,
        catalog: Catalog,
        send: Callable[[Sequence[EncodedReply]], None],
        fail: Callable[[DriveError, Sequence[EncodedReply]], None],
        ack_record: AckRecord,
    ) -> None:
        self._catalog = catalog
        self._ack_record = ack_record
        self._send = send
        self._fail = fail
        self._lock = threading.Lock()
        # A binary semaphore. Unlike a Condition it runs no Python code, which is slow just after a wake-up.
        self._wakeup = threading.Lock()
        self._replies: list[EncodedReply] = []
        self._callbacks: list[Callable[[], None]] = []
        self._lazy_until: float | None = None
        self._stopping = False
        self._wait_s = limits.DRIVE_INLINE_SYNC_MAX_S  # moving average
        self._latest_waits_s: tuple[float, ...] = ()
        self._untimed = 0
        self.inline_flushes = 0.0  # how many such flushes the serving thread has time for
        self._thread = threading.Thread(target=self._flush_loop, name="syncer", daemon=True)
        self._thread.start()

    def flush(self, *, answers: bool) -> None:
        """Makes all writes durable. `answers` means that replies wait for it. A DriveError condemns the drive."""
        began = None if self._untimed > 0 else _read_waiting_clock()
        catalog = self._catalog
        written = catalog.written
        catalog.sync_segments()
        newest = catalog.engine.latest_sequence_number()  # includes the synced mark
        catalog.engine.sync_wal()
        self._ack_record.record_catalog_sync(newest)
        if answers:
            self._ack_record.acknowledged = newest
        # A race with the other thread can only lower this value, which costs one extra flush.
        catalog.durable = max(catalog.durable, written)
        if began is None:
            self._untimed -= 1
        else:
            self._record_wait(_read_waiting_clock() - began)

    def _record_wait(self, wait_s: float) -> None:
        latest = self._latest_waits_s = (*self._latest_waits_s, wait_s)[-_SLOW_IN_A_ROW:]
        self._wait_s += ((wait_s if wait_s > _STALL_S else min(latest)) - self._wait_s) * _WEIGHT
        limit_s = (2 if self._catalog.no_parity else 1) * limits.DRIVE_INLINE_SYNC_MAX_S
        self.inline_flushes = limit_s / max(self._wait_s, 1e-6)
        if min(self._wait_s, *latest) > limit_s:
            self._untimed = _UNTIMED_FLUSHES

    def reply_after_flush(self, answers: Sequence[EncodedReply]) -> None:
        """Sends these replies after the next flush that starts."""
        with self._lock:
            self._replies.extend(answers)
            self._wake_thread()

    def schedule_flush(self, afterwards: Sequence[Callable[[], None]] = ()) -> None:
        """Schedules a lazy flush, and calls `afterwards` when it completes."""
        with self._lock:
            self._callbacks.extend(afterwards)
            if self._lazy_until is None:
                self._lazy_until = time.monotonic() + limits.DRIVE_LAZY_SYNC_S
                self._wake_thread()

    def stop(self, timeout_s: float) -> bool:
        """Stops the thread. Returns False if it is stuck in a flush."""
        with self._lock:
            self._stopping = True
            self._wake_thread()
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def _wake_thread(self) -> None:
        """Call it after a change, holding `_lock`. The thread looks at the state again after each wake-up."""
        if self._wakeup.locked():
            self._wakeup.release()

    def _wait_until_due(self) -> None:
        while not self._replies and not self._stopping:
            if self._lazy_until is None:
                self._wakeup.acquire()
            elif (left_s := self._lazy_until - time.monotonic()) > 0:
                self._wakeup.acquire(timeout=left_s)
            else:
                return

    def _flush_loop(self) -> None:
        while True:
            self._wait_until_due()
            with self._lock:
                if self._stopping and not self._replies:
                    return
                answers, self._replies = self._replies, []
                afterwards, self._callbacks = self._callbacks, []
                self._lazy_until = None
            try:
                self.flush(answers=bool(answers))
            except DriveError as error:
                self._fail(error, answers)
                return
            if answers:
                self._send(answers)
            for action in afterwards:
                action()


def _read_waiting_clock() -> float:
    """Advances only while this thread does not run, because another thread would not save its CPU time."""
    return time.monotonic() - time.thread_time()
