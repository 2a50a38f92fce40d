"""An in-memory drive: the real catalog code over a sorted dict, with shard files and segments in bytearrays.

Unlike tests.sim.drive, it replaces the drive process instead of running it, so tests can edit shard files and refuse
single operations. As on a real drive, `power_off` discards unflushed writes.
tests/contract/storage_engine/test_drive_fake.py compares `MemoryEngine` with RocksDB. Segments are not compacted or
converted here.
"""

from __future__ import annotations

import asyncio
import bisect
import os
from collections.abc import Callable, Iterator, Mapping
from functools import partial

from node.base.errors import HoldfastError, TargetFailed
from node.base.limits import (
    DRIVE_LAZY_SYNC_S,
    DRIVE_STAGE_IDLE_S,
    DRIVE_STAGED_KEEP_S,
    DRIVE_UNLINK_AFTER_S,
)
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.runtime.system.shared_memory import create_memory_file
from node.storage_engine.catalog.batched_ops import run_batched_ops
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.handlers import build_catalog_handlers
from node.storage_engine.catalog.placement_gate import PlacementGate
from node.storage_engine.errors import DriveError
from node.storage_engine.segments.recovery import recover_segments
from node.storage_engine.shards.deferred_unlink import DeferredUnlinks
from node.storage_engine.shards.link import require_linkable
from node.storage_engine.shards.verify import verify_block_range
from tests.fakes.memory_segments import MemorySegments

DELAY_S = 0.0005


class MemoryEngine:
    """Implements the catalog's `RocksDatabase` without a disk."""

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self._order: list[bytes] = []
        self.shards: dict[bytes, bytes] = {}
        self._undo: list[list[tuple[bool, bytes, bytes | None]]] = []  # one list per batch

    def get(self, row: bytes) -> bytes | None:
        return self.rows.get(row)

    def get_inline_shard(self, row: bytes) -> bytes | None:
        return self.shards.get(row)

    def write(
        self, rows: Mapping[bytes, bytes | None], shards: Mapping[bytes, bytes | None]
    ) -> None:
        batch: list[tuple[bool, bytes, bytes | None]] = []
        self._undo.append(batch)
        for name, value in rows.items():
            batch.append((False, name, self.rows.get(name)))
            self._set(name, value)
        for name, value in shards.items():
            batch.append((True, name, self.shards.get(name)))
            self._set_shard(name, value)

    def _set(self, name: bytes, value: bytes | None) -> None:
        there = name in self.rows
        if value is not None:
            self.rows[name] = value
            if not there:
                bisect.insort(self._order, name)
        elif there:
            del self.rows[name]
            del self._order[bisect.bisect_left(self._order, name)]

    def _set_shard(self, name: bytes, value: bytes | None) -> None:
        if value is not None:
            self.shards[name] = value
        else:
            self.shards.pop(name, None)

    @property
    def unsynced(self) -> int:
        """The number of batches that a power-off may undo."""
        return len(self._undo)

    def sync_wal(self, batches: int | None = None) -> None:
        """Makes the oldest `batches` durable, by default all."""
        del self._undo[:batches]

    def forget_unsynced(self, kept: int = 0) -> None:
        """Undoes the unflushed batches except the first `kept`, as a power-off does.

        The write-ahead log is replayed up to its first broken record, so the surviving batches are a prefix.
        """
        for batch in reversed(self._undo[kept:]):
            for shard, name, value in reversed(batch):
                (self._set_shard if shard else self._set)(name, value)
        self._undo.clear()

    def scan(
        self, start: bytes, end: bytes, *, max_deleted_run: int = 0
    ) -> Iterator[tuple[bytes, bytes]]:
        order = self._order
        for name in order[bisect.bisect_left(order, start) : bisect.bisect_left(order, end)]:
            yield name, self.rows[name]

    def scan_values(self, start: bytes, end: bytes, *, max_deleted_run: int) -> Iterator[bytes]:
        return (value for _, value in self.scan(start, end))

    def open_cursor(self, end: bytes, *, max_deleted_run: int = 0) -> MemoryCursor:
        return MemoryCursor(self._order, self.rows, end)

    def estimate_inline_shard_bytes(self) -> int:
        return sum(map(len, self.shards.values()))

    def estimate_key_count(self) -> int:
        return len(self.rows)

    def close(self) -> None:
        self.sync_wal()


