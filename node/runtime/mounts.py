"""Detects whether a drive's path is a mount point or only a directory on the parent file system."""

from __future__ import annotations

import os

from node.storage_engine.layout import awaits_new_drive


def may_adopt_drive(path: str) -> bool:
    """Returns whether an empty drive may be adopted automatically. May block on a hung mount."""
    return is_own_mount(path) or awaits_new_drive(path)


def is_own_mount(path: str) -> bool:
    """Returns whether the path is on another device than its parent; False on error. May block on a hung mount."""
    try:
        return os.stat(path).st_dev != os.stat(os.path.join(path, os.pardir)).st_dev
    except OSError:
        return False
