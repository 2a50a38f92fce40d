"""Reads CPU time, memory and I/O counters of processes and of the machine from /proc."""

from __future__ import annotations

import collections
import contextlib
import os
import time
from dataclasses import dataclass
from pathlib import Path

TICK = os.sysconf("SC_CLK_TCK")


def _stat(pid: int) -> list[bytes] | None:
    """Returns the fields of /proc/PID/stat from the third (state) onward, or None if the process has exited."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rsplit(b")", 1)[1].split()
    except OSError:
        return None


def _list_children() -> dict[int, list[int]]:
    children = collections.defaultdict(list)
    for entry in filter(str.isdigit, os.listdir("/proc")):
        if stat := _stat(int(entry)):
            children[int(stat[1])].append(int(entry))
    return children


def with_descendants(pids: list[int]) -> list[int]:
    """Returns the processes and all their descendants."""
    children, found = _list_children(), list(pids)
    for pid in found:
        found += [child for child in children[pid] if child not in found]
    return sorted(found)


def child_pids(pid: int) -> list[int]:
    """Returns the direct children of a process, lowest PID first."""
    return sorted(_list_children()[pid])


def cpu_ticks(pids: list[int]) -> dict[int, tuple[int, int]]:
    """Returns the user and system ticks of each process, including those of its reaped children."""
    found = {}
    for pid in pids:
        if stat := _stat(pid):
            user, system, reaped_user, reaped_system = (int(x) for x in stat[11:15])
            found[pid] = user + reaped_user, system + reaped_system
    return found


def read_cpu_seconds(pids: list[int]) -> dict[int, float]:
    """Returns the CPU time of each live process from its CPU clock, which is far more precise than ticks."""
    found = {}
    for pid in pids:
        with contextlib.suppress(OSError):
            found[pid] = time.clock_gettime(~pid << 3 | 2)  # as clock_getcpuclockid(3) computes it
    return found


def ticks_by_thread_kind(pids: list[int]) -> dict[int, tuple[int, int]]:
    """Returns the ticks of each process's main thread, which runs the event loop, and of its other threads."""
    found = {}
    for pid, (user, system) in cpu_ticks(pids).items():
        with contextlib.suppress(OSError):
            first = Path(f"/proc/{pid}/task/{pid}/stat").read_bytes().rsplit(b")", 1)[1].split()
            loop = int(first[11]) + int(first[12])
            found[pid] = loop, max(0, user + system - loop)
    return found


def cpu_between(
    before: dict[int, tuple[int, int]], after: dict[int, tuple[int, int]]
) -> tuple[float, float]:
    """Returns the user and system seconds used between two readings."""
    user = sum(a[0] - before.get(pid, (0, 0))[0] for pid, a in after.items())
    system = sum(a[1] - before.get(pid, (0, 0))[1] for pid, a in after.items())
    return user / TICK, system / TICK


def _sum_of_field(pids: list[int], file: str, field: str) -> int:
    total = 0
    for pid in pids:
        with contextlib.suppress(OSError):
            for line in Path(f"/proc/{pid}/{file}").read_text().splitlines():
                if line.startswith(field):
                    total += int(line.split()[1])
    return total


def context_switches(pids: list[int]) -> int:
    """Returns the total voluntary context switches of the processes' current threads."""
    total = 0
    for pid in pids:
        for status in Path(f"/proc/{pid}/task").glob("*/status"):
            with contextlib.suppress(OSError):
                for line in status.read_text().splitlines():
                    if line.startswith("voluntary_ctxt_switches:"):
                        total += int(line.split()[1])
    return total


def pss_bytes(pids: list[int], kind: str = "") -> int:
    """Returns the total proportional set size, in which shared memory counts once.

    `kind` is "" (all), "Anon" (heaps), "Shmem" (shared buffers) or "File" (programs and mapped files).
    """
    return _sum_of_field(pids, "smaps_rollup", f"Pss_{kind}:" if kind else "Pss:") * 1024


def read_bytes(pids: list[int]) -> int:
    """Returns the bytes that read calls returned to the processes: from files, cached or not, and from sockets."""
    return _sum_of_field(pids, "io", "rchar:")


def written_bytes(pids: list[int]) -> int:
    """Returns the bytes that the processes caused to be written to block devices."""
    return _sum_of_field(pids, "io", "write_bytes:")


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineTicks:
    """CPU ticks of all cores since boot."""

    total: int
    idle: int
    steal: int

    @staticmethod
    def now() -> MachineTicks:
        with open("/proc/stat") as table:
            ticks = [int(x) for x in table.readline().split()[1:9]]
        return MachineTicks(total=sum(ticks), idle=ticks[3] + ticks[4], steal=ticks[7])

    def busy_percent(self, later: MachineTicks) -> float:
        total = later.total - self.total
        return round(100 * (1 - (later.idle - self.idle) / total), 1) if total else 0.0

    def steal_percent(self, later: MachineTicks) -> float:
        total = later.total - self.total
        return round(100 * (later.steal - self.steal) / total, 1) if total else 0.0
