"""Writes committed keys straight into the catalogs of an in-process cluster, and counts the work of reading them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import Any
from unittest import mock

from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.record import RecordKind
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.usage_counters import usage_of_key_state
from tests.fakes.in_process_cluster import InProcessCluster
from tests.fakes.memory_drive import MemoryCursor, MemoryEngine

_epoch_numbers = count(1)


def write_keys(
    world: InProcessCluster,
    keys: Iterable[str],
    kind: RecordKind = RecordKind.OBJECT,
    *,
    bucket: str = "bucket",
    misses: Callable[[str, int], bool] = lambda key, slot: False,
) -> None:
    """Gives each key a new committed version on the drives of its set, except where `misses(key, slot)`."""
    catalogs = {d.disk.drive_id: d.catalog for node in world.up() for d in node.drives}
    cluster = world.node(1).engine.cluster
    for key in keys:
        view, name = cluster.set_for_key(bucket, key), rec.catalog_key(bucket, key)
        epoch = ep.make_epoch(next(_epoch_numbers), bytes(ep.ATTEMPT_BYTES))
        record = rec.Record(
            epoch=epoch, base=ep.ZERO, kind=kind, mtime_ns=7, k=view.geometry.k, n=view.n
        )
        entry = row_format.EntryRow(epoch, ep.ZERO, rec.encode(record), row_format.SHARD_NONE)
        row = row_format.REGISTER + name
        value = row_format.encode(row, row_format.RegisterRow(epoch, (entry,)))
        usage = rec.usage_contribution(record)
        for slot, drive_id in enumerate(view.slot_ids):
            if not misses(key, slot):
                catalog = catalogs[drive_id]
                before = usage_of_key_state(catalog.load_key_state(name))
                catalog.usage.record_change(name, before, usage)
                catalog.deleted_runs.exclude(row)
                catalog.put(row, value)
    for catalog in catalogs.values():
        catalog.write_pending_batch()
        catalog.engine.sync_wal()


def raise_floors(world: InProcessCluster) -> None:
    """Raises every drive's floor by one step, as the collection of a tombstone does."""
    for node in world.up():
        for drive in node.drives:
            above = ep.make_epoch(ep.epoch_number(drive.catalog.floor) + 1, bytes(ep.ATTEMPT_BYTES))
            drive.catalog.advance_epoch_floor(ep.round_up_floor(above))
            drive.catalog.write_pending_batch()


@dataclass
class Work:
    """The catalog rows read, the drive operations by name, and the requests between nodes."""

    rows: int = 0
    ops: Counter[str] = field(default_factory=Counter)
    messages: int = 0


@contextmanager
def count_work(world: InProcessCluster) -> Iterator[Work]:
    work, scan, current_row = Work(), MemoryEngine.scan, MemoryCursor.current_row

    def count_scanned(*arguments: Any, **options: Any) -> Iterator[tuple[bytes, bytes]]:
        for item in scan(*arguments, **options):
            work.rows += 1
            yield item

    def count_current(cursor: MemoryCursor) -> tuple[bytes, bytes] | None:
        work.rows += 1
        return current_row(cursor)

    def count_message(_sender: str, _target: str, what: str) -> None:
        work.messages += what == "DRIVE_OPS"

    for disk in world.all_disks():
        disk.seen = lambda op: work.ops.update([type(op).__name__])
    with (
        mock.patch.object(MemoryEngine, "scan", count_scanned),
        mock.patch.object(MemoryCursor, "current_row", count_current),
        mock.patch.object(world, "on_send", count_message),
    ):
        yield work
    for disk in world.all_disks():
        disk.seen = lambda op: None
