"""Tests that no request stalls for long when a node loses power.

The guarantee is 2 s. In virtual time only waiting counts, so the limit here is lower.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable

import pytest

from node.base.errors import HoldfastError, NoSuchKey, TargetFailed
from node.base.limits import QUIET_AFTER_S, SHARD_WRITER_LAG_S, SUSPECT_AFTER_S
from node.cluster.rpc.methods import RpcMethod
from tests.fakes.in_process_cluster import HOP_S, InProcessCluster, make_data, simulate

SMALL, STAGED = 3_000, 1_100_000
CLIENTS = 9
MAX_STALL_S = 1.25  # per request


class Stalls:
    """Sequential clients that record the duration of each request."""

    def __init__(self, world: InProcessCluster) -> None:
        self.world = world
        self.took: list[tuple[float, float, str]] = []  # (seconds, begin, what)
        self.failed: list[str] = []
        self.stop = False

    async def timed(self, what: str, work: Awaitable[object]) -> None:
        began = self.world.clock.monotonic()
        try:
            await work
        except NoSuchKey:
            pass
        except HoldfastError as error:
            self.failed.append(f"{began:.3f} {what}: {error!r}")
        self.took.append((self.world.clock.monotonic() - began, began, what))

    async def client(self, number: int, at: int, keys: list[str], size: int) -> None:
        rng, world = random.Random(number), self.world
        while not self.stop:
            key, dice = rng.choice(keys), rng.random()
            if dice < 0.45:
                await self.timed(f"get {key} at {at}", world.get(key, at=at))
            elif dice < 0.9:
                data = make_data(size, rng.randrange(1 << 16))
                await self.timed(f"put {key} at {at}", world.put(key, data, at=at))
            else:
                await self.timed(f"delete {key} at {at}", world.delete(key, at=at))
            await asyncio.sleep(rng.uniform(0.0, 0.15))

    def slowest(self, since: float) -> list[str]:
        longest = sorted(self.took, reverse=True)[:6]
        return [
            f"{took:.3f} s, begun {began - since:+.3f}: {what}" for took, began, what in longest
        ]


@pytest.mark.system
@pytest.mark.ci_cases("own-keys-1", "shared-keys-4")
@pytest.mark.parametrize("victim", [1, 4])
@pytest.mark.parametrize("shared", [False, True], ids=["own-keys", "shared-keys"])
def test_power_off_stalls_no_request_for_long(victim: int, shared: bool) -> None:
    """Node 1 is the first choice for reads and lock queues, and node 4 the last."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        stalls = Stalls(world)
        survivors = [number for number in (1, 2, 3, 4) if number != victim]
        tasks = []
        for number in range(CLIENTS):
            keys = [f"own{number}-{n}" for n in range(3)]
            if shared:
                keys = [f"shared{n}" for n in range(12)]
            size = STAGED if number == CLIENTS - 1 else SMALL
            work = stalls.client(number, survivors[number % 3], keys, size)
            tasks.append(asyncio.ensure_future(work))
        await asyncio.sleep(2.0)
        healthy = max(stalls.took)
        cut = world.clock.monotonic()
        world.power_off(victim)
        await asyncio.sleep(4.0)
        stalls.stop = True
        await asyncio.gather(*tasks)
        assert not stalls.failed, stalls.failed[:5]
        assert healthy[0] < 0.1, "no stall without a fault"
        assert max(stalls.took)[0] < MAX_STALL_S, stalls.slowest(cut)
        late = [row for row in stalls.took if row[1] > cut + 2.6]
        assert late and max(late)[0] < 0.1, "no stall once the node is declared offline"
        print(f"\nvictim {victim}:", *stalls.slowest(cut), sep="\n   ")

    simulate(scenario)


