"""How a node's memory is divided: HOLDFAST_MEMORY_LIMIT is one budget, and everything that grows has its part.

the processes themselves   the node and its drive processes at rest, and what peers bring (PROCESS_BYTES)
the arena                  stripe buffers of uploads, downloads, repair, and of peers (node.runtime.arena)
requests                   what S3 requests hold beside it; node.s3.admission gives each class its share

A node with workers has an arena for each and one for itself, and each worker has its part of the requests.
"""

from __future__ import annotations

from dataclasses import dataclass

from node.limits import ARENA_BYTES, MIB, WORKER_BYTES

PROCESS_BYTES = 144 * MIB  # a node and four drive processes, before clients ask for anything
ARENA_SHARE = 0.375  # and no more of the node's memory than this


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryPlan:
    """Of each process that serves clients."""

    arena_bytes: int
    request_bytes: int


def divide(limit_bytes: int, workers: int = 1) -> MemoryPlan:
    """The parts of a limit of MIN_MEMORY_BYTES or more."""
    processes = 1 if workers == 1 else workers + 1
    arena = min(ARENA_BYTES, int(limit_bytes * ARENA_SHARE / processes) // MIB * MIB)
    left = limit_bytes - PROCESS_BYTES - (processes - 1) * WORKER_BYTES - processes * arena
    return MemoryPlan(arena_bytes=arena, request_bytes=left // workers)
