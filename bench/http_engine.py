"""The load generator's HTTP engine: one thread, epoll and raw sockets, to leave the CPU to the servers.

Request bodies are sent from a memfd with sendfile. Response bodies are discarded in the kernel (MSG_TRUNC) unless
they are verified.
"""

from __future__ import annotations

import collections
import contextlib
import os
import select
import socket
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from node.runtime.system.shared_memory import create_memory_file

MIB = 1 << 20
SMALL = 64 * 1024  # a body up to this size is sent together with the request head
UNTIL_CLOSE = -2


class RequestBodies:
    """`count` different bodies of one size in a memfd. Small ones, or all with `keep`, are also in memory."""

    def __init__(self, size: int, count: int, keep: bool) -> None:
        self.size, self.count = size, count
        self.file = create_memory_file("body")
        self.kept: list[bytes | None] = []
        for number in range(count):
            body = self._make(number)
            done = 0
            while done < size:
                done += os.pwrite(self.file, memoryview(body)[done:], number * size + done)
            self.kept.append(body if keep or size <= SMALL else None)

    def _make(self, number: int) -> bytes:
        block = os.urandom(min(self.size, MIB))
        if self.size <= MIB:
            return block
        body = bytearray((block * (self.size // MIB + 1))[: self.size])
        for at in range(0, self.size - 8, MIB):  # every MiB differs
            body[at : at + 8] = (at + number).to_bytes(8, "big")
        return bytes(body)

    def locate(self, key: int) -> int:
        """Returns the offset of the key's body in `file`."""
        return key % self.count * self.size

    def view(self, key: int) -> memoryview:
        """Returns the key's body, which must be in memory."""
        return memoryview(self.kept[key % self.count] or b"")

    def matches(self, key: int, at: int, data: bytes) -> bool:
        return (self.kept[key % self.count] or b"").startswith(data, at)


class DistinctBodies:
    """A different body for each key, because Garage stores equal blocks only once.

    The bodies are overlapping slices of one random buffer, and repeat after COUNT keys.
    """

    STEP, COUNT = 64, 1 << 18

    def __init__(self, size: int) -> None:
        self.size = size
        self._buffer = os.urandom(size + self.STEP * self.COUNT)
        self.file = create_memory_file("body")
        with open(self.file, "wb", closefd=False) as file:
            file.write(self._buffer)

    def locate(self, key: int) -> int:
        return key % self.COUNT * self.STEP

    def view(self, key: int) -> memoryview:
        return memoryview(self._buffer)[self.locate(key) :][: self.size]

    def matches(self, key: int, at: int, data: bytes) -> bool:
        return self._buffer.startswith(data, self.locate(key) + at)


@dataclass(slots=True, eq=False)
class Request:
    """A request to send: the operation, its key number and its signed head."""

    op: str
    key: int
    head: bytes


@dataclass(slots=True, eq=False)
class Connection:
    """One connection and the state of its current request."""

    number: int
    address: tuple[str, int]
    sock: socket.socket | None = None
    request: Request | None = None
    begun: float = 0.0
    head_sent: int = 0
    body_sent: int = 0
    body_size: int = 0
    waits_to_send: bool = False
    buffer: bytes = b""
    status: int = 0
    left: int = -1  # response body bytes still to receive
    buffers: bool = False  # listings and errors are kept, other bodies dropped
    chunked: bool = False
    closes: bool = False
    differs: bool = False
    got: int = 0

    def begin(self, request: Request, body_size: int) -> None:
        self.request, self.body_size, self.begun = request, body_size, time.perf_counter()
        self.head_sent = self.body_sent = self.got = self.status = 0
        self.buffer, self.left = b"", -1
        self.buffers = self.chunked = self.closes = self.differs = False


@dataclass(slots=True)
class RunCounters:
    """The results of a run. `latencies` holds seconds by operation, with failures under "error"."""

    latencies: dict[str, list[float]] = field(default_factory=lambda: collections.defaultdict(list))
    errors: collections.Counter[str] = field(default_factory=collections.Counter)
    error_sample: str = ""
    bytes_up: int = 0
    bytes_down: int = 0
    gap_s: float = 0.0
    last: float = 0.0
    done_at: list[float] = field(default_factory=list)

    def success(self, op: str, begun: float, up: int, down: int) -> None:
        now = time.perf_counter()
        self.latencies[op].append(now - begun)
        self.bytes_up += up
        self.bytes_down += down
        self.gap_s = max(self.gap_s, now - self.last)
        self.last = now
        self.done_at.append(now)

    def failure(self, why: str, begun: float, sample: str = "") -> None:
        self.errors[why] += 1
        self.error_sample = self.error_sample or sample
        self.latencies["error"].append(time.perf_counter() - begun)


class HttpEngine:
    """Sends requests from `source` over several connections until it returns no more.

    `source(conn)` returns the next Request or None. `listed(conn, body)` receives each listing page.
    """

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        bodies: RequestBodies | DistinctBodies,
        source: Callable[[Connection], Request | None],
        listed: Callable[[Connection, bytes], None],
        *,
        verify: bool,
        ranged: bool,
        timeout_s: float,
    ) -> None:
        self.addresses, self.bodies = addresses, bodies
        self.source, self.listed = source, listed
        self.verify, self.ranged, self.timeout_s = verify, ranged, timeout_s
        self.counters = RunCounters()
        self._epoll = select.epoll()
        self._by_fd: dict[int, Connection] = {}
        self._idle: list[Connection] = []
        self._scratch = memoryview(bytearray(MIB))

    def run(self, conns: int) -> tuple[float, float]:
        """Runs the load and returns its duration and its start time (perf_counter)."""
        begun = self.counters.last = time.perf_counter()
        for number in range(conns):
            conn = Connection(number, self.addresses[number % len(self.addresses)])
            self._idle.append(conn)
        active, next_check = conns, begun + 1
        while active:
            while self._idle:
                batch, self._idle = self._idle, []
                active -= sum(not self._begin(conn) for conn in batch)
            if not active:
                break
            for fd, events in self._epoll.poll(1.0):
                self._event(fd, events)
            if (now := time.perf_counter()) > next_check:
                next_check = now + 1
                for conn in list(self._by_fd.values()):
                    if conn.request and now - conn.begun > self.timeout_s:
                        self._fail(conn, "timeout")
        return time.perf_counter() - begun, begun

    def _event(self, fd: int, events: int) -> None:
        conn = self._by_fd.get(fd)
        if conn is None:
            return
        if conn.request is None:
            self._drop(conn)  # closed by the server while idle
            return
        if events & select.EPOLLOUT:
            self._send(conn)
        if events & ~select.EPOLLOUT and conn.request and conn.sock:
            self._read(conn)

    # -- sending

    def _begin(self, conn: Connection) -> bool:
        request = self.source(conn)
        if request is None:
            self._drop(conn)
            return False
        conn.begin(request, self.bodies.size if request.op == "put" else 0)
        if conn.sock is None:
            try:
                self._connect(conn)
            except OSError:
                self._fail(conn, "connect")
                time.sleep(0.01)
                return True
        self._send(conn)
        return True

    def _connect(self, conn: Connection) -> None:
        conn.sock = socket.create_connection(conn.address, timeout=self.timeout_s)
        conn.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        conn.sock.setblocking(False)
        conn.waits_to_send = False
        self._epoll.register(conn.sock.fileno(), select.EPOLLIN)
        self._by_fd[conn.sock.fileno()] = conn

    def _drop(self, conn: Connection) -> None:
        if conn.sock is not None:
            self._by_fd.pop(conn.sock.fileno(), None)
            with contextlib.suppress(OSError):
                self._epoll.unregister(conn.sock.fileno())
            conn.sock.close()
            conn.sock = None

    def _send(self, conn: Connection) -> None:
        try:
            self._push(conn)
        except BlockingIOError:
            pass
        except OSError as error:
            # The server may have responded and closed the connection before the body was sent.
            if not self._read(conn, quiet=True):
                self._fail(conn, f"send: {type(error).__name__}")
            return
        assert conn.request is not None and conn.sock is not None
        pending = conn.head_sent < len(conn.request.head) or conn.body_sent < conn.body_size
        if pending != conn.waits_to_send:
            conn.waits_to_send = pending
            events = select.EPOLLIN | (select.EPOLLOUT if pending else 0)
            self._epoll.modify(conn.sock.fileno(), events)

    def _push(self, conn: Connection) -> None:
        sock, request = conn.sock, conn.request
        assert sock is not None and request is not None
        if conn.head_sent < len(request.head):
            rest = request.head[conn.head_sent :]
            if 0 < conn.body_size <= SMALL:
                sent = sock.sendmsg([rest, self.bodies.view(request.key)])
                conn.body_sent += max(0, sent - len(rest))
                conn.head_sent += min(sent, len(rest))
            else:
                conn.head_sent += sock.send(rest, socket.MSG_MORE if conn.body_size else 0)
        if conn.head_sent < len(request.head):
            return
        base = self.bodies.locate(request.key)
        while conn.body_sent < conn.body_size:
            left = conn.body_size - conn.body_sent
            sent = os.sendfile(sock.fileno(), self.bodies.file, base + conn.body_sent, left)
            if sent <= 0:
                return
            conn.body_sent += sent

    # -- receiving

    def _read(self, conn: Connection, quiet: bool = False) -> bool:
        """Returns True once the request has succeeded or failed. With `quiet`, the caller records a failure."""
        try:
            for _ in range(16):
                if self._read_some(conn):
                    self._finish(conn)
                    return True
            return False  # epoll is level-triggered and reports the remaining data again
        except BlockingIOError:
            return False
        except OSError as error:
            if not quiet:
                self._fail(conn, f"recv: {type(error).__name__}")
            return not quiet

    def _read_some(self, conn: Connection) -> bool:
        """Calls recv once and returns whether the response is complete."""
        sock = conn.sock
        assert sock is not None
        if conn.status and conn.left > 0 and not conn.buffers:
            return self._read_body(conn, sock)
        data = sock.recv(SMALL)
        if not data:
            if conn.status and conn.left == UNTIL_CLOSE:
                conn.closes = True
                return True
            raise ConnectionResetError("closed")
        conn.buffer += data
        if not conn.status and not self._read_head(conn):
            return False
        if conn.chunked:
            if not conn.buffer.endswith(b"0\r\n\r\n"):
                return False
            conn.buffer = _dechunk(conn.buffer)
            conn.got = len(conn.buffer)
            return True
        if conn.buffers:
            conn.got = len(conn.buffer)
            return 0 <= conn.left <= conn.got
        return conn.left == 0

    def _read_body(self, conn: Connection, sock: socket.socket) -> bool:
        assert conn.request is not None
        limit = min(conn.left, MIB)
        if self.verify and conn.request.op == "get":
            data = sock.recv(min(limit, 4 * SMALL))
            count = len(data)
            self._compare(conn, data)
        else:
            count = sock.recv_into(self._scratch, limit, socket.MSG_TRUNC)
        if count == 0:
            raise ConnectionResetError("closed inside a body")
        conn.left -= count
        conn.got += count
        return conn.left == 0

    def _compare(self, conn: Connection, data: bytes) -> None:
        assert conn.request is not None
        if data and not self.bodies.matches(conn.request.key, conn.got, data):
            conn.differs = True

    def _read_head(self, conn: Connection) -> bool:
        """Parses the response head and removes it from the buffer. Returns False if it is incomplete."""
        assert conn.request is not None
        end = conn.buffer.find(b"\r\n\r\n")
        if end < 0:
            return False
        head, conn.buffer = conn.buffer[: end + 2].lower(), conn.buffer[end + 4 :]
        status = int(head[9:12])
        if status == 100:
            return self._read_head(conn) if conn.buffer else False
        conn.status = status
        conn.closes = b"\r\nconnection: close" in head
        conn.left = _body_length(head, conn.request.op, status)
        conn.chunked = b"\r\ntransfer-encoding: chunked" in head
        conn.buffers = conn.request.op == "list" or status >= 300 or conn.left == UNTIL_CLOSE
        if not conn.buffers and not conn.chunked:
            body, conn.buffer = conn.buffer, b""
            if self.verify and conn.request.op == "get":
                self._compare(conn, body)
            conn.got = len(body)
            conn.left -= len(body)
        return True

    # -- completion

    def _fail(self, conn: Connection, why: str) -> None:
        self.counters.failure(why, conn.begun)
        self._drop(conn)
        conn.request = None
        self._idle.append(conn)

    def _finish(self, conn: Connection) -> None:
        request = conn.request
        assert request is not None
        whole = request.op != "get" or self.ranged or conn.got == self.bodies.size
        if self.verify and request.op == "get" and (conn.chunked or conn.buffers):
            conn.differs = not self.bodies.matches(request.key, 0, conn.buffer)
        unsent = conn.body_sent < conn.body_size
        if not 200 <= conn.status < 300:
            sample = conn.buffer[:300].decode("latin-1")
            self.counters.failure(f"http {conn.status}", conn.begun, sample)
        elif not whole:
            self.counters.failure("wrong length", conn.begun)
        elif conn.differs:
            self.counters.failure("bytes differ", conn.begun)
        else:
            self.counters.success(request.op, conn.begun, conn.body_size, conn.got)
            if request.op == "list":
                self.listed(conn, conn.buffer)
        if conn.closes or unsent:
            self._drop(conn)
        conn.request = None
        self._idle.append(conn)


def _body_length(head: bytes, op: str, status: int) -> int:
    if op == "head" or status in (204, 304):
        return 0
    at = head.find(b"\r\ncontent-length:")
    if at >= 0:
        return int(head[at + 17 : head.index(b"\r", at + 17)])
    return 1 if b"\r\ntransfer-encoding: chunked" in head else UNTIL_CLOSE


def _dechunk(data: bytes) -> bytes:
    out, at = [], 0
    while True:
        end = data.index(b"\r\n", at)
        size = int(data[at:end].split(b";")[0], 16)
        if size == 0:
            return b"".join(out)
        out.append(data[end + 2 : end + 2 + size])
        at = end + 4 + size
