"""Tests the deferred unlinking of a shard file after its last record is deleted."""

from __future__ import annotations

import asyncio
from pathlib import Path

from node.protocol import drive_ops
from node.runtime.drive_client import DriveProcessOptions
from node.storage_engine.shards.deferred_unlink import DeferredUnlinks
from tests.contract.drive_harness import (
    NO_RESERVE,
    DriveHarness,
    new_epoch,
    object_record,
    running_drive,
    tombstone,
)

KEY = b"bucket\0k"
DATA = bytes(range(16))


async def write_and_delete(world: DriveHarness) -> bytes:
    """Writes and deletes an object, and returns the tombstone's epoch."""
    await world.stage(DATA, b"content")
    first, second = new_epoch(), new_epoch(2)
    await world.ask(drive_ops.Commit(KEY, object_record(first, data=(DATA,))))
    await world.ask(drive_ops.MarkCommitted(KEY, first))
    await world.ask(drive_ops.Commit(KEY, tombstone(second, first)))
    await world.ask(drive_ops.MarkCommitted(KEY, second))
    return second


async def test_deleted_file_stays_readable_until_clean_shutdown(tmp_path: Path) -> None:
    settings = DriveProcessOptions(reserve=NO_RESERVE)
    async with running_drive(tmp_path / "disk", settings=settings) as world:
        await write_and_delete(world)
        assert await world.read(DATA, 7) == b"content"
        await world.wait_exited()  # before the lazy flush and the unlink delay
        assert not world.file(DATA).exists()


async def test_shard_keep_is_accepted(tmp_path: Path) -> None:
    async with running_drive(tmp_path / "disk") as world:
        assert await world.ask(drive_ops.ShardPin((DATA, bytes(16)))) == drive_ops.Done()


async def test_file_that_is_referenced_again_is_kept(tmp_path: Path) -> None:
    """This happens when repair restores a version whose part records were just deleted."""
    async with running_drive(tmp_path / "disk") as world:
        deleted = await write_and_delete(world)
        third = new_epoch(3)
        await world.stage(DATA, b"content")
        await world.ask(drive_ops.Commit(KEY, object_record(third, deleted, data=(DATA,))))
        for _ in range(30):  # outlasts the lazy flush that drops the old reference
            await world.ask(drive_ops.HealthCheck())
            await asyncio.sleep(0.05)
        assert await world.read(DATA, 7) == b"content"


def test_files_are_unlinked_in_order_once_durable_and_old_enough() -> None:
    now, owned = 100.0, {b"owned"}
    unlinks = DeferredUnlinks(owned.__contains__, 10.0, lambda: now)
    first, second = unlinks.add([b"a", b"owned"]), unlinks.add([b"b"])
    second()
    assert unlinks.pop_due(all_of_them=True) == [], "the first is not durable"
    first()
    assert unlinks.pop_due() == []
    now = 109.0
    third = unlinks.add([b"c"])
    third()
    now = 110.0
    assert unlinks.pop_due() == [b"a", b"b"]
    assert unlinks.pop_due() == []
    assert unlinks.pop_due(all_of_them=True) == [b"c"]
    unlinks.add([b"d", b"owned"])
    assert unlinks.pop_all() == [b"d"]
    assert unlinks.pop_all() == []


def test_unlink_is_postponed_while_a_file_is_read() -> None:
    now = 100.0
    unlinks = DeferredUnlinks(lambda _: False, 10.0, lambda: now)
    unlinks.add([b"read", b"unread"])()
    now = 109.0
    unlinks.mark_being_read([b"read"])
    now = 118.0
    unlinks.mark_being_read([b"read", b"of another drive"])
    assert unlinks.pop_due() == [b"unread"]
    now = 127.0
    assert unlinks.pop_due() == []
    now = 128.0
    assert unlinks.pop_due() == [b"read"], "no reader renewed it"
    unlinks.add([b"wanted for its room"])()
    unlinks.mark_being_read([b"wanted for its room"])
    assert unlinks.pop_due(all_of_them=True) == [b"wanted for its room"]
