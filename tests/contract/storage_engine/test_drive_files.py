"""Tests shard files on a real drive: staging, reference counting, repair and cleanup after a crash."""

from __future__ import annotations

import asyncio
import mmap
import os
import queue
import shutil
from pathlib import Path

import pytest

from erasure import frame
from erasure.stripe import StripeLayout
from node.base.limits import DRIVE_WRITE_BEHIND_BYTES, MIB
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.register import RepairOutcome
from node.storage_engine import folder_files
from node.storage_engine.shards import files
from node.storage_engine.shards.writeback import start_writeback
from tests.contract.drive_harness import (
    NO_RESERVE,
    DriveHarness,
    fault_code,
    new_epoch,
    object_record,
    running_drive,
    tombstone,
)
from tests.fakes.waiting import until

KEY, OTHER = b"bucket\0key", b"bucket\0other"
STAGED = [drive_ops.Done()] * 3


async def commit(
    world: DriveHarness, key: bytes, base: bytes, data: tuple[bytes, ...], number: int
) -> bytes:
    epoch = new_epoch(number)
    reply = await world.ask(drive_ops.Commit(key, object_record(epoch, base, data=data)))
    assert reply == drive_ops.CommitVote(True, epoch)
    return epoch


async def test_file_is_staged_committed_read_and_deleted_with_its_record(tmp_path: Path) -> None:
    first, second = b"1" * 16, b"2" * 16
    async with running_drive(tmp_path) as world:
        assert await world.stage(first, b"first content") == STAGED
        assert await world.read(first, 5, 6) == b"conte"
        assert await world.read(first, 100, 6) == b"content", "short at the end of the file"
        assert await world.ask(drive_ops.ShardCheck(first, 13)) == drive_ops.ByteCount(13)
        assert fault_code(await world.ask(drive_ops.ShardCheck(first, 14))) == DriveFault.CORRUPT
        assert fault_code(await world.read(second, 1)) == DriveFault.NOT_FOUND
        old = await commit(world, KEY, ep.ZERO, (first,), 1)
        await world.stage(second, b"second")
        new = await commit(world, KEY, old, (second,), 2)
        assert world.file(first).exists(), "in doubt: the older version is kept"
        page = await world.ask(drive_ops.ListEntries())
        assert isinstance(page, drive_ops.CatalogPage)
        assert page.entries[0].data == ((second, 6),) and not page.entries[0].alone
        await world.ask(drive_ops.MarkCommitted(KEY, new))
        await world.wait_unlinked(first)
        assert await world.read(second, 6) == b"second"
        await world.ask(drive_ops.Discard(KEY, new))  # refused: the write is committed
        assert await world.read(second, 6) == b"second"


async def test_file_is_kept_while_any_record_references_it(tmp_path: Path) -> None:
    part, more = b"1" * 16, b"2" * 16
    async with running_drive(tmp_path) as world:
        await world.stage(part, b"part one")
        await world.stage(more, b"part two")
        in_part = await commit(world, OTHER, ep.ZERO, (part,), 1)
        await world.ask(drive_ops.MarkCommitted(OTHER, in_part))
        # Completing the upload references the part's file and another that is only staged.
        whole = await commit(world, KEY, ep.ZERO, (part, more), 1)
        await world.ask(drive_ops.MarkCommitted(KEY, whole))
        # A tag change writes a new record for the same data. Then the part's own record is deleted.
        tagged = await commit(world, KEY, whole, (part, more), 2)
        await world.ask(drive_ops.Discard(KEY, tagged))
        removed = new_epoch(2)
        await world.ask(drive_ops.Commit(OTHER, tombstone(removed, in_part)))
        await world.ask(drive_ops.MarkCommitted(OTHER, removed))
        assert await world.ask(drive_ops.StageDrop(part)) == drive_ops.Done()
        await world.crash()
        await world.ask(drive_ops.HealthCheck())
        assert await world.read(part, 8) == b"part one"
        assert await world.read(more, 8) == b"part two"
        deleted = new_epoch(3)
        state = await world.ask(drive_ops.Read(KEY))
        assert isinstance(state, drive_ops.KeyState)
        await world.ask(drive_ops.Commit(KEY, tombstone(deleted, state.highest)))
        await world.ask(drive_ops.MarkCommitted(KEY, deleted))
        await world.wait_unlinked(part)
        await world.wait_unlinked(more)


