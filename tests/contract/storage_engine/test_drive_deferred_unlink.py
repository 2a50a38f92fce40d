"""Tests the deferred unlinking of a shard file after its last record is deleted."""

from __future__ import annotations

import asyncio
import os
import shutil
from pathlib import Path

import pytest

from node.base.limits import DRIVE_UNLINK_AFTER_S, MIB
from node.base.protocol import drive_ops
from node.runtime.drive_client import DriveProcessOptions
from node.storage_engine.shards.deferred_unlink import DeferredUnlinks
from node.storage_engine.shards.orphan_sweep import purge_quarantine
from tests.contract.drive_harness import (
    LONG_S,
    NO_RESERVE,
    DriveHarness,
    new_epoch,
    object_record,
    running_drive,
    tombstone,
    until,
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
    now = 200.0
    assert unlinks.pop_due(space_is_low=True) == [], "the first is not durable"
    first()
    assert unlinks.pop_due() == []
    now = 209.0
    third = unlinks.add([b"c"])
    third()
    now = 210.0
    assert unlinks.pop_due() == [b"a", b"b"]
    assert unlinks.pop_due() == []
    now = 219.0
    assert unlinks.pop_due() == [b"c"]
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


@pytest.mark.parametrize("renewal_s", [5, 25], ids=["this release", "older release"])
def test_low_space_shortens_the_delay_and_honours_pins(renewal_s: int) -> None:
    now = 0
    unlinks = DeferredUnlinks(lambda _: False, DRIVE_UNLINK_AFTER_S, lambda: now)
    unlinks.add([b"read", b"unread"])()
    unlinked_at = {}
    for now in range(200):
        if 10 <= now <= 110 and (now - 10) % renewal_s == 0:
            unlinks.mark_being_read([b"read"])
        unlinked_at |= dict.fromkeys(unlinks.pop_due(space_is_low=True), now)
    assert unlinked_at == {b"unread": 15, b"read": 140}


def test_files_deleted_on_a_full_drive_keep_the_short_delay_once_it_has_space() -> None:
    now = 0
    unlinks = DeferredUnlinks(lambda _: False, DRIVE_UNLINK_AFTER_S, lambda: now)
    deleted_at = {0: b"first", 5: b"second", 50: b"later"}
    unlinked_at: dict[bytes, int] = {}
    for now in range(200):
        if now in deleted_at:
            unlinks.add([deleted_at[now]])()
        unlinked_at |= dict.fromkeys(unlinks.pop_due(space_is_low=not unlinked_at), now)
    assert unlinked_at == {b"first": 15, b"second": 20, b"later": 110}


async def report_space(world: DriveHarness) -> tuple[int, int]:
    """Returns the (live, reclaimable) bytes in whole MiB, which hides the catalog's share."""
    report = await world.ask(drive_ops.HealthCheck())
    assert isinstance(report, drive_ops.DriveHealthReport)
    return report.live_bytes // MIB, report.reclaimable_bytes // MIB


async def test_deleted_file_is_unlinked_after_a_kill_and_never_quarantined(tmp_path: Path) -> None:
    path, kept, orphan = tmp_path / "disk", b"k" * 16, b"o" * 16
    first, second = new_epoch(), new_epoch(2)
    async with running_drive(path, settings=DriveProcessOptions(reserve=NO_RESERVE)) as world:
        for key, data_id in ((KEY, DATA), (KEY + b"2", kept)):
            await world.stage(data_id, bytes(MIB))
            await world.ask(drive_ops.Commit(key, object_record(first, data=(data_id,))))
            await world.ask(drive_ops.MarkCommitted(key, first))
        assert await report_space(world) == (2, 0)
        await world.ask(drive_ops.Commit(KEY, tombstone(second, first)))
        await world.ask(drive_ops.MarkCommitted(KEY, second))
        assert await report_space(world) == (1, 1)
        world.file(orphan).write_bytes(b"unknown")
        await world.crash()
        await until((path / "quarantine" / orphan.hex()).exists)  # the sweep has passed DATA
        assert await report_space(world) == (1, 1)
        assert await world.read(DATA, 7) == bytes(7), "a download may still need it"
        shutil.copytree(path, tmp_path / "killed")
    async with running_drive(tmp_path / "killed") as world:
        await world.wait_unlinked(DATA)
        assert os.listdir(world.path / "quarantine") == [orphan.hex()]
        assert world.file(kept).exists()
        async with asyncio.timeout(LONG_S):
            while (space := await report_space(world))[1]:
                pass
        assert space == (1, 0)


def test_quarantine_gives_way_oldest_first_while_space_is_low(tmp_path: Path) -> None:
    quarantine = tmp_path / "quarantine"
    quarantine.mkdir()
    for name, since_s in (("a", 30), ("b", 10), ("c", 20)):
        (quarantine / name).touch()
        os.utime(quarantine / name, (since_s, since_s))
    assert purge_quarantine(str(tmp_path), 0.0) == 0
    purge_quarantine(str(tmp_path), 0.0, needs_space=lambda: len(os.listdir(quarantine)) > 1)
    assert os.listdir(quarantine) == ["a"]
