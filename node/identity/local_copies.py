"""Stores a copy of the encrypted IAM directory on each local drive.

Reading the directory from the cluster needs a quorum, so a node that starts without one authenticates users from
these copies. They are encrypted with the cluster secret, and each is complete, so one responding drive is enough.
"""

from __future__ import annotations

import asyncio

from node.drives.dispatcher import DriveDispatcher
from node.drives.monitored_drive import DriveState, LocalDriveStatus
from node.errors import HoldfastError
from node.protocol import drive_ops
from node.runtime.interfaces import Clock

IDENTITY_COPY_TIMEOUT_S = 3.0  # timeout for reading or writing one drive's copy
IDENTITY_COPY_CONCURRENCY = 8  # each transfer holds a whole copy in memory


class LocalDirectoryCopies:
    def __init__(self, gate: DriveDispatcher, clock: Clock) -> None:
        self._gate = gate
        self._clock = clock
        self._stored: dict[bytes, bytes] = {}  # the copy that each drive holds, by drive id
        self._permits = asyncio.Semaphore(IDENTITY_COPY_CONCURRENCY)

    async def read(self) -> tuple[bytes, ...]:
        """Returns each distinct copy once. Most drives hold the same one."""
        found: dict[bytes, bytes] = {}

        async def read_copy(drive: LocalDriveStatus) -> None:
            reply = await self._send_to_drive(drive, drive_ops.IdentityRead())
            if isinstance(reply, drive_ops.FileContents) and reply.data:
                self._stored[drive.drive_id] = found.setdefault(reply.data, reply.data)

        await asyncio.gather(*(read_copy(d) for d in self._gate.local_drives() if d.drive_id))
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
        try:
            async with self._permits:
                deadline = self._clock.monotonic() + IDENTITY_COPY_TIMEOUT_S
                return await self._gate.request_decoded_reply(drive.drive_id, op, deadline=deadline)
        except HoldfastError as error:
            return error
