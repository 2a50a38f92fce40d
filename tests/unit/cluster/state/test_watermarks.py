"""Tests of the watermark exchange between nodes and of the rollback check."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import msgspec

from node.base.errors import ClientError, DriveFailed, TargetDown
from node.base.limits import (
    OFFLINE_AFTER_S,
    WATERMARK_INTERVAL_S,
    WATERMARK_PEER_TIMEOUT_S,
    WATERMARK_STARTUP_INTERVAL_S,
)
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault, Watermark
from node.base.protocol.watermarks import Watermarks
from node.cluster.drives.monitored_drive import DriveState
from node.cluster.state.membership import PeerStatus
from node.cluster.state.rollback_check import RollbackCheck, WatermarkMessage
from tests.fakes.virtual_time import LoopClock, run_virtual


class Drive:
    """A minimal model of a drive's watermark logic."""

    def __init__(self, name: str) -> None:
        self.drive_id = name.encode().ljust(16)
        self.number, self.incarnation = 0, 1
        self.ends: dict[int, int] = {}
        self.kept = Watermarks()
        self.rollback_checked, self.rollback_detected = True, False

    def restarted(self) -> None:
        self.ends[self.incarnation] = self.number
        self.incarnation += 1
        self.rollback_checked = False

    def rolled_back(self, number: int) -> None:
        """Restores an older copy from the drive's first incarnation."""
        self.ends, self.incarnation, self.number = {1: number}, 99, number
        self.kept = Watermarks()
        self.rollback_checked = False

    def remember(self, op: drive_ops.StoreWatermarks) -> drive_ops.Reply:
        for mark in op.watermarks:
            if mark.drive != self.drive_id:
                self.kept.add(mark)
            elif mark.incarnation != self.incarnation and mark.number > self.ends.get(
                mark.incarnation, -1
            ):
                self.rollback_detected = True
        if self.rollback_detected:
            raise DriveFailed(DriveFault.CORRUPT, "rolled back")
        self.rollback_checked |= op.pass_rollback_check
        mine = Watermark(self.drive_id, self.incarnation, self.number)
        return drive_ops.RollbackStatus(
            self.rollback_checked, mine, tuple(self.kept) if op.include_others else ()
        )


@dataclass
class Node:
    name: str
    drive: Drive
    marks: RollbackCheck | None = None
    on: bool = True
    old: bool = False  # an older version without the watermark exchange
    asked: int = 0
    starts: int = 0
    task: asyncio.Task[None] | None = None


@dataclass
class Nodes:
    nodes: dict[str, Node] = field(default_factory=dict)

    def power_on(self, node: Node) -> None:
        node.on = True
        node.starts += 1
        drive = node.drive

        async def ask(
            _drive_id: bytes, op: drive_ops.StoreWatermarks, *, deadline: float
        ) -> drive_ops.Reply:
            return drive.remember(op)

        def local_drives() -> tuple[Any, ...]:
            state = DriveState.ONLINE if drive.rollback_checked else DriveState.STARTING
            return (
                SimpleNamespace(
                    drive_id=drive.drive_id, slot_id=drive.drive_id, state=state, usage=None
                ),
            )

        def state(peer: str) -> Any:
            return SimpleNamespace(
                status=PeerStatus.UP if self.nodes[peer].on else PeerStatus.DEAD,
                incarnation=self.nodes[peer].starts,
            )

        dispatcher: Any = SimpleNamespace(
            local_drives=local_drives,
            local_slots=local_drives,
            request_decoded_reply=ask,
            check_health_now=lambda _: None,
        )
        members: Any = SimpleNamespace(
            online_peers=lambda: tuple(
                n.name for n in self.nodes.values() if n.on and n is not node
            ),
            peer_state=state,
        )
        peers: Any = SimpleNamespace(call=lambda to, _, data, deadline: self.call(node, to, data))
        node.marks = RollbackCheck(node.name, dispatcher, peers, members, LoopClock())
        slots = {
            n.drive.drive_id: SimpleNamespace(
                node=n.name, drive_id=n.drive.drive_id, slot_id=n.drive.drive_id
            )
            for n in self.nodes.values()
        }
        one = SimpleNamespace(nodes=tuple(self.nodes), slots=tuple(slots.values()))
        topology: Any = SimpleNamespace(nodes=one.nodes, sets=(one,), find_slot=slots.get)
        node.marks.apply_topology(topology)
        node.task = asyncio.get_running_loop().create_task(self.turns(node.marks))

    async def turns(self, marks: RollbackCheck) -> None:
        while True:
            if marks.is_due():
                await marks.run_once()
            await asyncio.sleep(WATERMARK_STARTUP_INTERVAL_S)

    async def call(self, asking: Node, to: str, payload: bytes) -> bytes:
        await asyncio.sleep(0.001)
        asked = self.nodes[to]
        asked.asked += 1
        if not asked.on or not asking.on:
            raise TargetDown(f"{to} is offline")
        if asked.old:
            raise ClientError("unknown request")
        assert asked.marks is not None
        exchange = msgspec.msgpack.decode(payload, type=WatermarkMessage)
        return msgspec.msgpack.encode(asked.marks.handle_peer_watermarks(asking.name, exchange))

    def power_off(self, *names: str) -> None:
        for name in names:
            node = self.nodes[name]
            node.on = False
            assert node.task is not None
            node.task.cancel()
            node.drive.restarted()


