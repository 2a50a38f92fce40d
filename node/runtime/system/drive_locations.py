"""Finds which drives share their space or their disk, also among nodes that run on the same machine."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from node.runtime.system.file_systems import group_by_disk, identify_file_system
from node.runtime.system.shared_space import identify_spaces


class DriveLocation(NamedTuple):
    """Ids that can be compared across the cluster. They are empty if unknown."""

    file_system: str = ""
    disk: str = ""


def locate_drives(paths: Sequence[str]) -> dict[str, DriveLocation]:
    """Returns the locations by path. May block on a hung mount."""
    try:
        machine = Path("/proc/sys/kernel/random/boot_id").read_text()[:13]  # also in containers
    except OSError:
        machine = socket.gethostname()
    ids = {path: f"{machine}/{found}" for path in paths if (found := identify_file_system(path))}
    spaces = identify_spaces(paths)
    return {
        path: DriveLocation(f"{machine}/{spaces[path]}", ids[group[0]])
        for group in group_by_disk(list(ids))
        for path in group
    }
