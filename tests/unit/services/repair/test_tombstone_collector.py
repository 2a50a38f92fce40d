"""Tests of the tombstone collector."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from node.base.limits import COLLECT_AFTER_S, COLLECT_GRACE_S, MIB
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.services.repair.tombstones.collector import TombstoneCollector
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.unit.services.repair.tombstone_collection import (
    KEYS,
    absent,
    collect,
    collect_all,
    count_tombstones,
    deleted,
    repaired,
    run_collector,
    tombstones,
)


def hints(world: InProcessCluster) -> int:
    return sum(
        1
        for disk in world.all_disks()
        for _ in disk.engine.scan(
            row_format.TOMBSTONE, row_format.prefix_upper_bound(row_format.TOMBSTONE)
        )
    )


def test_old_tombstone_on_every_drive_is_collected() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for key in KEYS:
            await world.put(key, make_data(3_000))
            await world.delete(key)
        await run_collector(world)
        assert tombstones(world) == [12] * 16, "too young"
        await asyncio.sleep(COLLECT_AFTER_S)
        await run_collector(world)
        assert tombstones(world) == [12] * 16, "the grace period protects running listings"
        await asyncio.sleep(COLLECT_GRACE_S + 1)
        await run_collector(world)
        assert tombstones(world) == [0] * 16
        assert hints(world) == 0
        assert sum(node.maintenance.collector.collected for node in world.up()) == 12
        await absent(world, *KEYS)
        await world.put("k1", b"again", at=3)
        assert await world.get("k1", at=2) == b"again"
        assert await world.keys(at=4) == ["k1"]

    simulate(scenario)


def test_idle_collector_sends_no_rpc() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"1")
        await asyncio.sleep(COLLECT_AFTER_S)
        sent: list[tuple[str, str, str]] = []
        world.on_send = lambda *message: sent.append(message)
        await run_collector(world, 1)
        assert sent == [(world.names[0], world.names[0], "drive op")]

    simulate(scenario)


def test_rewritten_key_is_kept() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await deleted(world, "k")
        await run_collector(world)
        await world.put("k", b"again")
        await asyncio.sleep(COLLECT_GRACE_S + 1)
        await run_collector(world)
        assert await world.get("k", at=3) == b"again"
        await repaired(world)
        await asyncio.sleep(COLLECT_AFTER_S)
        await run_collector(world)
        for disks in world.disks.values():
            disks[0].engine.sync_wal()
        assert await world.get("k", at=4) == b"again"
        assert not (await world.census()).degraded_keys

    simulate(scenario)


@pytest.mark.system
def test_tombstone_is_kept_until_stale_drive_is_repaired() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(MIB))
        await repaired(world)
        late = world.disk(5)
        late.refuse = lambda op: (
            DriveFault.IO if isinstance(op, drive_ops.Commit | drive_ops.Repair) else None
        )
        await world.delete("k")
        await asyncio.sleep(COLLECT_AFTER_S + 5)
        # Drop the repair queue too, so that the collector must find the missing shard itself.
        for node in world.up():
            for drive in node.drives:
                drive.catalog.dequeue_repair(b"bucket\0k", b"\xff" * 24)
        await collect(world)
        await collect(world)
        assert sum(tombstones(world)) == 15
        late.refuse = lambda op: None
        await absent(world, "k")
        await repaired(world)
        await collect_all(world)
        await absent(world, "k")
        assert not any(disk.files for disk in world.all_disks())

    simulate(scenario)


@pytest.mark.system
def test_nothing_is_collected_while_a_node_is_offline() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for key in KEYS:
            await world.put(key, make_data(3_000))
        await repaired(world)
        world.power_off(4)
        await world.detect_failures()
        for key in KEYS:
            await world.delete(key)
        await asyncio.sleep(COLLECT_AFTER_S + 5)
        await collect(world)
        assert sum(tombstones(world)) == 12 * 12
        await world.power_on(4)
        await collect(world)
        assert sum(tombstones(world)) == 12 * 12, "the returned node still has the objects"
        await repaired(world)
        await collect_all(world)
        await absent(world, *KEYS)

    simulate(scenario)


@pytest.mark.system
def test_tombstone_below_floor_of_stale_drive_is_rewritten() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(3_000))
        await repaired(world)
        late = world.disk(5)
        late.refuse = lambda op: DriveFault.IO if isinstance(op, drive_ops.Commit) else None
        for node in world.up():
            node.engine.pause.set_cached_value(True)
        await world.delete("k")
        late.refuse = lambda op: None
        # Collecting another key raises the floors above k's tombstone, which that drive is missing.
        for number in range(6):
            await world.put("other", b"%d" % number)
        await deleted(world, "other")
        for node in world.up():
            node.maintenance.repairs.status.queue = 0
        await collect(world)
        for node in world.up():
            node.engine.pause.set_cached_value(False)
        await repaired(world)
        await absent(world, "k", "other")
        await collect_all(world)
        await absent(world, "k", "other")

    simulate(scenario)


def test_pending_repairs_postpone_collection() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await deleted(world, "gone")
        world.disk(5).refuse = lambda op: (
            DriveFault.IO if isinstance(op, drive_ops.Commit | drive_ops.Repair) else None
        )
        await world.put("k", b"1")
        await asyncio.sleep(3)
        for node in world.up():
            await world.spawn(node.process, node.maintenance.repairs.run_once())
        await collect(world)
        assert sum(tombstones(world)) == 16
        world.disk(5).refuse = lambda op: None
        await repaired(world)
        await collect(world)
        assert sum(tombstones(world)) == 0

    simulate(scenario)


def test_concurrent_collectors_are_safe(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await deleted(world, *KEYS)
        monkeypatch.setattr(TombstoneCollector, "is_coordinator", lambda *_: True)
        await collect(world)
        await collect(world)
        assert sum(tombstones(world)) == 0
        await absent(world, *KEYS)

    simulate(scenario)


def test_reported_tombstone_state_survives_cluster_power_off() -> None:
    """Commit flags are synced lazily, so a drive must sync before it responds to the collector."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(3_000))
        await repaired(world)
        await world.delete("k")
        await asyncio.sleep(0.05)  # the flags are not synced yet
        node = world.node(1)
        view = node.engine.cluster.views[0]
        key = b"bucket\0k"
        (epoch,) = {
            drive.catalog.load_key_state(key).entries[-1].epoch
            for n in world.up()
            for drive in n.drives
        }
        ask = drive_ops.CheckTombstoneAges(((key, epoch),))
        answers = await world.spawn(
            node.process,
            node.engine.data_path.repairer.run_one_op_per_slot(
                view, dict.fromkeys(range(16), ask), world.clock.monotonic() + 5
            ),
        )
        states = [reply.kinds[0] for _, reply in sorted(answers.items())]
        assert drive_ops.TombstoneState.YOUNG in states, (
            "committed and alone, within the grace period"
        )
        for number in (1, 2, 3, 4):
            world.power_off(number)
        for number in (1, 2, 3, 4):
            await world.power_on(number)
        for slot, kind in enumerate(states):
            if kind == drive_ops.TombstoneState.YOUNG:
                after = drive_ops.TombstoneState(await _tombstone_state(world, slot, ask))
                assert after is drive_ops.TombstoneState.YOUNG, slot

    simulate(scenario)


