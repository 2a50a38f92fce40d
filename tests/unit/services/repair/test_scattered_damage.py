"""An object is readable and repairable while each stripe has k intact blocks, even if no shard file is intact."""

import random

import pytest

from node.base.limits import MIB
from tests.fakes.in_process_cluster import make_data, simulate
from tests.unit.services.objects.shard_faults import corrupt_file, no_buffer_is_held
from tests.unit.services.repair.scrubbing import make_due, register_drives, scrub


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("nodes", "drives"), [(1, 2), (1, 4), (3, 1), (4, 4)])
def test_damage_in_different_stripes_is_survived(nodes, drives, seed):
    data, rng = make_data(13 * MIB, seed), random.Random(seed)

    async def scenario(world):
        await world.bucket()
        await world.put("k", data)
        record = await world.on(1, lambda store, end: store.head("bucket", "k", deadline=end))
        await world.repair()
        await register_drives(world)
        disks = [disk for node in world.up() for disk in world.disks[node.name]]
        before = [{name: bytes(file) for name, file in disk.files.items()} for disk in disks]
        layout, damaged = record.parts[0].layout(record.k), set()
        for stripe in range(layout.stripes):
            untouched_first = sorted(disks, key=lambda disk: (id(disk) in damaged, rng.random()))
            for disk in untouched_first[: record.n - record.k]:
                span = layout.frame_span(stripe)
                corrupt_file(disk, span.payload_offset + rng.randrange(layout.block_bytes(stripe)))
                damaged.add(id(disk))
        assert len(damaged) == len(disks)

        assert await world.get("k") == data
        await make_due(world)
        await scrub(world)
        await world.repair()
        assert [disk.files for disk in disks] == before
        await no_buffer_is_held(world)

    simulate(scenario, nodes=nodes, drives=drives)
