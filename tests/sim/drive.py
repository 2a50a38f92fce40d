"""Runs the product's drive process in virtual time, on a simulated disk.

Unlike tests.fakes.memory_drive, it also runs the code for shard files, formatting and start-up. It replaces the file
system by tests.sim.filesystem, RocksDB by `MemoryEngine` (a power-off keeps a prefix of the unsynced batches), the
threads by timers and tests.sim.device, and the socket pair by a delay.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import functools
import posixpath
import random
import threading
from collections.abc import Callable, Iterator, Sequence
from types import SimpleNamespace
from typing import Any
from unittest import mock

from node.base import limits
from node.base.errors import ClientError, HoldfastError, Shed, TargetFailed
from node.base.protocol.drive_ops import DriveFault
from node.runtime.system.arena import Arena
from node.runtime.system.folder_inspection import DriveInspection
from node.storage_engine import (
    closed_catalog,
    drive_opening,
    drive_reset,
    folder_files,
    rest,
    segment_files,
    server,
    slot_guard,
    store,
    vectored_io,
)
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog import segment_store, watermarks
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.wal_flusher import EncodedReply
from node.storage_engine.drive_opening import DriveOptions
from node.storage_engine.errors import DriveError
from node.storage_engine.message_reader import HEAD, Message
from node.storage_engine.segments import maintenance
from node.storage_engine.server import DriveServer
from node.storage_engine.shards import direct_io, file_reclaimer, files, orphan_sweep, verify
from tests.fakes.memory_drive import MemoryEngine
from tests.sim.device import SimThreads, after_io, estimate_io_wait_s
from tests.sim.filesystem import Directory, FileSystem, Inode, SimDisk, SimOpen, SimOs
from tests.sim.loop import SimProcess, current_process

_FAILED_TAG = 100
_WAL = "write-ahead log"
_DIRECT_BYTES = 180_000  # half of a scenario's shard files are longer
_SEGMENT_BYTES = 128 * 1024  # a scenario fills several
Answered = Callable[[bytes | HoldfastError], None]


class CatalogLog(MemoryEngine):
    """The rows of one catalog, with numbered batches. They outlive the drive process."""

    def __init__(self) -> None:
        super().__init__()
        self.flushed = 0  # the number of durable batches

    @property
    def written(self) -> int:
        return self.flushed + self.unsynced

    def flush_to(self, batch: int) -> None:
        """Makes all batches up to `batch` durable."""
        if batch > self.flushed:
            super().sync_wal(batch - self.flushed)
            self.flushed = batch

    def sync_wal(self) -> None:
        self.flush_to(self.written)

    def rot(self, rng: random.Random) -> int:
        """Flips one bit in about half of the inline shards that have their own rows. Returns their number."""
        count = 0
        for name, value in sorted(self.shards.items()):
            if rng.random() < 0.5 and value:
                corrupt = bytearray(value)
                corrupt[rng.randrange(len(corrupt))] ^= 1 << rng.randrange(8)
                self.shards[name] = bytes(corrupt)
                count += 1
        return count

    def power_off(self, rng: random.Random) -> int:
        """Keeps a random prefix of the unsynced batches, and returns the number lost."""
        keep = rng.randrange(self.unsynced + 1)
        lost = self.unsynced - keep
        self.flush_to(self.flushed + keep)
        self.forget_unsynced()
        return lost


class SimEngine:
    """Implements `node.storage_engine.catalog.rocksdb.RocksDatabase` on a simulated disk."""

    damage = ""  # only single rows get corrupted here, never a block

    def __init__(self, path: str, cache: object = None, sizes: object = None) -> None:
        self._drive = drive = _here().drive_at(path)
        self._path = path
        if not self.exists(path):
            _here().os.makedirs(path, exist_ok=True)
            drive.disk.directory(path).rows = CatalogLog()
            drive.disk.sync_directory(drive.disk.parent(path)[0])
            descriptor = _here().os.open(posixpath.join(path, "CURRENT"), SimOs.O_CREAT)
            _here().os.fsync(descriptor)
            _here().os.close(descriptor)
            drive.disk.sync_directory(drive.disk.directory(path))
        self._log = log = drive.disk.directory(path).rows
        self.get, self.get_inline_shard = log.get, log.get_inline_shard
        self.estimate_inline_shard_bytes = log.estimate_inline_shard_bytes
        self.scan, self.open_cursor, self.estimate_key_count = (
            log.scan,
            log.open_cursor,
            log.estimate_key_count,
        )

    @staticmethod
    def exists(path: str) -> bool:
        try:
            return _here().drive_at(path).disk.directory(path).rows is not None
        except OSError:
            return False

    def write(self, rows: Any, shards: Any) -> None:
        self._touch("write")
        size = sum(
            len(name) + len(value or b"") for name, value in (*rows.items(), *shards.items())
        )
        self._drive.disk.device.charge_write(_WAL, size)
        self._log.write(rows, shards)

    def latest_sequence_number(self) -> int:
        return self._log.written

    def sync_wal(self) -> None:
        self.flush_to(self._log.written)

    def check_open_files(self) -> list[str]:
        """Does nothing, because the simulated catalog has no files that could be damaged."""
        return []

    def flush_to(self, batch: int) -> None:
        self._touch("fsync")
        self._log.flush_to(batch)

    @property
    def written(self) -> int:
        return self._log.written

    @property
    def unsynced(self) -> int:
        return self._log.unsynced

    def _touch(self, operation: str) -> None:
        try:
            self._drive.disk.before(operation, self._path)
        except OSError as error:
            fault = DriveError(DriveFault.IO, str(error), condemns=True)
            raise fault from error

    def close(self) -> None:
        pass


def _open_closed_catalog(path: str) -> Any:
    if not SimEngine.exists(path):
        raise DriveError(DriveFault.CORRUPT, "the catalog is missing")
    return SimEngine(path).open_cursor


class SimReclaimer:
    """Replaces `CatalogReclaimer`, because the simulated catalog has no files to compact."""

    has_work = False

    def __init__(self, *_: object) -> None:
        pass

    def measure_space(self) -> tuple[int, int]:
        return 0, 0

    def start_if_idle(self) -> None:
        pass

    def stop(self, timeout_s: float) -> None:
        pass


class SimSyncer:
    """Implements `node.storage_engine.catalog.wal_flusher.WalFlusher` with timers instead of a thread."""

    inline_flushes = 0.0  # every flush takes time here

    def __init__(
        self,
        catalog: Catalog,
        send: Callable[[Sequence[EncodedReply]], None],
        fail: Callable[[DriveError, Sequence[EncodedReply]], None],
        acks: AckRecord,
    ) -> None:
        self._catalog, self._send, self._fail = catalog, send, fail
        self._acks = acks
        self._drive = _here().current()
        self._answers: list[EncodedReply] = []
        self._afterwards: list[Callable[[], None]] = []
        self._lazy: asyncio.TimerHandle | None = None
        self._thread = SimThreads()
        self._flushing = False
        self._broken = False

    def reply_after_flush(self, answers: Sequence[EncodedReply]) -> None:
        after_io(functools.partial(self._add_answers, list(answers)))

    def _add_answers(self, answers: Sequence[EncodedReply]) -> None:
        self._answers.extend(answers)
        self._begin()

    def schedule_flush(self, afterwards: Sequence[Callable[[], None]] = ()) -> None:
        self._afterwards.extend(afterwards)
        if self._lazy is None:
            loop = asyncio.get_running_loop()
            self._lazy = loop.call_later(limits.DRIVE_LAZY_SYNC_S, self._lazily)

    def _lazily(self) -> None:
        self._lazy = None
        self._begin(forced=True)

    def _begin(self, *, forced: bool = False) -> None:
        if self._flushing or self._broken or not (self._answers or forced):
            return
        self._flushing = True
        if self._lazy is not None:
            self._lazy.cancel()
            self._lazy = None
        answers, self._answers = self._answers, []
        afterwards, self._afterwards = self._afterwards, []
        flush = (self._catalog.written, answers, afterwards)
        segments = self._catalog.segments
        if segments.position == segments.marked:
            self._begin_log_sync(*flush)
        else:
            job = functools.partial(self._sync_segments, *flush)
            asyncio.get_running_loop().call_later(self._drive.sync_s(), self._thread.run, job)

    def _sync_segments(
        self, written: int, answers: list[EncodedReply], afterwards: list[Callable[[], None]]
    ) -> None:
        try:
            self._catalog.sync_segments()
        except DriveError as error:
            self._broken = True
            self._fail(error, answers)
            return
        self._begin_log_sync(written, answers, afterwards)

    def _begin_log_sync(
        self, written: int, answers: list[EncodedReply], afterwards: list[Callable[[], None]]
    ) -> None:
        engine: Any = self._catalog.engine
        mark = (written, engine.written, answers, afterwards)
        asyncio.get_running_loop().call_later(self._drive.sync_s(), self._flush, *mark)

    def _flush(self, *mark: Any) -> None:
        """Waits for the device first, so that a power-off meanwhile can lose the batches."""
        self._thread.run(lambda: self._drive.disk.device.charge_sync(_WAL))
        self._thread.run(lambda: self._end(*mark))

    def _end(
        self,
        written: int,
        batch: int,
        answers: list[EncodedReply],
        afterwards: list[Callable[[], None]],
    ) -> None:
        self._flushing = False
        engine: Any = self._catalog.engine
        try:
            engine.flush_to(batch)
        except DriveError as error:
            self._broken = True
            self._fail(error, answers)
            return
        self._catalog.durable = written
        if answers:
            self._acks.acknowledged = batch
            self._send(answers)
        for action in afterwards:
            action()
        self._begin(forced=bool(self._afterwards) and self._lazy is None)

    def stop(self, _timeout_s: float) -> bool:
        engine: Any = self._catalog.engine
        if self._broken:
            return False
        self._catalog.sync_segments()
        engine.sync_wal()
        answers, self._answers = self._answers, []
        self._broken = True  # stops further flushes
        if answers:
            self._send(answers)
        return True


class SimMaintenanceThread:
    """Implements `node.storage_engine.segments.worker.MaintenanceThread` with timers."""

    def __init__(self, run_step: Callable[[], float | None]) -> None:
        self._run_step = run_step
        self._drive = _here().current()
        self._thread = SimThreads()
        self._is_running = False

    def wake(self) -> None:
        if not self._is_running:
            self._is_running = True
            self._continue_after(0.0)

    def stop(self) -> None:
        """Does nothing, because the next step reports that there is no more work."""

    def _continue_after(self, pause_s: float) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(pause_s + self._drive.work_s(), self._thread.run, self._step)

    def _step(self) -> None:
        pause_s = self._run_step()
        if pause_s is None:
            self._is_running = False
        else:
            after_io(functools.partial(self._continue_after, pause_s))


class _Jobs:
    """Replaces the queue of the file threads: each job runs after a short delay."""

    def __init__(self) -> None:
        self._drive = _here().current()
        self._threads = SimThreads(limits.DRIVE_FILE_THREADS)

    def put(self, job: Callable[[], None]) -> None:
        loop = asyncio.get_running_loop()
        after_io(lambda: loop.call_later(self._drive.work_s(), self._threads.run, job))


class _Thread:
    """Replaces a short-lived thread with a timer. `_Jobs` replaces the file threads."""

    def __init__(
        self, target: Callable[..., None], args: tuple[Any, ...] = (), name: str = "", **_: Any
    ) -> None:
        self._target, self._arguments, self._name = target, args, name

    def start(self) -> None:
        if not self._name.startswith("files-"):
            delay_s = _here().current().work_s()
            job = functools.partial(self._target, *self._arguments)
            asyncio.get_running_loop().call_later(delay_s, SimThreads().run, job)


class _Socket:
    """The drive process's end of the socket pair."""

    def __init__(self, deliver: Callable[[bytes], None]) -> None:
        self._deliver = deliver

    def sendall(self, data: bytes) -> None:
        after_io(functools.partial(self._deliver, bytes(data)))


