"""Tests that cut a node's power at successive steps of the tombstone collector and of a cold storage transition."""

import asyncio

import pytest

from node.base.errors import NoSuchKey
from node.base.limits import COLLECT_GRACE_S
from node.base.model import cold_storage
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate, simulate_with
from tests.unit.services.object_jobs.cold_cluster import (  # noqa: F401
    ARCHIVE,
    GRACE_S,
    LARGE,
    ColdCluster,
    small_and_quick,
)
from tests.unit.services.repair.tombstone_collection import (
    KEYS,
    collect_all,
    deleted,
    repaired,
    run_collector,
)

pytestmark = pytest.mark.system


@pytest.mark.ci_cases(9, 33)
@pytest.mark.parametrize(
    "step", [*range(1, 60, 8), *(pytest.param(n, marks=pytest.mark.full) for n in range(5, 60, 8))]
)
def test_power_off_at_any_step_of_the_collector(step: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("stays", make_data(3_000))
        await deleted(world, *KEYS[:6])
        await run_collector(world)
        await asyncio.sleep(COLLECT_GRACE_S + 1)
        victim = step // 8 % 4 + 1
        sent = 0

        def count(sender: str, target: str, what: str) -> None:
            nonlocal sent
            sent += 1
            if sent == step:
                world.power_off(victim)

        world.on_send = count
        await run_collector(world)
        world.on_send = lambda sender, target, what: None
        await world.detect_failures()
        for node in world.up():
            number = world.names.index(node.name) + 1
            assert await world.keys(at=number) == ["stays"]
            for key in KEYS[:6]:
                with pytest.raises(NoSuchKey):
                    await world.get(key, at=number)
        if not world.node(victim).process.alive:
            await world.power_on(victim)
        await repaired(world)
        await collect_all(world)
        for number in (1, 2, 3, 4):
            assert await world.keys(at=number) == ["stays"]
            assert await world.get("stays", at=number) == make_data(3_000)
        assert not (await world.census()).degraded_keys

    simulate(scenario, seed=step)


@pytest.mark.usefixtures("small_and_quick")
@pytest.mark.parametrize("moment", [40, 75, 98, 110, 130])  # before, during and after the upload
def test_power_off_during_transition_loses_and_leaks_nothing(moment: int) -> None:
    async def scenario(world: ColdCluster) -> None:
        await world.begin()
        await world.write("k", LARGE)
        await world.midnight()
        await world.crash_during(1, moment, world.node(1).engine.lifecycle.run_once())
        assert not world.node(1).process.alive, "the job finished before the crash point"
        assert await world.get("k", at=2) == LARGE
        await world.power_on(1)
        await world.midnight()
        await world.work()
        assert cold_storage.storage_class(await world.record()) == "COLD"
        await asyncio.sleep(GRACE_S)
        await world.midnight()
        await world.work()
        assert await world.get("k") == LARGE
        assert len(await world.keys(bucket=ARCHIVE)) == 1, "no orphans"
        assert {node.engine.cold.status.objects for node in world.up()} >= {1}

    simulate_with(ColdCluster, scenario)
