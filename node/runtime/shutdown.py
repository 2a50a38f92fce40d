"""How a node's process ends, and how its program starts anew in its place.

A signal asks for the end, or an operator through the admin API; either way it is the same end, and bounded. To
start anew, the process executes its program once more, with the same arguments and environment: this works without a
supervisor, and one that is there sees a process that goes on. What is open now closes by itself as that happens.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from typing import NoReturn

from node.limits import STOP_S

# for the processes of the drives to write out what they have, when the node stops
DRIVES_END_S = 2.5
CHILD_POLL_INTERVAL_S = 0.02


class ShutdownRequest:
    """Whether this process is to end, and to start `anew` then. `late` is called when it takes longer than STOP_S."""

    def __init__(self) -> None:
        self.anew = False
        self.late: Callable[[], None] = lambda: None
        self._asked = asyncio.Event()

    @property
    def asked(self) -> bool:
        return self._asked.is_set()

    def ask(self, *, anew: bool = False) -> None:
        """May be repeated. Who wants the process to stay away is obeyed, whoever else wants it back."""
        if self.asked:
            self.anew = self.anew and anew
            return
        self.anew = anew
        self._asked.set()
        asyncio.get_running_loop().call_later(STOP_S, self.late)

    async def wait(self) -> None:
        await self._asked.wait()


async def wait_for_drive_processes() -> None:
    """Their processes write out what they have. Who starts the node anew, or moves a drive, must not meet them."""
    for _ in range(round(DRIVES_END_S / CHILD_POLL_INTERVAL_S)):
        if not _has_children():
            return
        await asyncio.sleep(CHILD_POLL_INTERVAL_S)


def _has_children() -> bool:
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass  # that one has ended
    except ChildProcessError:
        return False
    return True


def exit_process(status: int, *, anew: bool) -> NoReturn:
    """At once, without a look at threads: one that asks a dead mount may hang for ever."""
    sys.stdout.flush()
    sys.stderr.flush()
    if anew:
        try:
            os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
        except OSError as error:
            print(
                f"holdfast: {sys.executable} does not start: {error}", file=sys.stderr, flush=True
            )
            status = 1  # whoever supervises it may have more luck
    os._exit(status)
