"""Measures the memory used by the node's processes, from /proc."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from node.base.limits import KIB

_PROC = Path("/proc")


def process_tree_memory_bytes() -> int:
    """Returns the memory of this process and its children, excluding the page cache, or 0 if unknown.

    It avoids the more exact `smaps`, which takes a lock that a hung drive process may hold indefinitely.
    """
    # Counts shared memory once.
    own = _sum_proc_fields(os.getpid(), "status", "RssAnon:", "RssShmem:")
    return own + sum(_sum_proc_fields(child, "status", "RssAnon:") for child in _child_pids())


def proportional_set_size_bytes(pid: int) -> int:
    """Returns a process's proportional memory use. Not for a drive process (see `process_tree_memory_bytes`)."""
    return _sum_proc_fields(pid, "smaps_rollup", "Pss_Anon:", "Pss_Shmem:")


def _child_pids() -> Iterator[int]:
    for thread in _PROC.joinpath("self/task").glob("*/children"):
        with suppress(OSError):  # the thread has ended
            yield from map(int, thread.read_text().split())


def _sum_proc_fields(pid: int, file: str, *fields: str) -> int:
    try:
        lines = _PROC.joinpath(str(pid), file).read_text().splitlines()
    except OSError:  # the process has ended
        return 0
    return sum(int(line.split()[1]) * KIB for line in lines if line.startswith(fields))
