"""Fills, replaces and rebuilds drives, and compares their contents."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable

from node.base.limits import MIB
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.cluster.shards.stripes import encode_inline_shards
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster, make_data
from tests.fakes.memory_drive import MemoryDisk, MemoryDrive

NODE = 4
Contents = dict[bytes, tuple[bytes, list[tuple[bytes, bytes]]]]


def run_directly(drive: MemoryDrive, ops: Iterable[drive_ops.DriveOp]) -> None:
    for op in ops:
        reply, _ = drive.answer(drive.disk.drive_id + drive_ops.encode(op))
        assert not isinstance(reply, drive_ops.Failed), reply
    drive.catalog.write_pending_batch()
    drive.disk.engine.sync_wal()


def list_drives(world: InProcessCluster) -> list[MemoryDrive]:
    """Returns the drives by slot, if there is one erasure set."""
    return [drive for node in world.nodes.values() for drive in node.drives]


async def fill(world: InProcessCluster, count: int, missed: Iterable[int] = ()) -> list[bytes]:
    """Stores objects of 100 bytes on the drives directly, which is much faster than PUTs. Returns their keys."""
    await world.bucket()
    await world.repair()
    view = world.node(1).engine.cluster.views[0]
    keys = [b"bucket\0%05d" % number for number in range(count)]
    ops: dict[int, list[drive_ops.DriveOp]] = {s: [] for s in set(range(view.n)) - set(missed)}
    for number, key in enumerate(keys):
        data_id, rotation = number.to_bytes(16), number % 4
        record = records.Record(
            epoch=ep.make_epoch(1, data_id), base=ep.ZERO, kind=records.RecordKind.OBJECT, mtime_ns=1,
            k=8, n=16, rotation=rotation, size=100, inline=True, parts=(records.Part(1, 100, data_id, MIB),),
        )  # fmt: skip
        encoded = records.encode(record)
        shards = encode_inline_shards(make_data(100, number), data_id, 8, 16)
        for slot, listed in ops.items():
            listed.append(drive_ops.Repair(key, encoded, shards[view.shard_at(slot, rotation)]))
    for slot, listed in ops.items():
        run_directly(list_drives(world)[slot], listed)
    return keys


def read_contents(drive: MemoryDrive) -> Contents:
    """Returns each key's highest epoch, records and inline shards."""
    catalog, found = drive.catalog, {}
    for row, _ in catalog.scan_rows(row_format.REGISTER):
        key, state = row[1:], catalog.load_key_state(row[1:])
        versions = [
            (e.payload.record, bytes(catalog.read_inline_shard(key, e))) for e in state.entries
        ]
        found[key] = state.highest, versions
    return found


async def replace_drives(world: InProcessCluster, *indexes: int) -> dict[int, Contents]:
    """Replaces drives of NODE, and returns what the old ones held, which a rebuild must reproduce exactly."""
    lost = {index: read_contents(world.node(NODE).drives[index]) for index in indexes}
    world.power_off(NODE)
    await world.detect_failures()
    for index in indexes[1:]:
        world.disks[world.names[NODE - 1]][index] = MemoryDisk(bytes([index]) * 16, replaced=True)
    await world.replace(NODE, indexes[0])
    return lost


def start_rebuild(world: InProcessCluster) -> asyncio.Task[None]:
    node = world.node(NODE)
    return world.spawn(node.process, node.maintenance.rebuilder.run_once())


def assert_rebuilt(world: InProcessCluster, lost: dict[int, Contents]) -> None:
    for index, contents in lost.items():
        drive = world.node(NODE).drives[index]
        assert not drive.catalog.rebuilding
        assert read_contents(drive) == contents


class WorkCounter:
    """Counts messages to drives and peers, and the operations that drives run, from its construction on."""

    def __init__(self, world: InProcessCluster) -> None:
        self.messages: Counter[str] = Counter()
        self.page_readers: Counter[str] = Counter()
        self.ops: list[drive_ops.DriveOp] = []
        world.on_send = self._count_message
        for disk in world.all_disks():
            disk.seen = self.ops.append

    def _count_message(self, sender: str, _target: str, what: str) -> None:
        self.messages[what] += 1
        if what == "DRIVE_OPS":
            self.page_readers[sender] += 1

    def count(self, kind: type) -> int:
        return sum(isinstance(op, kind) for op in self.ops)

    def list_looked_up_keys(self) -> set[bytes]:
        return {op.key for op in self.ops if isinstance(op, drive_ops.Read)}
