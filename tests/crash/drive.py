"""Extends `MemoryDrive`, whose flushes are instant, with flushes that take time and a power-off at any operation.

As in node.storage_engine.catalog.wal_flusher, a write is visible immediately and durable after the next flush, and its
response waits for that flush. A power-off keeps, loses or tears unflushed data: a prefix of the catalog's batches
survives, and independently any part of a shard file or of a segment's tail.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Protocol

from node.base.limits import DRIVE_LAZY_SYNC_S
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import peek_operation_name
from tests.crash.points import Unsynced
from tests.fakes.memory_drive import MemoryDisk, MemoryDrive
from tests.fakes.memory_segments import find_accounting_errors

SYNC_S = 0.0003
_READING = frozenset(
    {
        *("Read", "Scan", "Entries", "Pending", "Tombstones"),
        *("ShardRead", "ShardCheck", "IdentityRead", "IdentityLogList", "IdentityLogRead"),
    }
)


class DriveObserver(Protocol):
    """Counts the operations of a drive."""

    def before(self, label: str, visible: bool) -> bool:
        """Returns False if the power was cut, so the operation must not run."""
        ...

    def after(self) -> None: ...


class CrashDrive(MemoryDrive):
    # Both are set by the drive's node.
    watch: DriveObserver
    fate: Callable[[], tuple[Unsynced, random.Random]]

    def __init__(self, disk: MemoryDisk, arena: memoryview, wall: Callable[[], float]) -> None:
        super().__init__(disk, arena, wall)
        self._flushing = False
        self._unanswered: list[Callable[[], None]] = []
        self._unreferenced: list[
            bytes
        ] = []  # files whose last record was removed in an unflushed batch

    @property
    def unsynced(self) -> int:
        """The number of unflushed batches and unfinished files."""
        return self.disk.engine.unsynced + len(self.stages)

    def _serve(self, frame: bytes, answered: Callable[[drive_ops.Reply], None]) -> None:
        name = peek_operation_name(frame[16:]) or "unknown"
        counted = name != "Check"  # the periodic health check is not part of any scenario
        if counted and not self.watch.before(name, name not in _READING):
            return
        reply, waits = self.answer(frame)
        self._write_out()
        if counted:
            self.watch.after()
        if not self.is_running:
            return
        if waits:
            self._unanswered.append(lambda: answered(reply))
            self._flush()
        else:
            answered(reply)
            self._flush_lazily()

    def _write_out(self) -> None:
        self.catalog.write_pending_batch()
        self._unreferenced += self.catalog.unlinks
        self.catalog.unlinks = []

    def _end_batch(self, waits: bool) -> None:
        self._write_out()
        self._flush_lazily()

    def _flush_lazily(self) -> None:
        if self.disk.engine.unsynced and self._lazy is None and not self._flushing:
            self._lazy = asyncio.get_running_loop().call_later(DRIVE_LAZY_SYNC_S, self._flush)

    def _flush(self) -> None:
        self._cancel_lazy_flush()
        if self._flushing or not self.is_running:
            return
        self._flushing = True
        answers, self._unanswered = self._unanswered, []
        unreferenced, self._unreferenced = self._unreferenced, []
        flush = (self.catalog.written, answers, unreferenced)
        if self.catalog.segments.position == self.catalog.segments.marked:
            self._sync_log(*flush)
        else:
            asyncio.get_running_loop().call_later(SYNC_S, self._sync_segments, *flush)

    def _sync_segments(
        self, written: int, answers: list[Callable[[], None]], unreferenced: list[bytes]
    ) -> None:
        if not self.is_running or not self.watch.before("segment sync", True):
            return
        self.catalog.sync_segments()
        self.watch.after()
        self._sync_log(written, answers, unreferenced)

    def _sync_log(
        self, written: int, answers: list[Callable[[], None]], unreferenced: list[bytes]
    ) -> None:
        batches = self.disk.engine.unsynced
        loop = asyncio.get_running_loop()
        loop.call_later(SYNC_S, self._flushed, batches, written, answers, unreferenced)

    def _flushed(
        self,
        batches: int,
        written: int,
        answers: list[Callable[[], None]],
        unreferenced: list[bytes],
    ) -> None:
        if not self.is_running or not self.watch.before("flush", batches > 0):
            return
        self.disk.engine.sync_wal(batches)
        self.catalog.durable = written
        self._flushing = False
        self.watch.after()
        if not self.is_running:
            return
        for answer in answers:
            answer()
        self._unlink_later(unreferenced)
        if self._unanswered:
            self._flush()
        else:
            self._flush_lazily()

    def power_off(self) -> None:
        self.is_running = False
        self._cancel_lazy_flush()
        unsynced, rng = self.fate()
        engine = self.disk.engine
        match unsynced:
            case Unsynced.KEPT:
                engine.forget_unsynced(engine.unsynced)
            case Unsynced.LOST:
                engine.forget_unsynced()
            case Unsynced.TORN:
                engine.forget_unsynced(rng.randint(0, engine.unsynced))
        self.disk.segments.power_off(lambda tail: _left(tail, unsynced, rng))
        for data_id, written in self.stages.items():
            if unsynced is not Unsynced.LOST:
                # A referenced file is rebuilt under a temporary name, so it stays unchanged.
                self.disk.files.setdefault(data_id, _left(written, unsynced, rng))

    def expire_all(self, now_s: float) -> None:
        """Removes everything that has expired at wall clock time `now_s`."""
        self.housekeep(now_s)
        self.catalog.sync_segments()
        self.disk.engine.sync_wal()
        unreferenced, self._unreferenced = self._unreferenced, []
        if unreferenced:
            self._unlinks.add(unreferenced)()
        for data_id in self._unlinks.pop_all():
            if data_id not in self.stages:
                self.disk.files.pop(data_id, None)

    def list_leftovers(self) -> list[str]:
        """Describes everything that should not be on an idle drive."""
        catalog = self.catalog
        found = [f"in-doubt write of {key!r}" for key in catalog.in_doubt]
        found += [f"staged file {data_id.hex()}" for data_id in catalog.staged]
        found += [f"half-written file {data_id.hex()}" for data_id in self.stages]
        found += [
            f"file {data_id.hex()} without a record"
            for data_id in self.disk.files
            if catalog.get_shard_file_row(data_id) is None
        ]
        found += find_accounting_errors(catalog)
        if catalog.queue_depth:
            found.append(f"{catalog.queue_depth} entries in the repair queue")
        return found


def _left(written: bytearray, unsynced: Unsynced, rng: random.Random) -> bytearray:
    if unsynced is Unsynced.KEPT:
        return bytearray(written)
    if unsynced is Unsynced.LOST:
        return bytearray()
    left = bytearray(written[: rng.randint(0, len(written))])
    hole = rng.randint(0, len(left))
    left[hole : hole + 4096] = bytes(len(left[hole : hole + 4096]))
    return left
