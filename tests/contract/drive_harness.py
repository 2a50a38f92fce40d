"""Test harness that runs a real drive process in a directory and sends it drive operations."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from node.base.config.drive_reserve import DriveReserve
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.runtime.drive_client import DriveProcess, DriveProcessOptions
from node.runtime.system.arena import Arena
from tests.fakes.waiting import until

NO_DRIVE = bytes(16)
DRIVE = bytes(range(1, 17))
FORMAT = json.dumps({"drive_id": DRIVE.hex()}).encode()
NO_RESERVE = DriveReserve(fraction=0.0, size_bytes=0)
SETTINGS = DriveProcessOptions(reserve=NO_RESERVE, unlink_after_s=0.0)
LONG_S = 30.0  # only guards against hangs

_attempts = ep.AttemptIdGenerator("test", 1)


def new_epoch(number: int = 1) -> bytes:
    return ep.make_epoch(number, _attempts.next_id())


def object_record(
    of: bytes,
    base: bytes = ep.ZERO,
    *,
    data: tuple[bytes, ...] = (),
    generation: int = 0,
    size: int = 3,
) -> bytes:
    """Returns a record that references the shard files in `data`, or an inline record if there are none."""
    parts = tuple(rec.Part(i + 1, size, data_id, 1 << 20) for i, data_id in enumerate(data))
    return rec.encode(
        rec.Record(
            epoch=of,
            base=base,
            kind=rec.RecordKind.OBJECT,
            mtime_ns=1,
            bucket_generation=generation,
            size=size,
            inline=not data,
            parts=parts or (rec.Part(1, size, b"", 1 << 20),),
        )
    )


def tombstone(of: bytes, base: bytes) -> bytes:
    return rec.encode(rec.new_tombstone(of, base, 1, 0))


class DriveHarness:
    def __init__(self, path: Path, settings: DriveProcessOptions) -> None:
        self.path = path
        self.arena = Arena(1 << 20)
        self.drive = DriveProcess(str(path), self.arena, settings)

    async def ask(self, op: drive_ops.DriveOp, drive_id: bytes = DRIVE) -> drive_ops.Reply:
        reply = self.drive.submit(drive_id + drive_ops.encode(op))
        return drive_ops.decode_reply(await asyncio.wait_for(reply, LONG_S))

    async def call_group(self, *wanted: drive_ops.DriveOp) -> list[drive_ops.Reply]:
        return list(await asyncio.gather(*(self.ask(op) for op in wanted)))

    async def format(self) -> None:
        assert await self.ask(drive_ops.FormatWrite(FORMAT), NO_DRIVE) == drive_ops.Done()
        await self.pass_rollback_check()

    async def pass_rollback_check(self, *watermarks: drive_ops.Watermark) -> drive_ops.Reply:
        """Completes the rollback check as a node does, given the watermarks that its peers hold for this drive."""
        return await self.ask(drive_ops.StoreWatermarks(watermarks, pass_rollback_check=True))

    async def stage(self, data_id: bytes, content: bytes) -> list[drive_ops.Reply]:
        slab = await self.arena.alloc(len(content), deadline=asyncio.get_running_loop().time() + 9)
        slab.view[:] = content
        slab.pin()
        replies = await self.call_group(
            drive_ops.StageOpen(data_id, b""),
            drive_ops.StageWrite(data_id, 0, slab.offset, len(content)),
            drive_ops.StageSync(data_id, len(content)),
        )
        slab.unpin()
        slab.release()
        return replies

    async def read(self, data_id: bytes, length: int, offset: int = 0) -> bytes | drive_ops.Reply:
        slab = await self.arena.alloc(length, deadline=asyncio.get_running_loop().time() + 9)
        reply = await self.ask(drive_ops.ShardRead(data_id, offset, length, slab.offset))
        content = bytes(slab.view)
        slab.release()
        return content[: reply.count] if isinstance(reply, drive_ops.ByteCount) else reply

    def file(self, data_id: bytes) -> Path:
        return self.path / "shards" / data_id.hex()[:2] / data_id.hex()

    async def wait_unlinked(self, data_id: bytes) -> None:
        """Waits until the file is unlinked, which a drive does during an operation after the next flush."""
        async with asyncio.timeout(LONG_S):
            while self.file(data_id).exists():
                await self.ask(drive_ops.HealthCheck())
                await asyncio.sleep(0.01)

    async def crash(self) -> None:
        """Kills the process with SIGKILL and waits until its replacement runs."""
        starts = self.drive.starts
        self.drive.restart()
        await until(lambda: self.drive.starts > starts and self.drive.is_running)

    async def wait_exited(self) -> None:
        pid = self.drive.pid
        self.drive.stop()
        await until(lambda: pid is None or not _alive(pid))


def _alive(pid: int) -> bool:
    try:
        with open(f"/proc/{pid}/stat") as file:
            return file.read().rsplit(")", 1)[1].split()[0] != "Z"
    except FileNotFoundError:
        return False


@asynccontextmanager
async def running_drive(
    path: Path, *, formatted: bool = True, settings: DriveProcessOptions | None = None
) -> AsyncIterator[DriveHarness]:
    os.makedirs(path, exist_ok=True)
    world = DriveHarness(path, settings or SETTINGS)
    world.drive.start()
    try:
        if formatted:
            await world.format()
        yield world
    finally:
        await world.wait_exited()
        world.arena.close()


def fault_code(reply: drive_ops.Reply | bytes) -> str:
    assert isinstance(reply, drive_ops.Failed), reply
    return reply.fault
