"""Measures the CPU time of this process together with all the processes that it starts.

`python -m tests.runner.cpu_clock COMMAND ...` starts the clock before a command that later runs pytest, so that it
also counts the command's other children, such as a Docker engine.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import platform
import struct
import sys
import weakref
from pathlib import Path

_PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
_TYPE_SOFTWARE, _TASK_CLOCK = 1, 1
# A task clock counts time in the kernel anyway, but users other than root must ask to exclude it.
_INHERIT, _EXCLUDE_KERNEL = 1 << 1, 1 << 5
_CLOSE_ON_EXEC = 8
_INHERITED = "TEST_CPU_COUNTER"


class CpuClock:
    """The CPU time of the calling thread, and of all threads and processes that descend from it from now on.

    os.times() would miss running servers and orphans, such as the drive processes of a killed node. A counter of
    perf_event_open(2) is inherited by both. Where that call is not allowed, the clock adds up the process tree, which
    misses only the orphans.
    """

    def __init__(self, *, use_counter: bool = True) -> None:
        self._counter = _open_counter() if use_counter else None
        self.counts_orphans = self._counter is not None
        if self._counter is not None:
            weakref.finalize(self, os.close, self._counter)
        self._last_s = 0.0

    def lap(self) -> float:
        """Returns the seconds of CPU time since the last call, or since the clock started."""
        before_s, self._last_s = self._last_s, self._read()
        return max(0.0, self._last_s - before_s)

    def _read(self) -> float:
        if self._counter is None:
            return _count_ticks(str(os.getpid())) / os.sysconf("SC_CLK_TCK")
        return struct.unpack("Q", os.read(self._counter, 8))[0] / 1e9


def _open_counter() -> int | None:
    if inherited := os.environ.pop(_INHERITED, None):
        return int(inherited)
    if (call := _PERF_EVENT_OPEN.get(platform.machine())) is None:
        return None
    event = struct.pack("IIQ24xQ16x", _TYPE_SOFTWARE, 64, _TASK_CLOCK, _INHERIT | _EXCLUDE_KERNEL)
    this_thread, any_cpu, no_group = 0, -1, -1
    arguments = map(ctypes.c_long, (this_thread, any_cpu, no_group, _CLOSE_ON_EXEC))
    descriptor = ctypes.CDLL(None).syscall(ctypes.c_long(call), event, *arguments)
    return descriptor if descriptor >= 0 else None


def _count_ticks(pid: str) -> int:
    ticks = 0
    with contextlib.suppress(OSError):  # the process has ended
        fields = Path("/proc", pid, "stat").read_bytes().rpartition(b")")[2].split()
        ticks += sum(map(int, fields[11:15]))  # its own time, and that of its reaped children
        for children in Path("/proc", pid, "task").glob("*/children"):
            ticks += sum(map(_count_ticks, children.read_text().split()))
    return ticks


if __name__ == "__main__":
    if (counter := _open_counter()) is not None:
        os.set_inheritable(counter, True)
        os.environ[_INHERITED] = str(counter)
    os.execvp(sys.argv[1], sys.argv[1:])