def _find_logs(directory: Directory) -> Iterator[CatalogLog]:
    if directory.rows is not None:
        yield directory.rows
    for entry in directory.names.values():
        if isinstance(entry, Directory):
            yield from _find_logs(entry)


class SimDrive:
    """The drive state that outlives processes: disk, catalog and latency."""

    def __init__(
        self, path: str, disk: SimDisk, rng: random.Random, wall: Callable[[], float]
    ) -> None:
        self.path = path
        self.disk = disk
        self.rng = rng
        self.wall = wall
        self.slowness = 1.0
        self.start_delay_s = 0.0  # added to the start of each process
        self.process: SimDriveProcess | None = None

    @property
    def logs(self) -> list[CatalogLog]:
        return list(_find_logs(self.disk.root))

    @property
    def catalogs(self) -> dict[bytes, Catalog]:
        """The open catalogs by slot id, including the top one. Empty unless the drive works."""
        server = self.process.server if self.process else None
        if server is None or server.store is None or server.condemned is not None:
            return {}
        return {slot_id: each.catalog for slot_id, each in server.stores.items()}

    def sync_s(self) -> float:
        return self.rng.uniform(0.0003, 0.003) * self.slowness

    def work_s(self) -> float:
        return self.rng.uniform(0.00005, 0.001) * self.slowness

    def wipe(self) -> None:
        """Replaces the drive with an empty one. No process may have it open."""
        assert self.process is None
        old = self.disk
        self.disk = _here().files.mount(self.path, random.Random(self.rng.randbytes(16)))
        if old.is_limited:
            self.disk.limit(old.size_bytes)

    def snapshot(self) -> object:
        """Returns a snapshot of the drive's contents."""
        root = copy.deepcopy(self.disk.root)
        for log in _find_logs(root):
            log.sync_wal()
        return root

    def roll_back(self, image: object) -> None:
        """Rolls the drive back to a snapshot. No process may have it open."""
        assert self.process is None
        assert isinstance(image, Directory)
        self.disk.root = copy.deepcopy(image)

    def power_off(self) -> None:
        if self.process is not None:
            self.process.proc.end()
            self.process = None
        self.disk.power_off()
        self.disk.lost["lost"] += sum(log.power_off(self.rng) for log in self.logs)


