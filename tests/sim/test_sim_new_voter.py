"""Tests the lock server of a node that has just joined, and may get a vote at any moment."""

from __future__ import annotations

import asyncio

import pytest

from locks.messages import LockMode
from tests.sim.world import simulate

pytestmark = pytest.mark.system


def test_new_server_keeps_no_lock_whose_release_it_cannot_receive():
    async def scenario(world):
        await world.start()
        engine, is_open = world.engine(1), asyncio.Event()

        async def hold():
            deadline = engine.cluster.clock.monotonic() + 20
            held = await engine.lock_service.acquire(["config:test"], LockMode.WRITE, deadline)
            await is_open.wait()
            held.release()

        holder = asyncio.ensure_future(world.on(1, hold()))
        await world.join(new := world.add_machine(drives=1), via=1)
        await world.until(world.all_serving, 30)
        table = world.engine(new).locks.table
        await world.until(lambda: not table.recovering, 30)
        is_open.set()
        await holder
        await world.until(lambda: not engine.locks.table.size, 1)
        assert not table.size

    assert simulate(scenario, seed=1, nodes=3, drives=1).anomalies == []
