"""Vectored reads and writes that continue after a partial system call."""

from __future__ import annotations

import os


def read_all(descriptor: int, views: list[memoryview], offset: int) -> int:
    """Fills the buffers and returns the bytes read, which are fewer only at the end of the file."""
    done = 0
    while views and (count := os.preadv(descriptor, views, offset + done)):
        views, done = _skip_bytes(views, count), done + count
    return done


def read_extents(descriptor: int, extents: list[tuple[int, memoryview]]) -> int:
    """Fills each (offset, buffer) in order, up to the first incomplete one. Returns the bytes read."""
    if len(extents) == 1:
        return read_all(descriptor, [extents[0][1]], extents[0][0])
    runs: list[tuple[int, list[memoryview]]] = []  # of adjacent extents
    ends: list[int] = []
    for offset, view in extents:
        if ends and ends[-1] == offset:
            runs[-1][1].append(view)
            ends[-1] += len(view)
        else:
            runs.append((offset, [view]))
            ends.append(offset + len(view))
    if len(runs) > 1:
        # The caller skips bytes, and the kernel's read-ahead would fetch up to megabytes of them.
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_RANDOM)
    done = 0
    for (offset, views), end in zip(runs, ends, strict=True):
        count = read_all(descriptor, views, offset)
        done += count
        if offset + count < end:
            break
    return done


def write_all(descriptor: int, views: list[memoryview], offset: int) -> None:
    while any(views):
        count = os.pwritev(descriptor, views, offset)
        views, offset = _skip_bytes(views, count), offset + count


def _skip_bytes(views: list[memoryview], count: int) -> list[memoryview]:
    for index, view in enumerate(views):
        if count < len(view):
            return [view[count:], *views[index + 1 :]]
        count -= len(view)
    return []