class SimDriveService:
    """The part of `node.cluster.drives.monitored_drive.DriveProcessClient` that is the same for nodes and workers."""

    on_change: Callable[[bool], None] | None = None
    on_failed: Callable[[bytes], None] | None = None

    def send(self, frame: bytes, answered: Answered) -> None:
        raise NotImplementedError

    def submit(self, frame: bytes) -> asyncio.Future[bytes]:
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self.send(frame, functools.partial(resolve_future, future))
        return future


def resolve_future(future: asyncio.Future[bytes], result: bytes | HoldfastError) -> None:
    if future.done():
        return
    if isinstance(result, bytes):
        future.set_result(result)
    else:
        future.set_exception(result)


class SimDriveProcess(SimDriveService):
    """Implements `node.cluster.drives.monitored_drive.DriveProcessClient`, including the drive process behind it."""

    def __init__(
        self, drive: SimDrive, arena: Arena, owner: SimProcess, *, unlink_after_s: float
    ) -> None:
        self.drive = drive
        self._arena = arena
        self._owner = owner
        self._unlink_after_s = unlink_after_s
        self._acks = AckRecord()  # outlives drive processes, but not the node's process
        self._calls: dict[int, Answered] = {}
        self._next_call = 0
        self._pause_s = limits.DRIVE_RESPAWN_MIN_S
        self._stopped = False
        self.is_running = self.is_exiting = False
        self.proc = SimProcess(drive.path)
        self.server: DriveServer | None = None
        self._inbox: list[Message] = []
        self._serving_thread = SimThreads()
        self.shared: dict[int, Any] = {}  # the workers' connections, by worker number

    def _notify(self, up: bool) -> None:
        if self.on_change is not None:
            self.on_change(up)
        for each in self.shared.values():
            each.changed(up)

    def start(self) -> None:
        self._stopped = False
        self._spawn()

    def _spawn(self) -> None:
        if self._stopped:
            return
        before = self.drive.process
        if before is not None and before is not self and before.proc.alive:
            before.proc.end()  # its socket closed when the node's process ended
        self.proc = SimProcess(self.drive.path)
        _here().adopt(self.proc, self.drive)
        self.drive.process = self
        self.is_running = True
        self._inbox = []
        self._serving_thread = SimThreads()
        self.server = None
        self.proc.after(
            self.drive.rng.uniform(0.05, 0.5) + self.drive.start_delay_s, self._open, self.proc
        )
        self._notify(True)

    def _open(self, proc: SimProcess) -> None:
        options = DriveOptions(path=self.drive.path, unlink_after_s=self._unlink_after_s)
        socket: Any = _Socket(lambda data: self._from_process(proc, data))
        arena: Any = self._arena.memory
        self.server = server = DriveServer(options, socket, arena, self._acks)
        self._serving_thread.run(server.try_open_drive)
        self._take()

    def stop(self) -> None:
        """Closes the socket, so that the process shuts down cleanly if it can."""
        self._stopped = True
        self._end("the node is stopping")

    def restart(self) -> None:
        proc, self.server = self.proc, None
        proc.end()
        self._end("the process was killed")
        self._owner.after(self._pause_s, self._spawn)
        self._pause_s = min(self._pause_s * 2, limits.DRIVE_RESPAWN_MAX_S)

    def _end(self, why: str) -> None:
        if not self.is_running:
            return
        self.is_running = False
        server, proc = self.server, self.proc
        if server is not None and proc.alive:
            proc.after(0.001, self._close, server, proc)
        calls, self._calls = self._calls, {}
        for answered in calls.values():
            answered(TargetFailed(f"{self.drive.path}: {why}"))
        self._notify(False)

    def _close(self, server: DriveServer, proc: SimProcess) -> None:
        server.close()
        proc.end()

    def owner_gone(self) -> None:
        """Closes the socket and drops all callbacks, because the node's process was killed."""
        self._stopped = True
        self.on_change = self.on_failed = None
        self.shared.clear()
        self._calls.clear()
        self._end("the node's process is gone")

    @property
    def catalog(self) -> Catalog | None:
        """The top slot's catalog, or None if the drive is not open."""
        server = self.server
        if server is None or server.store is None or server.condemned is not None:
            return None
        return server.store.catalog

    def send(self, frame: bytes, answered: Answered) -> None:
        _here().on_drive_op(self.drive, frame)
        if not self._owner.alive:
            return  # the power is off, but the caller is still running
        if not self.is_running:
            answered(TargetFailed(f"the process of drive {self.drive.path} is not running"))
            return
        if len(self._calls) >= limits.DRIVE_QUEUE_CALLS:
            answered(Shed(f"drive {self.drive.path} has too many calls outstanding"))
            return
        call = self._next_call = self._next_call + 1
        self._calls[call] = answered
        self._inbox.append((call, memoryview(frame)))
        if len(self._inbox) == 1:
            self.proc.after(self.drive.work_s(), self._take)

    def _take(self) -> None:
        self._serving_thread.run(self._serve_batch)

    def _serve_batch(self) -> None:
        """Serves all queued requests as one batch, in the drive process."""
        if self.server is None or not self._inbox:
            return
        frames, self._inbox = self._inbox, []
        self.server.arenas.update((number, each.arena) for number, each in self.shared.items())
        self.server.handle_batch(frames)

    def _from_process(self, proc: SimProcess, data: bytes) -> None:
        self._owner.after(0.00005, self._answered, proc, data)

    def _answered(self, proc: SimProcess, data: bytes) -> None:
        """Dispatches the responses, in the node's process."""
        if proc is not self.proc or not self.is_running:
            return
        self._pause_s = limits.DRIVE_RESPAWN_MIN_S
        at = 0
        while at < len(data):
            length, call = HEAD.unpack_from(data, at)
            reply = data[at + 8 : at + 4 + length]
            if reply[1] == _FAILED_TAG and self.on_failed is not None:
                self.on_failed(reply)
            answered = self._calls.pop(call, None)
            if answered is not None:
                answered(reply)
            at += 4 + length


