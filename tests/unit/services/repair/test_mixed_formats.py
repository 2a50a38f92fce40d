"""An object whose parts differ in shard format is read, scrubbed, repaired and moved, and keeps its files."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any

import pytest

from erasure.frame import DATA_ID_BYTES, ShardHeader
from node.base.limits import DRIVE_UNLINK_AFTER_S, MIB
from node.base.model.listings import CompletedPart
from node.base.model.objects import NewObjectMetadata
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.in_process_cluster import make_data, simulate_with
from tests.unit.services.repair.overlapping_sets import OverlappingSets
from tests.unit.services.repair.repairing import count_scrub_faults

PARTS = (make_data(5 * MIB + 1, 1), make_data(MIB + 70_000, 2))
DATA = b"".join(PARTS)
FIRST_SET = "1a 2a 3a 4a"


async def upload_across_the_upgrade(world: OverlappingSets) -> None:
    await world.bucket()

    def call(method: str, *arguments: object, **options: object) -> Awaitable[Any]:
        return world.on(
            1,
            lambda store, deadline: getattr(store, method)(
                "bucket", "k", *arguments, **options, deadline=deadline
            ),
        )

    upload, done = (await call("create_upload", NewObjectMetadata())).upload_id, []
    for number, data in enumerate(PARTS, 1):
        world.uses_piece_checksums = number > 1
        world.publish_topology()
        part = await call("upload_part", upload, number, BytesBody(data))
        done.append(CompletedPart(number=number, etag=part.etag))
    await call("complete_upload", upload, tuple(done), checksums={})
    await asyncio.sleep(2)
    assert list_formats(world, 0) == [(len(PARTS[0]), 1), (len(PARTS[1]), 2)]


def read_files(world: OverlappingSets, index: int) -> list[tuple[bytes, bytes]]:
    disks = world.list_disks(index)
    return sorted(
        (name[:DATA_ID_BYTES], bytes(data)) for disk in disks for name, data in disk.files.items()
    )


def list_formats(world: OverlappingSets, index: int) -> list[tuple[int, int]]:
    """Returns the size and format of each part, the largest first."""
    headers = (ShardHeader.decode(data) for _, data in read_files(world, index))
    return sorted({(header.size_bytes, header.version) for header in headers}, reverse=True)


@pytest.mark.parametrize("part", [0, 1])
def test_scrub_and_repair_restore_the_same_bytes(part: int) -> None:
    async def scenario(world: OverlappingSets) -> None:
        await upload_across_the_upgrade(world)
        before = read_files(world, 0)
        assert await count_scrub_faults(world) == 0
        for drive, at in (
            ("1a", 256 + 40),
            ("3a", -1),
        ):  # a checksum in format 2, and the last byte
            sorted(world.slot(0, drive).files.values(), key=len, reverse=True)[part][at] ^= 1
        assert await count_scrub_faults(world) == 2
        assert await world.get("k") == DATA
        await world.repair()
        assert read_files(world, 0) == before

    simulate_with(OverlappingSets, scenario, sets=(FIRST_SET,))


@pytest.mark.parametrize("is_source_lost", [False, True])
def test_a_move_that_reuses_shards_keeps_their_bytes(is_source_lost: bool) -> None:
    async def scenario(world: OverlappingSets) -> None:
        await upload_across_the_upgrade(world)
        before = read_files(world, 0)
        if is_source_lost:
            world.slot(0, "4a").files.clear()
        await world.move_to(1)
        assert read_files(world, 1) == before
        assert await world.get("k") == DATA

    simulate_with(OverlappingSets, scenario, sets=(FIRST_SET, "1b 1a 2a 3a"))


def test_a_move_to_another_code_writes_the_current_format() -> None:
    async def scenario(world: OverlappingSets) -> None:
        await upload_across_the_upgrade(world)
        await world.move_to(1)
        await asyncio.sleep(DRIVE_UNLINK_AFTER_S + 5)
        assert list_formats(world, 1) == [(len(part), 2) for part in PARTS]
        assert (world.count_intact_shards(1, "k"), read_files(world, 0)) == (3, [])
        assert await world.get("k") == DATA

    simulate_with(OverlappingSets, scenario, sets=(FIRST_SET, "1b 2b 3b"))
