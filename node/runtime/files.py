"""Files that are read while the node serves: beside its event loop, and with a bound.

A read from a dead mount does not end, and cannot be called off. Who waited for it goes on without an answer, and
waits for the same read when it asks again: however long that takes, one thread hangs and no more.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import aiofiles

from node.limits import FILE_READ_TIMEOUT_S, MAX_CONFIG_BYTES


class AsyncFileReader:
    """A few small files that belong together."""

    def __init__(self, paths: Sequence[str]) -> None:
        self._paths = paths
        self._reading: asyncio.Task[list[bytes]] | None = None

    async def read(self) -> list[bytes]:
        """What is in each, for node.config.text_files. OSError; TimeoutError after FILE_READ_TIMEOUT_S."""
        reading = self._reading = self._reading or asyncio.create_task(self._read())
        await asyncio.wait({reading}, timeout=FILE_READ_TIMEOUT_S)
        if not reading.done():
            raise TimeoutError(f"no answer within {FILE_READ_TIMEOUT_S:g} s")
        self._reading = None
        return reading.result()

    async def _read(self) -> list[bytes]:
        found = []
        for path in self._paths:  # one after the other: all may be on the same mount
            async with aiofiles.open(path, "rb") as file:
                found.append(await file.read(MAX_CONFIG_BYTES + 1))
        return found
