"""Tests of the job that resolves in-doubt writes, and of repair below floors and bucket fences."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from typing import Any

import pytest

from node.base.errors import BucketNotEmpty, OutcomeUnknown
from node.base.limits import MIB, RESOLVE_AFTER_S
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.services.repair.in_doubt_resolver import RESOLVE_TAKEOVER_S
from tests.fakes.in_process_cluster import InProcessCluster, NodePoweredOff, make_data, simulate
from tests.unit.services.repair.tombstone_floors import raise_floor_above_missed_write


class Counts:
    """The resolver metrics of all nodes."""

    def __init__(self, world: InProcessCluster) -> None:
        self.settled: Counter[str] = Counter()
        self.ages: list[float] = []
        self.depths: list[int] = []
        for node in world.up():
            self.listen(node)

    def listen(self, node: Any) -> None:
        node.metrics.count_in_doubt_resolution = lambda direction: self.settled.update([direction])
        node.metrics.set_in_doubt_writes = self._undecided

    def _undecided(self, n: int, oldest_s: float) -> None:
        self.depths.append(n)
        self.ages.append(oldest_s)


async def run_resolver(world: InProcessCluster) -> None:
    """Runs only the resolver, on every node."""
    for node in world.up():
        await world.spawn(node.process, node.maintenance.resolver.run_once())


def undecided(world: InProcessCluster) -> int:
    return sum(len(drive.catalog.in_doubt) for node in world.up() for drive in node.drives)


def test_write_that_reached_one_node_waits_for_one_takeover_at_most() -> None:
    """Whatever its rank, that node cannot leave the write to the others, because they do not know of it."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await asyncio.sleep(3)
        for disk in world.all_disks()[1:]:
            disk.refuse = lambda op: DriveFault.IO if isinstance(op, drive_ops.Commit) else None
        writes = (world.put(f"k{number}", b"") for number in range(12))
        await asyncio.gather(*writes, return_exceptions=True)
        for disk in world.all_disks():
            disk.refuse = lambda op: None
        in_doubt = world.node(1).drives[0].catalog.in_doubt
        assert len(in_doubt) == 12
        written_s = max(since_s for epochs in in_doubt.values() for since_s in epochs.values())
        due_s = written_s + RESOLVE_AFTER_S + 3 * RESOLVE_TAKEOVER_S
        await asyncio.sleep(due_s + 1 - world.clock.now())
        await run_resolver(world)
        await asyncio.sleep(1)
        assert undecided(world) == 0

    simulate(scenario, drives=1)


@pytest.mark.parametrize("reached", [3, 16])
def test_old_in_doubt_write_is_resolved_and_counted(reached: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"old")
        await asyncio.sleep(3)
        counts = Counts(world)
        disks = world.all_disks()
        for disk in disks[reached:]:
            disk.refuse = lambda op: DriveFault.IO if isinstance(op, drive_ops.Commit) else None
        world.lose = lambda sender, target, what: what == "COMMIT answer"
        with pytest.raises(OutcomeUnknown):
            await world.put("k", make_data(MIB))
        world.lose = lambda sender, target, what: False
        for disk in disks:
            disk.refuse = lambda op: None
        assert undecided(world) == reached
        for node in world.up():
            node.engine.pause.set_cached_value(True)  # a pause must not stop the resolver
        await asyncio.sleep(RESOLVE_AFTER_S + 60)
        await run_resolver(world)
        assert counts.ages[0] >= RESOLVE_AFTER_S
        assert counts.depths[0] == 1
        await asyncio.sleep(2)
        await run_resolver(world)
        await run_resolver(world)
        assert undecided(world) == 0
        assert counts.depths[-4:] == [0] * 4
        assert counts.ages[-4:] == [0.0] * 4
        assert set(counts.settled) == {"forward" if reached == 16 else "back"}
        assert await world.get("k", at=3) == (make_data(MIB) if reached == 16 else b"old")

    simulate(scenario)


def test_recent_write_is_left_to_its_coordinator() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await asyncio.sleep(3)
        counts = Counts(world)
        world.lose = lambda sender, target, what: what in ("COMMIT answer", "FINISH")
        task = asyncio.ensure_future(world.put("k", b"1"))
        await asyncio.sleep(1)
        await run_resolver(world)
        assert not counts.settled
        world.lose = lambda sender, target, what: False
        await task  # the coordinator retries the lost responses

    simulate(scenario)