async def _tombstone_state(
    world: InProcessCluster, slot: int, ask: drive_ops.CheckTombstoneAges
) -> int:
    node = world.node(2)
    view = node.engine.cluster.views[0]
    answers = await world.spawn(
        node.process,
        node.engine.data_path.repairer.run_one_op_per_slot(
            view, {slot: ask}, world.clock.monotonic() + 5
        ),
    )
    reply = answers[slot]
    assert isinstance(reply, drive_ops.TombstoneStates)
    return reply.kinds[0]


def test_new_keys_can_be_written_while_floors_rise() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await deleted(world, *KEYS)
        await run_collector(world)
        await asyncio.sleep(COLLECT_GRACE_S + 1)
        writes = [world.put(f"new{number}", b"x", at=number % 4 + 1) for number in range(24)]
        await asyncio.gather(run_collector(world), *writes)
        assert sum(tombstones(world)) == 0
        assert len(await world.keys(at=2)) == 24

    simulate(scenario)


def test_blocked_erasure_set_does_not_block_another() -> None:
    """This happens while a replacement drive waits for an unresolvable key."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await deleted(world, *KEYS)
        first, second = (
            [world.disk_of(slot.drive_id) for slot in each.slots]
            for each in world.topology(world.names[0]).sets
        )
        first[0].refuse = lambda op: (
            DriveFault.REBUILDING if isinstance(op, drive_ops.CheckTombstoneAges) else None
        )
        assert all(map(count_tombstones, (*first, *second)))
        await collect(world)
        assert all(map(count_tombstones, first)) and not any(map(count_tombstones, second))

    simulate(scenario, nodes=6)


def test_a_set_may_get_its_first_keys_while_tombstones_are_counted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def begin_step(self: TombstoneCollector, _: object) -> int:
        topology = self._cluster.topology
        added = replace(topology.sets[0], index=1)
        self._cluster.update_topology(replace(topology, sets=(topology.sets[0], added)))
        return 0

    async def scenario(world: InProcessCluster) -> None:
        monkeypatch.setattr(TombstoneCollector, "_count_tombstones", begin_step)
        for node in world.up():
            await world.spawn(node.process, node.maintenance.collector.run_once())

    simulate(scenario)
