"""Operating system resources of a node's workers: processes, listening sockets, shared memory, drive connections."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Protocol

from node.api.http.server import open_listener
from node.app.workers import messages
from node.app.workers.fork_server import ForkServer
from node.app.workers.ipc_channel import MessageChannel, Response, SocketChannel
from node.app.workers.shared_tables import SharedTables
from node.app.workers.stuck_timer import RunState, read_run_state
from node.base.errors import CannotListen
from node.cluster.drives.monitored_drive import DriveProcessClient
from node.runtime.drive_client import DriveProcess
from node.runtime.system.arena import create_shared_memory

Handlers = Mapping[int, Callable[[bytes], Response]]

_FORK_TIMEOUT_S = 120.0  # for a new process to run its first line, even on a starved machine
_PID_BYTES = 16


class WorkerHandle(Protocol):
    """The main process's handle to a worker process."""

    @property
    def channel(self) -> MessageChannel: ...

    def read_run_state(self) -> RunState: ...

    def kill(self) -> None:
        """Kills the process. `channel.lost` completes when it has exited."""
        ...

    def close(self) -> None:
        """Releases the resources of an exited process."""
        ...


class WorkerLauncher(Protocol):
    """Creates workers and their listening sockets. The simulation has its own implementation."""

    async def listen(self, host: str, port: int, count: int) -> Sequence[socket.socket]:
        """Returns a socket for each worker. Raises CannotListen if another program uses the port."""
        ...

    async def spawn(
        self, start: messages.WorkerStartMessage, handlers: Handlers, tables: SharedTables
    ) -> WorkerHandle:
        """Starts a worker. Raises ConnectionError for a permanent failure, and another OSError otherwise."""
        ...

    async def suspend_worker_listener(self, index: int) -> None:
        """Sends new connections to the other workers until this one's replacement listens."""
        ...

    def add_drive(self, drive: DriveProcessClient) -> None:
        """Connects the workers to a further drive whenever its process starts."""
        ...

    def close(self) -> None:
        """Stops accepting connections."""
        ...


class WorkerProcess:
    """One forked worker: its message channel, its shared memory and the socket that passes it drive connections."""

    def __init__(self, start: messages.WorkerStartMessage, channel: MessageChannel) -> None:
        self.start = start
        self.channel = channel
        self.is_closed = False
        self.drive_socket, self.theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.drive_socket.setblocking(False)
        self.arena = create_shared_memory(start.arena_bytes)
        self._pid = 0
        self._fork_deadline = time.monotonic() + _FORK_TIMEOUT_S

    def send_drive_connection(self, drive: DriveProcess) -> None:
        connection = drive.create_worker_connection(
            self.start.number, self.arena, self.start.arena_bytes
        )
        if connection is not None:
            with connection, contextlib.suppress(OSError):  # the worker may have exited
                socket.send_fds(self.drive_socket, [os.fsencode(drive.path)], [connection.fileno()])

    def _find_pid(self) -> int:
        """Returns 0 until the process has run. Its first act is to send its pid."""
        if not self._pid:
            with contextlib.suppress(OSError):
                self._pid = int(self.drive_socket.recv(_PID_BYTES) or 0)
        return self._pid

    def read_run_state(self) -> RunState:
        if pid := self._find_pid():
            return read_run_state(pid)
        return RunState(is_runnable=time.monotonic() < self._fork_deadline)

    def kill(self) -> None:
        # The pid of an exited worker may have been reused. One without a pid exits when it finds its channel closed.
        if not self.channel.lost.done() and (pid := self._find_pid()):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.channel.close()

    def close(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        self.channel.close()
        self.drive_socket.close()
        self.theirs.close()
        os.close(self.arena)


class ForkingLauncher:
    """Forks real worker processes and owns their sockets."""

    def __init__(self, fork_server: ForkServer, drives: Sequence[DriveProcess]) -> None:
        self._fork_server = fork_server
        self._drives: list[DriveProcess] = []
        self._address = ("", 0)
        self._listeners: dict[int, socket.socket] = {}  # by worker index
        self._processes: list[WorkerProcess] = []
        for drive in drives:
            self.add_drive(drive)

    def add_drive(self, drive: DriveProcessClient) -> None:
        assert isinstance(drive, DriveProcess)
        self._drives.append(drive)
        drive.on_start = partial(self._on_drive_process_started, drive)

    async def listen(self, host: str, port: int, count: int) -> Sequence[socket.socket]:
        self._address = host, port
        # An unshared socket detects a conflict that a shared one would hide.
        (await open_listener(host, port)).close()
        for index in range(1, count + 1):
            self._listeners[index] = await open_listener(host, port, shared=True)
        return list(self._listeners.values())

    async def suspend_worker_listener(self, index: int) -> None:
        self._listeners[index].close()
        with contextlib.suppress(CannotListen):  # retried at the next restart
            self._listeners[index] = await open_listener(*self._address, shared=True, backlog=None)

    def close(self) -> None:
        for listener in self._listeners.values():
            listener.close()

    async def spawn(
        self, start: messages.WorkerStartMessage, handlers: Handlers, tables: SharedTables
    ) -> WorkerProcess:
        ours, theirs = socket.socketpair()
        with theirs, contextlib.ExitStack() as on_error:
            channel = await SocketChannel.from_socket(ours, handlers)
            on_error.callback(channel.close)
            process = WorkerProcess(start, channel)
            on_error.callback(process.close)
            given = (theirs, process.theirs, self._listeners[start.index])
            descriptors = (*(each.fileno() for each in given), process.arena, *tables.descriptors)
            self._fork_server.fork_worker(messages.encode(start), descriptors)
            process.theirs.close()
            for drive in self._drives:
                process.send_drive_connection(drive)
            on_error.pop_all()
        self._processes = [*(each for each in self._processes if not each.is_closed), process]
        return process

    def _on_drive_process_started(self, drive: DriveProcess) -> None:
        for process in self._processes:
            if not process.is_closed:
                process.send_drive_connection(drive)