@pytest.mark.parametrize("step", range(4, 80, 5))
def test_restarted_coordinator_resolves_its_writes(step: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"old")
        await asyncio.sleep(5)
        sent = 0

        def count(sender: str, target: str, what: str) -> None:
            nonlocal sent
            if sender == world.names[1]:
                sent += 1
                if sent == step:
                    world.power_off(2)

        world.on_send = count
        with contextlib.suppress(NodePoweredOff):
            await world.put("k", make_data(2_000), at=2)
        world.on_send = lambda sender, target, what: None
        if world.node(2).process.alive:
            return
        await world.detect_failures()
        await world.power_on(2)
        await asyncio.sleep(60)
        node = world.node(2)
        await world.spawn(node.process, node.maintenance.resolver.run_once())
        await asyncio.sleep(2)
        # Writes that are in doubt only on other nodes are left to those nodes.
        assert not any(drive.catalog.in_doubt for drive in node.drives)
        await run_resolver(world)
        await asyncio.sleep(2)
        assert undecided(world) == 0
        assert len({await world.get("k", at=number) for number in (1, 2, 3, 4)}) == 1

    simulate(scenario, seed=step)


def test_unresolvable_write_stays_counted_and_ages() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"old")
        await asyncio.sleep(3)
        disks = world.all_disks()
        for disk in disks[9:]:
            disk.refuse = lambda op: DriveFault.IO if isinstance(op, drive_ops.Commit) else None
        world.lose = lambda sender, target, what: what == "COMMIT answer"
        with pytest.raises(OutcomeUnknown):
            await world.put("k", make_data(2_000))
        world.lose = lambda sender, target, what: False
        # Nine drives hold the write. One of their nodes goes offline, and the other drives refuse commits.
        world.power_off(1)
        await world.detect_failures()
        counts = Counts(world)
        for _ in range(3):
            await asyncio.sleep(60)
            await run_resolver(world)
        assert not counts.settled and max(counts.depths) == 1
        assert max(counts.ages) > 180
        assert any(node.maintenance.resolver.status.failed for node in world.up())
        await world.power_on(1)
        for disk in disks:
            disk.refuse = lambda op: None
        await world.repair()
        assert undecided(world) == 0
        assert await world.get("k", at=4) == make_data(2_000)

    simulate(scenario)


def test_future_dated_write_is_resolved_immediately() -> None:
    """The wall clock was set back."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await asyncio.sleep(3)
        world.lose = lambda sender, target, what: what in ("COMMIT answer", "FINISH")
        with pytest.raises(OutcomeUnknown):
            await world.put("k", b"1")
        world.lose = lambda sender, target, what: False
        now = world.clock.now
        world.clock.now = lambda: now() - 86_400  # type: ignore[method-assign]
        await run_resolver(world)
        await asyncio.sleep(2)
        world.clock.now = now  # type: ignore[method-assign]
        assert undecided(world) == 0
        assert await world.get("k", at=3) == b"1"

    simulate(scenario)


@pytest.mark.parametrize("size", [3_000, 2 * MIB])
def test_key_below_floor_is_repaired_despite_bucket_fence(
    size: int,
) -> None:
    """DeleteBucket fences the generation, finds a key, and reopens the bucket with a new generation."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await raise_floor_above_missed_write(world, make_data(size))
        # DeleteBucket's first check finds no key, and its second does.
        checker = world.node(3).objects.emptiness
        is_empty = checker.is_empty

        async def once_blind(bucket: str, fence: Any, *, deadline: float) -> bool:
            return fence is None or await is_empty(bucket, fence, deadline=deadline)

        checker.is_empty = once_blind  # type: ignore[method-assign]
        with pytest.raises(BucketNotEmpty):
            await world.on(3, lambda o, d: o.delete_bucket("bucket", deadline=d))
        checker.is_empty = is_empty  # type: ignore[method-assign]
        assert (await world.census()).objects_by_shard_count[14] == 1
        for node in world.up():
            node.engine.pause.set_cached_value(False)
        await world.repair()
        census = await world.census()
        assert not census.degraded_keys, census
        for number in (1, 4):
            assert await world.get("k", at=number) == make_data(size)

    simulate(scenario)
