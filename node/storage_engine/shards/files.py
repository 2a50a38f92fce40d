"""Reads and writes shard files, which are stored as shards/<first two hex digits>/<data id in hex>.

A file is written in place under its final name, and counts only once StageSync has synced it, its directory and its
staged row. A referenced file is rebuilt as ".new" and swapped in by StageSync. Operations on one file run in order
on a thread pool, so that catalog operations do not wait for the device. A failed operation discards the file. After
an unclean shutdown, orphaned files are quarantined for a day.

While I/O is fast, as with the page cache, a thread handover costs more than the I/O, so the serving thread does one
read or write per batch inline. Slow I/O moves the work back to the pool.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial

from erasure.errors import ErasureError, ShardHeaderError
from erasure.frame import HEADER_BYTES, ShardHeader
from node.base import limits
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import folder_files
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.shards.direct_io import DirectFile
from node.storage_engine.shards.link import LINK_BYTES, link_file
from node.storage_engine.shards.verify import verify_all_blocks, verify_block_range
from node.storage_engine.shards.writeback import start_writeback
from node.storage_engine.vectored_io import read_extents, write_all
from node.storage_engine.worker_handoff import ARENA_SHIFT

INLINE_IO_MAX_S = 0.002  # I/O that averages less than this runs on the serving thread
REBUILD_SUFFIX = ".new"
_WEIGHT = 1 / 16  # weight of one frame in the moving average
_NO_ARENA = memoryview(b"")
ResultCallback = Callable[[drive_ops.Reply | DriveError], None]
Operation = Callable[[], None]


class StagedFile:
    """A shard file that is being written. Its `operations` run sequentially."""

    __slots__ = (
        "broken",
        "data_id",
        "descriptor",
        "direct",
        "idle_since",
        "is_move",
        "missing_bytes",
        "operations",
        "path",
        "running",
        "started",
        "target",
        "written",
    )

    def __init__(self, data_id: bytes, target: str, *, rebuild: bool) -> None:
        self.data_id = data_id
        self.target = target
        self.is_move = False
        self.missing_bytes = 0  # of a move
        self.path = target + REBUILD_SUFFIX if rebuild else target
        self.descriptor = -1
        self.direct: DirectFile | None = None  # set while direct I/O is in use
        self.operations: deque[tuple[Callable[[StagedFile], drive_ops.Reply], ResultCallback]] = (
            deque()
        )
        self.running = False
        self.broken: DriveError | None = None
        self.idle_since = time.monotonic()
        self.started = 0  # bytes whose writeback has been started
        self.written = [(0, 0)]  # sorted ranges written since it was opened

    def record_written_range(self, begin: int, end: int) -> None:
        """Records a written range. Writes are normally sequential, so there is rarely more than one."""
        if begin == self.written[-1][1]:
            self.written[-1] = (self.written[-1][0], end)
            return
        first, *others = sorted((*self.written, (begin, end)))
        self.written = [first]
        for run in others:
            last = self.written[-1]
            if run[0] <= last[1]:
                self.written[-1] = (last[0], max(last[1], run[1]))
            else:
                self.written.append(run)

    def require_written_bytes(self) -> None:
        """Raises DriveError if another program has truncated the file, which the next write would hide."""
        end = self.written[-1][1] if self.direct is None else self.direct.offset
        if os.lseek(self.descriptor, 0, os.SEEK_END) < end:
            raise DriveError(DriveFault.IO, f"{self.path} was truncated during the upload")

    def require_in_place(self) -> None:
        """Raises DriveError if the file was replaced, and OSError if it was deleted."""
        if not os.path.samestat(os.stat(self.path), os.fstat(self.descriptor)):
            raise DriveError(DriveFault.IO, f"{self.path} was replaced during the upload")

    def switch_to_buffered_io(self) -> None:
        """Writes the pending partial block and switches to buffered I/O. Raises OSError."""
        if self.direct is not None:
            write_all(self.descriptor, [memoryview(self.direct.rest)], self.direct.offset)
            self.close_direct_file()

    def close_direct_file(self) -> None:
        direct, self.direct = self.direct, None
        if direct is not None:
            direct.close()


class _LatencyAverage:
    """A moving average of the time that frame reads or writes take."""

    def __init__(self) -> None:
        self._smoothed_s = 2 * INLINE_IO_MAX_S  # start as slow
        self.is_quick = False

    def record_latency(self, began: float) -> None:
        self._smoothed_s += (time.monotonic() - began - self._smoothed_s) * _WEIGHT
        self.is_quick = self._smoothed_s < INLINE_IO_MAX_S


def _create_new_file(path: str) -> int:
    """Never opens an existing file: although this slot has released it, another one may have a link to it."""
    flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    try:
        return os.open(path, flags, 0o600)
    except FileExistsError:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        return os.open(path, flags, 0o600)


def _run_jobs(jobs: queue.SimpleQueue[Operation]) -> None:
    while (job := jobs.get()) is not _last_job:
        job()


def _last_job() -> None:
    """Ends the thread that takes it from the queue."""


def _run_and_finish(work: Callable[[], drive_ops.Reply], finish: ResultCallback) -> None:
    try:
        result: drive_ops.Reply | DriveError = work()
    except DriveError as error:
        result = error
    finish(result)


class FileThreads:
    """The I/O threads of a drive. Downloads have their own, so that they never queue behind syncs."""

    def __init__(self) -> None:
        self.jobs: queue.SimpleQueue[Operation] = queue.SimpleQueue()
        self.read_jobs: queue.SimpleQueue[Operation] = queue.SimpleQueue()
        for number, jobs in enumerate((self.jobs, self.read_jobs) * limits.DRIVE_FILE_THREADS):
            threading.Thread(
                target=_run_jobs, args=(jobs,), name=f"files-{number}", daemon=True
            ).start()

    def stop(self) -> None:
        for jobs in (self.jobs, self.read_jobs) * limits.DRIVE_FILE_THREADS:
            jobs.put(_last_job)


class ShardFiles:
    """The shard files of one slot. Operations report their result to `finish`, on any thread."""

    def __init__(
        self,
        path: str,
        arena: mmap.mmap,
        space: folder_files.FreeSpace,
        *,
        relaxed: bool,
        direct_block_bytes: int = 0,
        threads: FileThreads | None = None,
    ) -> None:
        """`direct_block_bytes` is the block size for direct I/O, or 0 to disable it."""
        self._path = path
        self._quarantine = os.path.join(path, folder_files.QUARANTINE)
        self._arena = memoryview(arena)
        self.arenas: Mapping[int, memoryview] = {}  # the workers' arenas, by number
        self._space = space
        self._relaxed = relaxed
        self._direct_block_bytes = direct_block_bytes
        self._lock = threading.Lock()
        self._stages: dict[bytes, StagedFile] = {}
        self.seen: set[bytes] | None = None  # ids opened during a sweep, which must skip them
        self.new_batch = True  # no inline I/O has run in this batch yet
        self._reads, self._writes = _LatencyAverage(), _LatencyAverage()
        self._pending_unlinks: set[bytes] = set()
        threads = threads or FileThreads()
        self._jobs, self._read_jobs = threads.jobs, threads.read_jobs
        # This slot's folder from before a rebuild.
        self.retired_path: str | None = os.path.join(path, folder_files.RETIRED)

    # ---- staging ---------------------------------------------------------------------------------
    def open(
        self, op: drive_ops.StageOpen, *, referenced: bool, staged: bool, finish: ResultCallback
    ) -> None:
        """Opens a file for writing. A `referenced` or `staged` file already exists, so a ".new" copy is written."""
        create = partial(self._create_file, op=op)
        self._begin_file(op.data_id, create, finish, rebuild=referenced or staged)

    def write_whole_file(
        self,
        op: drive_ops.StageFile,
        on_durable: Callable[[], None],
        finish: ResultCallback,
        *,
        rebuild: bool,
    ) -> None:
        def create(stage: StagedFile) -> drive_ops.Reply:
            self._create_file(stage, op.open)
            self._write_range(stage, op.write)
            return self._sync_file(stage, op.sync.size, on_durable)

        self._begin_file(op.open.data_id, create, finish, rebuild=rebuild)

    def link(
        self,
        op: drive_ops.StageLink,
        source: str,
        on_durable: Callable[[], None],
        finish: ResultCallback,
    ) -> None:
        """Stages a hard link to the file `source`. A copy that is opened meanwhile replaces it only when complete."""

        def create(stage: StagedFile) -> drive_ops.Reply:
            if stage.descriptor >= 0:  # the link is late, and an error would discard the copy
                return drive_ops.Failed(DriveFault.BAD_REQUEST, "the file is being written")
            reply = link_file(source, stage.target, op, on_durable, relaxed=self._relaxed)
            self._close_file(stage)
            return reply

        self._space.use_reserve(LINK_BYTES)
        self._begin_file(op.data_id, create, finish, rebuild=True)

    def _begin_file(
        self,
        data_id: bytes,
        create: Callable[[StagedFile], drive_ops.Reply],
        finish: ResultCallback,
        *,
        rebuild: bool,
    ) -> None:
        target = self.file_path(data_id)
        with self._lock:
            known = self._stages.get(data_id)
            if known is None and len(self._stages) >= limits.DRIVE_OPEN_STAGES:
                finish(DriveError(DriveFault.BAD_REQUEST, "too many shard files are being written"))
                return
            stage = known or StagedFile(data_id, target, rebuild=rebuild)
            self._stages[data_id] = stage
            if self.seen is not None:
                self.seen.add(data_id)
        self._append_to_file_queue(stage, create, finish)

    def write(self, op: drive_ops.StageWrite, finish: ResultCallback) -> None:
        known = self._stages.get(op.data_id)
        # Starting writeback may block on the device, so it never runs inline.
        is_quick = (
            self._writes.is_quick and known is not None and not self._needs_writeback(known, op)
        )
        self._enqueue_by_data_id(
            op.data_id, lambda stage: self._write_range(stage, op), finish, is_quick
        )

    def _needs_writeback(self, stage: StagedFile, op: drive_ops.StageWrite) -> bool:
        gathered = op.offset + op.length - stage.started
        cached = stage.direct is None and not self._relaxed
        return cached and gathered >= limits.DRIVE_WRITE_BEHIND_BYTES

    def sync(
        self, op: drive_ops.StageSync, on_durable: Callable[[], None], finish: ResultCallback
    ) -> None:
        """Syncs a file, and calls `on_durable` on the file thread once it and its directory are durable."""
        self._enqueue_by_data_id(
            op.data_id, lambda stage: self._sync_file(stage, op.size, on_durable), finish
        )

    def discard_staged(self, data_id: bytes, finish: ResultCallback) -> bool:
        """Discards a file that is being written. Returns False if there is none."""
        with self._lock:
            stage = self._stages.get(data_id)
        if stage is None:
            return False
        self._append_to_file_queue(stage, self._discard_file, finish)
        return True

    def list_idle_open_files(self, idle_s: float) -> list[bytes]:
        now = time.monotonic()
        with self._lock:
            return [d for d, s in self._stages.items() if now - s.idle_since > idle_s]

    def count_open_files(self) -> int:
        with self._lock:
            return len(self._stages)

    def is_being_written(self, data_id: bytes) -> bool:
        with self._lock:
            return data_id in self._stages

    # ---- reading ---------------------------------------------------------------------------------
    def read(self, op: drive_ops.ShardRead, finish: ResultCallback) -> None:
        job = partial(_run_and_finish, partial(self._read_range, op), finish)
        self._run_inline_or_on_pool(job, self._reads.is_quick, self._read_jobs)

    def verify_whole_file(self, op: drive_ops.ShardCheck, finish: ResultCallback) -> None:
        self.submit_io(lambda: self._read_and_verify_file(op), finish)

    def restore_from_old_data(
        self, op: drive_ops.ShardCheck, on_durable: Callable[[], None], finish: ResultCallback
    ) -> None:
        """Restores a file from the retired directory if all its blocks are intact."""
        self.submit_io(lambda: self._verify_and_restore_file(op, on_durable), finish)

    def verify_file_range(self, op: drive_ops.ShardScan, finish: ResultCallback) -> None:
        self.submit_io(lambda: self._read_and_verify_blocks(op), finish)

    def queue_unlink(self, data_id: bytes) -> None:
        """Queues the removal of a file whose last reference is durably gone. A sweep catches failures."""
        if not self.is_being_written(data_id):
            self._pending_unlinks.add(data_id)
            self._jobs.put(lambda: self._unlink_queued_file(data_id))

    def pending_unlinks(self) -> tuple[bytes, ...]:
        return tuple(self._pending_unlinks)

    def unlink_now(self, data_id: bytes) -> None:
        self._unlink_path(self.file_path(data_id))

    def file_path(self, data_id: bytes) -> str:
        return folder_files.shard_file_path(self._path, data_id)

    # ---- threads ---------------------------------------------------------------------------------
    def _run_inline_or_on_pool(
        self, job: Operation, is_quick: bool, pool: queue.SimpleQueue[Operation]
    ) -> None:
        if is_quick and self.new_batch:
            self.new_batch = False
            job()
        else:
            pool.put(job)

    def submit_io(self, work: Callable[[], drive_ops.Reply], finish: ResultCallback) -> None:
        """Runs file work on the thread pool."""
        self._jobs.put(partial(_run_and_finish, work, finish))

    def _enqueue_by_data_id(
        self,
        data_id: bytes,
        work: Callable[[StagedFile], drive_ops.Reply],
        finish: ResultCallback,
        is_quick: bool = False,
    ) -> None:
        with self._lock:
            stage = self._stages.get(data_id)
        if stage is None:
            finish(DriveError(DriveFault.NOT_FOUND, f"{data_id.hex()} is not being written"))
        else:
            self._append_to_file_queue(stage, work, finish, is_quick)

    def _append_to_file_queue(
        self,
        stage: StagedFile,
        work: Callable[[StagedFile], drive_ops.Reply],
        finish: ResultCallback,
        is_quick: bool = False,
    ) -> None:
        with self._lock:
            stage.operations.append((work, finish))
            stage.idle_since = time.monotonic()
            if stage.running:
                return
            stage.running = True
        self._run_inline_or_on_pool(lambda: self._drain_file_queue(stage), is_quick, self._jobs)

    def _drain_file_queue(self, stage: StagedFile) -> None:
        while True:
            with self._lock:
                if not stage.operations:
                    stage.running = False
                    return
                work, finish = stage.operations.popleft()
            try:
                result: drive_ops.Reply | DriveError = work(stage)
            except DriveError as error:
                stage.broken = result = error
                if not error.condemns:  # otherwise the next start sweeps it
                    self._discard_file(stage)  # the writer skips this drive and sends no StageDrop
            finish(result)

    # ---- on a file thread ------------------------------------------------------------------------
    def _create_file(self, stage: StagedFile, op: drive_ops.StageOpen) -> drive_ops.Reply:
        header, stage.is_move = op.header, op.is_move
        self._space.reserve_space(len(header), stage.is_move)
        if op.is_move:
            self._claim_space_for_move(stage, header)
        with self._lock:  # re-register if a preceding drop has just removed it
            self._stages.setdefault(stage.data_id, stage)
        try:
            if stage.descriptor < 0:
                stage.descriptor = _create_new_file(stage.path)
            else:
                stage.close_direct_file()
                os.ftruncate(stage.descriptor, 0)
            stage.started = 0
            stage.written = [(0, len(header))]
            stage.direct = self._open_for_direct_io(stage.path, header)
            if stage.direct is None:
                write_all(stage.descriptor, [memoryview(header)], 0)
        except FileNotFoundError as error:  # the next process creates it, and scrubs the drive
            detail = f"the folder {os.path.dirname(stage.path)} is missing"
            raise DriveError(DriveFault.IO, detail, condemns=True) from error
        except OSError as error:
            raise from_os_error(error, "creating a shard file", writing=True) from error
        stage.broken = None
        return drive_ops.Done()

    def _claim_space_for_move(self, stage: StagedFile, header: bytes) -> None:
        """Refuses a file that cannot be completed. Each attempt would otherwise fill the drive and fail clients."""
        try:
            size = ShardHeader.decode(header).layout.shard_file_bytes
        except ErasureError as error:
            raise DriveError(DriveFault.BAD_REQUEST, str(error)) from error
        room = self._space.measure_room_for_moves()
        with self._lock:
            room -= sum(each.missing_bytes for each in self._stages.values() if each is not stage)
            if size > room:
                raise DriveError(DriveFault.NO_SPACE, f"no room to move {size} bytes")
            stage.missing_bytes = size - len(header)

    def _open_for_direct_io(self, path: str, header: bytes) -> DirectFile | None:
        """Returns a DirectFile if the header announces a large file and the file system supports it."""
        if self._direct_block_bytes and len(header) == HEADER_BYTES:
            with contextlib.suppress(ShardHeaderError, OSError):
                size = ShardHeader.decode(header).layout.shard_file_bytes
                if size >= limits.DRIVE_DIRECT_FILE_BYTES:
                    return DirectFile(path, size, header, self._direct_block_bytes)
        return None

    def _write_range(self, stage: StagedFile, op: drive_ops.StageWrite) -> drive_ops.Reply:
        if stage.broken is not None or stage.descriptor < 0:
            raise stage.broken or DriveError(DriveFault.NOT_FOUND, "the file was dropped")
        view = self._shared_memory_view(op.arena_offset, op.length)
        self._space.reserve_space(op.length, stage.is_move)
        stage.missing_bytes = max(stage.missing_bytes - op.length, 0)
        began = time.monotonic()
        try:
            stage.require_written_bytes()
            direct = stage.direct
            if direct is not None and not self._space.is_low():
                direct.preallocate(op.offset + op.length)
            if direct is None or not direct.append(view, op.offset, op.arena_offset):
                stage.switch_to_buffered_io()
                write_all(stage.descriptor, [view], op.offset)
        except OSError as error:
            raise from_os_error(error, "writing a shard file", writing=True) from error
        end = op.offset + op.length
        stage.record_written_range(op.offset, end)
        if self._needs_writeback(stage, op):
            start_writeback(stage.descriptor, stage.started, end - stage.started)
            stage.started = end
        self._writes.record_latency(began)
        return drive_ops.Done()

    def _sync_file(
        self, stage: StagedFile, size: int, on_durable: Callable[[], None]
    ) -> drive_ops.Reply:
        if stage.broken is not None or stage.descriptor < 0:
            raise stage.broken or DriveError(DriveFault.NOT_FOUND, "the file was dropped")
        if stage.written != [(0, size)]:
            # Two nodes may be repairing one object, and the later one has restarted the file. Let it continue.
            there = ", ".join(f"{begin} to {end}" for begin, end in stage.written)
            return drive_ops.Failed(
                DriveFault.BAD_REQUEST,
                f"the file has bytes {there}, but {size} bytes were expected",
            )
        try:
            stage.require_written_bytes()
            stage.switch_to_buffered_io()
            if not self._relaxed:
                os.fsync(stage.descriptor)
            stage.require_in_place()
            if stage.path != stage.target:
                self._quarantine_replaced_file(stage.target)
                os.rename(stage.path, stage.target)
            if not self._relaxed:
                folder_files.sync_directory(os.path.dirname(stage.target))
        except OSError as error:
            raise from_os_error(error, "syncing a shard file", writing=True) from error
        # A commit may use the file from now on, so an open that is already queued must write a copy.
        stage.path = stage.target + REBUILD_SUFFIX
        on_durable()
        self._close_file(stage)
        return drive_ops.Done()

    def _discard_file(self, stage: StagedFile) -> drive_ops.Reply:
        if stage.descriptor >= 0:
            self._unlink_path(stage.path)
        self._close_file(stage)
        return drive_ops.Done()

    def _close_file(self, stage: StagedFile) -> None:
        stage.close_direct_file()
        descriptor, stage.descriptor = stage.descriptor, -1
        with self._lock:
            if self._stages.get(stage.data_id) is stage:
                del self._stages[stage.data_id]
        if descriptor >= 0:
            with contextlib.suppress(OSError):  # already synced or discarded
                os.close(descriptor)

    def _read_range(self, op: drive_ops.ShardRead) -> drive_ops.Reply:
        extents = [
            (offset, self._shared_memory_view(arena_offset, length))
            for offset, length, arena_offset in ((op.offset, op.length, op.arena_offset), *op.more)
        ]
        began = time.monotonic()
        try:
            descriptor = os.open(self.file_path(op.data_id), os.O_RDONLY | os.O_CLOEXEC)
            try:
                done = read_extents(descriptor, extents)
            finally:
                os.close(descriptor)
        except OSError as error:
            raise from_os_error(error, f"shard file {op.data_id.hex()}", writing=False) from error
        self._reads.record_latency(began)
        return drive_ops.ByteCount(done)

    def _verify_and_restore_file(
        self, op: drive_ops.ShardCheck, on_durable: Callable[[], None]
    ) -> drive_ops.Reply:
        target = self.file_path(op.data_id)
        detail = f"{op.data_id.hex()} is not stored here"
        if self.retired_path is None:
            raise DriveError(DriveFault.NOT_FOUND, detail)
        retired = folder_files.shard_file_path(self.retired_path, op.data_id)
        try:
            descriptor = os.open(retired, os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            raise DriveError(DriveFault.NOT_FOUND, detail) from error
        try:
            if not self._relaxed:  # it may never have been synced
                os.fsync(descriptor)
        except OSError as error:
            raise from_os_error(error, "syncing a shard file", writing=True) from error
        finally:
            os.close(descriptor)
        found = self._read_and_verify_file(op, retired)
        try:
            os.rename(retired, target)
            if not self._relaxed:
                folder_files.sync_directory(os.path.dirname(target))
        except OSError as error:
            raise from_os_error(error, "salvaging a shard file", writing=True) from error
        on_durable()
        return found

    def _read_and_verify_file(self, op: drive_ops.ShardCheck, path: str = "") -> drive_ops.Reply:
        try:
            descriptor = os.open(path or self.file_path(op.data_id), os.O_RDONLY | os.O_CLOEXEC)
            try:
                found = os.fstat(descriptor).st_size
                if found != op.size:
                    raise DriveError(
                        DriveFault.CORRUPT, f"{op.data_id.hex()}: {found} bytes of {op.size}"
                    )
                if op.deep:
                    verify_all_blocks(descriptor, op.data_id)
            finally:
                os.close(descriptor)
        except OSError as error:
            raise from_os_error(error, f"shard file {op.data_id.hex()}", writing=False) from error
        return drive_ops.ByteCount(found)

    def _read_and_verify_blocks(self, op: drive_ops.ShardScan) -> drive_ops.Reply:
        try:
            descriptor = os.open(self.file_path(op.data_id), os.O_RDONLY | os.O_CLOEXEC)
            try:
                found = os.fstat(descriptor).st_size
                if op.size and found != op.size:
                    raise DriveError(
                        DriveFault.CORRUPT, f"{op.data_id.hex()}: {found} bytes of {op.size}"
                    )
                following, read = verify_block_range(descriptor, op.data_id, op.block, op.max_bytes)
            finally:
                os.close(descriptor)
        except OSError as error:
            raise from_os_error(error, f"shard file {op.data_id.hex()}", writing=False) from error
        return drive_ops.ShardScanProgress(following, read)

    def _quarantine_replaced_file(self, target: str) -> None:
        """Keeps a file that is about to be replaced in quarantine, unless space is low."""
        aside = os.path.join(self._quarantine, os.path.basename(target))
        with contextlib.suppress(OSError):  # no such file, or no hard links; the rebuild continues
            if self._space.is_low():
                return
            with contextlib.suppress(FileNotFoundError):
                os.unlink(aside)
            os.link(target, aside)
            os.utime(aside)

    def _shared_memory_view(self, offset: int, length: int) -> memoryview:
        arena = self._arena
        if offset >> ARENA_SHIFT:
            arena = self.arenas.get(offset >> ARENA_SHIFT, _NO_ARENA)
            offset &= (1 << ARENA_SHIFT) - 1
        if offset < 0 or length < 0 or offset + length > len(arena):
            raise DriveError(DriveFault.BAD_REQUEST, "range is outside the arena")
        return arena[offset : offset + length]

    def _unlink_queued_file(self, data_id: bytes) -> None:
        self.unlink_now(data_id)
        self._pending_unlinks.discard(data_id)

    def _unlink_path(self, path: str) -> None:
        with contextlib.suppress(OSError):  # the sweep finds leftovers
            os.unlink(path)
