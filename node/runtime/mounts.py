"""Detects whether a drive's path is a mount point or only a directory on the parent file system."""

from __future__ import annotations

import os

from node.storage_engine.layout import is_rebuild_interrupted


def may_auto_format_drive(path: str) -> bool:
    """Returns whether an empty drive may be adopted automatically. May block on a hung mount."""
    return is_mount_point(path) or is_rebuild_interrupted(path)


def is_mount_point(path: str) -> bool:
    """Returns whether the path is on another device than its parent; False on error. May block on a hung mount."""
    try:
        return os.stat(path).st_dev != os.stat(os.path.join(path, os.pardir)).st_dev
    except OSError:
        return False
