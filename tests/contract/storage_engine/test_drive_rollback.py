"""Tests the rollback check: watermarks held by peers reveal a drive that lost acknowledged writes."""

from __future__ import annotations

import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault, Watermark
from node.storage_engine.salvage.procedure import salvage_drive
from tests.contract.drive_harness import (
    DRIVE,
    FORMAT,
    NO_DRIVE,
    DriveHarness,
    fault_code,
    new_epoch,
    object_record,
    running_drive,
)


async def write(world: DriveHarness, *keys: bytes) -> None:
    for key in keys:
        committed = await world.ask(drive_ops.Commit(key, object_record(new_epoch()), b"abc"))
        assert isinstance(committed, drive_ops.CommitVote) and committed.accepted


async def watermark(world: DriveHarness) -> Watermark:
    remembered = await world.ask(drive_ops.StoreWatermarks())
    assert isinstance(remembered, drive_ops.RollbackStatus)
    return remembered.mine


async def holds(world: DriveHarness, key: bytes) -> bool:
    state = await world.ask(drive_ops.Read(key))
    assert isinstance(state, drive_ops.KeyState), state
    return bool(state.entries)


@contextlib.contextmanager
def put_back_afterwards(drive: Path) -> Iterator[None]:
    """Snapshots the drive and restores the snapshot on exit."""
    copy = drive.with_name("copy")
    shutil.copytree(drive, copy)
    yield
    shutil.rmtree(drive)
    shutil.copytree(copy, drive)


async def test_intact_drive_serves_after_the_rollback_check(
    tmp_path: Path,
) -> None:
    async with running_drive(tmp_path) as world:
        await write(world, b"b\0one", b"b\0two")
        mark = await watermark(world)
        assert mark.number > 0
    for again in range(3):
        async with running_drive(tmp_path, formatted=False) as world:
            assert fault_code(await world.ask(drive_ops.Read(b"b\0one"))) == DriveFault.REBUILDING
            usage = await world.ask(drive_ops.HealthCheck())
            assert isinstance(usage, drive_ops.DriveHealthReport) and not usage.rollback_checked
            assert isinstance(await world.pass_rollback_check(mark), drive_ops.RollbackStatus)
            assert await holds(world, b"b\0two")
            await write(world, b"b\0again%d" % again)
            assert (await watermark(world)).number > mark.number


async def test_rolled_back_drive_never_serves(tmp_path: Path) -> None:
    live = tmp_path / "live"
    async with running_drive(live) as world:
        await write(world, b"b\0old")
    with put_back_afterwards(live):
        async with running_drive(live) as world:
            await write(world, b"b\0new")
            mark = await watermark(world)
    async with running_drive(live, formatted=False) as world:
        assert fault_code(await world.pass_rollback_check(mark)) == DriveFault.ROLLED_BACK
        assert fault_code(await world.ask(drive_ops.Read(b"b\0old"))) == DriveFault.ROLLED_BACK
    async with running_drive(live, formatted=False) as world:  # also after a restart
        assert (
            fault_code(await world.ask(drive_ops.StoreWatermarks(pass_rollback_check=True)))
            == DriveFault.ROLLED_BACK
        )
        assert await world.ask(drive_ops.RetireContents(), NO_DRIVE) == drive_ops.Done()


async def test_operator_can_accept_a_rolled_back_drive(tmp_path: Path) -> None:
    """This is the last resort. The drive adopts its peers' watermarks, and keeps them across restarts."""
    live = tmp_path / "live"
    async with running_drive(live) as world:
        await write(world, b"b\0old")
    with put_back_afterwards(live):
        async with running_drive(live) as world:
            await write(world, b"b\0new")
            mark = await watermark(world)
            assert (
                fault_code(await world.ask(drive_ops.AcceptRollback((mark,)), NO_DRIVE))
                == DriveFault.BAD_REQUEST
            )
    async with running_drive(live, formatted=False) as world:
        assert fault_code(await world.pass_rollback_check(mark)) == DriveFault.ROLLED_BACK
        assert await world.ask(drive_ops.AcceptRollback((mark,)), NO_DRIVE) == drive_ops.Done()
        assert isinstance(await world.pass_rollback_check(mark), drive_ops.RollbackStatus)
        assert await holds(world, b"b\0old") and not await holds(world, b"b\0new")
        await write(world, b"b\0more")
        later = await watermark(world)
    async with running_drive(live, formatted=False) as world:
        assert isinstance(await world.pass_rollback_check(mark, later), drive_ops.RollbackStatus)
        assert await holds(world, b"b\0more")


