"""The audit log of one node: lines gather for a moment, are synced to disk together, and go where they shall.

Theory of operation. A file is written to directly. For syslog and webhooks, segments in a folder are the outbox: the
oldest is sent until it is taken, then deleted, so a line may come twice and is lost only with the disk, or with a
power-off within AUDIT_SYNC_S of its request. Both the outbox and what waits in memory have a bound; beyond it lines are
dropped and counted, or requests refused, as HOLDFAST_AUDIT_WHEN_FULL says.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Protocol, TypeVar
from urllib.parse import urlsplit

from node.errors import Unavailable
from node.limits import AUDIT_BATCH_BYTES, AUDIT_WAITING_BYTES, MIB
from node.observe.audit import within_limit
from node.observe.log import Log
from node.runtime.ports import Clock

AUDIT_SYNC_S = 0.2  # lines are synced together after so long
AUDIT_OUTBOX_BYTES = 256 * MIB  # on disk, while syslog or the webhook takes none
AUDIT_SEND_S = 30.0
AUDIT_REST_S = 0.5  # after a look; each failure doubles it,
AUDIT_REST_MOST_S = 60.0  # up to this
AUDIT_LAST_S = 2.0  # for what waits when the node stops
_SUFFIX = ".jsonl"
_PRIORITY = 13 * 8 + 6  # log audit, informational

T = TypeVar("T")
Send = Callable[[bytes], Awaitable[None]]  # Unavailable where the lines were not taken


class Observer(Protocol):
    def audit_dropped(self, n: int) -> None: ...
    def audit_waiting(self, size_bytes: int) -> None: ...


# ---- where lines lie ------------------------------------------------------------------------------------
class PlainFile:
    """The log itself. Whoever rotates it renames it: the next lines make a new one."""

    waiting_bytes = 0

    def __init__(self, path: Path) -> None:
        self._path = path

    def append(self, data: bytes) -> None:
        """OSError where it is not on disk."""
        _append(self._path, data)


class Outbox:
    """Segments in the order of their names, for one thread; deleted is what was taken."""

    def __init__(self, folder: Path, most_bytes: int = AUDIT_OUTBOX_BYTES) -> None:
        self._folder = folder
        self._most_bytes = most_bytes
        folder.mkdir(parents=True, exist_ok=True)
        there = self.segments()
        self.waiting_bytes = sum(path.stat().st_size for path in there)
        # A segment that a power-off cut is left as it is: lines go on in a new one.
        self._number = 1 + max((int(path.stem) for path in there), default=0)
        self._written = 0  # into that one

    def segments(self) -> list[Path]:
        return sorted(path for path in self._folder.glob(f"*{_SUFFIX}") if path.stem.isdigit())

    def append(self, data: bytes) -> None:
        """OSError where it is not on disk, or there is no room."""
        if self.waiting_bytes + len(data) > self._most_bytes:
            raise OSError("the outbox is full")
        if self._written >= AUDIT_BATCH_BYTES:
            self._begin_another()
        _append(self._path(self._number), data)
        self._written += len(data)
        self.waiting_bytes += len(data)

    def take(self) -> bytes:
        """What is whole in the oldest segment, which is written to no more; nothing where there is none."""
        oldest = next(iter(self.segments()), None)
        if oldest is None:
            return b""
        if oldest == self._path(self._number):
            self._begin_another()
        data = oldest.read_bytes()
        return data[: data.rfind(b"\n") + 1] or b"\n"

    def forget(self) -> None:
        """The oldest was taken."""
        oldest = self.segments()[0]
        self.waiting_bytes -= oldest.stat().st_size
        oldest.unlink()

    def _begin_another(self) -> None:
        self._number += 1
        self._written = 0

    def _path(self, number: int) -> Path:
        return self._folder / f"{number:020d}{_SUFFIX}"


def _append(path: Path, data: bytes) -> None:
    """All of it, synced, or nothing."""
    is_new = not path.exists()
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


# ---- where they go ---------------------------------------------------------------------------------------
def to_webhook(address: str, post: Callable[[str, bytes], Awaitable[int]]) -> Send:
    async def send(lines: bytes) -> None:
        status = await post(address, lines)
        if not 200 <= status < 300:
            raise Unavailable(f"answered {status}")

    return send


def to_syslog(address: str) -> Send:
    """By TCP, each line a message of RFC 5424 with its length in front (RFC 6587)."""
    parts = urlsplit(address)
    host, port, name = parts.hostname or "", parts.port or 601, socket.gethostname()

    async def send(lines: bytes) -> None:
        messages = []
        for line in filter(None, lines.splitlines()):
            text = f"<{_PRIORITY}>1 - {name} holdfast - audit - ".encode() + within_limit(line)
            messages.append(b"%d %s" % (len(text), text))
        try:
            _, writer = await asyncio.open_connection(host, port)
            try:
                writer.write(b"".join(messages))
                await writer.drain()
            finally:
                writer.close()
                await writer.wait_closed()
        except OSError as error:
            raise Unavailable(f"cannot be reached ({error})") from None

    return send


# ---- the log -----------------------------------------------------------------------------------------------
class AuditLog:
    """`refuses`: requests are refused while it is `full`, rather than answered without a line."""

    def __init__(
        self,
        place: PlainFile | Outbox,
        send: Send | None,
        *,
        refuses: bool,
        clock: Clock,
        observer: Observer,
        log: Log,
    ) -> None:
        self.refuses = refuses
        self._place = place
        self._send = send
        self._clock = clock
        self._observer = observer
        self._log = log
        self._lines: list[bytes] = []
        self._size_bytes = 0
        self._problem = ""
        self._storing: asyncio.Future[None] | None = None
        self._thread = ThreadPoolExecutor(1, "audit")  # a disk that hangs keeps nobody else waiting

    @property
    def full(self) -> bool:
        return self._size_bytes >= AUDIT_WAITING_BYTES

    def note(self, line: bytes) -> None:
        if self.full:
            self._observer.audit_dropped(1)
            return
        self._lines.append(line)
        self._size_bytes += len(line)

    async def run(self) -> None:
        """Until it is cancelled."""
        await asyncio.gather(self._store_for_ever(), self._deliver_for_ever())

    async def stop(self) -> None:
        """What waits goes to disk, if that does not take long."""
        try:
            async with asyncio.timeout(AUDIT_LAST_S):
                await self._store()  # what was under way,
                await self._store()  # and what came since
        except TimeoutError:
            self._log.warning("the last lines of the audit log are not on disk")
        self._thread.shutdown(wait=False)

    async def _store_for_ever(self) -> None:
        while True:
            await self._clock.sleep(AUDIT_SYNC_S)
            await self._store()

    async def _store(self) -> None:
        """Goes on by itself where it is cancelled, so that no line is stored twice."""
        if self._storing is None or self._storing.done():
            self._storing = asyncio.ensure_future(self._store_now())
        await asyncio.shield(self._storing)

    async def _store_now(self) -> None:
        lines = self._lines
        if not lines:
            return
        self._lines = []
        data = b"".join(lines)
        try:
            await self._in_thread(lambda: self._place.append(data))
        except OSError as error:
            self._lines = lines + self._lines
            self._tell(f"its lines cannot be stored: {error}")
            return
        self._size_bytes -= len(data)
        if self._send is None:
            self._tell("")

    async def _deliver_for_ever(self) -> None:
        place, send = self._place, self._send
        if send is None or not isinstance(place, Outbox):
            return
        rest_s = AUDIT_REST_S
        while True:
            self._observer.audit_waiting(place.waiting_bytes)
            try:
                data = await self._in_thread(place.take)
                if data:
                    async with asyncio.timeout(AUDIT_SEND_S):
                        await send(data)
                    await self._in_thread(place.forget)
            except (Unavailable, TimeoutError, OSError) as error:
                self._tell(f"nobody takes its lines: {error or 'no answer in time'}")
                rest_s = min(2 * rest_s, AUDIT_REST_MOST_S)
            else:
                self._tell("")
                rest_s = AUDIT_REST_S
                if data:
                    continue
            await self._clock.sleep(rest_s)

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    def _tell(self, problem: str) -> None:
        """Each new problem once, and that it has ended."""
        if problem and not self._problem:
            self._log.warning("the audit log waits", reason=problem)
        elif self._problem and not problem:
            self._log.info("the audit log goes on")
        self._problem = problem
