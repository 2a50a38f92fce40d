"""Tests scrub operations on a real drive: chunked verification, saved progress and quarantine."""

from __future__ import annotations

from pathlib import Path

from node.base.limits import KIB
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import DriveFault
from tests.contract.drive_harness import (
    DriveHarness,
    fault_code,
    new_epoch,
    object_record,
    running_drive,
)
from tests.contract.storage_engine.shard_files import DATA, KEY, quarantined, shard_file


async def scan(world: DriveHarness, block: int, size: int) -> drive_ops.Reply:
    return await world.ask(drive_ops.ShardScan(DATA, size, block, 16 * KIB))


async def test_file_is_verified_in_chunks_and_quarantined_when_repaired(tmp_path: Path) -> None:
    content = shard_file()
    async with running_drive(tmp_path) as world:
        await world.stage(DATA, content)
        epoch = new_epoch(1)
        record = object_record(epoch, ep.ZERO, data=(DATA,))
        await world.ask(drive_ops.Commit(KEY, record))
        blocks, block = [], 0
        while True:
            answer = await scan(world, block, len(content))
            assert isinstance(answer, drive_ops.ShardScanProgress), answer
            blocks.append(block)
            block = answer.next_block
            if not block:
                break
        assert blocks == [0, 2, 4]
        page = await world.ask(drive_ops.Scrub(b"", 1, 1))
        assert isinstance(page, drive_ops.ScrubPage) and not page.faults
        assert page.files == ((KEY, epoch, DATA, len(content)),) and page.next_after == b""
        corrupt = bytearray(content)
        corrupt[-1] ^= 1
        world.file(DATA).write_bytes(bytes(corrupt))
        assert isinstance(await scan(world, 0, len(content)), drive_ops.ShardScanProgress), (
            "not there yet"
        )
        assert fault_code(await scan(world, 4, len(content))) == DriveFault.CORRUPT
        assert fault_code(await scan(world, 0, len(content) + 1)) == DriveFault.CORRUPT
        await world.stage(DATA, content)
        assert world.file(DATA).read_bytes() == content
        assert quarantined(tmp_path) == [bytes(corrupt)], "the corrupt file is kept"
        world.file(DATA).unlink()
        assert fault_code(await scan(world, 0, len(content))) == DriveFault.NOT_FOUND


async def test_progress_outlives_a_restart(tmp_path: Path) -> None:
    state = drive_ops.ScrubState(b"bucket\0k", 5.0, 3.0, 7, 8, 1)
    async with running_drive(tmp_path) as world:
        assert await world.ask(drive_ops.SaveScrubState(state)) == drive_ops.Done()
        usage = await world.ask(drive_ops.HealthCheck())
        assert isinstance(usage, drive_ops.DriveHealthReport) and usage.scrub == state
    async with running_drive(tmp_path) as world:
        usage = await world.ask(drive_ops.HealthCheck())
        assert isinstance(usage, drive_ops.DriveHealthReport) and usage.scrub == state