async def test_staged_files_survive_a_kill_once_synced_and_can_be_dropped(tmp_path: Path) -> None:
    synced, dropped, unsynced = b"1" * 16, b"2" * 16, b"3" * 16
    async with running_drive(tmp_path) as world:
        assert await world.stage(synced, b"whole") == STAGED
        await world.stage(dropped, b"not wanted")
        await world.call_group(drive_ops.StageOpen(unsynced, b"header"))
        await world.crash()
        assert fault_code(await world.ask(drive_ops.StageSync(unsynced, 6))) == DriveFault.NOT_FOUND
        await commit(world, KEY, ep.ZERO, (synced,), 1)
        await world.ask(drive_ops.StageDrop(dropped))
        await world.wait_unlinked(dropped)
        missing = object_record(new_epoch(2), data=(dropped,))
        assert fault_code(await world.ask(drive_ops.Commit(OTHER, missing))) == DriveFault.NOT_FOUND
        await until(lambda: (tmp_path / "quarantine" / unsynced.hex()).exists())
        assert not world.file(unsynced).exists()
        assert await world.read(synced, 5) == b"whole"


async def test_unsynced_file_is_reported_missing(tmp_path: Path) -> None:
    """An upload aborted between write and sync leaves a file that looks complete. Repair must not trust it."""
    data, check = b"4" * 16, drive_ops.ShardCheck(b"4" * 16, 5)
    async with running_drive(tmp_path) as world:
        slab = await world.arena.alloc(5, deadline=asyncio.get_running_loop().time() + 9)
        slab.view[:] = b"whole"
        opened = drive_ops.StageOpen(data, b"")
        await world.call_group(opened, drive_ops.StageWrite(data, 0, slab.offset, 5))
        slab.release()
        assert fault_code(await world.ask(check)) == DriveFault.NOT_FOUND
        assert await world.stage(data, b"whole") == STAGED
        assert await world.ask(check) == drive_ops.ByteCount(5)


async def test_sweep_runs_only_after_unclean_shutdown(tmp_path: Path) -> None:
    stray = b"s" * 16
    async with running_drive(tmp_path) as world:
        world.file(stray).write_bytes(b"orphan")
    async with running_drive(tmp_path) as world:
        await world.ask(drive_ops.HealthCheck())
        assert world.file(stray).exists(), "a clean start does not sweep"
        await world.crash()
        await until(lambda: (tmp_path / "quarantine" / stray.hex()).exists())


async def test_file_stays_readable_while_it_is_repaired(tmp_path: Path) -> None:
    data = b"1" * 16
    async with running_drive(tmp_path) as world:
        await world.stage(data, b"broken bytes")
        epoch = await commit(world, KEY, ep.ZERO, (data,), 1)
        await world.ask(drive_ops.MarkCommitted(KEY, epoch))
        assert await world.ask(drive_ops.StageOpen(data, b"")) == drive_ops.Done()
        assert await world.read(data, 12) == b"broken bytes", "readers keep the old file meanwhile"
        assert await world.ask(drive_ops.StageDrop(data)) == drive_ops.Done()
        assert await world.read(data, 12) == b"broken bytes"
        assert await world.stage(data, b"whole bytes!") == STAGED
        assert await world.read(data, 12) == b"whole bytes!"
        repair = drive_ops.Repair(KEY, object_record(epoch, data=(data,)))
        assert await world.ask(repair) == drive_ops.RepairDone(RepairOutcome.PRESENT)
        await world.crash()
        await world.ask(drive_ops.HealthCheck())
        assert await world.read(data, 12) == b"whole bytes!"
        names = sorted(os.listdir(world.file(data).parent))
        assert names == [data.hex()], "no leftovers"


