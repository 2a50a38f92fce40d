"""Reads small files off the event loop, with a timeout.

A read from a hung mount cannot be cancelled. After a timeout, later calls wait for the same read, so at most one
thread is ever stuck.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import aiofiles

from node.base.limits import FILE_READ_TIMEOUT_S, MAX_CONFIG_BYTES


class AsyncFileReader:
    """Reads a group of related small files."""

    def __init__(self, paths: Sequence[str]) -> None:
        self._paths = paths
        self._reading: asyncio.Task[list[bytes]] | None = None

    async def read(self) -> list[bytes]:
        """Returns each file's contents. Raises OSError, or TimeoutError after FILE_READ_TIMEOUT_S."""
        reading = self._reading = self._reading or asyncio.create_task(self._read_files())
        await asyncio.wait({reading}, timeout=FILE_READ_TIMEOUT_S)
        if not reading.done():
            raise TimeoutError(f"timed out after {FILE_READ_TIMEOUT_S:g} s")
        self._reading = None
        return reading.result()

    async def _read_files(self) -> list[bytes]:
        found = []
        for path in self._paths:  # sequentially, since all may be on the same mount
            async with aiofiles.open(path, "rb") as file:
                found.append(await file.read(MAX_CONFIG_BYTES + 1))
        return found
