"""Ring buffers of a node's recent log lines and requests, for troubleshooting without shell access."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice

import msgspec


class RequestDetails(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The HTTP side of a request, without secrets. It is recorded only while a trace is running."""

    method: str
    path: str
    query: str
    request_headers: tuple[tuple[str, str], ...]
    response_headers: tuple[tuple[str, str], ...]
    received_bytes: int  # as declared by Content-Length
    sent_bytes: int
    first_byte_s: float


class TracedRequest(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A completed request. `status` is 0 if the client disconnected first, and `code` is the S3 error code."""

    finished_s: float
    request_id: str
    operation: str
    bucket: str
    status: int
    code: str
    seconds: float
    client: str
    slow: bool
    details: RequestDetails | None = None

    @property
    def failed(self) -> bool:
        """Whether the request was rejected or aborted. A 304 has an error code but is not a failure."""
        return self.status >= 400 or self.status == 0 or (self.status < 300 and bool(self.code))


@dataclass(frozen=True, slots=True)
class RecordPage[T]:
    """A page of a node's ring buffer, for a reader who follows it."""

    records: tuple[T, ...]
    next_after: int
    overwritten: int = 0  # records between the reader's cursor and this page
    dropped: int = 0  # records that never reached the buffer, since the node started


class RingBuffer[T]:
    """A ring buffer of the last `count` items, which are numbered from 1."""

    def __init__(self, count: int) -> None:
        self._kept: deque[T] = deque(maxlen=count)
        self._added = 0
        self.dropped = 0  # items that were lost before they could be added
        self.detailed_until = (
            0.0  # on the monotonic clock: a reader wants detailed items until then
        )

    def add(self, item: T) -> None:
        self._kept.append(item)
        self._added += 1

    def count_overwritten(self, after: int | None) -> int:
        """Returns how many of the items that follow the cursor `after` are no longer retained."""
        return 0 if after is None else max(0, self._added - len(self._kept) - max(after, 0))

    def read_page(
        self, after: int | None, matches: Callable[[T], bool], limit: int
    ) -> tuple[tuple[T, ...], int]:
        """Returns up to `limit` matching items, oldest first, and the cursor for the next page.

        Returns the newest items if `after` is None, and otherwise the retained items that follow that cursor.
        """
        kept = self._kept
        if after is None:
            newest = list(islice(filter(matches, reversed(kept)), limit))
            return tuple(reversed(newest)), self._added
        gone = self._added - len(kept)
        at = min(max(after, gone), self._added)
        found: list[T] = []
        for item in islice(kept, at - gone, None):
            if len(found) == limit:
                break
            at += 1
            if matches(item):
                found.append(item)
        return tuple(found), at


class LogBuffer(RingBuffer[bytes]):
    """A thread-safe ring buffer of log lines, limited to `size_bytes` in total."""

    def __init__(self, count: int, size_bytes: int) -> None:
        super().__init__(count)
        self._free_bytes = size_bytes
        # reentrant: a finalizer may log while this thread adds a line.
        self._lock = threading.RLock()

    def add(self, item: bytes) -> None:
        with self._lock:
            self._free_bytes -= len(item)
            while self._kept and (self._free_bytes < 0 or len(self._kept) == self._kept.maxlen):
                self._free_bytes += len(self._kept.popleft())
            super().add(item)

    def read_page(
        self, after: int | None, matches: Callable[[bytes], bool], limit: int
    ) -> tuple[tuple[bytes, ...], int]:
        with self._lock:
            return super().read_page(after, matches, limit)
