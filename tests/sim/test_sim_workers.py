"""Tests that workers serve the data path alone, and that killing or freezing them breaks no guarantee."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from tests.sim.load import LARGE, SMALL, Load, run_with_load
from tests.sim.scenario import Plan, run_seed

pytestmark = pytest.mark.system


@pytest.mark.timeout(300)
def test_repeatedly_killed_workers_cause_no_anomaly() -> None:
    result = run_seed(5, Plan(storm_s=8.0, workers=2, nemeses=("killed workers",)))
    assert not result.anomalies, result.anomalies
    assert result.faults["killed worker"] > 3 and result.operations > 300


def test_no_commit_read_shard_stream_or_lock_reaches_a_main_process() -> None:
    async def scenario(world, load) -> None:
        await asyncio.sleep(2.0)
        spies = []
        for number in world.boxes:
            engine = world.engine(number)
            for owner, name in (
                (engine.storage, "_member"),
                (engine.storage, "handle_shard_upload"),
                (engine.storage, "handle_shard_download"),
                (engine.locks, "_handle"),
            ):
                spies.append(Mock(wraps=getattr(owner, name)))
                setattr(owner, name, spies[-1])
        for number in range(4):
            await asyncio.gather(
                load.put(SMALL, f"small-{number}"),
                load.put(LARGE, f"large-{number}"),
                load.get_small(),
                load.get_large(),
            )
        load.assert_no_failures()
        assert [call for spy in spies for call in spy.mock_calls] == []

    run_with_load(scenario, workers=2)


def test_peers_leave_frozen_workers_before_those_are_killed() -> None:
    async def scenario(world, _load) -> None:
        load = Load(world, nodes=(1, 4))
        world.power_off(3)  # every write now needs node 2
        await asyncio.sleep(4.0)
        frozen = list(world.boxes[2].workers)
        for worker in frozen:
            worker.freeze()
        await asyncio.sleep(2.5)
        await load.run_mixed(1.0, shared_key=False)
        assert all(worker.alive for worker in frozen)
        load.assert_no_failures()
        load.assert_faster_than(0.5)

    run_with_load(scenario, workers=2)


def test_a_worker_is_replaced_if_a_drive_disconnects_it_but_not_if_the_drive_restarts() -> None:
    async def scenario(world, _load) -> None:
        workers, drive = list(world.boxes[2].workers), world.drive(2, 1)
        drive.process.restart()
        await asyncio.sleep(8.0)
        assert [worker.alive for worker in workers] == [True, True]
        drive.process.shared[1].is_connected = False
        await asyncio.sleep(4.0)
        assert [worker.alive for worker in world.boxes[2].workers] == [False, True, True]

    run_with_load(scenario, workers=2)
