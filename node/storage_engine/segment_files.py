"""The files of a drive's segments, segments/<number>. Methods raise OSError and may be called on any thread."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
from functools import cached_property

from node.storage_engine import folder_files
from node.storage_engine.drive_folder import DriveFolder
from node.storage_engine.vectored_io import write_all

BLOCK_BYTES = 4096
_COPY_BYTES = 1 << 20
_BTRFS_MAGIC = 0x9123683E
_PUNCH_HOLE = 0x03  # FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE


class SegmentFile:
    """An open segment file."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def read(self, offset: int, length: int) -> bytes:
        return os.pread(self._descriptor, length, offset)

    def write(self, offset: int, buffers: list[memoryview]) -> None:
        write_all(self._descriptor, buffers, offset)

    def sync(self) -> None:
        os.fdatasync(self._descriptor)

    def measure_size(self) -> int:
        return os.lseek(self._descriptor, 0, os.SEEK_END)  # cheaper than fstat

    @cached_property
    def identity(self) -> tuple[int, int]:
        status = os.fstat(self._descriptor)
        return status.st_dev, status.st_ino

    def disable_readahead(self) -> None:
        with contextlib.suppress(OSError):
            os.posix_fadvise(self._descriptor, 0, 0, os.POSIX_FADV_RANDOM)

    def evict(self, offset: int = 0, length: int = 0) -> None:
        """Drops the clean pages that overlap a range, by default all, from the page cache."""
        start = offset - offset % BLOCK_BYTES
        length = length and -(-(offset + length - start) // BLOCK_BYTES) * BLOCK_BYTES
        with contextlib.suppress(OSError):
            os.posix_fadvise(self._descriptor, start, length, os.POSIX_FADV_DONTNEED)

    def punch_hole(self, offset: int, length: int) -> None:
        """Frees the blocks of a range. Raises EOPNOTSUPP if the file system cannot."""
        punch_hole(self._descriptor, offset, length)

    def close(self) -> None:
        with contextlib.suppress(OSError):  # everything that matters was synced
            os.close(self._descriptor)


class SegmentDirectory:
    """The segment files of the drive at `drive_path`."""

    def __init__(self, drive_path: str) -> None:
        self._drive_path = drive_path
        self._folder = DriveFolder(drive_path)
        self._path = os.path.join(drive_path, folder_files.SEGMENTS)

    def do_holes_free_space(self) -> bool:
        """Returns False on Btrfs, which keeps a whole extent for as long as any of its blocks is in use."""
        statfs = (ctypes.c_long * 32)()  # the first field is the type
        _libc.statfs(self._drive_path.encode(errors="surrogateescape"), statfs)
        return bool(statfs[0] != _BTRFS_MAGIC)

    def list_numbers(self) -> list[int]:
        try:
            names = os.listdir(self._path)
        except FileNotFoundError:
            return []
        return [int(name) for name in names if len(name) == 10 and name.isdecimal()]

    def create(self, number: int) -> SegmentFile:
        """Creates a segment, and with the first one the directory, which older releases must not find."""
        self._folder.require_in_place()
        os.makedirs(self._path, exist_ok=True)
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        return SegmentFile(os.open(self._file_path(number), flags, 0o600))

    def open(self, number: int, *, writable: bool = False) -> SegmentFile:
        flags = (os.O_RDWR if writable else os.O_RDONLY) | os.O_CLOEXEC
        return SegmentFile(os.open(self._file_path(number), flags))

    def measure_in_place(self, number: int, file: SegmentFile) -> int | None:
        """Returns the size of an open segment, or None if its name no longer leads to it."""
        try:
            there = os.stat(self._file_path(number))
        except FileNotFoundError:
            return None
        return there.st_size if (there.st_dev, there.st_ino) == file.identity else None

    def restore(self, number: int, file: SegmentFile, synced: int) -> None:
        """Copies an open segment back to its name, durably.

        A file with that name may come from a backup, so its first `synced` bytes are kept.
        """
        try:
            target = self.create(number)
        except FileExistsError:
            target = self.open(number, writable=True)
        with contextlib.closing(target):
            offset = min(synced, target.measure_size())
            while data := file.read(offset, _COPY_BYTES):
                target.write(offset, [memoryview(data)])
                offset += len(data)
            target.sync()
        self.sync()

    def sync(self) -> None:
        """Makes the creation and removal of files, and of the directory itself, durable."""
        with contextlib.suppress(FileNotFoundError):
            folder_files.sync_directory(self._path)
        folder_files.sync_directory(self._drive_path)

    def unlink(self, number: int) -> None:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._file_path(number))

    def quarantine(self, number: int) -> None:
        aside = os.path.join(self._drive_path, folder_files.QUARANTINE, f"segment-{number:010d}")
        os.rename(self._file_path(number), aside)
        os.utime(aside)

    def _file_path(self, number: int) -> str:
        return f"{self._path}/{number:010d}"


_libc = ctypes.CDLL(None, use_errno=True)


def punch_hole(descriptor: int, offset: int, length: int) -> None:
    with contextlib.suppress(OSError):  # no data follows, or the file system does not report holes
        if os.lseek(descriptor, offset, os.SEEK_DATA) >= offset + length:
            return  # already a hole; punching it again would cost a journal write
    if not hasattr(_libc, "fallocate"):
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))
    if _libc.fallocate(descriptor, _PUNCH_HOLE, ctypes.c_int64(offset), ctypes.c_int64(length)):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
