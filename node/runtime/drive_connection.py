"""The socket connection to a drive process: sends operations and receives replies.

Frames submitted within a few event loop iterations are sent in one system call, one read takes all available
replies, and no task is created per call. Futures do not time out here (the guard does that), and cancelling one
only discards its reply. When the socket closes, all outstanding calls fail with TargetFailed.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from functools import partial

from node.base.errors import HoldfastError, Shed, TargetFailed
from node.base.limits import DRIVE_QUEUE_CALLS
from node.base.protocol import drive_ops
from node.runtime.system.scheduling import call_after_pending_io
from node.storage_engine.message_reader import HEAD, FramingError, MessageReader

Answered = Callable[[bytes | HoldfastError], None]

_FAILED_TAG = 100  # node.base.protocol.drive_ops.Failed
# Reads share no sync, so a larger batch would only make the two processes take turns instead of working together.
_READS_PER_BATCH = {
    drive_ops.encode(op)[1:2]: count
    for op, count in ((drive_ops.Read(b""), 12), (drive_ops.ShardRead(b"", 0, 0, 0), 1))
}
_VECTOR = 512  # buffers per system call, below any IOV_MAX
_SOCKET_BYTES = 1024 * 1024


def create_socket_pair() -> tuple[socket.socket, socket.socket]:
    """Returns the node's non-blocking socket and the process's socket, each with a 1 MiB send buffer."""
    ours, theirs = socket.socketpair()
    for end in (ours, theirs):
        end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SOCKET_BYTES)
    ours.setblocking(False)
    return ours, theirs


class DriveConnection:
    """Sends drive operations to a drive process over a socket. Use it on one event loop."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.on_change: Callable[[bool], None] | None = None  # True on connect, False on loss
        self.on_failed: Callable[[bytes], None] | None = None  # called with each Failed reply
        self._loop: asyncio.AbstractEventLoop | None = None
        self._socket: socket.socket | None = None
        self._calls: dict[int, Answered] = {}
        self._next_call = 0
        self._out: list[bytes] = []
        self._flush_planned = False
        self._writing = False  # waiting for space in the socket
        self._has_answered = False  # on this connection

    @property
    def is_running(self) -> bool:
        return self._socket is not None

    @property
    def is_exiting(self) -> bool:
        return False  # only the owner of the process knows

    def restart(self) -> None:
        """Kills the drive process, in subclasses that own it."""

    # ---- calls -------------------------------------------------------------------------------------
    def submit(self, frame: bytes) -> asyncio.Future[bytes]:
        """Queues a frame (16-byte drive id and encoded operation) and returns a future for the encoded reply.

        Fails with TargetFailed if the process is not running, or Shed if DRIVE_QUEUE_CALLS are outstanding.
        """
        assert self._loop is not None, "not started"
        future = self._loop.create_future()
        self.send(frame, partial(_resolve_future, future))
        return future

    def send(self, frame: bytes, on_reply: Answered) -> None:
        """Like `submit`, but passes the reply or error to `on_reply`."""
        loop = self._loop
        assert loop is not None, "not started"
        if self._socket is None:
            on_reply(TargetFailed(f"the process of drive {self.path} is not running"))
            return
        if len(self._calls) >= DRIVE_QUEUE_CALLS:
            on_reply(Shed(f"drive {self.path} has too many calls outstanding"))
            return
        call = self._next_call = (self._next_call + 1) & 0xFFFFFFFF
        self._calls[call] = on_reply
        self._out += HEAD.pack(len(frame) + 4, call), frame
        if self._writing:
            return
        if len(self._out) >= 2 * _READS_PER_BATCH.get(frame[17:18], DRIVE_QUEUE_CALLS):
            self._flush_send_buffer()
        elif not self._flush_planned:
            self._flush_planned = True
            call_after_pending_io(loop, self._flush_send_buffer)

    def _flush_send_buffer(self) -> None:
        self._flush_planned = False
        connection = self._socket
        while self._out and connection is not None:
            batch = self._out[:_VECTOR]
            try:
                sent = connection.sendmsg(batch)
            except BlockingIOError:
                self._flush_when_writable(connection)
                return
            except OSError as error:
                self._on_disconnected(f"drive process: {error.strerror}")
                return
            if sent == sum(map(len, batch)):
                del self._out[:_VECTOR]
                continue
            done = 0
            while sent >= len(batch[done]):
                sent -= len(batch[done])
                done += 1
            del self._out[:done]
            if sent:
                self._out[0] = self._out[0][sent:]
        if self._writing and connection is not None and self._loop is not None:
            self._writing = False
            self._loop.remove_writer(connection.fileno())

    def _flush_when_writable(self, connection: socket.socket) -> None:
        if not self._writing and self._loop is not None:
            self._writing = True
            self._loop.add_writer(connection.fileno(), self._flush_send_buffer)

    def _read_replies(self, inbox: MessageReader) -> None:
        try:
            answers = inbox.receive()
        except BlockingIOError:
            return
        except EOFError:
            self._on_disconnected("drive process exited")
            return
        except FramingError as error:
            self.restart()
            self._on_disconnected(f"drive process: {error}")
            return
        except OSError as error:
            self._on_disconnected(f"drive process: {error.strerror}")
            return
        self._has_answered = True
        for call, body in answers:
            reply = body.tobytes()
            # The tag follows the array header. Failed replies also go to the health monitor.
            if reply[1] == _FAILED_TAG and self.on_failed is not None:
                self.on_failed(reply)
            on_reply = self._calls.pop(call, None)  # an earlier callback may have failed all calls
            if on_reply is not None:
                on_reply(reply)

    # ---- connecting and disconnecting ----
    def _on_connected(self, connection: socket.socket) -> None:
        assert self._loop is not None, "not started"
        self._socket = connection
        self._has_answered = False
        self._loop.add_reader(
            connection.fileno(), self._read_replies, MessageReader(connection, least_bytes=2)
        )
        if self.on_change is not None:
            self.on_change(True)

    def _on_disconnected(self, why: str) -> None:
        connection, self._socket = self._socket, None
        if connection is None:
            return
        assert self._loop is not None
        self._loop.remove_reader(connection.fileno())
        if self._writing:
            self._loop.remove_writer(connection.fileno())
        connection.close()
        self._writing = False
        self._out.clear()
        calls, self._calls = self._calls, {}
        for on_reply in calls.values():
            on_reply(TargetFailed(f"{self.path}: {why}"))
        if self.on_change is not None:
            self.on_change(False)


def _resolve_future(future: asyncio.Future[bytes], answer: bytes | HoldfastError) -> None:
    if future.done():
        return
    if isinstance(answer, bytes):
        future.set_result(answer)
    else:
        future.set_exception(answer)
