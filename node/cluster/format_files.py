"""format.json of many drives at once, of this node and of others: read and written with a bound for each."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Protocol

from node.drives.boot import Answer, DriveProbe, ListedDrive
from node.drives.format import Format, State, encode_format
from node.errors import HoldfastError
from node.limits import BOOTSTRAP_TIMEOUT_S
from node.runtime.ports import Clock


class DriveAccess(Protocol):
    """Reads and writes format.json of any listed drive, each bounded by its deadline.

    Failures are HoldfastErrors, DriveFailed where the drive itself said no.
    """

    async def read(self, node: str, drive: int, *, deadline: float) -> bytes: ...

    async def write(self, node: str, drive: int, data: bytes, *, deadline: float) -> None: ...


class FormatFiles:
    """Nothing here raises for a drive that fails: the caller learns it for each drive."""

    def __init__(self, access: DriveAccess, clock: Clock) -> None:
        self._access = access
        self._clock = clock

    async def read(self, asked: Sequence[ListedDrive]) -> list[Answer]:
        deadline = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S

        async def one(place: ListedDrive) -> Answer:
            try:
                return await self._access.read(place.node, place.drive, deadline=deadline)
            except HoldfastError as error:
                return error

        return await asyncio.gather(*(one(place) for place in asked))

    async def write(self, plan: Format, targets: Sequence[DriveProbe], state: State) -> list[str]:
        """Writes to each drive its own format; -> for each why it could not be written, "" where it was."""
        deadline = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S

        async def one(target: DriveProbe) -> str:
            data = encode_format(plan.seen_from(target.node, target.drive, state))
            try:
                await self._access.write(target.node, target.drive, data, deadline=deadline)
            except HoldfastError as error:
                return f"{target.node}{target.path}: its format could not be written ({error})"
            return ""

        return await asyncio.gather(*(one(target) for target in targets))