async def test_late_watermark_still_reveals_a_rollback(tmp_path: Path) -> None:
    """The rolled-back drive passed the check with the peers that were online, and has since passed its old
    watermark.
    """
    live = tmp_path / "live"
    async with running_drive(live) as world:
        await write(world, b"b\0old")
    with put_back_afterwards(live):
        async with running_drive(live) as world:
            await write(world, b"b\0new")
            before = await watermark(world)
    async with running_drive(live) as world:
        await write(world, *(b"b\0%d" % number for number in range(30)))
        after = await watermark(world)
        assert after.number > before.number
        assert isinstance(await world.pass_rollback_check(after), drive_ops.RollbackStatus), (
            "its current watermark reveals nothing"
        )
        assert fault_code(await world.pass_rollback_check(before)) == DriveFault.ROLLED_BACK


async def test_a_flipped_bit_in_the_log_is_noticed(tmp_path: Path) -> None:
    cut, whole = tmp_path / "cut", tmp_path / "whole"
    async with running_drive(tmp_path / "live") as world:
        await write(world, *(b"b\0%d" % number for number in range(50)))
        mark = await watermark(world)
        for image in (cut, whole):  # the state after a power-off
            shutil.copytree(tmp_path / "live", image)
    log = max((cut / "catalog").glob("*.log"), key=lambda file: file.stat().st_size)
    damaged = bytearray(log.read_bytes())
    damaged[len(damaged) // 2] ^= 1
    log.write_bytes(damaged)
    async with running_drive(whole, formatted=False) as world:
        assert isinstance(await world.pass_rollback_check(mark), drive_ops.RollbackStatus)
        assert await holds(world, b"b\x0049")
    async with running_drive(cut, formatted=False) as world:
        assert fault_code(await world.pass_rollback_check(mark)) == DriveFault.ROLLED_BACK


async def test_watermarks_of_other_drives_are_persisted(tmp_path: Path) -> None:
    other = Watermark(bytes(16), 7, 100)
    async with running_drive(tmp_path) as world:
        await world.ask(drive_ops.StoreWatermarks((other,)))
        await world.ask(drive_ops.StoreWatermarks((Watermark(bytes(16), 7, 90),)))
        await write(world, b"b\0key")
    async with running_drive(tmp_path, formatted=False) as world:
        reply = await world.ask(drive_ops.StoreWatermarks(include_others=True))
        assert isinstance(reply, drive_ops.RollbackStatus)
        assert reply.others == (other,)
        assert reply.mine.drive == DRIVE


async def test_replacement_does_not_inherit_the_old_drives_watermark(tmp_path: Path) -> None:
    """If the disks are swapped between two health checks, one process serves both."""
    other = bytes(reversed(DRIVE))
    async with running_drive(tmp_path) as world:
        await write(world, *(b"b\0key%d" % number for number in range(30)))
        for child in list(tmp_path.iterdir()):  # noqa: ASYNC240
            shutil.rmtree(child) if child.is_dir() else child.unlink()
        fresh = FORMAT.replace(DRIVE.hex().encode(), other.hex().encode())
        assert await world.ask(drive_ops.FormatWrite(fresh), NO_DRIVE) == drive_ops.Done()
        mark = (await world.ask(drive_ops.StoreWatermarks(), other)).mine
    async with running_drive(tmp_path, formatted=False) as world:
        checked = await world.ask(drive_ops.StoreWatermarks((mark,)), other)
        assert isinstance(checked, drive_ops.RollbackStatus), checked


async def test_a_salvaged_drive_without_parity_adopts_watermarks_once(tmp_path: Path) -> None:
    pools = [{"parity": 0, "sets": [["a" * 32, DRIVE.hex()]]}]
    data = json.dumps({**json.loads(FORMAT), "pools": pools}).encode()
    async with running_drive(tmp_path, formatted=False) as world:
        assert await world.ask(drive_ops.FormatWrite(data), NO_DRIVE) == drive_ops.Done()
        await world.pass_rollback_check()
        await write(world, *(b"b\0%d" % n for n in range(20)))
        mark = await watermark(world)
    shutil.rmtree(tmp_path / "catalog")
    assert salvage_drive(tmp_path, lambda *_: None)[0].is_exact
    unknown = Watermark(DRIVE, 77, 5)  # as after restoring a snapshot
    for is_last in (False, True):
        async with running_drive(tmp_path, formatted=False) as world:
            assert isinstance(
                await world.pass_rollback_check(mark, unknown), drive_ops.RollbackStatus
            )
            assert await holds(world, b"b\x0019")
            if is_last:
                assert fault_code(await world.pass_rollback_check(Watermark(DRIVE, 78, 5)))
