"""Looks for files without taking a failing drive for an empty one.

The methods of `Path` report every error, including an I/O error, as a missing file. These functions raise it.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

_MISSING = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path) -> bool:
    return _read_mode(path) != 0


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_read_mode(path))


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(_read_mode(path))


def is_symlink(path: Path) -> bool:
    return stat.S_ISLNK(_read_mode(path, follow_symlinks=False))


def glob(folder: Path, pattern: str) -> Iterator[Path]:
    """Like `Path.glob` without `**`. It skips folders that this user may not list, such as lost+found."""
    first, _, rest = pattern.partition("/")
    try:
        if set("*?[").isdisjoint(first):
            names = [first] if exists(folder / first) else []
        else:
            names = [name for name in os.listdir(folder) if fnmatchcase(name, first)]
    except OSError as error:
        if error.errno not in (*_MISSING, errno.EACCES):
            raise
        return
    for name in names:
        yield from glob(folder / name, rest) if rest else (folder / name,)


def walk(folder: Path) -> Iterator[Path]:
    """Yields everything below a folder, without following links."""
    for path in folder.iterdir():
        yield path
        if stat.S_ISDIR(_read_mode(path, follow_symlinks=False)):
            yield from walk(path)


def _read_mode(path: Path, *, follow_symlinks: bool = True) -> int:
    """Returns 0 if there is no such file."""
    try:
        return os.stat(path, follow_symlinks=follow_symlinks).st_mode
    except OSError as error:
        if error.errno not in _MISSING:
            raise
    except ValueError:  # a name that no file can have
        pass
    return 0
