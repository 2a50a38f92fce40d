"""Stores a copy of the encrypted IAM directory on each local drive.

Reading the directory from the cluster needs a quorum, so a node that starts without one authenticates users from
these copies. They are encrypted with the cluster secret, and each is complete, so one responding drive is enough.
"""

from __future__ import annotations

import asyncio

from node.drives.dispatcher import DriveDispatcher, DriveState, LocalDriveStatus
from node.errors import HoldfastError
from node.protocol import drive_ops
from node.runtime.interfaces import Clock

IDENTITY_COPY_TIMEOUT_S = 3.0  # timeout for reading or writing one drive's copy


class LocalDirectoryCopies:
    def __init__(self, gate: DriveDispatcher, clock: Clock) -> None:
        self._gate = gate
        self._clock = clock
        self._stored: dict[bytes, bytes] = {}  # the copy that each drive holds, by drive id

    async def read(self) -> tuple[bytes, ...]:
        drives = [drive for drive in self._gate.local_drives() if drive.drive_id]
        replies = await asyncio.gather(
            *(self._send_to_drive(d, drive_ops.IdentityRead()) for d in drives)
        )
        found = []
        for drive, reply in zip(drives, replies, strict=True):
            if isinstance(reply, drive_ops.FileContents) and reply.data:
                self._stored[drive.drive_id] = reply.data
                found.append(reply.data)
        return tuple(found)

    async def write(self, version: int, data: bytes) -> None:
        drives = [
            drive
            for drive in self._gate.local_drives()
            if drive.state is DriveState.ONLINE and self._stored.get(drive.drive_id) != data
        ]
        replies = await asyncio.gather(
            *(
                self._send_to_drive(drive, drive_ops.IdentityWrite(version, data))
                for drive in drives
            )
        )
        for drive, reply in zip(drives, replies, strict=True):
            if isinstance(reply, drive_ops.Done):
                self._stored[drive.drive_id] = data

    async def _send_to_drive(
        self, drive: LocalDriveStatus, op: drive_ops.DriveOp
    ) -> drive_ops.Reply | HoldfastError:
        deadline = self._clock.monotonic() + IDENTITY_COPY_TIMEOUT_S
        try:
            return await self._gate.request_decoded_reply(drive.drive_id, op, deadline=deadline)
        except HoldfastError as error:
            return error