def test_large_file_is_written_back_incrementally(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The final sync has only a few MiB left to write, whatever the file size."""
    began: list[tuple[int, int]] = []
    monkeypatch.setattr(files, "start_writeback", lambda _fd, at, size: began.append((at, size)))
    step, count = 3 * MIB, 20
    arena = mmap.mmap(-1, step)
    space = folder_files.FreeSpace(str(tmp_path), NO_RESERVE)
    store = files.ShardFiles(str(tmp_path), arena, space, relaxed=False)
    os.makedirs(os.path.dirname(store.file_path(b"1" * 16)))
    done: queue.SimpleQueue[object] = queue.SimpleQueue()
    store.open(drive_ops.StageOpen(b"1" * 16, b""), referenced=False, staged=False, finish=done.put)
    for number in range(count):
        store.write(drive_ops.StageWrite(b"1" * 16, number * step, 0, step), done.put)
    store.sync(drive_ops.StageSync(b"1" * 16, count * step), lambda: None, done.put)
    assert [done.get(timeout=30) for _ in range(count + 2)] == [drive_ops.Done()] * (count + 2)
    assert [at for at, _ in began] == [
        sum(size for _, size in began[:i]) for i in range(len(began))
    ]
    written = sum(size for _, size in began)
    assert count * step - DRIVE_WRITE_BEHIND_BYTES < written <= count * step
    assert start_writeback(os.open(os.devnull, os.O_RDONLY), 0, 1) is None, "errors are ignored"


async def test_sync_rejects_a_size_mismatch(tmp_path: Path) -> None:
    async with running_drive(tmp_path) as world:
        data = b"1" * 16
        await world.ask(drive_ops.StageOpen(data, b"header"))
        assert fault_code(await world.ask(drive_ops.StageSync(data, 7))) == DriveFault.BAD_REQUEST
        record = object_record(new_epoch(), data=(data,))
        assert fault_code(await world.ask(drive_ops.Commit(KEY, record))) == DriveFault.NOT_FOUND
        await world.ask(drive_ops.StageDrop(data))
        assert not world.file(data).exists()


async def test_catalog_reads_do_not_wait_for_file_syncs(tmp_path: Path) -> None:
    async with running_drive(tmp_path) as world:
        ids = [bytes([i]) * 16 for i in range(1, 40)]
        await asyncio.gather(*(world.ask(drive_ops.StageOpen(i, b"h" * 1000)) for i in ids))
        syncs = [asyncio.create_task(world.ask(drive_ops.StageSync(i, 1000))) for i in ids]
        await asyncio.sleep(0)
        await world.ask(drive_ops.Read(KEY))
        assert not all(task.done() for task in syncs), "a read does not wait for them"
        assert await asyncio.gather(*syncs) == [drive_ops.Done()] * len(ids)


@pytest.mark.parametrize(("size", "piece"), [(0, 0), (1, 0), (5000, 0), (20_000, 0), (20_000, 512)])
async def test_a_deep_check_finds_one_flipped_bit_anywhere(
    tmp_path: Path, size: int, piece: int
) -> None:
    data_id = b"1" * 16
    layout = StripeLayout(size_bytes=size, k=2, stripe_data_bytes=4096, piece_bytes=piece)
    header = frame.ShardHeader.from_layout(layout, data_id=data_id, shard=1, n=4)
    content = bytearray(header.encode())
    for block in range(layout.stripes):
        one = bytearray(layout.frame_bytes(block))
        frame.write_checksum(
            memoryview(one), data_id=data_id, shard=1, block=block, piece_bytes=piece
        )
        content += one
    async with running_drive(tmp_path) as world:
        await world.stage(data_id, bytes(content))
        whole = drive_ops.ShardCheck(data_id, len(content), True)
        assert await world.ask(whole) == drive_ops.ByteCount(len(content))
        for at in {0, len(content) // 2, len(content) - 1}:
            corrupt = bytearray(content)
            corrupt[at] ^= 0x10
            world.file(data_id).write_bytes(corrupt)
            assert fault_code(await world.ask(whole)) == DriveFault.CORRUPT


async def test_a_move_opens_only_files_that_fit_together(tmp_path: Path) -> None:
    def open_file(data_id: bytes, share: float) -> drive_ops.StageOpen:
        shape = StripeLayout(int(shutil.disk_usage(tmp_path).free * share), 1, MIB)
        header = frame.ShardHeader.from_layout(shape, data_id=data_id, shard=0, n=2)
        return drive_ops.StageOpen(data_id, header.encode(), is_move=True)

    first, second = b"1" * 16, b"2" * 16
    async with running_drive(tmp_path) as world:
        assert fault_code(await world.ask(open_file(first, 2))) == DriveFault.NO_SPACE
        assert await world.ask(open_file(first, 0.6)) == drive_ops.Done()
        assert fault_code(await world.ask(open_file(second, 0.6))) == DriveFault.NO_SPACE
        assert await world.stage(b"3" * 16, b"a client's file") == STAGED
        await world.ask(drive_ops.StageDrop(first))
        assert await world.ask(open_file(second, 0.6)) == drive_ops.Done()
