"""Tests that workers serve the data path alone, and that killing or freezing them breaks no guarantee."""

from __future__ import annotations

import asyncio
import json
import random
from functools import partial
from unittest.mock import Mock

import pytest

from node.app.workers import demand
from node.app.workers.state_lease import RENEWAL_TIMEOUT_S
from node.base.limits import DRIVE_UNRESPONSIVE_CHECK_S
from tests.sim.load import LARGE, SMALL, Load, run_with_load
from tests.sim.scenario import Plan, run_seed
from tests.sim.world import simulate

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


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.full) for n in (2, 3, 4))])
def test_no_starvation_ends_a_worker_but_a_stuck_one_is_replaced(seed: int) -> None:
    async def scenario(world) -> None:
        await world.start()
        load, box, chance = Load(world), world.boxes[1], random.Random(seed)
        await load.prepare()
        first, second = workers = list(box.workers)
        for line in box.workers.values():
            line.is_starved = True
        for starved in chance.sample([[box.proc], [first], workers, [box.proc, second]], 4):
            for process in starved:
                process.freeze()
            await asyncio.sleep(chance.uniform(20.0, 40.0))
            for process in chance.sample(starved, len(starved)):
                process.thaw()
                await asyncio.sleep(chance.uniform(0.0, 1.0))
            if box.proc in starved:
                # Simulated drives stop with it. After so long they are hung until they pass their next checks.
                await asyncio.sleep(DRIVE_UNRESPONSIVE_CHECK_S)
            await asyncio.gather(load.put(SMALL), load.get_large())
        load.assert_no_failures()
        assert first.alive and second.alive
        box.workers[first].is_starved = False
        first.freeze()
        await world.until(lambda: [each.alive for each in box.workers] == [False, True, True], 30.0)

    assert simulate(scenario, seed=seed, nodes=1, workers=2).anomalies == []


def hold_messages(line, seconds: float) -> asyncio.Future[None]:
    """Delays what the main process sends to one worker."""
    worker, line.other = line.other, None
    delay = asyncio.ensure_future(asyncio.sleep(seconds))
    delay.add_done_callback(lambda _: line.link(worker))
    return delay


def test_requests_wait_for_a_silent_main_process_but_do_not_hang() -> None:
    async def scenario(world) -> None:
        await world.start()
        load = Load(world)
        await load.prepare()
        for line in world.boxes[1].workers.values():
            hold_messages(line, RENEWAL_TIMEOUT_S + 10.0)
        await asyncio.sleep(1.0)
        refused = await world.client.request(
            1, "GET", "/bucket/small", timeout_s=RENEWAL_TIMEOUT_S + 1
        )
        assert refused.status == 503
        await load.get_small()
        load.assert_no_failures()

    assert simulate(scenario, seed=1, nodes=1, workers=2).anomalies == []


def test_a_worker_that_reads_its_messages_late_never_serves_an_old_bucket_policy() -> None:
    async def scenario(world) -> None:
        await world.start()
        await Load(world).prepare()
        box, chance = world.boxes[1], random.Random(1)
        send = partial(world.client.request, 1, timeout_s=60.0)
        for public, status in (("small", 200), ("other", 403)) * 4:
            line = chance.choice(list(box.workers.values()))
            late = hold_messages(line, chance.uniform(1.0, 4.0))
            rule = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
            policy = {"Statement": [rule | {"Resource": f"arn:aws:s3:::bucket/{public}"}]}
            body = json.dumps(policy).encode()
            assert (await send("PUT", "/bucket", body=body, query=[("policy", "")])).status == 204
            reads = await asyncio.gather(
                *(send("GET", "/bucket/small", service="") for _ in range(8))
            )
            assert {read.status for read in reads} == {status}
            await late
        assert [each.alive for each in box.workers] == [True, True]

    assert simulate(scenario, seed=1, nodes=1, workers=2).anomalies == []


def test_main_processes_keep_their_data_links_while_workers_come_and_go(monkeypatch) -> None:
    monkeypatch.setattr(demand, "QUIET_SAMPLES", 3)

    async def scenario(world) -> None:
        def count_workers() -> int:
            return sum(each.alive for box in world.boxes.values() for each in box.workers)

        world.workers_on_demand = True
        await world.start()
        links = world.boxes[1].node.core.peers.data_links.values()
        await world.until(lambda: all(link.is_usable for link in links), 5.0)
        sessions = [link.session for link in links]
        assert sessions and count_workers() == 0
        for _ in range(4):
            world.boxes[1].loop_cpu_s += 1.0
            await asyncio.sleep(1.0)
        assert count_workers() == 4
        await world.until(lambda: count_workers() == 0, 30.0)
        assert [link.session for link in links if link.is_usable] == sessions

    assert simulate(scenario, seed=1, nodes=2, drives=1, workers=2).anomalies == []


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.full) for n in (2, 3, 4))])
def test_workers_of_all_nodes_follow_one_nodes_load_and_fail_no_request(seed, monkeypatch) -> None:
    monkeypatch.setattr(demand, "QUIET_SAMPLES", 3)

    async def scenario(world) -> None:
        def count_workers() -> int:
            return sum(each.alive for box in world.boxes.values() for each in box.workers)

        async def keep_busy() -> None:
            for _ in range(5):
                world.boxes[1].loop_cpu_s += 1.0
                await asyncio.sleep(1.0)
            assert count_workers() == 6
            assert all(all(world.boxes[n].node.core.membership.data_ports) for n in (1, 2, 3))

        world.workers_on_demand = True
        await world.start()
        load, chance = Load(world, nodes=(1, 2, 3)), random.Random(seed)
        await load.prepare()
        world.power_off(4)  # every write now needs all the others
        await asyncio.sleep(4.0)
        assert count_workers() == 0
        clients = asyncio.gather(
            load.repeat(lambda: load.put(SMALL, "small"), 35.0, 0.2),
            load.repeat(load.get_small, 35.0, 0.2),
        )
        await keep_busy()
        await asyncio.sleep(chance.uniform(3.0, 10.0))  # the load returns while they retire
        await keep_busy()
        slow = await world.client.request(
            2, "PUT", "/bucket/slow", body=LARGE * 3, bytes_per_s=250_000
        )
        assert slow.status == 200
        await clients
        await world.until(lambda: count_workers() == 0, 30.0)
        load.assert_no_failures()
        assert not [line for line in world.log if "worker exited" in line]

    assert simulate(scenario, seed=seed, drives=1, workers=2).anomalies == []
