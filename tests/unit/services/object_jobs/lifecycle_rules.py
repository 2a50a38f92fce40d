"""Configures lifecycle rules and runs their job, with short days."""

from __future__ import annotations

import asyncio

from tests.fakes.in_process_cluster import InProcessCluster

DAY_S = 100.0


class ShortDays(InProcessCluster):
    """A cluster with short days."""

    day_s = DAY_S


def rule(actions: str, where: str = "<Prefix></Prefix>") -> str:
    return (
        f"<LifecycleConfiguration><Rule><ID>r</ID>{where}<Status>Enabled</Status>{actions}</Rule>"
        "</LifecycleConfiguration>"
    )


async def bucket(world: InProcessCluster, rules: str, **settings: str) -> None:
    settings["lifecycle"] = rules
    await world.on(1, lambda o, d: o.create_bucket("bucket", "root", settings=settings, deadline=d))


async def midnight(world: InProcessCluster) -> None:
    """Sleeps until just after the next midnight."""
    await asyncio.sleep(DAY_S - world.clock.now() % DAY_S + 1)


async def work(world: InProcessCluster, turns: int = 3) -> int:
    """Runs the lifecycle job on every node. Returns the total number of expirations so far."""
    for _ in range(turns):
        for node in world.up():
            await world.spawn(node.process, node.engine.lifecycle.run_once())
        await asyncio.sleep(DAY_S / 19)
    return sum(node.engine.lifecycle.status.expired for node in world.up())
