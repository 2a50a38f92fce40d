"""Starts and supervises a drive process, and connects the node to it (node.runtime.drive_connection).

A process that exits is restarted with a backoff from DRIVE_RESPAWN_MIN_S to DRIVE_RESPAWN_MAX_S. A hung process is
left running: it holds only its socket, catalog and pinned slabs, and a second one could not open the drive.

Each worker has its own connection, passed to the process over a handoff socket
(node.storage_engine.multi_worker_server).
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import time
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import node
from node.base.config.drive_reserve import DEFAULT_RESERVE, DriveReserve
from node.base.limits import (
    DRIVE_CACHE_BYTES,
    DRIVE_RESPAWN_MAX_S,
    DRIVE_RESPAWN_MIN_S,
    DRIVE_UNLINK_AFTER_S,
    MIB,
)
from node.runtime.drive_connection import DriveConnection, create_socket_pair
from node.runtime.system.arena import Arena, size_with_reserve
from node.runtime.system.shared_memory import create_memory_file
from node.storage_engine.ack_record import BYTES as WITNESS_BYTES
from node.storage_engine.worker_handoff import HANDOFF_MESSAGE

_EXIT_TIMEOUT_S = 30.0  # the process of a hung drive may never exit


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveProcessOptions:
    """Options for this node's drive processes. `shared` is set if workers also use them."""

    relaxed: bool = False
    direct_io: bool = True
    reserve: DriveReserve = DEFAULT_RESERVE
    unlink_after_s: float = DRIVE_UNLINK_AFTER_S
    cache_bytes: int = DRIVE_CACHE_BYTES
    shared: bool = False


