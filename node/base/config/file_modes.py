"""Keeps files and folders with data or secrets private to their owner."""

from __future__ import annotations

import contextlib
import os
import stat

_GROUP_AND_OTHERS = 0o077


def use_private_umask() -> None:
    """Covers everything that this process and its children create, including RocksDB's files."""
    os.umask(_GROUP_AND_OTHERS)


def make_private(file: str | int) -> None:
    """Takes all access to a file or folder from its group and from others. Devices and pipes are left alone.

    Errors are ignored: some file systems have no modes, and a container's user may have access only through a group.
    """
    with contextlib.suppress(OSError):
        mode = os.stat(file).st_mode
        if mode & _GROUP_AND_OTHERS and (stat.S_ISREG(mode) or stat.S_ISDIR(mode)):
            os.chmod(file, stat.S_IMODE(mode) & ~_GROUP_AND_OTHERS)
