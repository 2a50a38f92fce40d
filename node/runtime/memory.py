"""How much memory a node takes: its own process and those of its drives."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from node.limits import KIB

_PROC = Path("/proc")
_OWN = ("Pss_Anon:", "Pss_Shmem:")


def used_bytes() -> int:
    """Of this process and its children, without files that are merely cached. 0 where the system does not say.

    Never waits for a process: `smaps` would give shares exactly, under a lock that a hung drive may hold for ever.
    """
    own = _pages_of(os.getpid(), "RssAnon:", "RssShmem:")  # what is shared was touched here, too
    return own + sum(_pages_of(child, "RssAnon:") for child in _children())


def shared_bytes(pid: int) -> int:
    """The same of a process that has some of its memory in common with others: its part of that.

    Not for a drive's process: see above.
    """
    try:
        lines = _PROC.joinpath(str(pid), "smaps_rollup").read_text().splitlines()
    except OSError:
        return 0
    return sum(int(line.split()[1]) * KIB for line in lines if line.startswith(_OWN))


def _children() -> Iterator[int]:
    for thread in _PROC.joinpath("self/task").glob("*/children"):
        with suppress(OSError):  # the thread has ended
            yield from map(int, thread.read_text().split())


def _pages_of(pid: int, *kinds: str) -> int:
    try:
        lines = _PROC.joinpath(str(pid), "status").read_text().splitlines()
    except OSError:  # the process has ended
        return 0
    return sum(int(line.split()[1]) * KIB for line in lines if line.startswith(kinds))
