"""Chooses the number of worker processes and the memory limit from the settings and the machine's resources."""

from __future__ import annotations

from node.base.config import cgroup_limits
from node.base.limits import DRIVE_CONNECTION_BYTES, DRIVE_PROCESS_BYTES, MIB, MIN_MEMORY_BYTES

WORKER_SHARE_BYTES = 128 * MIB  # minimum per worker, including its requests
DEFAULT_WORKER_MEMORY_BYTES = 512 * MIB
MAX_WORKERS = 256
INCLUDED_DRIVES = 4  # the minimum and default limits already cover this many drives
# Released versions ran up to this many drives without budgeting for them, so those limits must stay valid.
MAX_UNBUDGETED_DRIVES = 16
_MEMORY_SHARE = 0.25  # default share of the memory; the page cache needs the rest


def parse_worker_count(text: str) -> int:
    if not text.isdecimal() or len(text) > 3 or not 1 <= int(text) <= MAX_WORKERS:
        raise ValueError(f"{text!r} is not a number of processes; use 1 to {MAX_WORKERS}")
    return int(text)


def extra_drive_memory_bytes(workers: int, drives: int) -> int:
    """Returns the memory for the drives beyond INCLUDED_DRIVES: their processes and each worker's connections."""
    connections = workers if workers > 1 else 0
    per_drive = DRIVE_PROCESS_BYTES + connections * DRIVE_CONNECTION_BYTES
    return max(0, drives - INCLUDED_DRIVES) * per_drive


def recommended_memory_bytes(workers: int, drives: int) -> int:
    """Returns the lowest limit that covers every drive and leaves at least the default of a small node."""
    serving = max(DEFAULT_WORKER_MEMORY_BYTES, _minimum_serving_bytes(workers))
    return serving + extra_drive_memory_bytes(workers, drives)


def unbudgeted_drive_bytes(workers: int, memory_bytes: int, drives: int) -> int:
    """Returns the drive memory that a low limit leaves out, so that enough remains for requests."""
    if drives > MAX_UNBUDGETED_DRIVES:
        return 0
    missing = recommended_memory_bytes(workers, drives) - memory_bytes
    return max(0, min(missing, extra_drive_memory_bytes(workers, drives)))


def describe_insufficient_memory(
    workers: int, memory_bytes: int, drives: int = INCLUDED_DRIVES
) -> str:
    """Returns an error message if the memory limit is too low for these workers and drives, else ""."""
    needed = _minimum_serving_bytes(workers)
    if drives > MAX_UNBUDGETED_DRIVES:
        needed += extra_drive_memory_bytes(workers, drives)
    if memory_bytes >= needed:
        return ""
    if drives <= MAX_UNBUDGETED_DRIVES:
        enough_for = max(1, (memory_bytes - MIN_MEMORY_BYTES) // WORKER_SHARE_BYTES)
        return (
            f"HOLDFAST_WORKERS={workers} needs HOLDFAST_MEMORY_LIMIT={needed // MIB}MiB or more; "
            f"the current {memory_bytes // MIB} MiB are enough for {enough_for}"
        )
    with_workers = f" and {workers} workers" if workers > 1 else ""
    return (
        f"HOLDFAST_MEMORY_LIMIT is {memory_bytes // MIB} MiB, but a node with {drives} drives"
        f"{with_workers} needs at least {_format_mib(needed)}: set it to "
        f"{_format_mib(recommended_memory_bytes(workers, drives))} or more"
    )


def describe_unbudgeted_drives(workers: int, memory_bytes: int, drives: int) -> str:
    """Returns a warning if a valid memory limit does not cover every drive, else ""."""
    excess = unbudgeted_drive_bytes(workers, memory_bytes, drives)
    if not excess:
        return ""
    return (
        f"HOLDFAST_MEMORY_LIMIT is {memory_bytes // MIB} MiB, which a node with {drives} drives "
        f"may exceed by {excess // MIB} MiB under load: set it to "
        f"{_format_mib(recommended_memory_bytes(workers, drives))} or more"
    )


def default_worker_count(memory_bytes: int, drives: int = INCLUDED_DRIVES) -> int:
    """Returns one worker per core, or one in total on up to two cores, because drive processes need CPU too.

    Each worker gets enough memory for as many concurrent transfers as a single-process node.
    """
    cores = cgroup_limits.available_cores()
    counts = range(1, min(cores, MAX_WORKERS) + 1) if cores > 2 else ()
    return max((n for n in counts if _default_bytes(n, drives) <= memory_bytes), default=1)


def default_memory_limit(workers: int | None, drives: int) -> int:
    """Returns the memory for the drives and the requested workers, or one worker per core.

    `_MEMORY_SHARE` limits the workers' part. The drives always get theirs, because each needs a process.
    """
    share = int(cgroup_limits.available_memory_bytes() * _MEMORY_SHARE)
    if not workers:
        return _default_bytes(default_worker_count(share, drives), drives)
    full_shares = max(1, min(workers, share // DEFAULT_WORKER_MEMORY_BYTES))
    return full_shares * DEFAULT_WORKER_MEMORY_BYTES + extra_drive_memory_bytes(workers, drives)


def _default_bytes(workers: int, drives: int) -> int:
    return workers * DEFAULT_WORKER_MEMORY_BYTES + extra_drive_memory_bytes(workers, drives)


def _minimum_serving_bytes(workers: int) -> int:
    return MIN_MEMORY_BYTES + (workers * WORKER_SHARE_BYTES if workers > 1 else 0)


def _format_mib(size_bytes: int) -> str:
    """Formats a size as a setting's value, rounded up."""
    return f"{-(-size_bytes // MIB)}MiB"
