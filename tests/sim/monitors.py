"""Background tasks of a simulation run: a lease monitor and an eager tombstone collector."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, cast

from locks.errors import LockError
from locks.messages import LockMode
from node.base.errors import HoldfastError
from node.base.limits import LOCK_LEASE_S
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.record import RecordKind
from node.cluster.state.topology import ErasureSet

if TYPE_CHECKING:
    from tests.sim.drive import SimEngine
    from tests.sim.world import SimMachine, SimulatedCluster

POLL_INTERVAL_S = 0.25


class LeaseMonitor:
    """Holds a lock on every node, and checks that a node isolated for a whole lease considers it invalid."""

    def __init__(self, world: SimulatedCluster) -> None:
        self.world = world
        self.alone_since: dict[int, float] = {}
        self._lockers: dict[int, object] = {}

    async def run(self) -> None:
        try:
            await self._poll()
        finally:
            self.alone_since.clear()  # no longer updated

    async def _poll(self) -> None:
        while True:
            for number, box in self.world.boxes.items():
                if self._alone(number):
                    self.alone_since.setdefault(number, self.world.now)
                else:
                    self.alone_since.pop(number, None)
                if box.serving and self._lockers.get(number) is not box.proc:
                    self._lockers[number] = box.proc
                    assert box.proc is not None
                    box.proc.spawn(self._lock(number, box))
            await asyncio.sleep(POLL_INTERVAL_S)

    def _alone(self, number: int) -> bool:
        """Returns whether the node cannot reach a quorum of lock servers."""
        world, me = self.world, self.world.boxes[number]
        if me.proc is None or me.proc.frozen:
            return True
        # A lock server responds as soon as its process runs, long before its node serves clients.
        others = sum(
            other.proc is not None
            and other.proc.alive
            and not other.proc.frozen
            and world.network.is_reachable(me.name, other.name)
            and world.network.is_reachable(other.name, me.name)
            for other in world.boxes.values()
            if other is not me
        )
        return others + 1 < len(world.boxes) // 2 + 1

    async def _lock(self, number: int, box: SimMachine) -> None:
        service = self.world.engine(number).lock_service
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            try:
                deadline = self.world.now + 5.0
                held = await service.acquire((f"sim/{number}",), LockMode.WRITE, deadline)
            except LockError, HoldfastError:
                continue
            async with held:
                won_at = self.world.now
                while self.world.now < won_at + 30.0 and held.valid():
                    self._check(number, box, won_at)
                    await asyncio.sleep(POLL_INTERVAL_S)

    def _check(self, number: int, box: SimMachine, won_at: float) -> None:
        since = self.alone_since.get(number, self.world.now)
        alone_s = self.world.now - since
        # A lock won since then shows that a quorum was reachable after all.
        if alone_s > LOCK_LEASE_S + 0.5 and won_at <= since:
            self.world.add_anomaly(
                f"{box.name} considers a lock valid after {alone_s:.1f} s in isolation"
            )


async def collect_tombstones(
    world: SimulatedCluster, is_deleting: Callable[[bytes], bool] = lambda _: False
) -> None:
    """Collects tombstones as soon as the protocol allows: when committed, synced and alone on every drive.

    `is_deleting(key)` replaces the grace period, within which a coordinator may repeat the tombstone's commit.
    """
    topology = world.engine(1).topology
    while True:
        await asyncio.sleep(0.05)
        known = [world.engine(n).topology for n, box in world.boxes.items() if box.serving]
        topology = max([*known, topology], key=lambda each: each.revision)
        # A tombstone also hides the key in its previous set.
        sets = () if topology.is_rebalancing else topology.sets
        for slots, (key, epoch) in [(s.slots, t) for s in sets for t in _collectable(world, s)]:
            if is_deleting(key):
                continue
            for slot in slots:
                number = int(slot.path.split("/")[1].removeprefix("node"))
                box = world.boxes[number]
                if box.serving and box.proc is not None and box.node is not None:
                    ask = box.node.core.dispatcher.request_decoded_reply(
                        slot.slot_id,
                        drive_ops.PurgeTombstones(((key, epoch),)),
                        deadline=world.now + 2.0,
                    )
                    box.proc.spawn(_quietly(ask))
            world.faults["tombstone collected"] += 1


async def _quietly(ask: object) -> None:
    try:
        await ask  # type: ignore[misc]
    except HoldfastError:
        return


def _collectable(world: SimulatedCluster, erasure_set: ErasureSet) -> list[tuple[bytes, bytes]]:
    """Returns the keys for which every slot holds only a tombstone."""
    counts: dict[tuple[bytes, bytes], int] = {}
    for slot in erasure_set.slots:
        catalog = world.room.drives[slot.path].catalogs.get(slot.slot_id)
        if catalog is None or cast("SimEngine", catalog.engine).unsynced:
            return []
        for row, _ in catalog.engine.scan(b"r", b"s"):
            register = catalog.load_key_state(row[1:])
            if len(register.entries) != 1 or not register.entries[0].decided:
                continue
            entry = register.entries[0]
            if records.decode(entry.payload.record).kind == RecordKind.TOMBSTONE:
                place = (row[1:], entry.epoch)
                counts[place] = counts.get(place, 0) + 1
    return [place for place, count in counts.items() if count == len(erasure_set.slots)]
