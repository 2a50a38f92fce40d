"""Reads and writes format.json on many local and remote drives concurrently, with a timeout."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Protocol

from node.base.errors import HoldfastError
from node.base.limits import BOOTSTRAP_TIMEOUT_S, MAX_NODE_DRIVES
from node.cluster.drives.format_file import BootstrapState, ClusterLayout, encode_format
from node.cluster.drives.startup_classification import (
    ConfiguredDrive,
    DriveClassification,
    FormatResponse,
)
from node.runtime.interfaces import Clock


class FormatFileClient(Protocol):
    """Reads and writes format.json of any listed drive by a deadline.

    Raises DriveFailed if the drive itself refuses, and another HoldfastError otherwise.
    """

    async def read(self, node: str, drive: int, *, deadline: float) -> bytes: ...

    async def write(self, node: str, drive: int, data: bytes, *, deadline: float) -> None: ...

    async def reset(self, drive: int, old_id: bytes, data: bytes, *, deadline: float) -> None:
        """Empties a local drive, and gives it a format with a new id."""


class MultiDriveFormatClient:
    """Accesses the format files of many drives, and reports failures per drive instead of raising.

    All of one node's drives fit in one round of requests. Further requests wait, because the guard would reject them
    and each carries the whole drive matrix. A request's timeout starts when it is sent.
    """

    def __init__(self, access: FormatFileClient, clock: Clock) -> None:
        self._access = access
        self._clock = clock
        self._permits = asyncio.Semaphore(MAX_NODE_DRIVES)

    async def read(
        self, drives: Sequence[ConfiguredDrive | DriveClassification]
    ) -> list[FormatResponse]:
        async def one(place: ConfiguredDrive | DriveClassification) -> FormatResponse:
            try:
                async with self._permits:
                    deadline = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
                    return await self._access.read(place.node, place.drive, deadline=deadline)
            except HoldfastError as error:
                return error

        return await asyncio.gather(*(one(place) for place in drives))

    async def write(
        self, plan: ClusterLayout, targets: Sequence[DriveClassification], state: BootstrapState
    ) -> list[str]:
        """Writes each drive's own format. Returns an error message per drive, "" on success."""
        writes = (self.write_one(t, plan.copy_for_drive(t.node, t.drive, state)) for t in targets)
        return await asyncio.gather(*writes)

    async def write_candidate(self, target: DriveClassification, value: ClusterLayout) -> str:
        """Formats a local drive under a new id, and empties it first if it has one."""
        old = target.format or target.excluded_format
        return await self.write_one(target, value, bytes.fromhex(old.drive_id) if old else b"")

    async def write_one(
        self, target: DriveClassification, value: ClusterLayout, old_id: bytes = b""
    ) -> str:
        try:
            async with self._permits:
                data, deadline = encode_format(value), self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
                if old_id:
                    await self._access.reset(target.drive, old_id, data, deadline=deadline)
                else:
                    await self._access.write(target.node, target.drive, data, deadline=deadline)
        except HoldfastError as error:
            return f"{target.node}{target.path}: its format could not be written ({error})"
        return ""
