"""Tests that shard files are rebuilt exactly, in batches that are steps of the job, with one read per batch."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from node.base.errors import DataCorrupt, QuorumLost
from node.base.limits import MIB, PEER_FRAME_BYTES, REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.services.jobs.step import Step, get_current_step
from node.services.repair import shard_file_rebuilder
from node.services.repair.key_repair import RepairResult
from tests.fakes.in_process_cluster import FakeUpload, InProcessCluster, make_data, simulate
from tests.unit.services.objects.shard_faults import corrupt_file, no_buffer_is_held

SIZE = 14 * MIB + 77  # 15 stripes
BATCHES = 3


@pytest.fixture(autouse=True)
def use_small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shard_file_rebuilder, "BATCH_BYTES", 6 * MIB)


class RecordedRepair:
    """Repairs the object on node 1, and records the shard reads of each step. A step waits `gap_s` for its turn."""

    def __init__(self, world: InProcessCluster, gap_s: float = 0.0) -> None:
        self.world, self.gap_s = world, gap_s
        self.reads_by_step: list[int] = []
        self.reads_outside_steps = 0
        self.is_admitted = False
        self.ops: list[drive_ops.DriveOp] = []
        for disk in world.all_disks():
            disk.seen = self.record_op

    def count_ops(self, kind: type) -> int:
        return sum(isinstance(op, kind) for op in self.ops)

    def record_op(self, op: drive_ops.DriveOp) -> None:
        self.ops.append(op)
        if isinstance(op, drive_ops.ShardRead) and self.is_admitted:
            self.reads_by_step[-1] += 1
        elif isinstance(op, drive_ops.ShardRead):
            self.reads_outside_steps += 1

    @contextlib.asynccontextmanager
    async def admit(self) -> AsyncIterator[None]:
        await asyncio.sleep(self.gap_s)
        self.reads_by_step.append(0)
        self.is_admitted = True
        yield
        self.is_admitted = False

    async def run(
        self, slots: list[int], *, as_job: bool = True, bare: bool = False
    ) -> RepairResult:
        node = self.world.node(1)

        async def repair() -> RepairResult:
            async with Step(self.admit) if as_job else contextlib.nullcontext():
                deadline = self.world.clock.monotonic() + REPAIR_DEADLINE_S
                view, repairer = node.engine.cluster.views[0], node.engine.data_path.repairer
                return await repairer.repair(
                    view, b"bucket\0k", slots, bare=bare, deadline=deadline
                )

        return await self.world.spawn(node.process, repair())


async def store_and_damage(world: InProcessCluster, slots: list[int]) -> list[bytes]:
    """Stores the object and corrupts its files at `slots`. Returns their former contents."""
    await world.bucket()
    await world.put("k", make_data(SIZE))
    await world.repair()
    intact = read_files(world, slots)
    for slot in slots:
        corrupt_file(world.disk(slot))
    return intact


def read_files(world: InProcessCluster, slots: list[int]) -> list[bytes]:
    return [bytes(data) for slot in slots for data in world.disk(slot).files.values()]


@pytest.mark.parametrize("slots", [[1], [2, 5, 12, 13, 14, 15]])
def test_each_batch_is_a_step_with_one_read_per_source(slots: list[int]) -> None:
    async def scenario(world: InProcessCluster) -> None:
        intact = await store_and_damage(world, slots)
        repair = RecordedRepair(world, gap_s=2.0)
        assert (await repair.run(slots)).repaired == set(slots)
        assert read_files(world, slots) == intact
        assert (repair.reads_by_step, repair.reads_outside_steps) == ([8] * BATCHES, 0)
        await no_buffer_is_held(world)

    simulate(scenario)


@pytest.mark.parametrize("slot", [1, 15], ids=["local", "remote"])
def test_repair_needs_one_write_and_queues_nothing(
    slot: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent: list[int] = []
    send = FakeUpload.send

    async def count_and_send(upload: FakeUpload, data: memoryview) -> None:
        sent.append(len(data))
        await send(upload, data)

    async def scenario(world: InProcessCluster) -> None:
        intact = await store_and_damage(world, [slot])
        monkeypatch.setattr(FakeUpload, "send", count_and_send)
        repair = RecordedRepair(world)
        assert (await repair.run([slot])).repaired == {slot}
        await no_buffer_is_held(world)
        assert read_files(world, [slot]) == intact
        assert repair.count_ops(drive_ops.StageWrite) == 1
        assert repair.count_ops(drive_ops.MarkCommitted) == 0
        assert len(sent) == (2 if slot == 15 else 0) and all(n <= PEER_FRAME_BYTES for n in sent)

    simulate(scenario)


def test_failed_repair_still_notifies_the_holders() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await store_and_damage(world, [*range(8), 15])
        repair = RecordedRepair(world)
        with pytest.raises((QuorumLost, DataCorrupt)):
            await repair.run([15])
        await no_buffer_is_held(world)
        assert repair.count_ops(drive_ops.MarkCommitted) == 16

    simulate(scenario)


def test_repair_outside_a_job_writes_the_same_files() -> None:
    async def scenario(world: InProcessCluster) -> None:
        intact = await store_and_damage(world, [1, 9])
        assert (await RecordedRepair(world).run([1, 9], as_job=False)).repaired == {1, 9}
        assert read_files(world, [1, 9]) == intact

    simulate(scenario)


def test_corrupt_source_is_replaced_and_later_batches_avoid_it() -> None:
    async def scenario(world: InProcessCluster) -> None:
        intact = await store_and_damage(world, [15])
        corrupt_file(world.disk(0), at=300_000)  # a local source, in the third stripe
        repair = RecordedRepair(world)
        assert (await repair.run([15])).repaired == {15}
        assert read_files(world, [15]) == intact
        assert repair.reads_by_step == [9, 8, 8]
        await no_buffer_is_held(world)

    simulate(scenario)


def test_repair_that_outlasts_its_deadline_is_committed() -> None:
    async def scenario(world: InProcessCluster) -> None:
        intact = await store_and_damage(world, [1])
        repair = RecordedRepair(world, gap_s=REPAIR_DEADLINE_S * 0.6)
        assert (await repair.run([1])).repaired == {1}
        assert read_files(world, [1]) == intact

    simulate(scenario)


def test_object_found_unreadable_after_the_deadline_gets_its_record() -> None:
    """Otherwise the rebuild that waits for this key would never end."""

    async def scenario(world: InProcessCluster) -> None:
        await store_and_damage(world, [*range(8), 15])  # in the last stripe
        repair = RecordedRepair(world, gap_s=REPAIR_DEADLINE_S * 0.6)
        assert (await repair.run([15], bare=True)).repaired == {15}
        assert len(repair.reads_by_step) == BATCHES

    simulate(scenario)


def test_task_started_in_a_step_cannot_renew_it() -> None:
    async def find_step() -> Step | None:
        return get_current_step()

    async def scenario() -> None:
        step = Step(contextlib.nullcontext)
        async with step:
            assert await find_step() is step
            assert await asyncio.create_task(find_step()) is None
        assert await find_step() is None

    asyncio.run(scenario())
