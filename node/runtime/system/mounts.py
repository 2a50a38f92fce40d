"""Tells a newly mounted, empty drive from the empty directory that remains when a drive is not mounted.

Being a mount point is not enough: a container gets a bind mount of the host's directory in both cases. The mount table
shows the difference, because it has each mount's root within its file system.
"""

from __future__ import annotations

import os
import re

from node.base.config.minio_names import BESIDE_MINIO
from node.runtime.system.file_systems import find_mount
from node.storage_engine.folder_files import is_rebuild_interrupted

# Docker and Podman create this directory for a named volume, so it is not the mount point of a missing disk.
_NAMED_VOLUME = re.compile(r".*/volumes/[^/]+/_data")


def may_auto_format_drive(path: str) -> bool:
    """Returns whether an empty drive may be adopted automatically. May block on a hung mount."""
    return _is_dedicated_mount(path.removesuffix(f"/{BESIDE_MINIO}")) or is_rebuild_interrupted(
        path
    )


def _is_dedicated_mount(path: str) -> bool:
    """Returns whether a whole file system or a named volume is mounted at the path; False on error."""
    try:
        is_own_device = os.stat(path).st_dev != os.stat(os.path.join(path, os.pardir)).st_dev
    except OSError:
        return False
    mount = find_mount(path)
    if mount is None or mount.point != os.path.realpath(path):
        return False
    return (is_own_device and mount.root == "/") or _NAMED_VOLUME.fullmatch(mount.root) is not None
