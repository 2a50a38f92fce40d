"""Tests that a lost drive or node, whose slots are vacant, gets no request and blocks no background work."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from node.base.errors import QuorumLost, Undecided
from node.base.limits import MIB
from node.base.protocol.record import catalog_key
from node.cluster.state.topology import Topology
from node.services.repair.tombstones import ranges
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate_with
from tests.unit.services.repair.tombstone_collection import (
    absent,
    collect,
    deleted,
    repaired,
    tombstones,
)

OBJECTS = {"small": make_data(3_000), "large": make_data(2 * MIB)}


class LosingCluster(InProcessCluster):
    lost: frozenset[bytes] = frozenset()

    def topology(self, me: str) -> Topology:
        found = super().topology(me)
        (only,) = found.sets
        slots = tuple(replace(slot, is_vacant=slot.drive_id in self.lost) for slot in only.slots)
        return replace(found, sets=(replace(only, slots=slots),))

    def give_up(self, *slots: int) -> None:
        self.lost |= {self.disk(slot).drive_id for slot in slots}
        self.publish_topology()

    async def rebuild(self, number: int) -> None:
        node = self.node(number)
        await self.spawn(node.process, node.maintenance.rebuilder.run_once())
        assert not any(drive.catalog.rebuilding for drive in node.drives)


@pytest.mark.parametrize(("nodes", "drives", "slot"), [(4, 1, 1), (4, 2, 0), (1, 4, 3)])
def test_a_lost_drive_that_still_works_is_not_used(nodes: int, drives: int, slot: int) -> None:
    async def scenario(world: LosingCluster) -> None:
        await world.bucket()
        await world.put("before", OBJECTS["large"])
        await repaired(world)
        world.give_up(slot)
        holder = world.node(slot // drives + 1)
        lost, used = holder.drives[slot % drives], []
        lost.before_submit = lambda: used.append(world.clock.monotonic()) or True
        for key, data in OBJECTS.items():
            await world.put(key, data)
            assert await world.get(key) == data
        assert await world.get("before") == OBJECTS["large"]
        assert await world.keys() == ["before", "large", "small"]
        report = await world.census()
        assert not used
        assert not report.is_healthy and not report.degraded_keys
        assert set(report.objects_by_shard_count) == {nodes * drives - 1}
        await deleted(world, "before", *OBJECTS)
        assert not any(world.pending())
        await collect(world)
        assert not any(tombstones(world))
        await absent(world, "before", *OBJECTS)

    simulate_with(LosingCluster, scenario, nodes=nodes, drives=drives)


def test_what_waited_for_a_node_ends_when_it_is_lost_and_a_successor_gets_the_rest() -> None:
    async def scenario(world: LosingCluster) -> None:
        await world.bucket()
        world.power_off(1)
        await world.detect_failures()
        for key, data in OBJECTS.items():
            await world.put(key, data, at=2)
        await world.delete("small", at=2)
        await asyncio.sleep(400)
        repairs = world.node(2).maintenance.repairs
        await world.spawn(world.node(2).process, repairs.run_once())
        assert repairs.status.oldest_s > repairs.status.oldest_repairable_s == 0
        assert all(world.pending()) and sum(tombstones(world)) == 3
        world.give_up(0)
        await repaired(world)
        await collect(world)
        assert not any(tombstones(world))
        await world.replace(1, 0)
        await world.rebuild(1)
        assert (await world.census()).is_healthy
        assert await world.keys() == ["large"]

    simulate_with(LosingCluster, scenario, drives=1)


def test_one_spare_restores_writes_after_half_of_a_set_is_lost() -> None:
    async def scenario(world: LosingCluster) -> None:
        await world.bucket()
        for key, data in OBJECTS.items():
            await world.put(key, data)
        await repaired(world)
        world.power_off(3)
        world.power_off(4)
        await world.detect_failures()
        world.give_up(2, 3)
        await world.replace(3, 0)
        await world.rebuild(3)
        await world.put("new", b"new")
        world.power_off(2)
        await world.detect_failures()
        assert {key: await world.get(key) for key in OBJECTS} == OBJECTS

    simulate_with(LosingCluster, scenario, drives=1)


def test_a_node_that_missed_the_successor_collects_nothing() -> None:
    async def scenario(world: LosingCluster) -> None:
        await world.bucket()
        await world.put("key", b"deleted later")
        world.power_off(4)
        world.give_up(3)
        node = world.node(1)
        engine, outdated = node.engine, node.engine.topology
        await world.replace(4, 0)
        await world.rebuild(4)
        world.power_off(4)
        await deleted(world, "key")
        engine.apply_topology(outdated, ())
        key, deadline = catalog_key("bucket", "key"), world.clock.monotonic() + 5
        lookup = engine.data_path.lookup.find(engine.cluster.views[0], key, deadline=deadline)
        epoch = (await world.spawn(node.process, lookup)).record.epoch
        handler = ranges.TombstoneRangeHandler(engine.cluster, engine.scheduler.job("tombstones"))
        request = ranges.encode(ranges.TombstoneRange(0, [(key, epoch)]))
        with pytest.raises(QuorumLost, match="replacement"):
            await world.spawn(node.process, handler.collect_range(request))
        assert tombstones(world) == [1, 1, 1, 0]

    simulate_with(LosingCluster, scenario, drives=1)


def test_a_write_whose_outcome_only_lost_drives_knew_is_decided() -> None:
    async def scenario(world: LosingCluster) -> None:
        await world.bucket()
        await world.put("key", b"old")
        await repaired(world)
        world.lose = lambda _sender, _target, what: "FINISH" in what
        await world.put("key", b"acknowledged", at=4)
        world.power_off(3)
        world.power_off(4)
        await world.detect_failures()
        with pytest.raises(Undecided):
            await world.get("key")
        world.give_up(2, 3)
        await world.repair()
        assert await world.get("key") == b"acknowledged"

    simulate_with(LosingCluster, scenario, drives=1)
