"""How many processes of a node serve clients: HOLDFAST_WORKERS, or as many as there are cores and memory for."""

from __future__ import annotations

from node.config import resources
from node.limits import MIB, MIN_MEMORY_BYTES

WORKER_SHARE_BYTES = 128 * MIB  # of the node's memory that each needs at least, with its clients,
DEFAULT_WORKER_MEMORY_BYTES = 512 * MIB  # and what each has where nobody says how many there are
MAX_WORKERS = 256
_MEMORY_SHARE = 0.25  # that a node takes unasked: the page cache needs the rest


def parse_workers(text: str) -> int:
    if not text.isdecimal() or len(text) > 3 or not 1 <= int(text) <= MAX_WORKERS:
        raise ValueError(f"{text!r} is no number of processes; use 1 to {MAX_WORKERS}")
    return int(text)


def max_workers_for(memory_bytes: int) -> int:
    """How many a node with this memory limit may have."""
    return max(1, (memory_bytes - MIN_MEMORY_BYTES) // WORKER_SHARE_BYTES)


def memory_problem(workers: int, memory_bytes: int) -> str:
    """What is wrong with so many; "" where nothing is."""
    if workers <= max_workers_for(memory_bytes):
        return ""
    needed = (MIN_MEMORY_BYTES + workers * WORKER_SHARE_BYTES) // MIB
    return (
        f"HOLDFAST_WORKERS={workers} needs HOLDFAST_MEMORY_LIMIT={needed}MiB or more; "
        f"the {memory_bytes // MIB} MiB that it has are enough for {max_workers_for(memory_bytes)}"
    )


def default_workers(memory_bytes: int) -> int:
    """One on a machine with one or two cores, since the drives' processes need some as well.

    Each is to take as many transfers at once as a node without workers does.
    """
    there = resources.cores()
    return (
        1
        if there <= 2
        else max(1, min(there, MAX_WORKERS, memory_bytes // DEFAULT_WORKER_MEMORY_BYTES))
    )


def default_memory_limit(workers: int | None) -> int:
    """The memory limit where none is set: enough for the workers that are asked for, or for all cores."""
    there = int(resources.memory_bytes() * _MEMORY_SHARE)
    count = (
        min(workers, there // DEFAULT_WORKER_MEMORY_BYTES) if workers else default_workers(there)
    )
    return max(1, count) * DEFAULT_WORKER_MEMORY_BYTES
