"""The files of a drive's journal, journal/<number>. Methods raise OSError.

    frame := "HFJ1" length (u32) checksum (u64) Frame (MessagePack)

The checksum is seeded by the drive, file and offset, so a frame is valid in one place only. Each file begins with a
frame without rows.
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

from node.storage_engine import layout
from node.storage_engine.drive_folder import DriveFolder
from node.storage_engine.vectored_io import write_all

Changes = dict[bytes, bytes | None]  # None deletes a row

# A cursor is one of these bytes for the column family, followed by a row's key.
IN_ROWS, IN_SHARDS = b"\0", b"\1"
_CURRENT = "current"  # exists while every acknowledged write reaches the journal
_MAGIC = b"HFJ1"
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
    """The file that takes appends."""

    def __init__(self, path: str, number: int, seed: int) -> None:
        self.number = number
        self.size = 0
        self._path = path
        self._seed = seed
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)

    def append(self, frame: Frame) -> int:
        """Writes and syncs a frame, and returns its size."""
        payload = _encode(frame)
        checksum = xxh3_64_intdigest(payload, self._seed ^ self.size)
        data = _HEAD.pack(_MAGIC, len(payload), checksum) + payload
        write_all(self._descriptor, [memoryview(data)], self.size)
        os.fdatasync(self._descriptor)
        self.size += len(data)
        return len(data)

    def is_in_place(self) -> bool:
        """Returns False if the file was deleted, replaced or truncated."""
        try:
            there = os.stat(self._path)
            return there.st_size >= self.size and os.path.samestat(
                there, os.fstat(self._descriptor)
            )
        except OSError:
            return False

    def close(self) -> None:
        with contextlib.suppress(OSError):  # everything that matters was synced
            os.close(self._descriptor)


class JournalDirectory:
    """The journal files of the drive at `drive_path`."""

    def __init__(self, drive_path: str, drive_id: bytes) -> None:
        self.drive_id = drive_id
        self._drive_path = drive_path
        self._folder = DriveFolder(drive_path)
        self._path = os.path.join(drive_path, layout.JOURNAL)

    def list_numbers(self) -> list[int]:
        try:
            names = os.listdir(self._path)
        except (FileNotFoundError, NotADirectoryError):
            return []
        return sorted(int(name) for name in names if len(name) == 10 and name.isdecimal())

    def create(self, number: int) -> JournalFile:
        self._folder.require_in_place()
        os.makedirs(self._path, 0o700, exist_ok=True)
        return JournalFile(self._file_path(number), number, self._seed(number))

    def unlink(self, number: int) -> None:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._file_path(number))

    def sync(self) -> None:
        layout.sync_directory(self._path)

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
        """Returns whether a release without a journal used the drive last (see `layout.run_health_check`)."""
        try:
            with open(os.path.join(self._drive_path, layout.CHECK_NAME), "rb") as file:
                data = file.read(32)
        except OSError:
            return False
        return any(data) and data[:16] == data[16:]

    def mark_current(self) -> None:
        with open(f"{self._path}/{_CURRENT}", "wb") as file:
            os.fsync(file.fileno())
        self.sync()
        layout.sync_directory(self._drive_path)

    def mark_stale(self) -> None:
        """Needs no free space."""
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            os.unlink(f"{self._path}/{_CURRENT}")
            self.sync()

    # ---- reading ----
    def read_first_frame(self, number: int) -> Frame | None:
        with open(self._file_path(number), "rb") as file:
            return self._parse_frame(number, file.read(_FIRST_FRAME_BYTES), 0)[0]

    def read_frames(self, number: int) -> Iterator[Frame]:
        """Yields the intact frames of a file, as the device has them."""
        data, offset = self._read_from_device(number), 0
        while (offset := data.find(_MAGIC, offset)) >= 0:
            frame, offset = self._parse_frame(number, data, offset)
            if frame is not None:
                yield frame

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