class MemoryCursor:
    def __init__(self, order: list[bytes], rows: dict[bytes, bytes], end: bytes) -> None:
        self._order, self.rows, self._end = order, rows, end
        self._at = 0

    def seek(self, row: bytes) -> None:
        self._at = bisect.bisect_left(self._order, row)

    def next(self) -> None:
        self._at += 1

    def find_row(self, start: bytes) -> bytes:
        self.seek(start)
        return item[0] if (item := self.current_row()) else b""

    def step_to_row(self, start: bytes, max_steps: int) -> bytes:
        last, row = self._at + max_steps, self.find_row(start)
        return row if self._at <= last else b""

    def current_row(self) -> tuple[bytes, bytes] | None:
        if self._at >= len(self._order):
            return None
        name = self._order[self._at]
        return (name, self.rows[name]) if name < self._end else None


class MemoryDisk:
    """The state that outlives a process: catalog rows, shard files and injected faults."""

    def __init__(self, drive_id: bytes, *, replaced: bool = False) -> None:
        """`replaced` marks a replacement drive in an existing cluster."""
        self.segments = MemorySegments()
        self.drive_id = drive_id
        self.replaced = replaced
        self.engine = MemoryEngine()
        self.files: dict[bytes, bytearray] = {}
        self.siblings: dict[bytes, MemoryDrive] = {}  # by slot id; one dict for a physical drive
        self.identity = b""
        self.identity_log: dict[str, bytes] = {}
        self.full = False
        self.reserve_bytes = 0  # if it is set, a full disk still accepts moves
        self.hung = False
        self.delay_s = DELAY_S
        self.refuse: Callable[[drive_ops.DriveOp], DriveFault | None] = lambda op: None
        self.seen: Callable[[drive_ops.DriveOp], None] = lambda op: None

    # The catalog's free space check.
    def reserve_space(self, count: int, is_move: bool = False) -> None:
        if self.full and not (is_move and self.reserve_bytes):
            raise DriveError(DriveFault.NO_SPACE, "full, for the test")

    def use_reserve(self, count: int) -> None:
        """Does nothing, because this drive's reserve never runs out."""


