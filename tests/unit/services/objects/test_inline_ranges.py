"""Tests that a short range of an inline object reads only the shards that hold it, and survives their faults."""

from __future__ import annotations

import asyncio
import random

import pytest

from node.base.limits import INLINE_SHARD_BYTES, KIB, MIB
from node.base.model.encryption import EncryptionSettings, SseMethod
from node.base.model.objects import ByteRange, NewObjectMetadata
from node.base.protocol import drive_ops
from node.cluster.shards.upload_bodies import BytesBody
from node.services.objects import version_reader
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.fakes.memory_segments import MemorySegment

RANGE_BYTES = 16 * KIB
CHECKSUMS_BYTES = 24  # of a shard in a segment
SSE = NewObjectMetadata(encryption=EncryptionSettings(method=SseMethod.S3))


async def read_range(world: InProcessCluster, first: int | None, last: int | None) -> bytes:
    async def work(objects, deadline):  # type: ignore[no-untyped-def]
        wanted = ByteRange(first=first, last=last)
        reading = await objects.get("bucket", "key", byte_range=wanted, deadline=deadline)
        return b"".join([bytes(chunk) async for chunk in reading.chunks()])

    return await world.on(1, work)


def count_reads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    lengths, read = [], MemorySegment.read

    def counted(segment: MemorySegment, offset: int, length: int) -> bytes:
        lengths.append(length)
        return read(segment, offset, length)

    monkeypatch.setattr(MemorySegment, "read", counted)
    return lengths


@pytest.mark.parametrize(("nodes", "drives"), [(1, 1), (1, 2), (1, 4), (1, 16), (3, 2), (4, 4)])
def test_short_range_reads_at_most_two_full_shards(
    nodes: int, drives: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng, lengths = random.Random(nodes * drives), count_reads(monkeypatch)

    async def test(world: InProcessCluster) -> None:
        await world.bucket()
        largest = (nodes * drives - world.parity) * INLINE_SHARD_BYTES
        for size in (largest, *(rng.randint(RANGE_BYTES, largest) for _ in range(6))):
            data, new = make_data(size, size), rng.choice([SSE, NewObjectMetadata()])
            record = await world.on(
                1, lambda o, d, b=data, n=new: o.put("bucket", "key", BytesBody(b), n, deadline=d)
            )
            assert record.inline
            await asyncio.sleep(1)
            edge = -(-size // record.k) % size
            firsts = [edge, max(0, edge - 1), max(0, edge - RANGE_BYTES), rng.randrange(size)]
            cases = [((at, at + RANGE_BYTES - 1), data[at : at + RANGE_BYTES]) for at in firsts]
            cases += [((None, 100), data[-100:]), ((size - 100, None), data[-100:])]
            for wanted, expected in cases:
                lengths.clear()
                assert await read_range(world, *wanted) == expected
                assert 0 < sum(lengths) <= 2 * (INLINE_SHARD_BYTES + CHECKSUMS_BYTES)
            assert await read_range(world, 1, None) == data[1:]

    simulate(test, nodes=nodes, drives=drives)


@pytest.mark.parametrize(
    ("size", "wanted", "requests"),
    [(200 * KIB, (0, 9), 8), (MIB, (0, None), 8), (MIB, (0, 8 * MIB), 8), (MIB, (0, 9), 9)],
)
def test_only_a_short_range_of_large_shards_takes_a_second_round(
    size: int, wanted: tuple[int, int | None], requests: int
) -> None:
    async def test(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("key", make_data(size))
        await asyncio.sleep(1)
        seen: list[drive_ops.DriveOp] = []
        for disk in world.all_disks():
            disk.seen = seen.append
        await read_range(world, *wanted)
        assert sum(isinstance(op, drive_ops.Read) for op in seen) == requests

    simulate(test)


@pytest.mark.parametrize(
    "fault", ["corrupt", "misplaced", "hung", "refusing", "offline", "overwritten"]
)
def test_range_survives_a_fault_of_its_shard(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    data, newer = make_data(MIB), make_data(MIB, 1)

    async def test(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("key", data)
        await asyncio.sleep(1)
        # The first data shard on another node.
        first, node, disk, segment = next(
            (at, number, disk, segment)
            for at in range(0, MIB, INLINE_SHARD_BYTES)
            for number in (2, 3, 4)
            for disk in world.disks[world.names[number - 1]]
            for segment in disk.segments.files.values()
            if data[at : at + 100] in segment.data
        )
        expected = data
        match fault:
            case "corrupt":
                segment.data[segment.data.index(data[first : first + 100])] ^= 1
            case "misplaced":  # it passes the segment's checksum, which every drive seeds alike
                (other,) = world.disk(0).segments.files.values()
                segment.data[:] = other.data
            case "hung":
                disk.hung = True
            case "refusing":
                disk.refuse = lambda op: drive_ops.DriveFault.IO
            case "offline":
                world.power_off(node)
            case "overwritten":
                read_inline_range, expected = version_reader.read_inline_range, newer

                async def overwrite_first(*arguments, **options):  # type: ignore[no-untyped-def]
                    await world.put("key", newer, at=2)
                    await asyncio.sleep(1)
                    return await read_inline_range(*arguments, **options)

                monkeypatch.setattr(version_reader, "read_inline_range", overwrite_first)
        assert await read_range(world, first, first + 99) == expected[first : first + 100]
        await asyncio.sleep(1)
        if fault in ("corrupt", "misplaced"):
            assert any(world.pending())
            await world.repair()
            assert data[first : first + INLINE_SHARD_BYTES] in segment.data
        elif fault == "overwritten":
            assert not any(world.pending())

    simulate(test)
