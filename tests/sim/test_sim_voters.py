"""Tests changes of the voters under locks and requests, and members that hold no slot and no vote."""

from __future__ import annotations

import asyncio
import contextlib
import itertools

import pytest

from locks.errors import LockError
from locks.messages import Acquire, LockMode, Owner, RefusalReason
from node.base.limits import LOCK_LEASE_S
from tests.sim.object_requests import get, put
from tests.sim.open_requests import start_as_root
from tests.sim.world import simulate

pytestmark = pytest.mark.system

# By revision. The voters become 1 2 3, 1 3, 3, 3 2, 2, 2 1 and 2 1 3.
WANTED = ("3", "3", "2", "2", "123", "123", "123")
SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(2, 9))]


@pytest.fixture
def moving_voters(monkeypatch):
    def find(layout):
        return tuple(f"node{number}:9002" for number in WANTED[layout.voters_revision])

    monkeypatch.setattr("node.cluster.layout.voters.find_wanted_voters", find)


def newest_revision(world):
    serving = (number for number, box in world.boxes.items() if box.serving)
    return max((world.engine(number).topology.voters_revision for number in serving), default=0)


async def lock(world, number):
    """Returns the lock, or None."""
    engine = world.engine(number)

    async def acquire():
        deadline = engine.cluster.clock.monotonic() + 1
        with contextlib.suppress(LockError):
            return await engine.lock_service.acquire(["config:test"], LockMode.WRITE, deadline)

    return await world.on(number, acquire())


@pytest.mark.usefixtures("moving_voters")
@pytest.mark.parametrize("seed", SEEDS)
def test_changes_fail_no_request_and_keep_a_held_lock(seed):
    async def scenario(world):
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        held = await lock(world, 1)

        async def write(number):
            while newest_revision(world) < len(WANTED) - 1:
                await put(world, number, "contended", b"x")
                await asyncio.sleep(-world.now % 0.5)

        async def contend():
            while newest_revision(world) < len(WANTED) - 1:
                assert await lock(world, world.rng.choice((2, 3))) is None
                assert held.valid()

        async with asyncio.timeout(120):
            await asyncio.gather(contend(), *map(write, world.boxes))

    assert simulate(scenario, seed=seed, nodes=3, drives=1, workers=1 + seed % 2).anomalies == []


@pytest.mark.usefixtures("moving_voters")
@pytest.mark.parametrize("seed", SEEDS)
def test_steps_stay_a_lease_apart_while_leaders_and_servers_restart(seed):
    async def scenario(world):
        await world.start()
        await world.until(lambda: newest_revision(world) == 1, 30)
        chosen_at = []
        for revision in range(2, len(WANTED)):
            await world.until(lambda r=revision: newest_revision(world) == r, 60)
            chosen_at.append(world.now)
            await asyncio.sleep(world.rng.uniform(0, 2))
            held, victim = await lock(world, 2), world.rng.choice((1, 3))
            world.kill(victim, world.rng.choice((0.1, 4)))
            await world.until(world.all_serving, 30)
            await asyncio.sleep(2.5)  # its peers' tables could have arrived
            assert world.engine(victim).locks.table.recovering
            assert not (await lock(world, victim) and held and held.valid())
            old = Acquire(("a:b",), LockMode.WRITE, Owner("frozen", 1, 1), 1.0, False, revision - 2)
            for number in world.boxes:
                reply = await world.on(number, world.engine(number).locks.handle_request(old))
                assert reply.reason is RefusalReason.OUTDATED
        assert all(b - a >= LOCK_LEASE_S for a, b in itertools.pairwise(chosen_at))

    assert simulate(scenario, seed=seed, nodes=3, drives=1).anomalies == []


def test_a_member_without_a_slot_serves_a_single_nodes_data_and_keeps_its_locks():
    async def scenario(world):
        root = await start_as_root(world)
        await world.join(world.add_machine(drives=1))
        await world.until(lambda: world.boxes[2].node.health.check_write_ready()[0], 30)
        assert (await world.client.request(2, "PUT", "/bucket")).status == 200
        await put(world, 2, "key", b"data")
        assert await get(world, 1, "key") == await get(world, 2, "key") == b"data"
        for path in ("/bucket/key", "/bucket"):
            assert (await world.client.request(1, "DELETE", path)).status == 204
        assert (await world.client.request(2, "HEAD", "/bucket")).status == 404
        await root.add_user("ann")
        assert len({world.engine(n).identity.replica.snapshot.version for n in (1, 2)}) == 1

        held = await lock(world, 2)
        world.kill(1)
        await world.until(world.all_serving, 30)
        for _ in range(15):
            assert await lock(world, 1) is None and held.valid()
        assert world.engine(1).topology.lock_servers == ("node1:9002",)

    assert simulate(scenario, seed=1, nodes=1, drives=1, workers=2, console=True).anomalies == []
