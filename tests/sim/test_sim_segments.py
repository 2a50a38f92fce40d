"""A cluster repairs the shards that a drive finds to be lost in its segments, without any read or scrub."""

from __future__ import annotations

import asyncio
import random

import pytest

from tests.sim.drive import SimDrive
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system


def contains(drive: SimDrive, shard: bytes) -> bool:
    return any(
        shard in file.data for path, file in drive.disk.files() if path.startswith("segments/")
    )


@pytest.mark.parametrize("damage", ["corrupt before compaction", "missing file"])
def test_lost_shard_is_repaired(damage: str) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        request = world.client.request
        assert (await request(1, "PUT", "/bucket")).status == 200
        for number in range(4):
            body = random.Random(number).randbytes(40_000)
            assert (await request(1, "PUT", f"/bucket/{number}", body=body)).status == 200
        await asyncio.sleep(1)
        drive = world.drive(3, 1)
        files = drive.disk.directory(f"{drive.path}/segments").names
        name = max(files)
        file = drive.disk.file(f"{drive.path}/segments/{name}")
        end_of_last_shard = bytes(file.data[-1000:])
        if damage == "missing file":
            del files[name]
        else:
            file.data[-500] ^= 1
            for number in range(3):
                assert (await request(1, "DELETE", f"/bucket/{number}")).status == 204
        assert not contains(drive, end_of_last_shard)
        await world.until(lambda: contains(drive, end_of_last_shard), 120)
        await world.wait_healthy(60)

    assert simulate(scenario, seed=1, drives=1).anomalies == []
