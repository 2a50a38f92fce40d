"""Tests that one drive operation carries several stripes when memory allows, with the same resulting bytes."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from erasure.stripe import StripeLayout
from node.base.errors import TargetFailed
from node.base.limits import MIB
from node.cluster.drives.dispatcher import peek_operation_name
from node.cluster.quorum.messages import ShardWriteHeader
from node.cluster.shards.upload_receiver import ShardReceiver
from tests.fakes.in_process_cluster import FakeDownload, InProcessCluster, make_data, simulate
from tests.fakes.memory_drive import MemoryDrive
from tests.unit.services.objects.shard_faults import no_buffer_is_held

SIZE = 8 * MIB + 77  # nine stripes


@pytest.fixture
def asked(monkeypatch):
    """Counts drive operations by name."""
    counts, answer = Counter(), MemoryDrive.answer

    def counted(drive, frame):
        counts[peek_operation_name(frame[16:])] += 1
        return answer(drive, frame)

    monkeypatch.setattr(MemoryDrive, "answer", counted)
    return counts


def receiver_at(world: InProcessCluster) -> tuple[ShardReceiver, bytes]:
    """Returns a receiver for node 1's drives, and a stream of the length that it expects."""
    node = world.node(1)
    rows = tuple((drive.disk.drive_id, bytes(256)) for drive in node.drives)
    header = ShardWriteHeader(bytes(16), SIZE, 8, MIB, rows)
    stream = make_data(len(rows) * (StripeLayout(SIZE, 8, MIB).shard_file_bytes - 256))
    return ShardReceiver(header, node.dispatcher, node.arena, node.engine.cluster.clock), stream


def files_at(world: InProcessCluster) -> list[bytes]:
    return [drive.disk.files[bytes(16)] for drive in world.node(1).drives]


def files_of(stream: bytes) -> list[bytes]:
    """Returns the expected shard files of the four drives."""
    layout, files, at = StripeLayout(SIZE, 8, MIB), [bytes(256)] * 4, 0
    for size in map(layout.frame_bytes, range(layout.stripes)):
        for row in range(4):
            files[row], at = files[row] + stream[at : at + size], at + size
    return files


@pytest.mark.parametrize(("is_short", "writes", "reads"), [(False, 3, 2), (True, 9, 9)])
def test_stripes_are_batched_unless_memory_is_short(asked, is_short, writes, reads):
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        arenas = [node.arena for node in world.up() if is_short]
        taken = [arena.try_alloc(arena.size_bytes * 2 // 3) for arena in arenas]
        await world.put("k", make_data(SIZE))
        assert await world.get("k") == make_data(SIZE)
        assert (asked["StageWrite"], asked["ShardRead"]) == (16 * writes, 8 * reads)
        for slab in taken:
            slab.release()
        await no_buffer_is_held(world)

    simulate(scenario)


@pytest.mark.parametrize(("size", "delay_s", "reads"), [(SIZE, 0.05, 3), (2 * MIB, 0, 1)])
def test_read_sizes_for_slow_drives_and_short_objects(asked, size, delay_s, reads):
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(size))
        for node in world.up():
            for drive in node.drives:
                drive.disk.delay_s = delay_s
        assert await world.get("k") == make_data(size)
        assert asked["ShardRead"] == 8 * reads

    simulate(scenario)


def test_download_ends_before_it_is_closed(monkeypatch):
    """Only then can its connection be reused."""
    ended, receive = [], FakeDownload.__anext__

    async def receive_late(download):
        await asyncio.sleep(0.001)
        try:
            return await receive(download)
        except StopAsyncIteration:
            ended.append(download)
            raise

    monkeypatch.setattr(FakeDownload, "__anext__", receive_late)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(SIZE))
        assert await world.get("k") == make_data(SIZE)
        assert ended

    simulate(scenario)


def test_local_stripe_needs_no_second_buffer():
    """Otherwise uploads that together hold all buffers would deadlock."""

    async def scenario(world: InProcessCluster) -> None:
        (receiver, stream), arena = receiver_at(world), world.node(1).arena
        layout, own = StripeLayout(SIZE, 8, MIB), arena.try_alloc(len(stream))
        await receiver.open()
        at, rest = 0, None
        for stripe in range(layout.stripes):
            if stripe == 4:  # exhaust the arena
                await asyncio.sleep(1)
                rest = arena.try_alloc(arena.free_bytes)
            size, runs = layout.frame_bytes(stripe), [range(1, 2), range(4, 7)]
            for row in (*runs[0], *runs[1]):
                own.view[row * size : (row + 1) * size] = stream[at : at + size]
                at += size
            await receiver.send_stripe(own, runs, size)
        await receiver.finish()
        assert rest is not None and files_at(world) == files_of(stream)

    simulate(scenario)


def test_truncated_shard_files_do_not_fail_the_read():
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(SIZE))
        for drive in world.node(1).drives:
            (data,) = drive.disk.files.values()
            del data[len(data) // 3 :]
        assert await world.get("k", at=1) == await world.get("k", at=2) == make_data(SIZE)
        await no_buffer_is_held(world)

    simulate(scenario)


@pytest.mark.parametrize("cut", [1000, 131_088, MIB + 4096, SIZE])
def test_frames_reach_their_drives_at_any_chunk_size(cut):
    async def scenario(world: InProcessCluster) -> None:
        receiver, stream = receiver_at(world)
        await receiver.open()
        for at in range(0, len(stream), cut):
            await receiver.send(stream[at : at + cut])
        await receiver.finish()
        assert files_at(world) == files_of(stream)

    simulate(scenario)


@pytest.mark.parametrize(("more", "why"), [(1, "exceeded"), (-MIB, "ended early")])
def test_stream_of_wrong_length_leaves_nothing_behind(more, why):
    async def scenario(world: InProcessCluster) -> None:
        receiver, stream = receiver_at(world)
        await receiver.open()
        with pytest.raises(TargetFailed, match=why):
            await receiver.send((stream + b"x")[: len(stream) + more])
            await receiver.finish()
        receiver.abort()
        await no_buffer_is_held(world)
        assert not any(drive.stages or drive.disk.files for drive in world.node(1).drives)

    simulate(scenario)


def test_cancelled_finish_drops_staged_files():
    async def scenario(world: InProcessCluster) -> None:
        receiver, stream = receiver_at(world)
        await receiver.open()
        for drive in world.node(1).drives:
            drive.disk.delay_s = 0.5
        await receiver.send(stream[:-1])
        await asyncio.sleep(2)
        await receiver.send(stream[-1:])
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(receiver.finish(), 1e-6)
        await no_buffer_is_held(world)
        assert not any(drive.stages for drive in world.node(1).drives)

    simulate(scenario)
