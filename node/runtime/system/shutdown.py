"""Shutdown and restart of the node's process.

Signals and the admin API trigger the same time-limited shutdown. A restart re-executes the program with the same
arguments and environment, so it needs no supervisor and keeps the process id. Open descriptors close on exec.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from typing import NoReturn

from node.base.limits import STOP_S
from node.runtime.system.queued_stderr import drain_stderr

# Time for the drive processes to flush at shutdown.
DRIVES_END_S = 2.5
CHILD_POLL_INTERVAL_S = 0.02


class ShutdownSignal:
    """A request to stop or restart this process. `on_timeout(restart)` is called STOP_S after the request."""

    def __init__(self, on_timeout: Callable[[bool], None] = lambda _restart: None) -> None:
        self.restart = False
        self._on_timeout = on_timeout
        self._requested = asyncio.Event()

    @property
    def is_requested(self) -> bool:
        return self._requested.is_set()

    def request(self, *, restart: bool = False) -> None:
        """Requests a shutdown. May be repeated; a request to stop overrides a request to restart."""
        if self.is_requested:
            self.restart = self.restart and restart
            return
        self.restart = restart
        self._requested.set()
        asyncio.get_running_loop().call_later(STOP_S, lambda: self._on_timeout(self.restart))

    async def wait(self) -> None:
        await self._requested.wait()


async def wait_for_drive_processes_exit() -> None:
    """Waits for the drive processes to flush and exit, so that the drives can be reopened or moved."""
    for _ in range(round(DRIVES_END_S / CHILD_POLL_INTERVAL_S)):
        if not _has_children():
            return
        await asyncio.sleep(CHILD_POLL_INTERVAL_S)


def _has_children() -> bool:
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass  # reaped one child
    except ChildProcessError:
        return False
    return True


def exit_process(status: int, *, restart: bool) -> NoReturn:
    """Exits or re-executes immediately, without joining threads, which may be stuck on a hung mount."""
    drain_stderr()
    if restart:
        try:
            os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
        except OSError as error:
            print(f"holdfast: cannot start {sys.executable}: {error}", file=sys.stderr, flush=True)
            drain_stderr()
            status = 1  # a supervisor may still be able to restart it
    os._exit(status)
