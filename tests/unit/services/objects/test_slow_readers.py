"""Tests of the memory that slow downloads hold and of their effect on other downloads."""

from __future__ import annotations

import asyncio
import gc
import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from node.api.s3.admission import AdmissionController, TrafficClass
from node.base.limits import (
    DRIVE_UNLINK_AFTER_S,
    MIB,
    REQUEST_BYTES,
    SHARD_KEEP_INTERVAL_S,
    SLOW_ROW_S,
)
from node.cluster.shards import object_reader as reading
from node.runtime.guard.policy import S3_LANES
from node.services.objects.store import ObjectStore
from tests.fakes.in_process_cluster import InProcessCluster, NullMetrics, make_data, simulate
from tests.fakes.virtual_time import LoopClock

DATA = make_data(8 * MIB)  # eight stripes of 1 MiB, in rows of 128 KiB
ROW_S = 2.0  # a slow client's time per row: 64 KiB/s
LIMIT_BYTES = 20 * MIB


class Downloads:
    """Downloads one key through admission control, as the S3 API does."""

    def __init__(self, world: InProcessCluster, limit_bytes: int = LIMIT_BYTES) -> None:
        self.world = world
        memory_bytes = int(limit_bytes / S3_LANES["download"].share) + 1
        self.admission = AdmissionController(LoopClock(), NullMetrics(), memory_bytes)
        self.permits = self.admission.queues[TrafficClass.DOWNLOAD].permits
        self.moved: dict[int, int] = {}

    async def download(self, row_s: float, number: int = 0, *, pause_after: int = 0) -> float:
        """Returns the download's duration. The client pauses for a minute after `pause_after` bytes."""

        async def read(objects: ObjectStore, deadline: float) -> float:
            time = asyncio.get_running_loop().time
            began = time()
            client = await self.admission.admit(TrafficClass.READ, REQUEST_BYTES, 0)
            opened = await objects.get("bucket", "key", deadline=deadline)
            moved = 0
            try:
                await self.admission.change_traffic_class(
                    client, TrafficClass.DOWNLOAD, opened.min_memory_bytes, len(DATA)
                )
                async for chunk in opened.chunks(client):
                    assert DATA[moved : moved + len(chunk)] == chunk
                    pauses = moved < pause_after <= moved + len(chunk)
                    taking = asyncio.sleep(60.0 if pauses else row_s, len(chunk))
                    await client.track_transfer(taking, int)
                    assert DATA[moved : moved + len(chunk)] == chunk, (
                        "the buffer was released too early"
                    )
                    moved += len(chunk)
                    self.moved[number] = moved
                    del chunk
            finally:
                await opened.close()
                self.admission.release(client)
            assert moved == len(DATA)
            return time() - began

        return await self.world.spawn(
            self.world.node(1).process, read(self.world.node(1).engine.objects, 1e9)
        )

    def arena_bytes(self) -> int:
        """Returns the arena bytes in use on all nodes."""
        return sum(n.arena.size_bytes - n.arena.free_bytes for n in self.world.up())


def shard_files(world: InProcessCluster) -> set[bytes]:
    """Returns the data ids of all shard files."""
    return {data_id for disk in world.all_disks() for data_id in disk.files}


@contextmanager
def heap() -> Iterator[Any]:
    """Yields a function that returns the heap growth in bytes."""
    gc.collect()
    tracemalloc.start()
    try:
        yield lambda: tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


