"""Rebuilds all drives of a node while clients write and delete, and a node loses power in the middle."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from dataclasses import replace

import pytest

from node.base.config.feature_levels import NEWEST, SCALE
from node.base.protocol import drive_ops
from tests.sim.drive import SimDrive
from tests.sim.object_requests import put
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

REPLACED, EXECUTOR, CLIENT = 4, 2, 1
KEYS = [f"key{number:03}" for number in range(90)]
SIZES = (10, 4096, 30_000)


class Workload:
    """Overwrites and deletes keys. `allowed` has each key's possible contents, or None for a deleted key."""

    def __init__(self, world: SimulatedCluster) -> None:
        self._world = world
        self.allowed: dict[str, list[bytes | None]] = {}
        self.changes = 0
        self.is_running = True
        self.range_planned = asyncio.Event()  # each range races with a change

    async def fill(self) -> None:
        assert (await self._world.client.request(CLIENT, "PUT", "/bucket")).status == 200
        for number, key in enumerate(KEYS):
            body = self._world.rng.randbytes(1_200_000 if number == 70 else SIZES[number % 3])
            await put(self._world, CLIENT, key, body)
            self.allowed[key] = [body]

    async def change_keys(self) -> None:
        rng = self._world.rng
        for number in itertools.takewhile(lambda _: self.is_running, itertools.count()):
            key = rng.choice(KEYS[1::2]) + rng.choice(("", "", "-new"))
            body = rng.randbytes(rng.choice(SIZES)) if number % 3 else None
            method = "DELETE" if body is None else "PUT"
            response = await self._world.client.request(
                CLIENT, method, f"/bucket/{key}", body=body or b""
            )
            is_acknowledged = response.status in (200, 204)
            self.allowed[key] = (
                [body] if is_acknowledged else [*self.allowed.get(key, [None]), body]
            )
            self.changes += is_acknowledged
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.range_planned.wait(), 0.5)
            self.range_planned.clear()

    async def check(self, node: int) -> None:
        for key, allowed in self.allowed.items():
            response = await self._world.client.request(node, "GET", f"/bucket/{key}")
            assert response.status in (200, 404), (key, response)
            assert (response.body if response.status == 200 else None) in allowed, key


@pytest.mark.ci_cases("executor with workers")
@pytest.mark.parametrize(
    ("victim", "workers", "executor_level"),
    [(REPLACED, 1, NEWEST), (EXECUTOR, 2, NEWEST), (REPLACED, 1, SCALE - 1)],
    ids=["coordinator", "executor with workers", "executor at a lower feature level"],
)
def test_power_off_in_the_middle_of_a_rebuild(
    victim: int, workers: int, executor_level: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.services.repair.rebuild.scan.RANGE_KEYS", 5)
    monkeypatch.setattr("node.services.repair.rebuild.scan.MAX_RANGES", 4)
    monkeypatch.setattr("node.services.jobs.ranges.SAVE_INTERVAL_S", 0.005)

    async def scenario(world: SimulatedCluster) -> None:
        settings = world.settings
        world.settings = lambda box: replace(
            settings(box), feature_level=executor_level if box.number == EXECUTOR else NEWEST
        )
        await world.start()
        workload = Workload(world)
        await workload.fill()
        await world.wait_healthy(60)
        world.power_off(REPLACED)
        for drive in world.boxes[REPLACED].drives:
            drive.wipe()
        ops: list[drive_ops.DriveOp] = []
        halfway = asyncio.Event()

        def record_op(_node: int, _drive: SimDrive, frame: bytes) -> None:
            ops.append(op := drive_ops.decode_op(frame[16:]))
            if isinstance(op, drive_ops.ListEntries):
                workload.range_planned.set()
            if (
                isinstance(op, drive_ops.SaveRebuildCheckpoint)
                and op.checkpoint.after > b"bucket\0key030"
            ):
                halfway.set()

        world.on_drive_op = record_op
        world.power_on(REPLACED)
        changing = asyncio.ensure_future(workload.change_keys())
        await asyncio.wait_for(halfway.wait(), 60)
        assert not any(
            each.ended for each in world.maintenance(REPLACED).rebuilder.rebuilds.values()
        )
        world.power_off(victim)
        await asyncio.sleep(4)
        before = len(ops)
        world.power_on(victim)
        await world.until(
            lambda: sum(isinstance(op, drive_ops.FinishRebuild) for op in ops) >= 4, 120
        )
        workload.is_running = False
        await changing
        world.on_drive_op = lambda *_: None
        await world.wait_healthy(120)

        ranges = [
            op for op in ops[before:] if isinstance(op, drive_ops.ListEntries) and op.limit == 5
        ]
        assert ranges and min(op.after for op in ranges) > b"bucket\0key000", "it resumed"
        has_pages = any(isinstance(op, drive_ops.ReadRepairPage) for op in ops)
        assert has_pages and workload.changes > 10
        scan = world.maintenance(CLIENT).redundancy_scanner.scan_now(deadline=world.now + 60)
        assert (await world.on(CLIENT, scan)).is_healthy
        world.power_off(1)
        world.power_off(2)
        await asyncio.sleep(4)
        await workload.check(REPLACED)  # every read needs the rebuilt shards

    assert simulate(scenario, seed=victim + executor_level, workers=workers).anomalies == []
