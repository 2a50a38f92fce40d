"""A drive that comes back knowing less than it had acknowledged is noticed by what others remember of it."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

from node.protocol import drive_ops
from node.protocol.drive_ops import DriveFault, Watermark
from tests.contract.drive_world import (
    DRIVE,
    NO_DRIVE,
    World,
    drive_world,
    new_epoch,
    object_record,
)


async def write(world: World, *keys: bytes) -> None:
    for key in keys:
        committed = await world.ask(drive_ops.Commit(key, object_record(new_epoch()), b"abc"))
        assert isinstance(committed, drive_ops.Committed) and committed.accepted


async def watermark(world: World) -> Watermark:
    remembered = await world.ask(drive_ops.Remember())
    assert isinstance(remembered, drive_ops.Remembered)
    return remembered.mine


async def holds(world: World, key: bytes) -> bool:
    state = await world.ask(drive_ops.Read(key))
    assert isinstance(state, drive_ops.State), state
    return bool(state.entries)


def fault(reply: drive_ops.Reply) -> str:
    assert isinstance(reply, drive_ops.Failed), reply
    return reply.fault


@contextlib.contextmanager
def put_back_afterwards(drive: Path) -> Iterator[None]:
    """What the drive holds is copied, and takes the place of what is written meanwhile."""
    copy = drive.with_name("copy")
    shutil.copytree(drive, copy)
    yield
    shutil.rmtree(drive)
    shutil.copytree(copy, drive)


async def test_a_drive_that_lost_nothing_serves_again_when_the_others_were_heard(
    tmp_path: Path,
) -> None:
    async with drive_world(tmp_path) as world:
        await write(world, b"b\0one", b"b\0two")
        mark = await watermark(world)
        assert mark.number > 0
    for again in range(3):
        async with drive_world(tmp_path, formatted=False) as world:
            assert fault(await world.ask(drive_ops.Read(b"b\0one"))) == DriveFault.REBUILDING
            usage = await world.ask(drive_ops.Check())
            assert isinstance(usage, drive_ops.Usage) and not usage.rollback_checked
            assert isinstance(await world.pass_rollback_check(mark), drive_ops.Remembered)
            assert await holds(world, b"b\0two")
            await write(world, b"b\0again%d" % again)
            assert (await watermark(world)).number > mark.number


async def test_an_older_copy_of_a_drive_never_answers(tmp_path: Path) -> None:
    live = tmp_path / "live"
    async with drive_world(live) as world:
        await write(world, b"b\0old")
    with put_back_afterwards(live):
        async with drive_world(live) as world:
            await write(world, b"b\0new")
            mark = await watermark(world)
    async with drive_world(live, formatted=False) as world:
        assert fault(await world.pass_rollback_check(mark)) == DriveFault.ROLLED_BACK
        assert fault(await world.ask(drive_ops.Read(b"b\0old"))) == DriveFault.ROLLED_BACK
    async with drive_world(live, formatted=False) as world:  # nor after the next start
        assert (
            fault(await world.ask(drive_ops.Remember(pass_rollback_check=True)))
            == DriveFault.ROLLED_BACK
        )
        assert await world.ask(drive_ops.Retire(), NO_DRIVE) == drive_ops.Done()


async def test_an_older_copy_may_be_taken_as_it_is(tmp_path: Path) -> None:
    """Where nothing better is left: what the others remember counts as known, now and after the next start."""
    live = tmp_path / "live"
    async with drive_world(live) as world:
        await write(world, b"b\0old")
    with put_back_afterwards(live):
        async with drive_world(live) as world:
            await write(world, b"b\0new")
            mark = await watermark(world)
            assert (
                fault(await world.ask(drive_ops.Believe((mark,)), NO_DRIVE))
                == DriveFault.BAD_REQUEST
            )
    async with drive_world(live, formatted=False) as world:
        assert fault(await world.pass_rollback_check(mark)) == DriveFault.ROLLED_BACK
        assert await world.ask(drive_ops.Believe((mark,)), NO_DRIVE) == drive_ops.Done()
        assert isinstance(await world.pass_rollback_check(mark), drive_ops.Remembered)
        assert await holds(world, b"b\0old") and not await holds(world, b"b\0new")
        await write(world, b"b\0more")
        later = await watermark(world)
    async with drive_world(live, formatted=False) as world:
        assert isinstance(await world.pass_rollback_check(mark, later), drive_ops.Remembered)
        assert await holds(world, b"b\0more")


async def test_who_remembers_more_may_speak_later(tmp_path: Path) -> None:
    """The older copy was vouched for by those who were there, and has acknowledged more than it ever had."""
    live = tmp_path / "live"
    async with drive_world(live) as world:
        await write(world, b"b\0old")
    with put_back_afterwards(live):
        async with drive_world(live) as world:
            await write(world, b"b\0new")
            before = await watermark(world)
    async with drive_world(live) as world:
        await write(world, *(b"b\0%d" % number for number in range(30)))
        after = await watermark(world)
        assert after.number > before.number
        assert isinstance(await world.pass_rollback_check(after), drive_ops.Remembered), (
            "its own echo says nothing"
        )
        assert fault(await world.pass_rollback_check(before)) == DriveFault.ROLLED_BACK


async def test_a_flipped_bit_in_the_log_is_noticed(tmp_path: Path) -> None:
    cut, whole = tmp_path / "cut", tmp_path / "whole"
    async with drive_world(tmp_path / "live") as world:
        await write(world, *(b"b\0%d" % number for number in range(50)))
        mark = await watermark(world)
        for image in (cut, whole):  # what a power-off leaves
            shutil.copytree(tmp_path / "live", image)
    log = max((cut / "catalog").glob("*.log"), key=lambda file: file.stat().st_size)
    damaged = bytearray(log.read_bytes())
    damaged[len(damaged) // 2] ^= 1
    log.write_bytes(damaged)
    async with drive_world(whole, formatted=False) as world:
        assert isinstance(await world.pass_rollback_check(mark), drive_ops.Remembered)
        assert await holds(world, b"b\x0049")
    async with drive_world(cut, formatted=False) as world:
        assert fault(await world.pass_rollback_check(mark)) == DriveFault.ROLLED_BACK


async def test_it_keeps_what_it_is_told_of_others(tmp_path: Path) -> None:
    other = Watermark(bytes(16), 7, 100)
    async with drive_world(tmp_path) as world:
        await world.ask(drive_ops.Remember((other,)))
        await world.ask(drive_ops.Remember((Watermark(bytes(16), 7, 90),)))
        await write(world, b"b\0key")
    async with drive_world(tmp_path, formatted=False) as world:
        reply = await world.ask(drive_ops.Remember(include_others=True))
        assert isinstance(reply, drive_ops.Remembered)
        assert reply.others == (other,)
        assert reply.mine.drive == DRIVE
