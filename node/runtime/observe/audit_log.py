"""Writes a node's audit log to a file, syslog or a webhook. Lines are buffered briefly and synced in batches.

For syslog and webhooks, segment files in a directory form an outbox. The oldest segment is sent until the receiver
accepts it, and then deleted. A line may therefore arrive twice, and is lost only if the disk fails or the power
fails within AUDIT_SYNC_S of its request. When the outbox and the memory buffer are full, HOLDFAST_AUDIT_WHEN_FULL
selects between dropping lines and rejecting requests.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

from node.base import file_lookup
from node.base.errors import Unavailable
from node.base.limits import AUDIT_BATCH_BYTES, AUDIT_WAITING_BYTES, MIB
from node.runtime.interfaces import Clock
from node.runtime.observe.audit import truncate_line
from node.runtime.observe.failure_streaks import LASTING_S
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.process import AuditMetrics
from node.runtime.system.shielding import shield

AUDIT_SYNC_S = 0.2  # interval between syncs
AUDIT_OUTBOX_BYTES = 256 * MIB  # disk space for undelivered lines
AUDIT_SEND_TIMEOUT_S = 30.0
AUDIT_BACKOFF_S = 0.5  # poll interval, doubled after each failure
MAX_AUDIT_BACKOFF_S = 60.0
AUDIT_FLUSH_TIMEOUT_S = 2.0  # for flushing buffered lines at shutdown
_SUFFIX = ".jsonl"
_PRIORITY = 13 * 8 + 6  # log audit, informational

Send = Callable[[bytes], Awaitable[None]]  # raises Unavailable if the lines were not accepted


# ---- storage ----
class AuditFile:
    """An audit log file. To rotate it, rename it; the next write creates a new file."""

    waiting_bytes = 0

    def __init__(self, path: Path) -> None:
        self._path = path

    def append(self, data: bytes) -> None:
        """Appends and syncs `data`. Raises OSError on failure."""
        _append_and_sync(self._path, data)


class AuditOutbox:
    """A durable queue of undelivered lines, stored as numbered segment files. Not thread-safe."""

    def __init__(self, folder: Path, max_bytes: int = AUDIT_OUTBOX_BYTES) -> None:
        self._folder = folder
        self._max_bytes = max_bytes
        folder.mkdir(parents=True, exist_ok=True)
        there = self.list_segments()
        self.waiting_bytes = sum(path.stat().st_size for path in there)
        # Always start a new segment, because a power failure may have truncated the last one.
        self._number = 1 + max((int(path.stem) for path in there), default=0)
        self._written = 0  # bytes in the current segment

    def list_segments(self) -> list[Path]:
        return sorted(
            path for path in file_lookup.glob(self._folder, f"*{_SUFFIX}") if path.stem.isdigit()
        )

    def append(self, data: bytes) -> None:
        """Appends and syncs `data`. Raises OSError on failure or if the outbox is full."""
        if self.waiting_bytes + len(data) > self._max_bytes:
            raise OSError("the outbox is full")
        if self._written >= AUDIT_BATCH_BYTES:
            self._start_segment()
        _append_and_sync(self._segment_path(self._number), data)
        self._written += len(data)
        self.waiting_bytes += len(data)

    def read_oldest_segment(self) -> bytes:
        """Closes the oldest segment and returns its complete lines, or b"" if there is no segment."""
        oldest = next(iter(self.list_segments()), None)
        if oldest is None:
            return b""
        if oldest == self._segment_path(self._number):
            self._start_segment()
        data = oldest.read_bytes()
        return data[: data.rfind(b"\n") + 1] or b"\n"

    def delete_oldest_segment(self) -> None:
        oldest = self.list_segments()[0]
        self.waiting_bytes -= oldest.stat().st_size
        oldest.unlink()

    def _start_segment(self) -> None:
        self._number += 1
        self._written = 0

    def _segment_path(self, number: int) -> Path:
        return self._folder / f"{number:020d}{_SUFFIX}"


def _append_and_sync(path: Path, data: bytes) -> None:
    """Appends and syncs all of `data`, or leaves the file unchanged."""
    is_new = not file_lookup.exists(path)
    descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    try:
        before = os.fstat(descriptor).st_size
        try:
            view = memoryview(data)
            while view:
                view = view[os.write(descriptor, view) :]
            os.fdatasync(descriptor)
        except OSError:
            os.ftruncate(descriptor, before)
            raise
    finally:
        os.close(descriptor)
    if is_new:
        folder = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)


# ---- delivery ----
def create_webhook_sender(address: str, post: Callable[[str, bytes], Awaitable[int]]) -> Send:
    async def send(lines: bytes) -> None:
        status = await post(address, lines)
        if not 200 <= status < 300:
            raise Unavailable(f"returned {status}")

    return send


def create_syslog_sender(address: str) -> Send:
    """Returns a sender that writes RFC 5424 messages over TCP, with octet-counting framing (RFC 6587)."""
    parts = urlsplit(address)
    host, port, name = parts.hostname or "", parts.port or 601, socket.gethostname()

    async def send(lines: bytes) -> None:
        messages = []
        for line in filter(None, lines.splitlines()):
            text = f"<{_PRIORITY}>1 - {name} holdfast - audit - ".encode() + truncate_line(line)
            messages.append(b"%d %s" % (len(text), text))
        try:
            _, writer = await asyncio.open_connection(host, port)
            try:
                writer.write(b"".join(messages))
                await writer.drain()
                writer.close()
                await writer.wait_closed()
            except BaseException:
                writer.transport.abort()  # closing would wait for the receiver to read the rest
                raise
        except OSError as error:
            raise Unavailable(f"cannot be reached ({error})") from None

    return send


# ---- audit log ----
class AuditLog:
    """Buffers, stores and delivers audit lines. If `refuses` is set, requests are rejected while the log is full."""

    def __init__(
        self,
        storage: AuditFile | AuditOutbox,
        send: Send | None,
        *,
        refuses: bool,
        clock: Clock,
        observer: AuditMetrics,
        log: Log,
    ) -> None:
        self.refuses = refuses
        self._storage = storage
        self._send = send
        self._clock = clock
        self._observer = observer
        self._log = log
        self._lines: list[bytes] = []
        self._size_bytes = 0
        self._problems: dict[str, tuple[float, str]] = {}  # since when and why a step fails
        self._storing_since = 0.0
        self._storing: asyncio.Future[None] | None = None
        # A dedicated thread, so that a hung disk blocks nothing else.
        self._thread = ThreadPoolExecutor(1, "audit")

    @property
    def is_full(self) -> bool:
        return self._size_bytes >= AUDIT_WAITING_BYTES

    def describe_problem(self) -> str:
        """Returns what has kept failing, such as "cannot deliver lines: timed out", or ""."""
        problems, now = dict(self._problems), self._clock.monotonic()
        if self._storing is not None and not self._storing.done():
            problems.setdefault(
                "store", (self._storing_since, "cannot store lines: its disk does not respond")
            )
        found = [text for since, text in problems.values() if now - since >= LASTING_S]
        if self.is_full:
            found.append(
                f"is full, so {'requests are rejected' if self.refuses else 'lines are dropped'}"
            )
        return ", and ".join(found)

    def append(self, line: bytes) -> None:
        if self.is_full:
            self._observer.count_dropped_lines(1)
            return
        self._lines.append(line)
        self._size_bytes += len(line)

    async def run(self) -> None:
        await asyncio.gather(self._flush_loop(), self._deliver_loop())

    async def stop(self) -> None:
        """Flushes buffered lines to disk, within a short timeout."""
        try:
            async with asyncio.timeout(AUDIT_FLUSH_TIMEOUT_S):
                await self._flush()  # the write in progress
                await self._flush()  # lines added since it began
        except TimeoutError:
            self._log.warning("audit log flush timed out; last lines not on disk")
        self._thread.shutdown(wait=False)

    async def _flush_loop(self) -> None:
        while True:
            await self._clock.sleep(AUDIT_SYNC_S)
            await self._flush()

    async def _flush(self) -> None:
        """Writes the buffered lines. The write is shielded from cancellation, so that no line is stored twice."""
        if self._storing is None or self._storing.done():
            self._storing_since = self._clock.monotonic()
            self._storing = asyncio.ensure_future(self._write_buffered_lines())
        await shield(self._storing)

    async def _write_buffered_lines(self) -> None:
        lines = self._lines
        if not lines:
            return
        self._lines = []
        data = b"".join(lines)
        try:
            await self._run_in_thread(lambda: self._storage.append(data))
        except OSError as error:
            self._lines = lines + self._lines
            self._record_failure("store", str(error))
            return
        self._size_bytes -= len(data)
        self._record_success("store")

    async def _deliver_loop(self) -> None:
        storage, send = self._storage, self._send
        if send is None or not isinstance(storage, AuditOutbox):
            return
        backoff_s = AUDIT_BACKOFF_S
        while True:
            self._observer.set_backlog_bytes(storage.waiting_bytes)
            try:
                data = await self._run_in_thread(storage.read_oldest_segment)
                if data:
                    async with asyncio.timeout(AUDIT_SEND_TIMEOUT_S):
                        await send(data)
                    await self._run_in_thread(storage.delete_oldest_segment)
            except (Unavailable, TimeoutError, OSError) as error:
                self._record_failure("deliver", str(error) or "timed out")
                backoff_s = min(2 * backoff_s, MAX_AUDIT_BACKOFF_S)
            else:
                self._record_success("deliver")
                backoff_s = AUDIT_BACKOFF_S
                if data:
                    continue
            await self._clock.sleep(backoff_s)

    async def _run_in_thread[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    def _record_failure(self, step: str, reason: str) -> None:
        problem = f"cannot {step} lines: {reason}"
        if not self._problems:
            self._log.warning("audit log blocked", reason=problem)
        since, _ = self._problems.get(step, (self._clock.monotonic(), ""))
        self._problems[step] = since, problem

    def _record_success(self, step: str) -> None:
        if self._problems.pop(step, None) and not self._problems:
            self._log.info("audit log resumed")