def in_virtual_time(scenario: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    def test() -> None:
        run_virtual(scenario())

    return test


async def started(count: int = 4) -> Nodes:
    world = Nodes()
    for number in range(1, count + 1):
        world.nodes[f"n{number}"] = Node(f"n{number}", Drive(f"d{number}"))
    for node in world.nodes.values():
        world.power_on(node)
    await asyncio.sleep(1.0)
    return world


async def written(world: Nodes, number: int) -> None:
    for node in world.nodes.values():
        if node.on:
            node.drive.number = number
    await asyncio.sleep(3 * WATERMARK_INTERVAL_S)


@in_virtual_time
async def test_intact_drive_passes_quickly() -> None:
    world = await started()
    await written(world, 100)
    world.power_off("n1")
    await asyncio.sleep(5.0)
    world.power_on(world.nodes["n1"])
    await asyncio.sleep(0.5)
    assert world.nodes["n1"].drive.rollback_checked


@in_virtual_time
async def test_rolled_back_drive_never_passes() -> None:
    world = await started()
    await written(world, 100)
    world.power_off("n1")
    world.nodes["n1"].drive.rolled_back(99)
    world.power_on(world.nodes["n1"])
    await asyncio.sleep(20.0)
    assert (
        world.nodes["n1"].drive.rollback_detected and not world.nodes["n1"].drive.rollback_checked
    )


@in_virtual_time
async def test_watermarks_survive_cluster_power_off() -> None:
    world = await started()
    await written(world, 100)
    world.power_off(*world.nodes)
    world.nodes["n1"].drive.rolled_back(50)
    for node in world.nodes.values():
        world.power_on(node)
    await asyncio.sleep(1.0)
    assert world.nodes["n1"].drive.rollback_detected
    assert all(n.drive.rollback_checked for n in world.nodes.values() if n.name != "n1")


@in_virtual_time
async def test_single_node_waits_for_read_quorum() -> None:
    world = await started()
    world.power_off(*world.nodes)
    world.power_on(world.nodes["n1"])
    await asyncio.sleep(60.0)
    assert not world.nodes["n1"].drive.rollback_checked
    world.power_on(world.nodes["n2"])
    await asyncio.sleep(1.0)
    assert world.nodes["n1"].drive.rollback_checked and world.nodes["n2"].drive.rollback_checked


@in_virtual_time
async def test_late_peer_with_higher_watermark_exposes_rollback() -> None:
    world = await started()
    await written(world, 100)
    world.power_off(*world.nodes)
    for name in ("n1", "n2"):
        world.nodes[name].drive.rolled_back(50)
        world.power_on(world.nodes[name])
    await asyncio.sleep(5.0)
    assert world.nodes["n1"].drive.rollback_checked, "no online node has a higher watermark"
    await written(world, 300)  # above its previous watermark
    world.power_on(world.nodes["n3"])
    await asyncio.sleep(2.0)
    assert world.nodes["n1"].drive.rollback_detected and world.nodes["n2"].drive.rollback_detected
    assert world.nodes["n3"].drive.rollback_checked


@in_virtual_time
async def test_older_or_stuck_peer_does_not_block_the_check() -> None:
    world = await started()
    world.power_off("n1", "n3")
    world.nodes["n2"].old = True
    stuck = world.nodes["n3"]
    world.power_on(stuck)
    assert stuck.marks is not None and stuck.task is not None
    stuck.task.cancel()  # online, but never queries its drive
    world.power_on(world.nodes["n1"])
    await asyncio.sleep(WATERMARK_PEER_TIMEOUT_S / 2)
    assert not world.nodes["n1"].drive.rollback_checked
    await asyncio.sleep(WATERMARK_PEER_TIMEOUT_S)
    assert world.nodes["n1"].drive.rollback_checked


@in_virtual_time
async def test_idle_cluster_exchanges_no_watermarks() -> None:
    world = await started()
    await written(world, 100)
    before = sum(node.asked for node in world.nodes.values())
    await asyncio.sleep(60.0)
    assert sum(node.asked for node in world.nodes.values()) == before
    assert OFFLINE_AFTER_S < 60.0
