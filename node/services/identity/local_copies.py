"""Stores a copy of the encrypted IAM directory on each local drive.

Reading the directory from the cluster needs a quorum, so a node that starts without one authenticates users from
these copies. They are encrypted with the cluster secret, and each is complete, so one responding drive is enough.
A drive gets the head of a log once it has all of that head's segments, and only then loses the obsolete ones.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from iam.errors import IamError
from node.base.errors import HoldfastError
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.runtime.interfaces import Clock
from node.services.identity.directory_log import segment_name
from node.services.identity.interfaces import LogSegments

IDENTITY_COPY_TIMEOUT_S = 3.0  # timeout for reading or writing one drive's copy
IDENTITY_COPY_CONCURRENCY = 8  # each transfer holds a whole copy in memory
SEGMENTS_PER_WRITE = 32  # so that filling a new drive does not delay the newest head on the others


class LocalDirectoryCopies:
    is_writable = True

    def __init__(self, dispatcher: DriveDispatcher, clock: Clock) -> None:
        self._dispatcher = dispatcher
        self._clock = clock
        self._stored: dict[bytes, bytes] = {}  # the copy that each drive holds, by drive id
        self._complete: dict[bytes, tuple[int, range]] = {}  # the segments that each drive holds
        self._failures: dict[bytes, int] = {}  # failed reads of segments, by drive id
        self._corrupt: set[tuple[bytes, str]] = set()  # drive id and segment
        self._permits = asyncio.Semaphore(IDENTITY_COPY_CONCURRENCY)

    async def read(self) -> tuple[bytes, ...]:
        """Returns each distinct copy once. Most drives hold the same one."""
        found: dict[bytes, bytes] = {}

        async def read_copy(drive: LocalDriveStatus) -> None:
            reply = await self._send_to_drive(drive, drive_ops.IdentityRead())
            if isinstance(reply, drive_ops.FileContents) and reply.data:
                self._stored[drive.drive_id] = found.setdefault(reply.data, reply.data)
            else:
                self._stored.pop(drive.drive_id, None)

        await asyncio.gather(*(read_copy(d) for d in self._dispatcher.local_drives() if d.drive_id))
        return tuple(found)

    async def read_segment[T](
        self, name: str, decode: Callable[[bytes], T], *, check_all: bool = False
    ) -> T | None:
        drives = [
            drive
            for drive in self._dispatcher.local_drives()
            if drive.drive_id in self._stored or (check_all and drive.state is DriveState.ONLINE)
        ]
        found = None
        for drive in sorted(drives, key=lambda each: self._failures.get(each.drive_id, 0)):
            if found is not None and not check_all:
                break
            reply = await self._send_to_drive(drive, drive_ops.IdentityLogRead(name))
            if isinstance(reply, drive_ops.FileContents):
                try:
                    found = decode(reply.data)
                    continue
                except IamError:  # also if the file is empty or missing
                    self._corrupt.add((drive.drive_id, name))
                    self._complete.pop(drive.drive_id, None)
            self._failures[drive.drive_id] = self._failures.get(drive.drive_id, 0) + 1
        return found

    async def write(self, version: int, data: bytes, segments: LogSegments | None = None) -> None:
        drives = [
            drive for drive in self._dispatcher.local_drives() if drive.state is DriveState.ONLINE
        ]
        obsolete: dict[bytes, set[str]] = {}
        if segments is not None:
            wanted = segments.origin, segments.numbers
            behind = [drive for drive in drives if self._complete.get(drive.drive_id) != wanted]
            obsolete = await self._copy_segments(behind, segments) if behind else {}
            drives = [drive for drive in drives if self._complete.get(drive.drive_id) == wanted]

        async def write_copy(drive: LocalDriveStatus) -> None:
            if self._stored.get(drive.drive_id) != data:
                if not await self._write_to_drive(drive, drive_ops.IdentityWrite(version, data)):
                    return
                self._stored[drive.drive_id] = data
            if names := obsolete.get(drive.drive_id):
                await self._write_to_drive(drive, drive_ops.IdentityLogDelete(tuple(sorted(names))))

        await asyncio.gather(*map(write_copy, drives))

    async def _copy_segments(
        self, drives: list[LocalDriveStatus], segments: LogSegments
    ) -> dict[bytes, set[str]]:
        """Copies missing segments to the drives, newest first. Returns each drive's obsolete segments."""
        numbers = {segment_name(segments.origin, number): number for number in segments.numbers}
        missing: dict[bytes, set[str]] = {}
        obsolete: dict[bytes, set[str]] = {}

        async def list_segments(drive: LocalDriveStatus) -> None:
            reply = await self._send_to_drive(drive, drive_ops.IdentityLogList())
            if isinstance(reply, drive_ops.FileNames):
                corrupt = {name for owner, name in self._corrupt if owner == drive.drive_id}
                missing[drive.drive_id] = numbers.keys() - ({*reply.names} - corrupt)
                obsolete[drive.drive_id] = {*reply.names} - numbers.keys()

        async def write_segment(drive: LocalDriveStatus, op: drive_ops.IdentityLogWrite) -> None:
            if await self._write_to_drive(drive, op):
                missing[drive.drive_id].remove(op.name)
                self._corrupt.discard((drive.drive_id, op.name))
            else:
                del missing[drive.drive_id]  # the next call tries this drive again

        await asyncio.gather(*map(list_segments, drives))
        names = sorted(set[str]().union(*missing.values()), key=numbers.__getitem__, reverse=True)
        for name in names[:SEGMENTS_PER_WRITE]:
            if not (targets := [d for d in drives if name in missing.get(d.drive_id, ())]):
                continue
            try:
                op = drive_ops.IdentityLogWrite(name, await segments.fetch(numbers[name]))
            except HoldfastError, IamError:
                break
            await asyncio.gather(*(write_segment(drive, op) for drive in targets))
        for drive_id, left in missing.items():
            # A check may have found more damage in the meantime.
            if not left and not any((drive_id, name) in self._corrupt for name in numbers):
                self._complete[drive_id] = segments.origin, segments.numbers
        return obsolete

    async def _write_to_drive(self, drive: LocalDriveStatus, op: drive_ops.DriveOp) -> bool:
        return isinstance(await self._send_to_drive(drive, op), drive_ops.Done)

    async def _send_to_drive(
        self, drive: LocalDriveStatus, op: drive_ops.DriveOp
    ) -> drive_ops.Reply | HoldfastError:
        try:
            async with self._permits:
                deadline = self._clock.monotonic() + IDENTITY_COPY_TIMEOUT_S
                return await self._dispatcher.request_decoded_reply(
                    drive.drive_id, op, deadline=deadline
                )
        except HoldfastError as error:
            return error
