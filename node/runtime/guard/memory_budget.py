"""Divides HOLDFAST_MEMORY_LIMIT among the node's processes, catalog caches, stripe buffers and requests.

- Processes: the idle node with four drive processes, plus data from peers (PROCESS_BYTES), and each further drive
  under load (node.base.config.workers).
- Catalog caches: DRIVE_CACHE_BYTES for each drive, and a share of what the limit has above the recommended minimum.
- Arena: stripe buffers for uploads, downloads, repair and peers (node.runtime.system.arena).
- Large records: a cache in each process that serves clients (node.cluster.quorum.record_cache).
- Requests: all other memory of S3 requests; node.api.s3.admission divides it by request class.

With workers, the main process and each worker have an arena, and the workers share the request memory equally.
"""

from __future__ import annotations

from dataclasses import dataclass

from node.base.config.workers import (
    INCLUDED_DRIVES,
    extra_drive_memory_bytes,
    recommended_memory_bytes,
    unbudgeted_drive_bytes,
)
from node.base.limits import ARENA_BYTES, DRIVE_CACHE_BYTES, MIB, WORKER_BYTES

PROCESS_BYTES = 144 * MIB  # an idle node with four drive processes
ARENA_SHARE = 0.375  # the maximum share of all arenas in what the drives leave
CACHE_SHARE = 1 / 16  # small, because the page cache also holds the catalogs
MAX_DRIVE_CACHE_BYTES = 256 * MIB
RECORD_CACHE_SHARE = 1 / 6  # of what a process has left beyond RESERVED_REQUEST_BYTES
RESERVED_REQUEST_BYTES = 32 * MIB
MAX_RECORD_CACHE_BYTES = 256 * MIB


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryBudget:
    """The memory budget of each process that serves clients, and the catalog cache of each drive."""

    arena_bytes: int
    request_bytes: int
    drive_cache_bytes: int
    record_cache_bytes: int


def split_memory_limit(
    limit_bytes: int, workers: int = 1, drives: int = INCLUDED_DRIVES
) -> MemoryBudget:
    """Divides a limit that node.base.config.workers accepts for these workers and drives."""
    surplus = max(0, limit_bytes - recommended_memory_bytes(workers, drives))
    cache = DRIVE_CACHE_BYTES + int(surplus * CACHE_SHARE / drives) // MIB * MIB
    cache = min(cache, MAX_DRIVE_CACHE_BYTES)
    for_drives = (
        extra_drive_memory_bytes(workers, drives)
        - unbudgeted_drive_bytes(workers, limit_bytes, drives)
        + drives * (cache - DRIVE_CACHE_BYTES)
    )
    serving = limit_bytes - for_drives
    processes = 1 if workers == 1 else workers + 1
    arena = min(ARENA_BYTES, int(serving * ARENA_SHARE / processes) // MIB * MIB)
    left = serving - PROCESS_BYTES - (processes - 1) * WORKER_BYTES - processes * arena
    spare = max(0, left // workers - RESERVED_REQUEST_BYTES)
    records = min(MAX_RECORD_CACHE_BYTES, int(spare * RECORD_CACHE_SHARE))
    return MemoryBudget(
        arena_bytes=arena,
        request_bytes=left // workers - records,
        drive_cache_bytes=cache,
        record_cache_bytes=records,
    )
