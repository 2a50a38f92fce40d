"""The files of a drive's journal, journal/<number>. Methods raise OSError.

    file  := frame+ [end mark, zeros]
    frame := "HFJ1" length (u32) checksum (u64) Frame (MessagePack)

The checksum is seeded by the drive, file and offset, so a frame is valid in one place only. Each file begins with a
frame without rows. The end mark proves that no write was acknowledged after the frame before it: the next frame
overwrites it, and it is removed before another file begins. A journal that has lost its tail therefore has none.
"""

from __future__ import annotations

import contextlib
import errno
import os
import struct
from collections.abc import Iterator
from typing import NamedTuple

import msgspec
from xxhash import xxh3_64_intdigest

from node.storage_engine import folder_files
from node.storage_engine.drive_folder import DriveFolder
from node.storage_engine.vectored_io import write_all

Changes = dict[bytes, bytes | None]  # None deletes a row

# A cursor is one of these bytes for the column family, followed by a row's key.
IN_ROWS, IN_SHARDS = b"\0", b"\1"
_CURRENT = "current"  # exists while every acknowledged write reaches the journal
_MAGIC = b"HFJ1"
_END_MARK = b"journal-end"
_ZEROS_AHEAD_BYTES = 64 * 1024
_HEAD = struct.Struct(">4sIQ")
_FIRST_FRAME_BYTES = 8192  # more than the longest cursor needs
_READ_BYTES = 64 * 1024


class Position(NamedTuple):
    """How far the rows have been copied: `passes` times in full, and then those before `cursor`."""

    passes: int = 0
    cursor: bytes = b""

    def is_full_pass_after(self, start: Position) -> bool:
        return self >= (start.passes + 1, start.cursor)

    def has_copied(self, cursor: bytes, start: Position) -> bool:
        """Returns whether the copying went past `cursor` on its way here from `start`."""
        return (start.passes + (cursor < start.cursor), cursor) < self


class Frame(msgspec.Struct, array_like=True, gc=False):
    """The rows that were changed or copied between two syncs. Frames without a gap between them form a chain."""

    chain: int  # the number of the chain's first file
    index: int = 0  # in the chain
    sequence: int = 0  # the catalog's sequence number
    position: Position = Position()
    copied_bytes: int = 0  # by the latest pass
    logged_bytes: int = 0  # of changes since that pass began
    rows: Changes = {}
    shards: Changes = {}

    def follows(self, other: Frame) -> bool:
        return (self.chain, self.index) == (other.chain, other.index + 1)


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Frame).decode