@pytest.mark.system
def test_slow_clients_hold_little_memory_and_delay_no_fast_client(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Rows are normally memory-mapped, which tracemalloc cannot see.
    monkeypatch.setattr(reading, "mmap", SimpleNamespace(mmap=lambda _, size: bytearray(size)))

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("key", DATA)
        downloads = Downloads(world)
        alone_s = await downloads.download(0.001)
        with heap() as grown:
            slow = [asyncio.ensure_future(downloads.download(ROW_S, n)) for n in range(1, 101)]
            highest = 0
            for _ in range(12):
                await asyncio.sleep(0.499)
                highest = max(highest, grown())
            assert len(downloads.moved) == 101, "all of them are served"
            assert highest < LIMIT_BYTES + MIB, "within the memory limit"
            assert downloads.arena_bytes() < 4 * MIB, "slow clients hold no arena buffers"
            assert await downloads.download(0.001) < 10 * alone_s
        assert not any(task.done() for task in slow)
        for task in slow:
            task.cancel()
        await asyncio.gather(*slow, return_exceptions=True)
        await asyncio.sleep(1.0)
        assert downloads.permits.running == 0 and downloads.arena_bytes() == 0

    simulate(scenario)


def test_read_ahead_is_released_when_client_pauses() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("key", DATA)
        downloads = Downloads(world)
        work = asyncio.ensure_future(downloads.download(0.001, 1, pause_after=3 * MIB))
        await asyncio.sleep(0.3)
        assert downloads.moved[1] == 3 * MIB - 128 * 1024 and downloads.permits.running > 2 * MIB
        await asyncio.sleep(2 * SLOW_ROW_S)
        assert downloads.permits.running <= 1.5 * MIB
        assert downloads.arena_bytes() < 200_000, "a row, and no more, at any node"
        await work

    simulate(scenario)


@pytest.mark.system
def test_new_client_reclaims_read_ahead_memory() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("key", DATA)
        downloads = Downloads(world, 4 * MIB)  # enough for one client to read ahead
        first = asyncio.ensure_future(downloads.download(0.2, 1))
        await asyncio.sleep(1.0)
        assert downloads.permits.free_permits < 128 * 1024 * 8
        others = [asyncio.ensure_future(downloads.download(0.2, n)) for n in range(2, 12)]
        await asyncio.sleep(0.5)
        assert len(downloads.moved) == 11
        assert max(await asyncio.gather(first, *others)) < 1.2 * 0.2 * 64

    simulate(scenario)


@pytest.mark.system
@pytest.mark.parametrize("damage", ["offline", "corrupt"])
def test_slow_downloads_survive_shard_loss(damage: str) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("key", DATA)
        downloads = Downloads(world, MIB)  # too little to read ahead
        slow = [asyncio.ensure_future(downloads.download(ROW_S, n)) for n in range(1, 6)]
        await asyncio.sleep(5.0)
        if damage == "offline":
            world.power_off(3)
        else:
            for drive in world.node(2).drives:
                for shard in drive.disk.files.values():
                    shard[len(shard) // 2] ^= 1
        assert max(await asyncio.gather(*slow)) < 1.2 * ROW_S * 64
        assert downloads.permits.running == 0 and downloads.arena_bytes() == 0

    simulate(scenario)


@pytest.mark.parametrize("change", ["overwritten", "deleted"])
def test_slow_download_keeps_its_version(change: str) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("key", DATA)
        stored = shard_files(world)
        assert stored
        downloads = Downloads(world, MIB)
        slow = asyncio.ensure_future(downloads.download(2 * ROW_S))  # four minutes in all
        await asyncio.sleep(5.0)
        if change == "deleted":
            await world.delete("key", at=2)
        else:
            await world.put("key", b"small", at=2)
        node = world.node(1)
        active_reads = node.engine.data_path.sources.active_reads
        while not slow.done():  # as the job does
            await asyncio.sleep(SHARD_KEEP_INTERVAL_S)
            if active_reads.needs_pin_renewal():
                await world.spawn(
                    node.process, active_reads.renew_shard_pins(world.clock.monotonic() + 5.0)
                )
        await slow
        assert not active_reads.needs_pin_renewal()
        assert shard_files(world) == stored, "kept until the download ended"
        await asyncio.sleep(2 * DRIVE_UNLINK_AFTER_S)
        assert not shard_files(world), "unlinked after the last read"

    simulate(scenario)
