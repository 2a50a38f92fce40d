"""Vectored reads and writes that continue after a partial system call."""

from __future__ import annotations

import os


def read_all(descriptor: int, views: list[memoryview], offset: int) -> int:
    """Fills the buffers and returns the bytes read, which are fewer only at the end of the file."""
    done = 0
    while views and (count := os.preadv(descriptor, views, offset + done)):
        views, done = _skip_bytes(views, count), done + count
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
