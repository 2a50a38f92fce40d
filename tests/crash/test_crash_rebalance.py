"""Checks that client histories stay linearizable when a node loses power during a rebalance."""

import asyncio
import itertools
import random

import pytest

from node.base.errors import NoSuchKey, PreconditionFailed, Unavailable
from node.base.model.objects import Conditions, NewObjectMetadata
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.in_process_cluster import InProcessCluster, NodePoweredOff, simulate, simulate_with
from tests.fakes.mixed_pools import MixedPools
from tests.sim.history import Kind as Did
from tests.sim.history import Operation, Outcome, check_linearizable
from tests.unit.services.rebalance.move_ranges import (
    list_intact_shards,
    move_range,
    put_small_keys,
)
from tests.unit.services.rebalance.rebalancing import TWO_POOLS, move

pytestmark = pytest.mark.system


class Clients:
    """Concurrent clients that record the history of their requests to a few keys."""

    def __init__(self, world: InProcessCluster, seed: int) -> None:
        self.world = world
        self.rng = random.Random(seed)
        self.history: list[Operation] = []
        self.values = itertools.count(1)
        self.ended = False

    async def run(self, name: str) -> None:
        while not self.ended:
            kind = self.rng.choice([Did.PUT, Did.PUT, Did.DELETE, Did.READ, Did.READ, Did.CREATE])
            operation = Operation(
                key=f"h{self.rng.randrange(4)}",
                kind=kind,
                client=name,
                start=self.world.clock.monotonic(),
            )
            if kind in (Did.PUT, Did.CREATE):
                operation.value = next(self.values)
            self.history.append(operation)
            try:
                await self.ask(operation, self.rng.randrange(1, 5))
                operation.outcome = Outcome.DONE
            except PreconditionFailed:
                operation.outcome = Outcome.REFUSED
            except Unavailable, NodePoweredOff:
                if kind is Did.READ:
                    self.history.remove(operation)
                await asyncio.sleep(self.rng.uniform(0.1, 1.0))
                continue
            operation.end = self.world.clock.monotonic()
            await asyncio.sleep(self.rng.uniform(0.0, 0.5))

    async def ask(self, operation: Operation, at: int) -> None:
        world, key = self.world, operation.key
        if operation.kind is Did.READ:
            try:
                operation.value = int((await world.get(key, at=at)).split()[0])
            except NoSuchKey:
                operation.value = 0
        elif operation.kind is Did.DELETE:
            await world.delete(key, at=at)
        else:
            new = operation.kind is Did.CREATE
            conditions = Conditions(if_none_match=("*",)) if new else Conditions()
            data = b"%d " % operation.value + bytes(self.rng.choice([10, 600_000]))
            await world.on(
                at,
                lambda o, d: o.put(
                    "bucket",
                    key,
                    BytesBody(data),
                    NewObjectMetadata(),
                    conditions=conditions,
                    deadline=d,
                ),
            )


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 24))]
)
def test_history_is_linearizable_during_rebalance(seed: int) -> None:
    """The nodes learn of the placement at different times, and one loses power meanwhile."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        idle = await put_small_keys(world, 20)  # they share pages with the clients' keys
        clients = Clients(world, seed)
        running = [asyncio.ensure_future(clients.run(f"c{n}")) for n in range(5)]
        await asyncio.sleep(3.0)
        world.set_weights(0, 1, only=(1 + seed % 4,))
        await asyncio.sleep(clients.rng.uniform(0.0, 2.0))
        world.publish_topology()
        victim = clients.rng.randrange(1, 5)
        for turn in range(12):
            for node in world.up():
                world.spawn(node.process, node.maintenance.rebalancer.run_once())
                world.run_in(node.process, node.maintenance.publish_heartbeat_values)
            await asyncio.sleep(clients.rng.uniform(1.0, 12.0))
            if turn == 4:
                world.power_off(victim)
                await asyncio.sleep(4.0)
                await world.power_on(victim)
        await move(world)
        clients.ended = True
        await asyncio.gather(*running)
        keys = await world.keys()
        for key in {operation.key for operation in clients.history}:
            operations = [operation for operation in clients.history if operation.key == key]
            now = world.clock.monotonic()
            last = Operation(key=key, kind=Did.READ, client="end", start=now)
            await clients.ask(last, 1)
            last.outcome, last.end = Outcome.DONE, world.clock.monotonic()
            assert (key in keys) == (last.value != 0), "a list shows what a read shows"
            verdict = check_linearizable([*operations, last])
            assert verdict.fine, "\n".join(verdict.explanation)
        assert len(clients.history) > 100
        assert {key: await world.get(key) for key in idle} == idle

    simulate(scenario, seed=seed, **TWO_POOLS)


@pytest.mark.parametrize("all_nodes", [False, True])
@pytest.mark.parametrize("step", [3, pytest.param(1, marks=pytest.mark.full)])
def test_power_off_at_each_message_of_a_page_loses_no_shard(step: int, all_nodes: bool) -> None:
    has_crashed, message = True, 0

    async def scenario(world: MixedPools) -> None:
        nonlocal has_crashed
        await world.bucket()
        data = await put_small_keys(world, 3)
        world.set_weights(0, 1)
        sent = itertools.count(1)

        def cut_power(sender: str, _target: str, _what: str) -> None:
            if sender == world.names[0] and next(sent) == message:
                for number in victims:
                    world.power_off(number)

        victims, world.on_send = range(1, 5 if all_nodes else 2), cut_power
        await asyncio.wait({world.spawn(world.node(1).process, move_range(world))})
        world.on_send = lambda *_: None
        if has_crashed := len(world.up()) < 4:
            await world.detect_failures()
            await asyncio.gather(*map(world.power_on, victims))
        for key, value in data.items():
            old, new = (len(list_intact_shards(world, pool, key)) for pool in (0, 1))
            assert old == 3 or new == 4, message
            assert await world.get(key, at=2) == value
        await move(world)
        assert all(len(list_intact_shards(world, 0, key)) < 2 for key in data)  # a minority
        assert all(len(list_intact_shards(world, 1, key)) == 4 for key in data)

    while has_crashed:
        message += step
        simulate_with(MixedPools, scenario, codes=("2+1", "2+2"))
    assert message > 30