class SimDrives:
    """Holds all simulated drives, and knows which one's process is running."""

    def __init__(self, seed: object) -> None:
        self.files = FileSystem()
        self.drives: dict[str, SimDrive] = {}
        self._by_life: dict[SimProcess, SimDrive] = {}
        self._rng = random.Random(f"{seed}/drives")
        self.os = SimOs(self.files, self._rng.randbytes)
        self.on_drive_op: Callable[[SimDrive, bytes], None] = lambda drive, frame: None
        self.on_line: Callable[[str], None] = lambda line: None

    def add(self, path: str, wall: Callable[[], float], capacity_bytes: int = 0) -> SimDrive:
        rng = random.Random(self._rng.randbytes(16))
        drive = SimDrive(path, self.files.mount(path, rng), rng, wall)
        if capacity_bytes:
            drive.disk.limit(capacity_bytes)
        self.drives[path] = drive
        return drive

    def adopt(self, proc: SimProcess, drive: SimDrive) -> None:
        self._by_life[proc] = drive

    def drive_at(self, path: str) -> SimDrive:
        return self.drives["/".join(path.split("/", 3)[:3])]

    def rmtree(self, path: str, _ignore_errors: bool) -> None:
        disk = self.files.disk_of(path)
        with contextlib.suppress(OSError, KeyError):
            disk.unlink(*disk.parent(path))

    def inspect_folder(self, path: str, _drives: Sequence[str]) -> DriveInspection:
        if path not in self.drives:
            raise ClientError(f"{path} is not a folder")
        disk = self.drives[path].disk
        stored = disk.root.names.get(folder_files.FORMAT_NAME)
        return DriveInspection(
            path=path,
            total_bytes=disk.size_bytes,
            free_bytes=disk.measure_free_bytes(),
            format=bytes(stored.data) if isinstance(stored, Inode) else b"",
        )

    def print_line(self, line: str, **_: object) -> None:
        """Receives a drive process's standard error."""
        self.on_line(line)

    def current(self) -> SimDrive:
        proc = current_process()
        assert proc is not None
        return self._by_life[proc]


