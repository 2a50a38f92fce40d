"""Where the workers of a node are at home: their processes, listening sockets, memory, and ways to the drives."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Protocol

from node.app.workers import letters
from node.app.workers.channel import Answer, Channel, Line
from node.app.workers.nursery import Nursery
from node.errors import CannotListen
from node.http.server import listening
from node.runtime.arena import new_memory
from node.runtime.drive_client import DriveProcess

Handlers = Mapping[int, Callable[[bytes], Answer]]


class Hired(Protocol):
    """A worker's process, as its node has hold of it."""

    @property
    def line(self) -> Line: ...

    def kill(self, pid: int) -> None:
        """At once; `line` tells when it has ended."""
        ...

    def close(self) -> None:
        """It has ended: what it had is given up."""
        ...


class Workplace(Protocol):
    """The seam to the machine; a simulation has another one."""

    async def listen(self, host: str, port: int, places: int) -> None:
        """CannotListen where another program has the port."""
        ...

    async def hire(self, start: letters.Start, handlers: Handlers) -> Hired:
        """A new process. OSError: not now; ConnectionError: never again."""
        ...

    async def give_way(self, place: int) -> None:
        """Clients meet the other workers until the next one at this place can serve."""
        ...

    def close(self) -> None:
        """Nobody is accepted any more."""
        ...


class Process:
    """Hired, on this system."""

    def __init__(self, start: letters.Start) -> None:
        self.start = start
        self.channel: Channel | None = None
        self.is_closed = False
        self.hatch, self.theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.hatch.setblocking(False)
        self.arena = new_memory(start.arena_bytes)

    @property
    def line(self) -> Line:
        assert self.channel is not None, "it has begun"
        return self.channel

    def connect(self, index: int, drive: DriveProcess) -> None:
        """Hands a connection to the drive's present process over, if there is one."""
        connection = drive.connect(self.start.number, self.arena, self.start.arena_bytes)
        if connection is not None:
            with connection, contextlib.suppress(OSError):  # a worker that has ended needs none
                socket.send_fds(self.hatch, [index.to_bytes(2, "big")], [connection.fileno()])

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
        self.hatch.close()
        self.theirs.close()
        os.close(self.arena)


class ThisSystem:
    """Workplace of production. `drives`: in the order of the node's volumes."""

    def __init__(self, nursery: Nursery, drives: Sequence[DriveProcess]) -> None:
        self._nursery = nursery
        self._drives = drives
        self._address = ("", 0)
        self._listeners: dict[int, socket.socket] = {}  # by place
        self._hired: dict[Process, None] = {}
        for index, drive in enumerate(drives):
            drive.on_start = partial(self._drive_started, index)

    async def listen(self, host: str, port: int, places: int) -> None:
        self._address = host, port
        (await listening(host, port)).close()  # it would be shared with any other of this user
        for place in range(1, places + 1):
            self._listeners[place] = await listening(host, port, shared=True)

    async def give_way(self, place: int) -> None:
        self._listeners[place].close()
        with contextlib.suppress(CannotListen):  # another try comes soon
            self._listeners[place] = await listening(*self._address, shared=True, backlog=None)

    def close(self) -> None:
        for listener in self._listeners.values():
            listener.close()

    async def hire(self, start: letters.Start, handlers: Handlers) -> Process:
        process = Process(start)
        self._hired = {each: None for each in self._hired if not each.is_closed}
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                given = (theirs, process.theirs, self._listeners[start.place])
                descriptors = (*(each.fileno() for each in given), process.arena)
                self._nursery.hire(letters.encode(start), descriptors)
            process.theirs.close()
            self._hired[process] = None
            for index, drive in enumerate(self._drives):
                process.connect(index, drive)
            process.channel = await Channel.over(ours, handlers)
        except BaseException:
            self._hired.pop(process, None)
            process.close()
            ours.close()
            raise
        return process

    def _drive_started(self, index: int) -> None:
        for process in self._hired:
            if not process.is_closed:
                process.connect(index, self._drives[index])
