"""Divides HOLDFAST_MEMORY_LIMIT among the node's processes, stripe buffers and requests.

- Processes: the idle node and drive processes, plus data from peers (PROCESS_BYTES).
- Arena: stripe buffers for uploads, downloads, repair and peers (node.runtime.arena).
- Requests: all other memory of S3 requests; node.s3.admission divides it by request class.

With workers, the main process and each worker have an arena, and the workers share the request memory equally.
"""

from __future__ import annotations

from dataclasses import dataclass

from node.limits import ARENA_BYTES, MIB, WORKER_BYTES

PROCESS_BYTES = 144 * MIB  # an idle node with four drive processes
ARENA_SHARE = 0.375  # the maximum share of the limit for all arenas


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryBudget:
    """The memory budget of each process that serves clients."""

    arena_bytes: int
    request_bytes: int


def split_memory_limit(limit_bytes: int, workers: int = 1) -> MemoryBudget:
    """Divides a limit of at least MIN_MEMORY_BYTES."""
    processes = 1 if workers == 1 else workers + 1
    arena = min(ARENA_BYTES, int(limit_bytes * ARENA_SHARE / processes) // MIB * MIB)
    left = limit_bytes - PROCESS_BYTES - (processes - 1) * WORKER_BYTES - processes * arena
    return MemoryBudget(arena_bytes=arena, request_bytes=left // workers)
