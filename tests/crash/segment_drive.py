"""One drive process on the simulated file system, with a model of what it must hold.

The engine's own code runs, including the order of the flusher's syncs. The power can be cut before any write or sync
of a segment or of the catalog.
"""

from __future__ import annotations

import asyncio
import enum
import errno
import functools
import json
import os
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any
from unittest import mock

from erasure.frame import encode_all_inline
from node.base import limits
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.runtime.system.arena import Arena
from node.storage_engine import store
from node.storage_engine.catalog import segment_store
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.wal_flusher import EncodedReply, WalFlusher
from node.storage_engine.errors import DriveError
from tests.fakes.memory_segments import find_accounting_errors
from tests.fakes.repair_entries import read_repair_queue
from tests.sim.device import SimThreads
from tests.sim.drive import SimDriveProcess, SimDrives, patch_storage_engine
from tests.sim.filesystem import Inode
from tests.sim.loop import SimProcess, run

KIB = 1024
DRIVE, SLOT = bytes(range(1, 17)), 2
FORMAT = json.dumps(
    {"drive_id": DRIVE.hex(), "pools": [{"sets": [["a" * 32], ["b" * 32, "c" * 32, DRIVE.hex()]]}]}
).encode()
_DATA_ID = bytes(range(16))


class PowerCut(Exception):
    """The power went off while the test was waiting for the drive."""


class Fate(enum.Enum):
    """What a power failure does to unsynced data."""

    LOG_AHEAD = "the log survives and the files do not"
    FILES_AHEAD = "the files survive and the log does not"
    TORN = "any part of both survives"


class _SameFate(random.Random):
    """Makes `SimDisk.power_off` keep everything, or lose everything."""

    keeps = False

    def random(self) -> float:
        return float(self.keeps)

    def choice(self, _options: Any) -> Any:
        return "kept" if self.keeps else "lost"