_room: SimDrives | None = None


def _here() -> SimDrives:
    assert _room is not None, "the storage engine is not patched"
    return _room


@contextlib.contextmanager
def patch_storage_engine(room: SimDrives) -> Iterator[SimDrives]:
    """Patches the storage engine's modules to use `room` instead of the operating system."""
    global _room

    def monotonic() -> float:
        return asyncio.get_running_loop().time() + estimate_io_wait_s()

    clock: Any = SimpleNamespace(monotonic=monotonic, time=lambda: room.current().wall())
    threads: Any = SimpleNamespace(Thread=_Thread, Lock=threading.Lock)
    open_: Any = SimOpen(room.os, room.files)
    lock: Any = SimpleNamespace(flock=lambda *_: None, LOCK_EX=0, LOCK_NB=0)
    with contextlib.ExitStack() as stack:
        for module in (
            closed_catalog,
            direct_io,
            drive_opening,
            drive_reset,
            slot_guard,
            segment_files,
            files,
            folder_files,
            rest,
            store,
            orphan_sweep,
            vectored_io,
            watermarks,
            verify,
        ):
            stack.enter_context(mock.patch.object(module, "os", room.os))
        stack.enter_context(mock.patch.object(segment_files, "punch_hole", room.os.punch_hole))
        stack.enter_context(
            mock.patch.object(maintenance, "MaintenanceThread", SimMaintenanceThread)
        )
        for name in ("MIN_SEGMENT_BYTES", "MAX_SEGMENT_BYTES"):
            stack.enter_context(mock.patch.object(segment_store, name, _SEGMENT_BYTES))
        for module in (
            drive_opening,
            file_reclaimer,
            files,
            folder_files,
            maintenance,
            rest,
            store,
        ):
            stack.enter_context(mock.patch.object(module, "time", clock))
        for module in (slot_guard, file_reclaimer, files, store, server):
            stack.enter_context(mock.patch.object(module, "threading", threads))
        stack.enter_context(mock.patch.object(files, "start_writeback", room.os.start_writeback))
        stack.enter_context(mock.patch.object(rest, "_find_device_entry", lambda _path: []))
        stack.enter_context(mock.patch.object(slot_guard, "shutil", room))
        stack.enter_context(
            mock.patch.object(closed_catalog, "_open_catalog", _open_closed_catalog)
        )
        stack.enter_context(mock.patch.object(folder_files, "open", open_, create=True))
        stack.enter_context(mock.patch.object(files, "queue", SimpleNamespace(SimpleQueue=_Jobs)))
        stack.enter_context(
            mock.patch.object(direct_io, "direct_io_block_size", lambda _path: 4096)
        )
        stack.enter_context(mock.patch.object(limits, "DRIVE_DIRECT_FILE_BYTES", _DIRECT_BYTES))
        stack.enter_context(mock.patch.object(drive_opening, "fcntl", lock))
        stack.enter_context(mock.patch.object(drive_opening, "read_synced_sequence", lambda _: 0))
        for name in ("save_format_copy", "remove_format_copy", "restore_format"):
            stack.enter_context(mock.patch.object(server.format_copy, name, lambda *_: None))
        stack.enter_context(mock.patch.object(store, "print", room.print_line, create=True))
        for module in (drive_opening, server):
            stack.enter_context(mock.patch.object(module, "RocksDatabase", SimEngine))
        stack.enter_context(
            mock.patch.object(
                drive_opening, "prepare_journaled_database", lambda *_, **__: SimEngine
            )
        )
        stack.enter_context(mock.patch.object(store, "WalFlusher", SimSyncer))
        stack.enter_context(mock.patch.object(store, "CatalogReclaimer", SimReclaimer))
        stack.enter_context(mock.patch.object(store, "WATCH_BELOW_BYTES", 0))  # nothing compacts
        before, _room = _room, room
        try:
            yield room
        finally:
            _room = before
