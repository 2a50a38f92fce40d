"""Fits a node's memory limit and workers into the memory that its container or machine has."""

from __future__ import annotations

from dataclasses import replace

from node.base.config import cgroup_limits
from node.base.config.settings import Settings
from node.base.config.workers import (
    MAX_UNBUDGETED_DRIVES,
    describe_insufficient_memory,
    describe_unbudgeted_drives,
    extra_drive_memory_bytes,
    recommended_memory_bytes,
    unbudgeted_drive_bytes,
)
from node.base.errors import ConfigError
from node.base.limits import MIB, MIN_MEMORY_BYTES

_REMEDY = "--memory (Docker), resources.limits.memory (Kubernetes) or MemoryMax= (systemd)"


def fit_to_available_memory(settings: Settings) -> Settings:
    """Lowers what does not fit, with a warning. Raises ConfigError if even the smallest node would be killed."""
    available = cgroup_limits.available_memory_bytes()
    limit, workers = settings.memory_limit_bytes, settings.workers
    drives = len(settings.local_drive_paths)
    wanted = limit + unbudgeted_drive_bytes(workers, limit, drives)
    if wanted <= available:
        return settings
    # A few drives start with half of their memory, which covers them while they are not all under load.
    for_drives = extra_drive_memory_bytes(1, drives)
    least = MIN_MEMORY_BYTES + (for_drives if drives > MAX_UNBUDGETED_DRIVES else for_drives // 2)
    if available < least:
        raise ConfigError(
            f"{available // MIB} MiB of memory are available, but this node needs at least {least // MIB} MiB "
            f"and should have {recommended_memory_bytes(1, drives) // MIB} MiB: raise {_REMEDY}"
        )
    superseded = describe_unbudgeted_drives(workers, limit, drives)
    for workers in range(settings.workers, 0, -1):
        limit = available
        if unbudgeted_drive_bytes(workers, limit, drives):
            limit = max(MIN_MEMORY_BYTES, limit - extra_drive_memory_bytes(workers, drives))
        if not describe_insufficient_memory(workers, limit, drives):
            break
    warning = (
        f"{available // MIB} MiB of memory are available instead of {wanted // MIB} MiB, so the node runs with "
        f"HOLDFAST_MEMORY_LIMIT={limit // MIB}MiB and HOLDFAST_WORKERS={workers}: "
        f"for more concurrent requests, raise {_REMEDY}"
    )
    warnings = (*(each for each in settings.warnings if each != superseded), warning)
    return replace(settings, memory_limit_bytes=limit, workers=workers, warnings=warnings)