def test_read_fails_if_only_an_unresponsive_node_has_the_shards() -> None:
    """Node 3 missed the object and node 1 is unresponsive: the rest suffices for the record but not for the data."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.power_off(3)
        await world.detect_failures()
        await world.put("key", make_data(SMALL, 1))
        await world.power_on(3)
        world.power_off(1)
        await asyncio.sleep(1.0)  # unresponsive, but not yet declared offline
        with pytest.raises(HoldfastError):
            await world.get("key", at=2)
        await world.power_on(1)
        assert await world.get("key", at=2) == make_data(SMALL, 1)

    simulate(scenario, nodes=3, drives=2)


def test_read_does_not_wait_for_node_lost_after_responding() -> None:
    """A write is half done, one response is late, and node 4 loses power right after its response."""

    async def scenario(world: InProcessCluster) -> None:
        _, two, three, four = world.names
        await world.bucket()
        await world.put("key", make_data(SMALL, 1), at=1)
        world.lose = lambda sender, target, what: what == "COMMIT" and target in (two, three)
        writing = asyncio.ensure_future(world.put("key", make_data(SMALL, 2), at=1))
        await asyncio.sleep(0.05)
        late = [two]

        def lose(sender: str, target: str, what: str) -> bool:
            if what == "COMMIT":
                return True
            if (target, what) != (three, "DRIVE_OPS answer"):
                return False
            if sender == four:
                asyncio.get_running_loop().call_later(2 * HOP_S, world.power_off, 4)
            return sender in late and not late.remove(sender)

        world.lose = lose
        began = world.clock.monotonic()
        assert await world.get("key", at=3) == make_data(SMALL, 2)
        assert world.clock.monotonic() - began < MAX_STALL_S
        assert not late and not world.node(4).process.alive
        writing.cancel()

    simulate(scenario)


@pytest.mark.parametrize("arrived", [False, True])
@pytest.mark.parametrize("quiet", [False, True], ids=["at-the-cut", "later"])
def test_write_retries_broken_link_without_waiting_for_offline_node(
    arrived: bool, quiet: bool
) -> None:
    """Node 2 is healthy and needed for the quorum, but its commit response is lost."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("key", make_data(SMALL, 1))
        peers, target, broken = world.node(1).peers, world.names[1], list[bytes]()
        ask = peers.call

        def call(peer: str, method: RpcMethod, payload: bytes, **bounds: float) -> object:
            if (peer, method) != (target, RpcMethod.COMMIT) or broken:
                return ask(peer, method, payload, **bounds)
            broken.append(payload)
            if arrived:
                ask(peer, method, payload, **bounds)
            answer = asyncio.get_running_loop().create_future()
            answer.set_exception(TargetFailed("the link broke"))
            return answer

        peers.call = call
        world.power_off(4)
        if quiet:
            await asyncio.sleep(1.0)
        began = world.clock.monotonic()
        await world.put("key", make_data(SMALL, 2))
        assert broken and world.clock.monotonic() - began < 0.2
        assert await world.get("key", at=3) == make_data(SMALL, 2)

    simulate(scenario)


@pytest.mark.parametrize("cut_after_s", [0.05, 0.2, SHARD_WRITER_LAG_S - 0.05])
def test_upload_uses_skipped_node_without_waiting_for_offline_node(
    cut_after_s: float,
) -> None:
    """Node 2 missed the upload but is healthy, so it gets the data and node 4's vote is not awaited."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("key", make_data(STAGED, 1))
        skipped = [world.names[1]]

        def lose(_sender: str, target: str, what: str) -> bool:
            return what == "upload" and target in skipped and not skipped.remove(target)

        world.lose = lose
        writing = asyncio.ensure_future(world.put("key", make_data(STAGED, 2)))
        await asyncio.sleep(cut_after_s)
        assert not skipped and not writing.done()
        world.power_off(4)
        cut = world.clock.monotonic()
        await writing
        assert world.clock.monotonic() - cut < MAX_STALL_S
        assert await world.get("key", at=3) == make_data(STAGED, 2)

    simulate(scenario)


def test_lock_server_order_changes_only_when_a_node_is_suspect() -> None:
    """On a busy machine only some nodes see late heartbeats; two lock queues would split the votes."""

    async def scenario(world: InProcessCluster) -> None:
        first = world.names[0]
        world.power_off(1)
        await asyncio.sleep(QUIET_AFTER_S + 0.1)
        assert world.node(2).membership.has_no_recent_traffic(first)
        assert world.node(2).engine.lock_service.in_order_of_health()[0] == first
        await asyncio.sleep(SUSPECT_AFTER_S - QUIET_AFTER_S)
        assert world.node(2).engine.lock_service.in_order_of_health()[-1] == first

    simulate(scenario)


def test_write_uses_avoided_node_if_quorum_needs_it() -> None:
    """Node 4 is offline and the upload to node 2 broke, so node 2 gets the data although it is avoided."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.power_off(4)
        await world.detect_failures()
        slow, node = world.names[1], world.node(1)
        node.engine.cluster.avoided_for_writes = lambda: [slow]
        open_upload, broken = node.peers.open_upload, [slow]

        async def breaking(peer: str, header: bytes, **bounds: float) -> object:
            if peer in broken:
                broken.remove(peer)
                raise TargetFailed("the connection was lost")
            return await open_upload(peer, header, **bounds)

        node.peers.open_upload = breaking
        await world.put("key", make_data(STAGED, 1))
        assert not broken
        assert await world.get("key", at=3) == make_data(STAGED, 1)

    simulate(scenario)
