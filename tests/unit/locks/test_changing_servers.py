"""Tests locks whose servers change one at a time, on virtual time."""

from __future__ import annotations

import asyncio
import random

import pytest

from locks.errors import LockFailure
from locks.messages import ForceRelease, LockMode
from tests.fakes.virtual_time import run_virtual
from tests.unit.locks.locks_cluster import LockCluster

KEY = ("object:b/k",)


@pytest.mark.parametrize("seed", range(6))
def test_a_held_lock_stays_valid_and_exclusive(seed: int) -> None:
    async def scenario() -> None:
        world, rng = LockCluster(4, seed=seed), random.Random(seed)
        (holder, _), (rival, _) = world.service("holder"), world.service("rival")
        lists = [world.names[:1]]
        holder.set_servers(lists[0], 0)
        held = await holder.acquire(KEY, LockMode.WRITE, world.clock.monotonic() + 5)
        for revision in range(1, 10):
            changed = rng.choice([name for name in world.names if (name,) != lists[-1]])
            lists.append(tuple(sorted({changed}.symmetric_difference(lists[-1]))))
            holder.set_servers(lists[-1], revision)
            for driver in world.drivers.values():
                driver.server.oldest_revision = revision
            settled_at = world.clock.monotonic() + holder.policy.lease_s
            while world.clock.monotonic() < settled_at:
                known = rng.choice([revision, rng.randrange(revision)])
                rival.set_servers(lists[known], known)
                with pytest.raises(LockFailure):
                    await rival.acquire(KEY, LockMode.WRITE, world.clock.monotonic() + 2)
            assert held.valid(), lists
        held.release()
        rival.set_servers(holder.servers, holder.revision)
        await rival.acquire(KEY, LockMode.WRITE, world.clock.monotonic() + 1)
        await asyncio.gather(holder.aclose(), rival.aclose())
        world.close()

    run_virtual(scenario())


@pytest.mark.parametrize("cause", ["outdated", "released by force"])
def test_a_change_does_not_revive_a_lock(cause: str) -> None:
    async def scenario() -> None:
        world = LockCluster(3)
        holder, _ = world.service("holder")
        holder.set_servers(world.names[:2], 0)
        held = await holder.acquire(KEY, LockMode.WRITE, world.clock.monotonic() + 5)
        for driver in world.drivers.values():
            driver.server.oldest_revision = 1
            if cause != "outdated":
                driver.handle(ForceRelease(KEY[0]))
                holder.set_servers(world.names, 1)
        await asyncio.sleep(holder.policy.lease_s)
        assert held.lost.is_set()
        await holder.aclose()
        world.close()

    run_virtual(scenario())
