"""Whether a drive's path is really a drive, or a directory of the disk around it."""

from __future__ import annotations

import os

from node.storage_engine.layout import awaits_new_drive


def may_be_taken(path: str) -> bool:
    """Whether an empty drive may be made a new one without being asked for by name. May block on a hung mount."""
    return is_own_mount(path) or awaits_new_drive(path)


def is_own_mount(path: str) -> bool:
    """Its device differs from its parent's. False where that cannot be told. May block on a hung mount."""
    try:
        return os.stat(path).st_dev != os.stat(os.path.join(path, os.pardir)).st_dev
    except OSError:
        return False
