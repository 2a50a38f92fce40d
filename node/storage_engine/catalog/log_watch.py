"""Notices that another program has deleted, replaced or truncated a log or the manifest of an open catalog.

RocksDB would keep writing to its descriptor, and the next start would find none of it. The memtables hold everything
that the logs do, so flushing them repairs a log. Nothing in memory replaces the manifest, so its loss condemns the
drive, and the next process names the remedy.
"""

from __future__ import annotations

import contextlib
import os
import re
import threading
from typing import Protocol

from node.base.limits import KIB
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.errors import DriveError

_LOG, _MANIFEST = re.compile(r"(\d+)\.log"), re.compile(r"MANIFEST-(\d+)")
_TAIL_BYTES = 32
_ONE_READ_BYTES = 32 * KIB


class WatchedDatabase(Protocol):
    def latest_sequence_number(self) -> int: ...
    def find_first_needed_log(self) -> int: ...
    def flush_memtables(self) -> None: ...


class _GrowingFile:
    """A file to which RocksDB appends. Construction raises OSError."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.size = 0
        self._tail = b""
        self._is_intact = True
        try:
            self._descriptor = os.open(path, os.O_RDONLY | os.O_NOATIME)
        except PermissionError:  # the file system reports another owner
            self._descriptor = os.open(path, os.O_RDONLY)
        opened = os.fstat(self._descriptor)
        self._device, self._inode = opened.st_dev, opened.st_ino
        self._encoded_path = os.fsencode(path)

    def check(self) -> bool:
        """Updates `size`, and returns whether the file has done nothing but grow."""
        try:
            self._is_intact = self._is_intact and self._follow()
        except OSError:
            self._is_intact = False
        return self._is_intact

    def _follow(self) -> bool:
        there = os.stat(self._encoded_path)
        end = there.st_size
        if end < self.size or there.st_ino != self._inode or there.st_dev != self._device:
            return False
        if end == self.size:
            return True
        # A write after a truncation restores the size, but leaves zeros in place of the previous tail.
        tail, start = self._tail, self.size - len(self._tail)
        if end - start <= _ONE_READ_BYTES:
            last = first = os.pread(self._descriptor, end - start, start)
        else:
            first = os.pread(self._descriptor, _TAIL_BYTES, start)
            last = os.pread(self._descriptor, _TAIL_BYTES, end - _TAIL_BYTES)
        self.size, self._tail = end, last[-_TAIL_BYTES:]
        return first.startswith(tail)

    def close(self) -> None:
        with contextlib.suppress(OSError):
            os.close(self._descriptor)


class LogWatch:
    """Thread-safe. A DriveError from it condemns the drive."""

    def __init__(self, path: str, database: WatchedDatabase) -> None:
        self._path = path
        self._database: WatchedDatabase | None = database
        self._lock = threading.Lock()
        self._logs: dict[int, _GrowingFile] = {}
        self._manifests: dict[int, _GrowingFile] = {}
        self._sequence = database.latest_sequence_number()  # no later write is in the known sizes
        self._listed_at = self._sequence  # when `check_all` last looked for new logs
        self._repaired: set[str] = set()
        self._reported: set[str] = set()
        self._watch_new_files(self._logs, _LOG)
        self._watch_new_files(self._manifests, _MANIFEST)

    def check_logs(self, synced: int) -> None:
        """Ensures that the next start finds the writes up to `synced`. It normally costs a stat and a cached read."""
        with self._lock:
            if self._database is not None:
                self._check_logs(self._database, synced)

    def check_all(self) -> list[str]:
        """Checks the manifest too, and returns a message for each log that was repaired since the last call."""
        with self._lock:
            if (database := self._database) is None:
                return []
            self._check_manifest()
            # A log that has grown may also have been followed by another. An idle drive's folder is not read.
            written = database.latest_sequence_number()
            self._check_logs(database, written, may_have_new_log=written > self._listed_at)
            self._listed_at = written
            # A flush does not replace an empty log, so that is found again until the next write.
            new = self._repaired - self._reported
            self._reported, self._repaired = self._repaired, set()
        return [
            f"{path} was deleted, replaced or truncated while in use; saved its writes from memory"
            for path in sorted(new)
        ]

    def _check_logs(
        self, database: WatchedDatabase, written: int, *, may_have_new_log: bool = False
    ) -> None:
        is_intact, has_grown = True, False
        for log in self._logs.values():
            size = log.size
            is_intact &= log.check()
            has_grown |= log.size > size
        lacks_writes = written > self._sequence and not has_grown
        # The first two usually mean that RocksDB has begun another log.
        if lacks_writes or not is_intact or may_have_new_log:
            self._follow_or_repair_logs(database, lacks_writes=lacks_writes)
        self._sequence = database.latest_sequence_number()

    def _follow_or_repair_logs(self, database: WatchedDatabase, *, lacks_writes: bool) -> None:
        newest = max(self._logs, default=0)
        self._watch_new_files(self._logs, _LOG)
        changed = [number for number, log in self._logs.items() if not log.check()]
        # Read last, because RocksDB raises this number before it deletes a log.
        first_needed = database.find_first_needed_log()
        _forget_files(self._logs, first_needed)
        damaged = [self._logs[number].path for number in changed if number >= first_needed]
        # New writes that are in no file were flushed already, or went to a log that was lost before it was seen.
        is_explained = any(log.size for number, log in self._logs.items() if number > newest)
        if damaged or not self._logs or (lacks_writes and not is_explained):
            if not damaged and max(self._logs, default=0) <= newest:
                damaged = [f"the newest log in {self._path}"]
            self._check_manifest()  # which records the flush; this also proves that the folder is the same
            try:
                database.flush_memtables()
            except DriveError as error:
                raise DriveError(error.fault, error.detail, condemns=True) from error
            self._repaired.update(damaged)
            self._watch_new_files(self._logs, _LOG)

    def _check_manifest(self) -> None:
        if all(manifest.check() for manifest in self._manifests.values()):
            return
        self._watch_new_files(self._manifests, _MANIFEST)  # RocksDB replaces a large one
        _forget_files(self._manifests, newest := max(self._manifests))
        if not (manifest := self._manifests[newest]).check():
            # Not CORRUPT: the drive may only have been unmounted.
            detail = f"{manifest.path} was deleted, replaced or truncated while in use"
            raise DriveError(DriveFault.IO, detail, condemns=True)

    def _watch_new_files(self, files: dict[int, _GrowingFile], pattern: re.Pattern[str]) -> None:
        with contextlib.suppress(OSError):  # a log that stays unknown is treated as lost
            for found in filter(None, map(pattern.fullmatch, os.listdir(self._path))):
                if (number := int(found[1])) not in files:
                    with contextlib.suppress(FileNotFoundError):
                        files[number] = _GrowingFile(os.path.join(self._path, found[0]))
                        files[number].check()

    def close(self) -> None:
        with self._lock:
            self._database = None
            for files in (self._logs, self._manifests):
                _forget_files(files, max(files, default=0) + 1)


def _forget_files(files: dict[int, _GrowingFile], before: int) -> None:
    for number in [number for number in files if number < before]:
        files.pop(number).close()