class _TimerFlusher(WalFlusher):
    """The product's `flush`, started by timers instead of a thread."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._sim_thread = SimThreads()
        self._waiting: list[EncodedReply] = []

    def _flush_loop(self) -> None:
        pass

    def reply_after_flush(self, answers: Sequence[EncodedReply]) -> None:
        self._waiting += answers
        self._flush_after(0.002, ())

    def schedule_flush(self, afterwards: Sequence[Callable[[], None]] = ()) -> None:
        self._flush_after(limits.DRIVE_LAZY_SYNC_S, afterwards)

    def _flush_after(self, delay_s: float, afterwards: Sequence[Callable[[], None]]) -> None:
        job = functools.partial(self._flush_and_reply, afterwards)
        asyncio.get_running_loop().call_later(delay_s, self._sim_thread.run, job)

    def _flush_and_reply(self, afterwards: Sequence[Callable[[], None]]) -> None:
        answers, self._waiting = self._waiting, []
        if not answers and not afterwards and self._catalog.durable == self._catalog.written:
            return
        try:
            self.flush(answers=bool(answers))
        except DriveError as error:
            self._fail(error, answers)
            return
        self._send(answers)
        for action in afterwards:
            action()


@dataclass(slots=True)
class Version:
    key: bytes
    epoch: bytes
    record: bytes
    shard: bytes
    is_required: bool = False  # the drive has reported it, and was not told to drop it since
    was_reported: bool = False


class SegmentDrive:
    """`cut_after` is the number of writes and syncs that still succeed, or None."""

    def __init__(self, room: SimDrives, arena: Arena, seed: int) -> None:
        self.rng = random.Random(seed)
        self.drive = room.add("/node/drive", asyncio.get_running_loop().time)
        self.disk = self.drive.disk
        self.disk.before = self._before_io
        self.lines: list[str] = []
        room.on_line = self.lines.append
        self.versions: dict[bytes, list[Version]] = {}
        self.cut_after: int | None = None
        self.is_off = False
        self.io_log: list[str] = []
        self.on_io: Callable[[str, str], None] = lambda operation, path: None
        self._arena = arena
        self._epochs = 0

    # ---- the machine ----
    def _before_io(self, operation: str, path: str) -> None:
        is_counted = operation in ("write", "fsync") and ("segments" in path or "catalog" in path)
        if is_counted and self.cut_after is not None:
            self.is_off |= self.cut_after == 0
            self.cut_after -= 1
        if self.is_off:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        self.on_io(operation, path)
        if is_counted:
            self.io_log.append(f"{operation} {path.removeprefix('/node/drive/')}")

    async def start(self, *, segments: bool = False) -> None:
        self.process = SimDriveProcess(
            self.drive, self._arena, SimProcess("node"), unlink_after_s=0
        )
        self.process.start()
        await self.expect_done(drive_ops.FormatWrite(FORMAT))
        await self.ask(drive_ops.StoreWatermarks(pass_rollback_check=True))
        if segments:
            await self.expect_done(drive_ops.EnableSegments())

    def power_off(self, fate: Fate) -> None:
        self.disk.rng = self.rng
        if fate is not Fate.TORN:
            self.disk.rng = rng = _SameFate()
            rng.keeps = fate is Fate.FILES_AHEAD
            (self.drive.logs[0].forget_unsynced if rng.keeps else self.drive.logs[0].sync_wal)()
        self.drive.power_off()
        self.cut_after, self.is_off = None, False

    async def power_cycle(self, fate: Fate = Fate.LOG_AHEAD) -> None:
        self.power_off(fate)
        await self.start()

    @property
    def catalog(self) -> Catalog:
        assert self.process.catalog is not None
        return self.process.catalog

    def list_segments(self) -> dict[int, Inode]:
        directory: Any = self.disk.root.names.get("segments")
        return {int(name): inode for name, inode in (directory.names if directory else {}).items()}

    def measure_used_bytes(self) -> int:
        return sum(len(f.data) - 4096 * len(f.holes) for f in self.list_segments().values())

    def find_shard(self, version: Version) -> tuple[int, Inode, int]:
        """Returns the segment's number and file, and the offset, by searching for the shard's bytes."""
        ((number, file),) = [
            (n, f) for n, f in self.list_segments().items() if version.shard in f.data
        ]
        return number, file, file.data.index(version.shard)

    def flip_bit(self, version: Version) -> None:
        _, file, offset = self.find_shard(version)
        file.data[offset + 100] ^= 1
        file.durable = bytes(file.data)

    # ---- operations ----
    async def ask(self, op: drive_ops.DriveOp) -> Any:
        async with asyncio.timeout(60):
            reply = await self.process.submit(DRIVE + drive_ops.encode(op))
        if self.is_off:
            raise PowerCut
        return drive_ops.decode_reply(reply)

    async def expect_done(self, op: drive_ops.DriveOp) -> None:
        reply = await self.ask(op)
        assert reply == drive_ops.Done(), reply

    async def idle(self, seconds: float = 9.0) -> drive_ops.DriveHealthReport:
        """Sends only health checks, as the node does. Returns the last report."""
        for _ in range(int(seconds / 3)):
            await self.ask(drive_ops.HealthCheck())
            await asyncio.sleep(3)
        report = await self.ask(drive_ops.HealthCheck())
        assert isinstance(report, drive_ops.DriveHealthReport), report
        return report

    def new_version(self, name: str | int, size: int, shard: bytes = b"") -> Version:
        """Returns a key's next version. With a `size` of 0 it is a tombstone."""
        key = f"bucket\0{name}".encode()
        versions = self.versions.setdefault(key, [])
        self._epochs += 1
        epoch = ep.make_epoch(self._epochs, bytes(ep.ATTEMPT_BYTES))
        base = versions[-1].epoch if versions else ep.ZERO
        record = rec.new_tombstone(epoch, base, 1, 0)
        if size:
            shard = shard or encode_all_inline([self.rng.randbytes(size)], data_id=_DATA_ID)[0]
            parts = (rec.Part(1, size, _DATA_ID, 1 << 20),)
            record = rec.replace(
                record, kind=rec.RecordKind.OBJECT, size=size, k=1, n=1, inline=True, parts=parts
            )
        versions.append(Version(key, epoch, rec.encode(record), shard))
        return versions[-1]

    async def commit(self, version: Version, source: Version | None = None) -> Any:
        op: drive_ops.DriveOp = drive_ops.Commit(version.key, version.record, version.shard)
        if source is not None:
            op = drive_ops.CommitCopy(version.key, version.record, (source.key, source.epoch))
        vote = await self.ask(op)
        if isinstance(vote, drive_ops.CommitVote) and vote.accepted:
            self._note_reported(version)
        return vote

    def _note_reported(self, version: Version) -> None:
        if not version.was_reported:
            version.was_reported = version.is_required = True

    def _supersede(self, version: Version) -> None:
        for older in self.versions[version.key]:
            if older.epoch < version.epoch:
                older.is_required, older.was_reported = False, True

    async def mark_committed(self, version: Version) -> None:
        self._supersede(version)
        await self.expect_done(drive_ops.MarkCommitted(version.key, version.epoch))

    async def discard(self, version: Version) -> None:
        version.is_required, version.was_reported = False, True
        await self.expect_done(drive_ops.Discard(version.key, version.epoch))

    async def repair(self, version: Version) -> None:
        self._supersede(version)
        op = drive_ops.Repair(version.key, version.record, version.shard, version.epoch)
        assert isinstance(reply := await self.ask(op), drive_ops.RepairDone), reply
        self._note_reported(version)

    async def put(self, name: str | int, size: int) -> Version:
        """Writes or, with a `size` of 0, deletes a key."""
        version = self.new_version(name, size)
        vote = await self.commit(version)
        assert vote == drive_ops.CommitVote(True, version.epoch), vote
        await self.mark_committed(version)
        return version

    async def put_all(self, names: Sequence[str | int], size: int) -> list[Version]:
        """Writes keys in one batch."""
        found = await asyncio.gather(*(self.put(n, size) for n in names), return_exceptions=True)
        for each in found:
            if isinstance(each, BaseException):
                raise each
        return [each for each in found if isinstance(each, Version)]

    async def read(self, version: Version) -> drive_ops.StoredEntry | None:
        state = await self.ask(drive_ops.Read(version.key, True))
        return next((entry for entry in state.entries if entry.epoch == version.epoch), None)

    async def list_repairs(self) -> dict[bytes, tuple[int, ...]]:
        return await read_repair_queue(self.ask)

    async def scrub(self) -> list[bytes]:
        """Runs a pass, and returns the keys of its faults."""
        faults, after = [], b""
        while True:
            page = await self.ask(drive_ops.Scrub(after, 0, 1, keys=7))
            faults += [key for key, _, _ in page.faults]
            if not (after := page.next_after):
                return faults

    # ---- the model ----
    async def check(self) -> None:
        """Checks that every acknowledged shard is intact, and that the drive claims none that it lacks."""
        repairs = await self.list_repairs()
        states = await asyncio.gather(
            *(self.ask(drive_ops.Read(key, True)) for key in self.versions)
        )
        for (key, versions), state in zip(self.versions.items(), states, strict=True):
            held = {entry.epoch: entry for entry in state.entries}
            for version in versions:
                entry = held.pop(version.epoch, None)
                if entry is not None and bytes(entry.shard) == version.shard:
                    self._note_reported(version)
                    continue
                assert not version.is_required, f"{key!r} lost an acknowledged shard"
                if entry is not None:
                    assert entry.decided, f"{key!r} has an in-doubt entry without its shard"
                    assert entry.bare and not entry.shard, f"{key!r} has an entry without its shard"
                    assert repairs.get(key) == (SLOT,), f"{key!r} is not queued for repair"
            assert not held
        assert find_accounting_errors(self.catalog) == []


def run_on_drive[T](
    scenario: Callable[[SegmentDrive], Awaitable[T]],
    *,
    seed: int = 1,
    segment_bytes: int = 32 * KIB,
    segments: bool = True,
) -> T:
    """Runs a scenario on a newly formatted drive, in virtual time."""

    async def main() -> T:
        room, arena = SimDrives(seed), Arena(1 << 20)
        with (
            patch_storage_engine(room),
            mock.patch.object(store, "WalFlusher", _TimerFlusher),
            mock.patch.object(limits, "DRIVE_INLINE_SYNC_MAX_S", 0.0),
            mock.patch.object(segment_store, "MAX_SEGMENT_BYTES", segment_bytes),
            mock.patch.object(segment_store, "MIN_SEGMENT_BYTES", segment_bytes),
        ):
            drive = SegmentDrive(room, arena, seed)
            try:
                await drive.start(segments=segments)
                return await scenario(drive)
            finally:
                drive.drive.power_off()
                arena.close()

    result, loop = run(main())
    assert not loop.problems, loop.problems
    return result
