"""Measures how busy this machine's busiest resource is."""

from __future__ import annotations

import contextlib
import time
from pathlib import Path

_BUSY_MS_FIELD = 12  # of a line of /proc/diskstats


class UtilizationMeter:
    """Compares the busy times of all CPUs together, of the calling thread, and of each block device."""

    def __init__(self) -> None:
        self._previous: dict[str, tuple[float, float]] = {}

    def measure(self) -> float:
        """Returns the highest utilization since the last call, from 0 to 1. It is 1 where that is unknown."""
        try:
            times = _read_busy_times()
        except OSError, ValueError, IndexError:
            return 1.0
        previous, self._previous = self._previous, times
        shares = [
            (busy - previous[name][0]) / (elapsed - previous[name][1])
            for name, (busy, elapsed) in times.items()
            if name in previous and elapsed > previous[name][1]
        ]
        return min(max(shares, default=1.0), 1.0)


def _read_busy_times() -> dict[str, tuple[float, float]]:
    """Returns each resource's busy time and elapsed time, in a unit of its own. No read waits for a drive."""
    now = time.monotonic()
    with open("/proc/stat") as stat:
        ticks = [int(field) for field in stat.readline().split()[1:9]]
    times = {"cpus": (float(sum(ticks) - ticks[3] - ticks[4]), float(sum(ticks)))}
    times["thread"] = (time.thread_time(), now)
    with contextlib.suppress(FileNotFoundError):
        # This includes waiting for a core, as under a container's CPU limit.
        ran_ns, waited_ns, _ = Path("/proc/thread-self/schedstat").read_text().split()
        times["runnable"] = ((int(ran_ns) + int(waited_ns)) / 1e9, now)
    for line in Path("/proc/diskstats").read_text().splitlines():
        fields = line.split()
        times[f"/dev/{fields[2]}"] = (int(fields[_BUSY_MS_FIELD]) / 1000, now)
    return times