class DriveProcess(DriveConnection):
    """A supervised drive process that implements Drive. Use it on one event loop, and call `start` first."""

    def __init__(self, path: str, arena: Arena, settings: DriveProcessOptions) -> None:
        super().__init__(path)
        self.on_start: Callable[[], None] | None = None  # workers can connect now
        self.starts = 0
        self._arena = arena
        self._settings = settings
        self._process: subprocess.Popen[bytes] | None = None
        self._handoff: socket.socket | None = None
        # The AckRecord's memory, against which the next process of this drive is checked.
        self._ack_record = create_memory_file("holdfast-witness", WITNESS_BYTES)
        weakref.finalize(self, os.close, self._ack_record)
        self._pause_s = DRIVE_RESPAWN_MIN_S
        self._respawn: asyncio.TimerHandle | None = None
        self._stopped = False
        self._exit_deadline = 0.0
        self._dead: list[subprocess.Popen[bytes]] = []  # not reaped yet

    # ---- lifecycle ----
    def start(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._stopped = False
        self._spawn()

    def stop(self) -> None:
        """Closes the socket, which makes the process exit. Does not wait for it."""
        self._stopped = True
        self._exit_deadline = time.monotonic() + _EXIT_TIMEOUT_S
        if self._respawn is not None:
            self._respawn.cancel()
            self._respawn = None
        self._on_disconnected("the node is stopping")

    @property
    def is_exiting(self) -> bool:
        is_alive = any(process.poll() is None for process in self._dead)
        return is_alive and time.monotonic() < self._exit_deadline

    def restart(self) -> None:
        """Kills the process so that it is restarted, which is how a CONDEMNED drive recovers."""
        if self._process is not None and self._socket is not None:
            self._process.send_signal(signal.SIGKILL)

    @property
    def pid(self) -> int | None:
        return None if self._process is None else self._process.pid

    def create_worker_connection(
        self, caller: int, arena: int, arena_bytes: int
    ) -> socket.socket | None:
        """Returns a new connection for a worker, given its number and its arena's descriptor.

        Returns None if no process is running. `on_start` is called when the next one starts.
        """
        if self._handoff is None:
            return None
        ours, theirs = create_socket_pair()
        try:
            message = HANDOFF_MESSAGE.pack(caller, size_with_reserve(arena_bytes))
            socket.send_fds(self._handoff, [message], [theirs.fileno(), arena])
        except OSError:  # the process has exited or hangs; the health checks handle that
            ours.close()
            return None
        finally:
            theirs.close()
        return ours

    # ---- starting and restarting ----
    def _spawn(self) -> None:
        self._respawn = None
        self._dead = [process for process in self._dead if process.poll() is None]
        try:
            ours, theirs = create_socket_pair()
        except OSError as error:
            self._on_start_failure(error)
            return
        inherited_sockets = {"socket": theirs}
        try:
            if self._settings.shared:
                self._handoff, inherited_sockets["door"] = socket.socketpair(
                    socket.AF_UNIX, socket.SOCK_SEQPACKET
                )
                self._handoff.setblocking(False)
            sockets = [each.fileno() for each in inherited_sockets.values()]
            self._process = subprocess.Popen(
                self._build_command_line(inherited_sockets),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                close_fds=True,
                pass_fds=(*sockets, self._arena.descriptor, self._ack_record),
                start_new_session=True,
                cwd="/",
                env=_minimal_environment(),
            )
        except OSError as error:
            ours.close()
            self._close_fd_passing_socket()
            self._on_start_failure(error)
            return
        finally:
            for each in inherited_sockets.values():
                each.close()
        self.starts += 1
        self._on_connected(ours)
        if self.on_start is not None:
            self.on_start()

    def _build_command_line(self, inherited_sockets: dict[str, socket.socket]) -> list[str]:
        settings, reserve = self._settings, self._settings.reserve
        return [
            sys.executable,
            "-P",
            "-m",
            "node.runtime.drive_process",
            os.path.abspath(self.path),
            *(f"{name}={each.fileno()}" for name, each in inherited_sockets.items()),
            f"arena={self._arena.descriptor}",
            f"arena_bytes={size_with_reserve(self._arena.size_bytes)}",
            f"witness={self._ack_record}",
            f"relaxed={int(settings.relaxed)}",
            f"direct_io={int(settings.direct_io)}",
            f"reserve={reserve.fraction},{reserve.size_bytes},{reserve.max_fraction}",
            f"unlink_after_s={settings.unlink_after_s}",
            f"cache_bytes={settings.cache_bytes}",
        ]

    def _on_disconnected(self, why: str) -> None:
        """Schedules a restart, unless the node is stopping."""
        if self._socket is None:
            return
        self._close_fd_passing_socket()
        if self._process is not None:
            self._dead.append(self._process)
            self._process = None
        if self._has_answered:
            self._pause_s = DRIVE_RESPAWN_MIN_S
        super()._on_disconnected(why)
        if not self._stopped:
            self._schedule_respawn()

    def _close_fd_passing_socket(self) -> None:
        if self._handoff is not None:
            self._handoff.close()
            self._handoff = None

    def _on_start_failure(self, error: OSError) -> None:
        """Retries after a failure to start, such as running out of descriptors or memory."""
        print(f"drive {self.path}: {error}", file=sys.stderr, flush=True)
        self._schedule_respawn()

    def _schedule_respawn(self) -> None:
        assert self._loop is not None
        self._respawn = self._loop.call_later(self._pause_s, self._spawn)
        self._pause_s = min(self._pause_s * 2, DRIVE_RESPAWN_MAX_S)


class WorkerDriveClient(DriveConnection):
    """A worker's connection to a drive process, which the main process starts and hands over."""

    def start(self) -> None:
        self._loop = asyncio.get_running_loop()

    def replace_connection(self, connection: socket.socket) -> None:
        self._on_disconnected("the drive process was restarted")
        connection.setblocking(False)
        self._on_connected(connection)

    def stop(self) -> None:
        self._on_disconnected("the worker is stopping")


def _minimal_environment() -> dict[str, str]:
    """Returns a minimal environment, which keeps the node's secrets out of drive processes."""
    kept = {
        name: os.environ[name]
        for name in ("PATH", "LANG", "LC_ALL", "LD_LIBRARY_PATH", "HOME")
        if name in os.environ
    }
    kept["PYTHONPATH"] = str(Path(node.__file__).parent.parent)
    kept["MALLOC_ARENA_MAX"] = "2"  # a heap per thread would waste memory
    # Otherwise malloc returns the buffers of each inline shard to the kernel, and the next read faults them in again.
    kept["MALLOC_MMAP_THRESHOLD_"], kept["MALLOC_TRIM_THRESHOLD_"] = str(2 * MIB), str(4 * MIB)
    return kept
