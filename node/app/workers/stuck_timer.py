"""Tells a stuck worker from one that is waiting for a core, whose replacement would be no faster."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import NamedTuple

_MAX_STEP_S = 0.25  # after a longer gap the observer was stalled itself, and has unread reports
_STATE, _USER_TICKS, _SYSTEM_TICKS = 0, 11, 12  # fields of /proc/PID/stat after the name


class RunState(NamedTuple):
    """Whether a thread of a process is running or waiting for a core, and the process's CPU time."""

    is_runnable: bool = False
    cpu_s: float = 0.0


class StuckTimer:
    """Adds up the time in which a silent worker could have reported: it was blocked, stopped or computing."""

    def __init__(self) -> None:
        self.stuck_s = 0.0
        self._previous: tuple[float, RunState] | None = None

    def observe(self, now: float, state: RunState) -> None:
        then, before = self._previous or (now, state)
        self._previous = now, state
        step_s = min(now - then, _MAX_STEP_S)
        self.stuck_s += min(step_s, state.cpu_s - before.cpu_s) if state.is_runnable else step_s


def read_run_state(pid: int) -> RunState:
    """A process that cannot be inspected counts as blocked."""
    process = Path(f"/proc/{pid}")
    try:
        fields = _read_stat(process)
        # The event loop may be waiting for the interpreter lock of a starved thread.
        is_runnable = fields[_STATE] == "R" or any(map(_is_runnable, (process / "task").iterdir()))
    except OSError:
        return RunState()
    ticks = int(fields[_USER_TICKS]) + int(fields[_SYSTEM_TICKS])
    return RunState(is_runnable, ticks / os.sysconf("SC_CLK_TCK"))


def _is_runnable(thread: Path) -> bool:
    with contextlib.suppress(OSError):  # the thread has ended
        return _read_stat(thread)[_STATE] == "R"
    return False


def _read_stat(task: Path) -> list[str]:
    return (task / "stat").read_text().rpartition(")")[2].split()
