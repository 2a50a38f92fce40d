"""Chooses the number of worker processes and the memory limit from the settings and the machine's resources."""

from __future__ import annotations

from node.config import cgroup_limits
from node.limits import MIB, MIN_MEMORY_BYTES

WORKER_SHARE_BYTES = 128 * MIB  # minimum per worker, including its requests
DEFAULT_WORKER_MEMORY_BYTES = 512 * MIB
MAX_WORKERS = 256
_MEMORY_SHARE = 0.25  # default share of the memory; the page cache needs the rest


def parse_worker_count(text: str) -> int:
    if not text.isdecimal() or len(text) > 3 or not 1 <= int(text) <= MAX_WORKERS:
        raise ValueError(f"{text!r} is not a number of processes; use 1 to {MAX_WORKERS}")
    return int(text)


def max_workers_for_memory(memory_bytes: int) -> int:
    return max(1, (memory_bytes - MIN_MEMORY_BYTES) // WORKER_SHARE_BYTES)


def describe_insufficient_memory(workers: int, memory_bytes: int) -> str:
    """Returns an error message if the memory limit is too low for this many workers, else ""."""
    if workers <= max_workers_for_memory(memory_bytes):
        return ""
    needed = (MIN_MEMORY_BYTES + workers * WORKER_SHARE_BYTES) // MIB
    return (
        f"HOLDFAST_WORKERS={workers} needs HOLDFAST_MEMORY_LIMIT={needed}MiB or more; the "
        f"current {memory_bytes // MIB} MiB are enough for {max_workers_for_memory(memory_bytes)}"
    )


def default_worker_count(memory_bytes: int) -> int:
    """Returns one worker per core, or one in total on up to two cores, because drive processes need CPU too.

    Each worker gets enough memory for as many concurrent transfers as a single-process node.
    """
    cores = cgroup_limits.available_cores()
    if cores <= 2:
        return 1
    return max(1, min(cores, MAX_WORKERS, memory_bytes // DEFAULT_WORKER_MEMORY_BYTES))


def default_memory_limit(workers: int | None) -> int:
    """Returns enough memory for the requested workers, or for one per core, within `_MEMORY_SHARE`."""
    share = int(cgroup_limits.available_memory_bytes() * _MEMORY_SHARE)
    count = (
        min(workers, share // DEFAULT_WORKER_MEMORY_BYTES)
        if workers
        else default_worker_count(share)
    )
    return max(1, count) * DEFAULT_WORKER_MEMORY_BYTES
