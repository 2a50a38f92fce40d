"""Finds which folders draw on the same free space. May block on a hung mount.

The subvolumes of a btrfs do, and so do the datasets of a ZFS pool unless quotas separate them. Quotas are inferred from
sizes, because containers lack the `zfs` command.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence

from node.base.limits import GIB
from node.runtime.system.file_systems import Mount, find_mount, identify_file_system, read_mounts

_CLEARLY_LESS = 0.99  # the pool's free space changes between two measurements


def identify_spaces(paths: Sequence[str]) -> dict[str, str]:
    """Returns an id for each path, which is equal for those that share their free space, or "" if unknown."""
    ids = {path: identify_file_system(path) for path in paths}
    datasets = {
        path: mount for path in paths if (mount := find_mount(path)) and mount.kind == "zfs"
    }
    for path, mount in datasets.items():
        with contextlib.suppress(OSError):
            if _has_own_quota(mount, list(datasets.values())):
                ids[path] = f"zfs:{mount.source}"
    return ids


def _has_own_quota(dataset: Mount, drives: Sequence[Mount]) -> bool:
    """Quotas that together exceed the free space of their parent do not count."""
    parents = (each for each in read_mounts().values() if _is_below(dataset, each))
    parent = max(parents, key=lambda each: len(each.source), default=None)
    if parent is None:  # as in a container. Only a quota makes the size a round number.
        usage = os.statvfs(dataset.point)
        return usage.f_blocks * usage.f_frsize % GIB == 0
    room_bytes = _measure_free_bytes(parent)
    free = {each.source: _measure_free_bytes(each) for each in drives if _is_below(each, parent)}
    limited = {name: size for name, size in free.items() if size < room_bytes * _CLEARLY_LESS}
    return dataset.source in limited and sum(limited.values()) <= room_bytes


def _is_below(dataset: Mount, parent: Mount) -> bool:
    return parent.kind == "zfs" and dataset.source.startswith(f"{parent.source}/")


def _measure_free_bytes(mount: Mount) -> int:
    usage = os.statvfs(mount.point)
    return usage.f_bavail * usage.f_frsize