class MemoryDrive:
    """Implements `DriveProcessClient` in memory, for one run of the drive process."""

    on_change: Callable[[bool], None] | None = None
    on_failed: Callable[[bytes], None] | None = None

    def __init__(self, disk: MemoryDisk, arena: memoryview, wall: Callable[[], float]) -> None:
        self.disk = disk
        disk.siblings[disk.drive_id] = self
        self.is_running = self.is_exiting = False
        self.catalog = Catalog(
            disk.engine,  # type: ignore[arg-type]
            disk.drive_id,
            wall,
            disk.segments,  # type: ignore[arg-type]
            new_cluster=not disk.replaced,
        )
        self.catalog.enable_segments()
        recover_segments(self.catalog)
        self.catalog.durable = self.catalog.written
        self._arena = arena
        time = asyncio.get_running_loop().time
        self._handlers = build_catalog_handlers(self.catalog, disk, time)  # type: ignore[arg-type]
        self._handlers[drive_ops.ShardPin] = self._keep
        self._moved: set[bytes] = set()
        self._gate = PlacementGate(self.catalog)
        self.stages: dict[bytes, bytearray] = {}
        self._identity_version = 0
        self._touched: dict[bytes, float] = {}  # last write to each staged file
        self._wall = wall
        self._lazy: asyncio.TimerHandle | None = None
        self._unlinks = DeferredUnlinks(self._owned, DRIVE_UNLINK_AFTER_S, time)
        self._waiting: list[Callable[[], None]] = []
        self.before_submit: Callable[[], bool] = lambda: True  # returns False to drop the request
        for data_id in list(disk.files):
            # Delete orphaned files, as the startup sweep does.
            if not self._owned(data_id):
                del disk.files[data_id]

    def start(self) -> None:
        self.is_running = True
        if self.on_change is not None:
            self.on_change(True)

    def stop(self) -> None:
        self.is_running = False

    def restart(self) -> None:
        raise AssertionError("an in-memory drive must not be restarted")

    def power_off(self) -> None:
        self.is_running = False
        self._cancel_lazy_flush()
        self.disk.engine.forget_unsynced()
        self.disk.segments.power_off()

    def unhang(self) -> None:
        """Serves the requests that queued up while the drive was hung."""
        self.disk.hung = False
        waiting, self._waiting = self._waiting, []
        for work in waiting:
            work()

    def submit(self, frame: bytes) -> asyncio.Future[bytes]:
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[bytes] = loop.create_future()
        if not self.before_submit():
            return answer
        if not self.is_running:
            answer.set_exception(TargetFailed("the drive's process is gone"))
            return answer

        def answered(reply: drive_ops.Reply) -> None:
            encoded = drive_ops.encode(reply)
            if not answer.done():
                answer.set_result(encoded)
            if isinstance(reply, drive_ops.Failed) and self.on_failed is not None:
                self.on_failed(encoded)

        loop.call_later(self.disk.delay_s, self._serve, frame, answered)
        return answer

    def _serve(self, frame: bytes, answered: Callable[[drive_ops.Reply], None]) -> None:
        if not self.is_running:
            return
        if self.disk.hung:
            self._waiting.append(partial(self._serve, frame, answered))
            return
        reply, waits = self.answer(frame)
        self._end_batch(waits)
        answered(reply)

    def send(self, frame: bytes, answered: Callable[[bytes | HoldfastError], None]) -> None:
        self.submit(frame).add_done_callback(lambda f: answered(f.exception() or f.result()))  # type: ignore[arg-type]

    def answer(self, frame: bytes) -> tuple[drive_ops.Reply, bool]:
        """Returns the reply, and whether it must wait for a flush."""
        drive_id, op = frame[:16], drive_ops.decode_op(frame[16:])
        try:
            if drive_id != self.disk.drive_id and not isinstance(op, drive_ops.HealthCheck):
                raise DriveError(DriveFault.WRONG_DRIVE, "another drive")
            return self._done(op)
        except DriveError as error:
            return error.to_reply(), False

    def _done(self, op: drive_ops.DriveOp) -> tuple[drive_ops.Reply, bool]:
        if isinstance(op, drive_ops.Placed):
            return self._gate.run_placed_op(self._done, op)
        if isinstance(op, drive_ops.Batch):
            return run_batched_ops(self._done, op)
        if isinstance(op, drive_ops.StageFile):
            return [self._done(step)[0] for step in (op.open, op.write, op.sync)][-1], False
        self._gate.check(op)
        self.disk.seen(op)
        fault = self.disk.refuse(op)
        if fault is not None:
            raise DriveError(fault, "refused, for the test")
        return self._handlers.get(type(op), self._run_file_op)(op)

    def _end_batch(self, waits: bool) -> None:
        catalog = self.catalog
        changed = catalog.write_pending_batch()
        if waits:
            self._flush()
        elif (changed or catalog.unlinks) and self._lazy is None:
            loop = asyncio.get_running_loop()
            self._lazy = loop.call_later(DRIVE_LAZY_SYNC_S, self._flush)

    def _flush(self) -> None:
        self._cancel_lazy_flush()
        if not self.is_running:
            return
        self.catalog.sync_segments()
        self.disk.engine.sync_wal()
        self.catalog.durable = self.catalog.written
        unlinks, self.catalog.unlinks = self.catalog.unlinks, []
        self._unlink_later(unlinks)

    def _unlink_later(self, data_ids: list[bytes]) -> None:
        if data_ids:
            self._unlinks.add(data_ids)()
            asyncio.get_running_loop().call_later(DRIVE_UNLINK_AFTER_S + 0.1, self._unlink_due)

    def _cancel_lazy_flush(self) -> None:
        if self._lazy is not None:
            self._lazy.cancel()
            self._lazy = None

    def _keep(self, op: drive_ops.ShardPin) -> tuple[drive_ops.Reply, bool]:
        self._unlinks.mark_being_read(op.data_ids)
        for data_id in op.data_ids:
            if (staged := self.catalog.staged.get(data_id)) is not None:
                self.catalog.add_staged_file(data_id, staged.size)
        asyncio.get_running_loop().call_later(DRIVE_UNLINK_AFTER_S + 0.1, self._unlink_due)
        return drive_ops.Done(), False

    def _unlink_due(self) -> None:
        if self.is_running:
            for data_id in self._unlinks.pop_due():
                self.catalog.file_space.forget_released((data_id,))
                if data_id not in self.stages:
                    self.disk.files.pop(data_id, None)

    def housekeep(self, now_s: float) -> None:
        """Drops stale staged files, as a real drive does every minute. `now_s` is wall clock time."""
        for data_id, since_s in list(self._touched.items()):
            if since_s < now_s - DRIVE_STAGE_IDLE_S:
                self._touched.pop(data_id)
                self.stages.pop(data_id, None)
        for data_id, staged in list(self.catalog.staged.items()):
            if staged.since_s < now_s - DRIVE_STAGED_KEEP_S:
                self._drop_staged(data_id)
        self._end_batch(False)

    def _drop_staged(self, data_id: bytes) -> None:
        referenced = self.catalog.get_shard_file_row(data_id) is not None
        self.catalog.drop_staged_file(data_id)
        if not referenced:
            self.catalog.unlinks.append(data_id)

    def _owned(self, data_id: bytes) -> bool:
        return (
            data_id in self.catalog.staged or self.catalog.get_shard_file_row(data_id) is not None
        )

    def _run_file_op(self, op: drive_ops.DriveOp) -> tuple[drive_ops.Reply, bool]:
        files, catalog = self.disk.files, self.catalog
        match op:
            case drive_ops.StageOpen():
                self.disk.reserve_space(len(op.header), op.is_move)
                if op.is_move:
                    self._moved.add(op.data_id)
                self.stages[op.data_id] = bytearray(op.header)
                self._touched[op.data_id] = self._wall()
            case drive_ops.StageWrite():
                self.disk.reserve_space(op.length, op.data_id in self._moved)
                stage = self._stage(op.data_id)
                self._touched[op.data_id] = self._wall()
                end = op.offset + op.length
                stage.extend(bytes(max(0, op.offset - len(stage))))
                stage[op.offset : end] = self._arena[op.arena_offset : op.arena_offset + op.length]
            case drive_ops.StageSync():
                stage = self._stage(op.data_id)
                if len(stage) != op.size:
                    raise DriveError(DriveFault.BAD_REQUEST, f"{len(stage)} bytes, not {op.size}")
                files[op.data_id] = self.stages.pop(op.data_id)
                catalog.add_staged_file(op.data_id, op.size)
                return drive_ops.Done(), True
            case drive_ops.StageLink():
                files.setdefault(op.data_id, self._find_link_source(op))
                self._check_link(op)
                catalog.add_staged_file(op.data_id, op.size)
                return drive_ops.Done(), True
            case drive_ops.LinkCheck():
                self._check_link(op.link)
            case drive_ops.StageDrop():
                self.stages.pop(op.data_id, None)
                if op.data_id in catalog.staged:
                    self._drop_staged(op.data_id)
            case drive_ops.ShardRead():
                done = 0
                for at, length, arena_offset in ((op.offset, op.length, op.arena_offset), *op.more):
                    with memoryview(self._file(op.data_id))[at : at + length] as data:
                        self._arena[arena_offset : arena_offset + len(data)] = data
                        done += len(data)
                        if len(data) < length:
                            break
                return drive_ops.ByteCount(done), False
            case drive_ops.ShardCheck():
                return self._check(op), False
            case drive_ops.IdentityRead():
                return drive_ops.FileContents(self.disk.identity), False
            case drive_ops.IdentityLogList():
                return drive_ops.FileNames(tuple(sorted(self.disk.identity_log))), False
            case drive_ops.IdentityLogRead():
                return drive_ops.FileContents(self.disk.identity_log.get(op.name, b"")), False
            case drive_ops.IdentityLogWrite():
                self.disk.reserve_space(len(op.data))
                self.disk.identity_log[op.name] = op.data
            case drive_ops.IdentityLogDelete():
                for name in op.names:
                    self.disk.identity_log.pop(name, None)
            case drive_ops.IdentityWrite():
                if op.version >= self._identity_version:
                    self.disk.reserve_space(len(op.data))
                    self.disk.identity = op.data
                    self._identity_version = op.version
            case drive_ops.ShardScan():
                return self._scan(op), False
            case drive_ops.HealthCheck():
                usage = drive_ops.DriveHealthReport(
                    1 << 40,
                    1 << 39,
                    0,
                    0,
                    0,
                    0.001,
                    rebuilding=catalog.rebuilding,
                    scrub=catalog.scrub,
                    reserve_bytes=self.disk.reserve_bytes,
                    full=self.disk.full,
                    counted_s=catalog.usage.counted_s,
                    needs_recount=catalog.usage.needs_checksums,
                    uses_segments=catalog.uses_segments,
                )
                return usage, False
            case _:
                raise DriveError(DriveFault.BAD_REQUEST, "not for a formatted drive")
        return drive_ops.Done(), False

    def _find_link_source(self, op: drive_ops.StageLink) -> bytearray:
        if (source := self.disk.siblings.get(op.source_slot)) is None:
            raise DriveError(DriveFault.NOT_FOUND, "no such slot")
        require_linkable(source.catalog, op)
        if len(data := source.disk.files.get(op.source_id, bytearray())) != op.size:
            raise DriveError(DriveFault.NOT_FOUND, "missing or truncated")
        return data

    def _check_link(self, op: drive_ops.StageLink) -> None:
        if self._file(op.data_id) is not self._find_link_source(op):
            raise DriveError(DriveFault.NOT_FOUND, "not that link")

    def _check(self, op: drive_ops.ShardCheck) -> drive_ops.Reply:
        if (
            op.data_id not in self.catalog.staged
            and self.catalog.get_shard_file_row(op.data_id) is None
        ):
            raise DriveError(DriveFault.NOT_FOUND, f"{op.data_id.hex()} is not stored here")
        data = self._file(op.data_id)
        if len(data) != op.size:
            raise DriveError(DriveFault.CORRUPT, f"{len(data)} bytes of {op.size}")
        if op.deep:
            check_frames(bytes(data), op.data_id)
        return drive_ops.ByteCount(len(data))

    def _scan(self, op: drive_ops.ShardScan) -> drive_ops.Reply:
        data = bytes(self._file(op.data_id))
        if op.size and len(data) != op.size:
            raise DriveError(DriveFault.CORRUPT, f"{len(data)} bytes of {op.size}")
        return drive_ops.ShardScanProgress(*scan_frames(data, op.data_id, op.block, op.max_bytes))

    def _stage(self, data_id: bytes) -> bytearray:
        try:
            return self.stages[data_id]
        except KeyError:
            raise DriveError(DriveFault.NOT_FOUND, "not being written") from None

    def _file(self, data_id: bytes) -> bytearray:
        try:
            return self.disk.files[data_id]
        except KeyError:
            raise DriveError(DriveFault.NOT_FOUND, "no such shard file") from None


def check_frames(data: bytes, data_id: bytes) -> None:
    """Verifies a whole shard file."""
    scan_frames(data, data_id, 0, 1 << 62)


def scan_frames(data: bytes, data_id: bytes, block: int, max_bytes: int) -> tuple[int, int]:
    """Verifies part of a shard file with the product's `verify_block_range`."""
    descriptor = create_memory_file("shard")
    try:
        os.write(descriptor, data)
        return verify_block_range(descriptor, data_id, block, max_bytes)
    finally:
        os.close(descriptor)
