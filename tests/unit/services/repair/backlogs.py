"""Builds repair backlogs and measures the work of clearing them."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator

from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol.drive_ops import DriveFault
from tests.fakes.in_process_cluster import InProcessCluster, make_data
from tests.unit.services.repair.repairing import at

EPOCH = ep.make_epoch(1, bytes(ep.ATTEMPT_BYTES))
NODE_4 = (12, 13, 14, 15)
DATA = make_data(100)


class DriveWork:
    """Counts the operations of all drives by type, and the rows that their scans return."""

    def __init__(self, world: InProcessCluster) -> None:
        self.ops: Counter[str] = Counter()
        self.rows = 0
        for disk in world.all_disks():
            disk.seen = lambda op: self.ops.update([type(op).__name__])
            disk.engine.scan = lambda *a, e=disk.engine, **k: self._count(type(e).scan(e, *a, **k))

    def _count(self, rows: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        for row in rows:
            self.rows += 1
            yield row


def queue_entries(world: InProcessCluster, count: int, missed: tuple[int, ...]) -> None:
    """Queues keys that no drive holds, as if they had been deleted and collected since."""
    for drive in (drive for number in (1, 2, 3) for drive in world.node(number).drives):
        for number in range(count):
            drive.catalog.enqueue_repair(b"bucket\0k%05d" % number, EPOCH, missed)
        drive.catalog.write_pending_batch()


async def put_missing(world: InProcessCluster, keys: list[str], *slots: int) -> None:
    for slot in slots:
        world.disk(slot).refuse = refuse(drive_ops.Commit)
    for key in keys:
        await world.put(key, DATA)
    await asyncio.sleep(1)
    for slot in slots:
        world.disk(slot).refuse = refuse()


def refuse(*kinds: type) -> object:
    return lambda op: DriveFault.NO_SPACE if isinstance(op, kinds) else None


def refuse_bad_keys(op: drive_ops.DriveOp) -> DriveFault | None:
    return DriveFault.NO_SPACE if isinstance(op, drive_ops.Repair) and b"bad" in op.key else None


async def run_repair(world: InProcessCluster, *numbers: int) -> int:
    """Runs the repair job once on these nodes at the same time. Returns the repairs since their start."""
    queues = {number: world.node(number).maintenance.repairs for number in numbers}
    await asyncio.gather(*(at(world, number, each.run_once()) for number, each in queues.items()))
    return sum(each.status.repaired for each in queues.values())


def holds(world: InProcessCluster, slot: int, key: str) -> bool:
    return b"rbucket\0" + key.encode() in world.disk(slot).engine.rows
