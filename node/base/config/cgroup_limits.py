"""Detects the CPU cores and memory available to this process, taking cgroup limits into account."""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Iterator
from pathlib import Path

ROOT = Path("/")


def available_cores(root: Path = ROOT) -> int:
    # Quota and period, in µs.
    quotas = [text.split() for text in _read_cgroup_files(root, "", "cpu.max")]
    older = (
        _read_cgroup_files(root, "cpu", "cpu.cfs_quota_us"),
        _read_cgroup_files(root, "cpu", "cpu.cfs_period_us"),
    )
    quotas += map(list, zip(*older, strict=False))
    shares = [math.ceil(int(quota) / int(period)) for quota, period in quotas if quota.isdecimal()]
    return max(1, min([len(os.sched_getaffinity(0)), *shares]))


def available_memory_bytes(root: Path = ROOT) -> int:
    limits = (
        *_read_cgroup_files(root, "", "memory.max"),
        *_read_cgroup_files(root, "memory", "memory.limit_in_bytes"),
    )
    installed = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return min([installed, *(int(text) for text in limits if text.isdecimal())])


def _read_cgroup_files(root: Path, controller: str, name: str) -> Iterator[str]:
    """Yields the file `name` of this process's cgroup and of each ancestor. `controller` is "" for cgroup v2."""
    try:
        lines = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if controller in controllers.split(","):
            own = Path(path.lstrip("/"))
            for group in (own, *own.parents):
                with contextlib.suppress(OSError):  # a container sees its cgroup as the root
                    yield (root / "sys/fs/cgroup" / controller / group / name).read_text().strip()
