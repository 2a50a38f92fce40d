"""Where the workers of a node are at home: their processes, listening sockets, memory, and ways to the drives."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Protocol

from node.app.workers import messages
from node.app.workers.channel import MessageChannel, Response, SocketChannel
from node.app.workers.fork_server import ForkServer
from node.errors import CannotListen
from node.http.server import listening
from node.runtime.arena import new_memory
from node.runtime.drive_client import DriveProcess

Handlers = Mapping[int, Callable[[bytes], Response]]


class WorkerHandle(Protocol):
    """A worker's process, as its node has hold of it."""

    @property
    def line(self) -> MessageChannel: ...

    def kill(self, pid: int) -> None:
        """At once; `line` tells when it has ended."""
        ...

    def close(self) -> None:
        """It has ended: what it had is given up."""
        ...


class WorkerEnvironment(Protocol):
    """The seam to the machine; a simulation has another one."""

    async def listen(self, host: str, port: int, count: int) -> None:
        """CannotListen where another program has the port."""
        ...

    async def spawn(self, start: messages.Start, handlers: Handlers) -> WorkerHandle:
        """A new process. OSError: not now; ConnectionError: never again."""
        ...

    async def suspend_listener(self, index: int) -> None:
        """Clients meet the other workers until the next one at this place can serve."""
        ...

    def close(self) -> None:
        """Nobody is accepted any more."""
        ...


class WorkerProcess:
    """Hired, on this system."""

    def __init__(self, start: messages.Start) -> None:
        self.start = start
        self.channel: SocketChannel | None = None
        self.is_closed = False
        self.drive_socket, self.theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.drive_socket.setblocking(False)
        self.arena = new_memory(start.arena_bytes)

    @property
    def line(self) -> MessageChannel:
        assert self.channel is not None, "it has begun"
        return self.channel

    def connect(self, index: int, drive: DriveProcess) -> None:
        """Hands a connection to the drive's present process over, if there is one."""
        connection = drive.connect(self.start.number, self.arena, self.start.arena_bytes)
        if connection is not None:
            with connection, contextlib.suppress(OSError):  # a worker that has ended needs none
                socket.send_fds(
                    self.drive_socket, [index.to_bytes(2, "big")], [connection.fileno()]
                )

    def kill(self, pid: int) -> None:
        if not self.line.lost.done():  # else the number may be another's
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.line.close()

    def close(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        if self.channel is not None:
            self.channel.close()
        self.drive_socket.close()
        self.theirs.close()
        os.close(self.arena)


class SystemEnvironment:
    """Workplace of production. `drives`: in the order of the node's volumes."""

    def __init__(self, fork_server: ForkServer, drives: Sequence[DriveProcess]) -> None:
        self._fork_server = fork_server
        self._drives = drives
        self._address = ("", 0)
        self._listeners: dict[int, socket.socket] = {}  # by place
        self._processes: dict[WorkerProcess, None] = {}
        for index, drive in enumerate(drives):
            drive.on_start = partial(self._drive_started, index)

    async def listen(self, host: str, port: int, count: int) -> None:
        self._address = host, port
        (await listening(host, port)).close()  # it would be shared with any other of this user
        for index in range(1, count + 1):
            self._listeners[index] = await listening(host, port, shared=True)

    async def suspend_listener(self, index: int) -> None:
        self._listeners[index].close()
        with contextlib.suppress(CannotListen):  # another try comes soon
            self._listeners[index] = await listening(*self._address, shared=True, backlog=None)

    def close(self) -> None:
        for listener in self._listeners.values():
            listener.close()

    async def spawn(self, start: messages.Start, handlers: Handlers) -> WorkerProcess:
        process = WorkerProcess(start)
        self._processes = {each: None for each in self._processes if not each.is_closed}
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                given = (theirs, process.theirs, self._listeners[start.index])
                descriptors = (*(each.fileno() for each in given), process.arena)
                self._fork_server.spawn(messages.encode(start), descriptors)
            process.theirs.close()
            self._processes[process] = None
            for index, drive in enumerate(self._drives):
                process.connect(index, drive)
            process.channel = await SocketChannel.over(ours, handlers)
        except BaseException:
            self._processes.pop(process, None)
            process.close()
            ours.close()
            raise
        return process

    def _drive_started(self, index: int) -> None:
        for process in self._processes:
            if not process.is_closed:
                process.connect(index, self._drives[index])