class JournalFile:
    """The file that takes appends. If `relaxed`, acknowledged writes may follow a frame, so it gets no end mark."""

    def __init__(self, path: str, number: int, seed: int, *, relaxed: bool) -> None:
        self.number = number
        self.size = 0  # of the frames
        self._allocated = 0
        self._was_truncated = False
        self._path = path
        self._seed = seed
        self._end = b"" if relaxed else _END_MARK
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | os.O_DSYNC
        self._descriptor = os.open(path, flags, 0o600)

    def append(self, frame: Frame) -> int:
        """Writes a frame durably, and returns its size."""
        payload, offset = _encode(frame), self.size
        checksum = xxh3_64_intdigest(payload, self._seed ^ offset)
        data = _HEAD.pack(_MAGIC, len(payload), checksum) + payload + self._end
        if offset + len(data) >= self._allocated:
            # Growing the file would hide it.
            self._was_truncated |= os.fstat(self._descriptor).st_size < self._allocated
            # Syncing an overwrite is cheaper, because the file system has no size or blocks to record.
            if len(data) < _ZEROS_AHEAD_BYTES // 4:
                data += bytes(min(offset // 8, _ZEROS_AHEAD_BYTES))
            self._allocated = offset + len(data)
        if (written := os.pwrite(self._descriptor, data, offset)) < len(data):
            write_all(self._descriptor, [memoryview(data)[written:]], offset + written)
        self.size += _HEAD.size + len(payload)
        return self.size - offset

    def mark_end(self) -> None:
        """Leaves only the end mark after the frames, which must hold every acknowledged write."""
        if self.is_in_place():
            os.pwrite(self._descriptor, _END_MARK, self.size)
            os.ftruncate(self._descriptor, self.size + len(_END_MARK))

    def remove_end_mark(self) -> None:
        os.ftruncate(self._descriptor, self.size)
        os.fsync(self._descriptor)

    def is_in_place(self) -> bool:
        """Returns False if the file was deleted, replaced or truncated."""
        try:
            there = os.stat(self._path)
            is_whole = there.st_size >= self._allocated and not self._was_truncated
            return is_whole and os.path.samestat(there, os.fstat(self._descriptor))
        except OSError:
            return False

    def close(self) -> None:
        with contextlib.suppress(OSError):  # everything that matters was synced
            os.close(self._descriptor)


class JournalDirectory:
    """The journal files of the drive at `drive_path`."""

    def __init__(self, drive_path: str, drive_id: bytes, *, relaxed: bool = False) -> None:
        self._relaxed = relaxed
        self.drive_id = drive_id
        self._drive_path = drive_path
        self._folder = DriveFolder(drive_path)
        self._path = os.path.join(drive_path, folder_files.JOURNAL)

    def list_numbers(self) -> list[int]:
        try:
            names = os.listdir(self._path)
        except FileNotFoundError, NotADirectoryError:
            return []
        return sorted(int(name) for name in names if len(name) == 10 and name.isdecimal())

    def create_folder(self) -> None:
        self._folder.require_in_place()
        os.makedirs(self._path, 0o700, exist_ok=True)

    def create(self, number: int) -> JournalFile:
        self.create_folder()
        return JournalFile(
            self._file_path(number), number, self._seed(number), relaxed=self._relaxed
        )

    def unlink(self, number: int) -> None:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._file_path(number))

    def sync(self) -> None:
        folder_files.sync_directory(self._path)

    def measure_file(self, number: int) -> int:
        return os.stat(self._file_path(number)).st_size

    def _file_path(self, number: int) -> str:
        return f"{self._path}/{number:010d}"

    def _seed(self, number: int) -> int:
        return xxh3_64_intdigest(self.drive_id, number)

    # ---- whether the journal has the latest writes ----
    def is_current(self) -> bool:
        return os.path.exists(f"{self._path}/{_CURRENT}") and not self.was_ignored()

    def was_ignored(self) -> bool:
        """Returns whether a release without a journal used the drive last (see `folder_files.run_health_check`)."""
        try:
            with open(os.path.join(self._drive_path, folder_files.CHECK_NAME), "rb") as file:
                data = file.read(32)
        except OSError:
            return False
        return any(data) and data[:16] == data[16:]

    def mark_current(self) -> None:
        with open(f"{self._path}/{_CURRENT}", "wb") as file:
            os.fsync(file.fileno())
        self.sync()
        folder_files.sync_directory(self._drive_path)

    def mark_stale(self) -> None:
        """Needs no free space."""
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            os.unlink(f"{self._path}/{_CURRENT}")
            self.sync()

    def find_end_mark(self) -> tuple[int, int] | None:
        """Returns the file number and offset of the end mark, if it follows the newest intact frame."""
        for number in reversed(self.list_numbers()):
            data = self._read_from_device(number)
            if end := max((end for _, end in self._parse_frames(number, data)), default=0):
                return (number, end) if data.startswith(_END_MARK, end) else None
        return None

    def remove_end_mark(self) -> None:
        if (found := self.find_end_mark()) is not None:
            with open(self._file_path(found[0]), "r+b") as file:
                file.truncate(found[1])
                os.fsync(file)

    # ---- reading ----
    def read_first_frame(self, number: int) -> Frame | None:
        with open(self._file_path(number), "rb") as file:
            return self._parse_frame(number, file.read(_FIRST_FRAME_BYTES), 0)[0]

    def read_frames(self, number: int) -> Iterator[Frame]:
        """Yields the intact frames of a file, as the device has them."""
        for frame, _ in self._parse_frames(number, self._read_from_device(number)):
            yield frame

    def _parse_frames(self, number: int, data: bytearray) -> Iterator[tuple[Frame, int]]:
        offset = 0
        while (offset := data.find(_MAGIC, offset)) >= 0:
            frame, offset = self._parse_frame(number, data, offset)
            if frame is not None:
                yield frame, offset

    def find_last_frame(self) -> tuple[int, Frame] | None:
        """Returns the newest intact frame and the number of its file."""
        for number in reversed(self.list_numbers()):
            if last := max(self.read_frames(number), key=lambda frame: frame.index, default=None):
                return number, last
        return None

    def _parse_frame(
        self, number: int, data: bytes | bytearray, offset: int
    ) -> tuple[Frame | None, int]:
        """Returns the frame at `offset` if it is intact, and where to look for the next."""
        start = offset + _HEAD.size
        if start <= len(data):
            _, length, checksum = _HEAD.unpack_from(data, offset)
            payload = memoryview(data)[start : start + length]
            seed = self._seed(number) ^ offset
            if len(payload) == length and xxh3_64_intdigest(payload, seed) == checksum:
                return _decode(payload), start + length
        return None, offset + 1

    def _read_from_device(self, number: int) -> bytearray:
        """Returns a file's contents, with zeros for unreadable sectors."""
        with open(self._file_path(number), "rb", buffering=0) as file:
            descriptor = file.fileno()
            if not os.fstatvfs(descriptor).f_flag & os.ST_RDONLY:  # such a mount may refuse it
                os.fdatasync(descriptor)
            # After a failed sync, the cache holds pages that the device lacks.
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            data = bytearray(os.fstat(descriptor).st_size)
            for offset in range(0, len(data), _READ_BYTES):
                try:
                    os.preadv(descriptor, [memoryview(data)[offset : offset + _READ_BYTES]], offset)
                except OSError as error:
                    if error.errno != errno.EIO:
                        raise
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        return data
