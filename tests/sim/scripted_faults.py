"""Scripted fault sequences that random runs rarely hit: the model's shortest counterexamples, on complete nodes.

Each uses one key and one or two writers. Clients see an anomaly only if the relevant rule is switched off (see
tests/sim/test_sim_controls.py).
- late commit: a reader completes a write whose commits are delayed; the key changes; the commits arrive.
- late and forgotten: the same, but the drives restart before the commits arrive.
- late behind fence: a write is aborted while its commits are delayed; they arrive.
- late repair: an object is deleted and its tombstone collected while a repair is delayed; it arrives.
- two half writes: two writes each reach a few drives, and neither is completed.
- power-off after ack: all nodes lose power as soon as a write is acknowledged.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import TYPE_CHECKING

from node.base.limits import DRIVE_LAZY_SYNC_S, DRIVE_RECALL_S
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.cluster.drives.dispatcher import peek_operation_name
from tests.sim.faults import release_locks
from tests.sim.history import Kind
from tests.sim.monitors import collect_tombstones

if TYPE_CHECKING:
    from tests.sim.drive import SimDrive
    from tests.sim.scenario import Workload
    from tests.sim.world import SimulatedCluster

LATE_S = 1.2  # after the other requests, but within the commit timeout
LATER_S = 1.9  # after the drives have restarted, but before their nodes are declared offline
KEY = "key00"


async def late_commit(work: Workload, *, forgotten: bool = False) -> None:
    world = work.world
    await asyncio.sleep(DRIVE_RECALL_S)  # until drives can rule out having accepted a commit
    await work.write("first", 3, KEY)
    await asyncio.sleep(2)
    with _late(world, 3, (1, 2), LATER_S if forgotten else LATE_S):
        late = asyncio.ensure_future(work.write("late", 3, KEY))
        await asyncio.sleep(0.02)
        await work.read("reader", 4, KEY)
        # First queries the drives that the commit has not reached.
        await work.read("reader", 1, KEY)
        async with _without_locks(world):
            await work.delete("other", 4, KEY)
        if forgotten:
            # Until the superseded version is durably gone.
            await asyncio.sleep(DRIVE_LAZY_SYNC_S + 0.1)
            for drive in (*world.boxes[1].drives, *world.boxes[2].drives):
                assert drive.process is not None
                drive.process.restart()
        await work.read("reader", 4, KEY)
        await late


async def late_commit_after_restart(work: Workload) -> None:
    await late_commit(work, forgotten=True)


async def late_commit_behind_fence(work: Workload) -> None:
    world = work.world
    await work.write("first", 1, KEY)
    await asyncio.sleep(2)
    with _late(world, 1, (3, 4)), _full(world.drive(4, 1)):
        with _full(world.drive(2, 1)):
            late = asyncio.ensure_future(work.write("late", 1, KEY))
            await asyncio.sleep(0.02)
        await work.read("reader", 2, KEY)
        engine = world.engine(2)
        place = (engine.cluster.views[0], _catalog_key())
        await world.on(
            2, engine.data_path.repairer.resolve_in_doubt(*place, deadline=world.now + 5)
        )
        await late


async def late_repair(work: Workload) -> None:
    world = work.world
    await asyncio.sleep(2)  # until the bucket is committed on all drives
    world.power_off(4)
    await asyncio.sleep(4)
    await work.write("first", 1, KEY)
    world.power_on(4)
    await world.until(world.all_serving, 60)
    with _late(world, 1, (4,)):
        engine = world.engine(1)
        view = engine.cluster.views[0]
        repair = engine.data_path.repairer.repair(
            view, _catalog_key(), view.by_node[world.names[3]].slots, deadline=world.now + 5
        )
        late = asyncio.ensure_future(world.on(1, repair))
        await asyncio.sleep(LATE_S + 0.1)
        await work.delete("other", 2, KEY)
        collecting = asyncio.ensure_future(collect_tombstones(world))
        while not world.faults["tombstone collected"]:
            assert not late.done(), "the repair ended before the tombstone was collected"
            # Only a synced tombstone is collected, and the drives' own sync may come too late.
            for drive in world.room.drives.values():
                for catalog in drive.catalogs.values():
                    catalog.engine.sync_wal()
            await asyncio.sleep(0.05)
        await late
        await work.read("reader", 4, KEY)
        collecting.cancel()


async def two_partial_writes(work: Workload) -> None:
    world = work.world
    await work.write("first", 1, KEY)
    await asyncio.sleep(2)
    etag, value = next(iter(work.etags.items()))
    for writer, offline, full in ((1, (3, 4), (2, 1)), (3, (1, 2), (4, 1))):
        await world.until(lambda: all("in doubt" in each for each in world.problems()), 60)
        with _full(world.drive(*full)), _power_off_at_commit(world, writer, offline):
            await work.write(f"half{writer}", writer, KEY, Kind.REPLACE, etag=etag, expected=value)
        for number in offline:
            world.power_on(number)
    await world.until(world.all_serving, 60)


async def power_off_after_ack(work: Workload) -> None:
    world = work.world
    await asyncio.sleep(2)  # until the bucket is durable on all drives
    for _ in range(3):
        await work.write("writer", 1, KEY)
    for number in world.boxes:
        world.power_off(number)
    for number in world.boxes:
        world.power_on(number)
    await world.until(world.all_serving, 60)


GUIDED: dict[str, Callable[[Workload], Awaitable[None]]] = {
    "late commit": late_commit,
    "late and forgotten": late_commit_after_restart,
    "late behind fence": late_commit_behind_fence,
    "late repair": late_repair,
    "two half writes": two_partial_writes,
    "power-off after ack": power_off_after_ack,
}


def _catalog_key() -> bytes:
    return records.catalog_key("bucket", KEY)


@contextlib.contextmanager
def _late(
    world: SimulatedCluster, source: int, targets: tuple[int, ...], late_s: float = LATE_S
) -> Iterator[None]:
    """Delays the messages from `source` to `targets`."""
    pairs = [(world.names[source - 1], world.names[target - 1]) for target in targets]
    world.network.clog.update(dict.fromkeys(pairs, late_s))
    yield
    for pair in pairs:
        del world.network.clog[pair]


@contextlib.contextmanager
def _full(*drives: SimDrive) -> Iterator[None]:
    """Makes the drives full, so that too few drives accept a new version for it to be readable."""
    for drive in drives:
        drive.disk.full = True
    yield
    for drive in drives:
        drive.disk.full = False


@contextlib.contextmanager
def _power_off_at_commit(
    world: SimulatedCluster, writer: int, numbers: tuple[int, ...]
) -> Iterator[None]:
    """Powers off the nodes `numbers` while the writer's first commit is in flight."""

    def cut(number: int, _drive: SimDrive, frame: bytes) -> None:
        if number == writer and peek_operation_name(frame[16:]) == drive_ops.Commit.__name__:
            world.on_drive_op = lambda number, drive, frame: None
            for each in numbers:
                world.power_off(each)

    world.on_drive_op = cut
    yield
    world.on_drive_op = lambda number, drive, frame: None


@contextlib.asynccontextmanager
async def _without_locks(world: SimulatedCluster) -> AsyncIterator[None]:
    """Keeps force-releasing all object locks. Safety must not depend on them."""

    async def again_and_again() -> None:
        while True:
            for box in world.boxes.values():
                if box.serving and box.proc is not None:
                    box.proc.soon(release_locks, world, box.number)
            await asyncio.sleep(0.004)

    taking = asyncio.ensure_future(again_and_again())
    try:
        yield
    finally:
        taking.cancel()
