"""Tests the shorter paths of uploads and downloads on a set whose drives are all on one node."""

from __future__ import annotations

import asyncio
import random
from collections import Counter

import pytest

from node.base.errors import DataCorrupt, QuorumLost
from node.base.limits import MIB
from node.base.model.objects import ByteRange
from node.base.protocol import drive_ops
from tests.fakes.in_process_cluster import make_data, simulate
from tests.fakes.memory_drive import MemoryDrive
from tests.unit.services.objects.shard_faults import corrupt_file, no_buffer_is_held

DATA = make_data(MIB - 1)
any_node = pytest.mark.parametrize(("drives", "parity"), [(1, 0), (2, 1), (4, 2), (5, 2)])


def run(scenario, drives, parity):
    async def checked(world):
        await world.bucket()
        await scenario(world)
        await no_buffer_is_held(world)

    simulate(checked, nodes=1, drives=drives, parity=parity)


@pytest.fixture
def asked(monkeypatch):
    counts, answer = Counter(), MemoryDrive.answer

    def counted(drive, frame):
        counts[type(drive_ops.decode_op(frame[16:]))] += 1
        return answer(drive, frame)

    monkeypatch.setattr(MemoryDrive, "answer", counted)
    return counts


async def open_range(world, first, last):
    wanted = ByteRange(first=first, last=last)
    return await world.on(1, lambda o, d: o.get("bucket", "k", byte_range=wanted, deadline=d))


@any_node
def test_any_range_is_exact_and_reads_each_drive_once(asked, drives, parity):
    async def scenario(world):
        rng = random.Random(drives)
        for size in (400_001, MIB, MIB + 1, rng.randrange(2 * MIB, 4 * MIB), 4 * MIB):
            await world.put("k", data := rng.randbytes(size))
            edges = [0, size - 1, *rng.sample(range(size), 3)]
            edges += [at - back for at in range(MIB // 2, size, MIB // 2) for back in (0, 1)]
            for _ in range(15):
                first, last = sorted(rng.choices(edges, k=2))
                reading = await open_range(world, first, last)
                asked.clear()
                found = b"".join([bytes(chunk) async for chunk in reading.chunks()])
                assert found == data[first : last + 1]
                assert 1 <= asked[drive_ops.ShardRead] <= drives - parity

    run(scenario, drives, parity)


@any_node
def test_one_operation_stages_a_stripe_that_survives_power_loss(asked, drives, parity):
    async def scenario(world):
        await world.put("k", DATA)
        assert (asked[drive_ops.StageFile], asked[drive_ops.StageOpen]) == (drives, 0)
        world.power_off(1)
        await world.power_on(1)
        for slot in range(parity):
            world.disk(slot).files.clear()
        assert await world.get("k") == DATA

    run(scenario, drives, parity)


@pytest.mark.parametrize("damage", [corrupt_file, lambda disk: disk.files.clear()])
@any_node
def test_damage_is_reported_although_the_buffer_still_has_the_data(damage, drives, parity):
    async def scenario(world):
        await world.put("k", DATA)
        assert await world.get("k") == DATA
        for disk in world.all_disks():
            damage(disk)
        with pytest.raises(DataCorrupt):
            await world.get("k")

    run(scenario, drives, parity)


@pytest.mark.parametrize("drives", [2, 4])
def test_a_drive_that_hangs_after_the_lookup_does_not_hold_up_the_read(drives):
    async def scenario(world):
        await world.put("k", DATA)
        for drive in world.node(1).drives:
            reading = await open_range(world, 0, None)
            drive.disk.hung = True
            async with asyncio.timeout(1.5):  # of virtual time
                assert b"".join([bytes(chunk) async for chunk in reading.chunks()]) == DATA
            drive.unhang()
            await asyncio.sleep(30)

    run(scenario, drives, drives // 2)


@any_node
def test_full_drives_refuse_the_upload_and_leave_no_file(drives, parity):
    async def scenario(world):
        for slot in range(parity + 1):
            world.disk(slot).full = True
        with pytest.raises(QuorumLost) as refused:
            await world.put("k", DATA)
        assert refused.value.drives_full
        await asyncio.sleep(120)
        assert not any(drive.stages or drive.disk.files for drive in world.node(1).drives)

    run(scenario, drives, parity)


def test_stalled_clients_keep_their_data_and_leave_buffers_for_uploads():
    async def scenario(world):
        await world.put("k", DATA)
        streams = [(await open_range(world, 0, None)).chunks() for _ in range(80)]
        held = [await anext(stream) for stream in streams]
        await world.put("other", make_data(5 * MIB, 1))
        assert all(bytes(chunk) == DATA for chunk in held)
        for stream in streams:
            await stream.aclose()

    run(scenario, 1, 0)
