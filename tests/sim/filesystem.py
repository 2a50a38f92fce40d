"""An in-memory file system that loses unsynced changes on power-off.

An inode has current data, durable data and the writes since its last fsync. A directory operation (link, unlink,
rename) is durable once one of its directories is synced. On power-off, each unsynced write is independently kept,
lost or torn. Each unsynced directory operation is kept or lost, and is always lost if it depends on a lost one.
This is weaker than any journal's guarantee.

`SimOs` replaces `os` and `SimOpen` replaces `open` in the storage engine's modules.
"""

from __future__ import annotations

import ctypes
import errno
import io
import itertools
import os
import posixpath
import random
import stat
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from types import SimpleNamespace, TracebackType
from typing import Any

from tests.sim.device import Device

_PAGE = 4096
_DIRECTORY, _FILE = stat.S_IFDIR | 0o700, stat.S_IFREG | 0o600


def _fail(number: int, path: str = "") -> OSError:
    return OSError(number, os.strerror(number), path)


def _is_aligned(buffer: memoryview) -> bool:
    address = ctypes.addressof(ctypes.c_char.from_buffer(buffer)) if buffer else 0
    return address % _PAGE == 0 and len(buffer) % _PAGE == 0


@dataclass(eq=False, slots=True)
class Inode:
    """A file. `writes` since the last fsync: (offset, bytes), or (new length, None) for a truncation."""

    number: int
    data: bytearray = field(default_factory=bytearray)
    durable: bytes = b""
    writes: list[tuple[int, bytes | None]] = field(default_factory=list)
    mtime_s: float = 0.0
    holes: set[int] = field(default_factory=set)  # punched pages


@dataclass(eq=False, slots=True)
class Directory:
    number: int
    names: dict[str, Inode | Directory] = field(default_factory=dict)
    rows: Any = None  # of a catalog (tests.sim.drive), which move and vanish with its directory


@dataclass(eq=False, slots=True)
class _Change:
    """An unsynced directory operation and its undo action."""

    names: tuple[tuple[Directory, str], ...]
    undo: Callable[[], None]


class SimDisk:
    """One drive's file system. `rng` decides what survives a power-off, and `before` injects errors."""

    def __init__(self, path: str, rng: random.Random, numbers: Iterator[int]) -> None:
        self.path = path
        self.rng = rng
        self.numbers = numbers
        self.root = Directory(next(numbers))
        self.size_bytes = 1 << 34
        self.used_bytes = 1 << 30
        self.is_limited = False
        self.full = False
        self.inodes = 0  # no limit, as on btrfs
        self.can_punch_holes = True
        self.device = Device()
        self.direct_writes = 0  # a power-off can lose these too, because the device has a cache
        # Called before each operation that touches the disk; may raise OSError.
        self.before: Callable[[str, str], None] = lambda operation, path: None
        self.lost: dict[str, int] = {"kept": 0, "lost": 0, "torn": 0}
        self._changes: list[_Change] = []
        self._touched: dict[Inode, None] = {}

    def limit(self, size_bytes: int) -> None:
        """Makes the files count against a size. Catalog rows take no space."""
        self.size_bytes, self.is_limited = size_bytes, True
        self.measure_free_bytes()

    def measure_free_bytes(self) -> int:
        if self.is_limited:
            inodes, pending = set(), [self.root]
            while pending:  # `files` is too slow for this
                for each in pending.pop().names.values():
                    if type(each) is Inode:
                        inodes.add(each)
                    elif each.names:
                        pending.append(each)
            self.used_bytes = sum(len(each.data) - len(each.holes) * _PAGE for each in inodes)
        return 0 if self.full else max(0, self.size_bytes - self.used_bytes)

    def use_up_inodes(self) -> None:
        """From now on, a new file or directory needs the inode of a deleted one."""
        self.inodes = self._count_inodes()

    def count_free_inodes(self) -> int:
        return self.inodes and max(0, self.inodes - self._count_inodes())

    def _count_inodes(self) -> int:
        found: list[Inode | Directory] = [self.root]
        for each in found:
            if isinstance(each, Directory):
                found.extend(each.names.values())
        return len(set(found))

    def allocate_inode(self, path: str) -> int:
        if self.inodes and not self.count_free_inodes():
            raise _fail(errno.ENOSPC, path)
        return next(self.numbers)

    def allocate(self, inode: Inode, end: int) -> None:
        """Raises ENOSPC unless the file can grow to `end`."""
        growth = max(0, end - len(inode.data)) if self.is_limited else 0
        may_not_fit = self.used_bytes + growth > self.size_bytes
        if self.full or (may_not_fit and growth > self.measure_free_bytes()):
            raise _fail(errno.ENOSPC)
        self.used_bytes += growth

    def find(self, path: str) -> Inode | Directory:
        place: Inode | Directory = self.root
        for name in self.names_in(path):
            if not isinstance(place, Directory):
                raise _fail(errno.ENOTDIR, path)
            if name not in place.names:
                raise _fail(errno.ENOENT, path)
            place = place.names[name]
        return place

    def parent(self, path: str) -> tuple[Directory, str]:
        names = self.names_in(path)
        place = self.find(posixpath.join(self.path, *names[:-1]))
        if not isinstance(place, Directory):
            raise _fail(errno.ENOTDIR, path)
        return place, names[-1]

    def names_in(self, path: str) -> list[str]:
        return [name for name in path[len(self.path) :].split("/") if name]

    def file(self, path: str) -> Inode:
        found = self.find(path)
        if not isinstance(found, Inode):
            raise _fail(errno.EISDIR, path)
        return found

    def directory(self, path: str) -> Directory:
        found = self.find(path)
        if not isinstance(found, Directory):
            raise _fail(errno.ENOTDIR, path)
        return found

    def link(self, directory: Directory, name: str, what: Inode | Directory) -> None:
        self.device.charge_change()
        directory.names[name] = what
        undo = lambda: directory.names.pop(name, None)  # noqa: E731
        self._changes.append(_Change(((directory, name),), undo))

    def unlink(self, directory: Directory, name: str) -> None:
        self.device.charge_change()
        what = directory.names.pop(name)
        undo = lambda: directory.names.__setitem__(name, what)  # noqa: E731
        self._changes.append(_Change(((directory, name),), undo))

    def rename(self, source: tuple[Directory, str], target: tuple[Directory, str]) -> None:
        self.device.charge_change()
        what = source[0].names.pop(source[1])
        before = target[0].names.get(target[1])
        target[0].names[target[1]] = what

        def undo() -> None:
            source[0].names[source[1]] = what
            if before is None:
                target[0].names.pop(target[1], None)
            else:
                target[0].names[target[1]] = before

        self._changes.append(_Change((source, target), undo))

    def write(self, inode: Inode, data: bytes, offset: int) -> None:
        end = offset + len(data)
        if len(inode.data) < end:
            inode.data.extend(bytes(end - len(inode.data)))
        inode.data[offset:end] = data
        inode.writes.append((offset, data))
        self._touched[inode] = None

    def truncate(self, inode: Inode, length: int) -> None:
        self.device.charge_change()
        if length == len(inode.data):
            return
        if length < len(inode.data):
            del inode.data[length:]
        else:
            inode.data.extend(bytes(length - len(inode.data)))
        inode.writes.append((length, None))
        self._touched[inode] = None

    def sync(self, inode: Inode) -> None:
        self.device.charge_sync(inode)
        inode.durable = bytes(inode.data)
        inode.writes.clear()
        self._touched.pop(inode, None)

    def sync_directory(self, directory: Directory) -> None:
        """Makes a directory's changes durable, along with the changes that they depend on."""
        self.device.charge_sync(directory)
        kept: list[_Change] = []
        wanted: set[tuple[int, str]] = set()
        for change in reversed(self._changes):
            names = {(where.number, name) for where, name in change.names}
            if names & wanted or any(where is directory for where, _ in change.names):
                wanted |= names
            else:
                kept.append(change)
        self._changes = kept[::-1]

    def power_off(self) -> None:
        """Keeps, loses or tears each unsynced change."""
        broken: set[tuple[int, str]] = set()
        undone: list[_Change] = []
        for change in self._changes:
            names = {(where.number, name) for where, name in change.names}
            if names & broken or self.rng.random() < 0.5:
                broken |= names
                undone.append(change)
                self.lost["lost"] += 1
            else:
                self.lost["kept"] += 1
        for change in reversed(undone):
            change.undo()
        self._changes.clear()
        for inode in self._touched:
            self._tear(inode)
        self._touched.clear()

    def _tear(self, inode: Inode) -> None:
        data = bytearray(inode.durable)
        for offset, written in inode.writes:
            fate = self.rng.choice(("kept", "lost", "torn"))
            self.lost[fate] += 1
            if fate == "lost":
                continue
            if written is None:
                if offset < len(data):
                    del data[offset:]
                else:
                    data.extend(bytes(offset - len(data)))
                continue
            if fate == "torn":
                written = written[: self.rng.randrange(len(written) + 1)]
            end = offset + len(written)
            if len(data) < end:
                data.extend(bytes(end - len(data)))
            data[offset:end] = written
        inode.data, inode.durable = data, bytes(data)
        inode.writes.clear()

    def files(self) -> list[tuple[str, Inode]]:
        """Returns all files with their relative paths, sorted."""
        found: list[tuple[str, Inode]] = []

        def walk(prefix: str, directory: Directory) -> None:
            for name, what in sorted(directory.names.items(), key=lambda item: item[0]):
                if isinstance(what, Directory):
                    walk(f"{prefix}{name}/", what)
                else:
                    found.append((prefix + name, what))

        walk("", self.root)
        return found


@dataclass(eq=False, slots=True)
class _Open:
    disk: SimDisk
    path: str
    what: Inode | Directory
    is_direct: bool = False


class FileSystem:
    """The disks by mount path (/node/drive), and the open descriptors."""

    def __init__(self) -> None:
        self.disks: dict[str, SimDisk] = {}
        self.numbers = itertools.count(1)
        self.descriptors: dict[int, _Open] = {}
        self._next = itertools.count(10_000)

    def mount(self, path: str, rng: random.Random) -> SimDisk:
        disk = self.disks[path] = SimDisk(path, rng, self.numbers)
        return disk

    def disk_of(self, path: str) -> SimDisk:
        disk = self.disks.get("/".join(path.split("/", 3)[:3]))
        if disk is None:
            raise _fail(errno.ENOENT, path)
        return disk

    def opened(self, descriptor: int) -> _Open:
        try:
            return self.descriptors[descriptor]
        except KeyError:
            raise _fail(errno.EBADF) from None

    def open(self, disk: SimDisk, path: str, what: Inode | Directory) -> int:
        descriptor = next(self._next)
        self.descriptors[descriptor] = _Open(disk, path, what)
        return descriptor


class SimOs:
    """The functions of `os` that the drive process uses, on a FileSystem."""

    O_RDONLY, O_RDWR, O_CREAT = os.O_RDONLY, os.O_RDWR, os.O_CREAT
    O_DIRECTORY, O_CLOEXEC, O_DIRECT = os.O_DIRECTORY, os.O_CLOEXEC, os.O_DIRECT
    O_EXCL, SEEK_END = os.O_EXCL, os.SEEK_END
    POSIX_FADV_RANDOM, POSIX_FADV_DONTNEED = 1, 4
    path = posixpath

    def __init__(self, files: FileSystem, urandom: Callable[[int], bytes]) -> None:
        self._files = files
        self.urandom = urandom

    def _at(self, operation: str, path: str) -> SimDisk:
        disk = self._files.disk_of(path)
        disk.before(operation, path)
        return disk

    def _on(self, operation: str, descriptor: int) -> _Open:
        opened = self._files.opened(descriptor)
        opened.disk.before(operation, opened.path)
        return opened

    def open(self, path: str, flags: int, _mode: int = 0) -> int:
        disk = self._at("open", path)
        try:
            found = disk.find(path)
        except OSError as error:
            if error.errno != errno.ENOENT or not flags & os.O_CREAT:
                raise
            found = Inode(disk.allocate_inode(path))
            disk.link(*disk.parent(path), found)
        else:
            if flags & os.O_EXCL:
                raise _fail(errno.EEXIST, path)
        if flags & os.O_DIRECTORY and not isinstance(found, Directory):
            raise _fail(errno.ENOTDIR, path)
        descriptor = self._files.open(disk, path, found)
        self._files.opened(descriptor).is_direct = bool(flags & os.O_DIRECT)
        return descriptor

    def close(self, descriptor: int) -> None:
        self._files.opened(descriptor)
        del self._files.descriptors[descriptor]

    def fsync(self, descriptor: int) -> None:
        opened = self._on("fsync", descriptor)
        if isinstance(opened.what, Directory):
            opened.disk.sync_directory(opened.what)
        else:
            opened.disk.sync(opened.what)

    fdatasync = fsync

    def punch_hole(self, descriptor: int, offset: int, length: int) -> None:
        disk, inode = self._inode("write", descriptor)
        if not disk.can_punch_holes:
            raise _fail(errno.EOPNOTSUPP)
        disk.device.charge_change()
        end = min(offset + length, len(inode.data))
        disk.write(inode, bytes(max(0, end - offset)), offset)
        inode.holes.update(range(-(-offset // _PAGE), end // _PAGE))

    def lseek(self, descriptor: int, offset: int, whence: int) -> int:
        assert whence == os.SEEK_END
        return int(self.fstat(descriptor).st_size) + offset

    def fstat(self, descriptor: int) -> Any:
        return _stat(self._files.opened(descriptor).what)

    def _inode(self, operation: str, descriptor: int) -> tuple[SimDisk, Inode]:
        opened = self._on(operation, descriptor)
        if not isinstance(opened.what, Inode):
            raise _fail(errno.EISDIR)
        return opened.disk, opened.what

    def ftruncate(self, descriptor: int, length: int) -> None:
        disk, inode = self._inode("write", descriptor)
        disk.truncate(inode, length)

    def posix_fallocate(self, descriptor: int, offset: int, length: int) -> None:
        disk, inode = self._inode("write", descriptor)
        disk.allocate(inode, offset + length)
        disk.truncate(inode, max(len(inode.data), offset + length))

    def pwrite(self, descriptor: int, data: bytes, offset: int) -> int:
        return self.pwritev(descriptor, [data], offset)

    def pwritev(self, descriptor: int, buffers: list[Any], offset: int) -> int:
        disk, inode = self._inode("write", descriptor)
        disk.allocate(inode, offset + sum(map(len, buffers)))
        if is_direct := self._files.opened(descriptor).is_direct:
            assert offset % _PAGE == 0 and all(map(_is_aligned, buffers)), "a device refuses this"
            disk.direct_writes += 1
        data = b"".join(bytes(buffer) for buffer in buffers)
        disk.device.charge_write(inode, len(data), offset if is_direct else None)
        disk.write(inode, data, offset)
        return len(data)

    def pread(self, descriptor: int, count: int, offset: int) -> bytes:
        disk, inode = self._inode("read", descriptor)
        data = bytes(inode.data[offset : offset + count])
        if len(inode.data) > _PAGE:
            disk.device.charge_read(inode, offset, len(data))
        return data

    def preadv(self, descriptor: int, buffers: list[memoryview], offset: int) -> int:
        done = 0
        for buffer in buffers:
            data = self.pread(descriptor, len(buffer), offset + done)
            buffer[: len(data)] = data
            done += len(data)
        return done

    def start_writeback(self, descriptor: int, _offset: int, _length: int) -> None:
        opened = self._files.opened(descriptor)
        opened.disk.device.charge_writeback(opened.what)

    def posix_fadvise(self, *_: Any) -> None:
        """Does nothing: the page cache is not simulated."""

    def stat(self, path: str) -> Any:
        return _stat(self._at("stat", path).find(path))

    def statvfs(self, path: str) -> Any:
        disk = self._at("stat", path)
        free = disk.measure_free_bytes()
        blocks = disk.size_bytes // _PAGE
        inodes = {"f_files": disk.inodes, "f_favail": disk.count_free_inodes()}
        return SimpleNamespace(f_blocks=blocks, f_frsize=_PAGE, f_bavail=free // _PAGE, **inodes)

    def listdir(self, path: str) -> list[str]:
        return list(self._at("list", path).directory(path).names)

    def scandir(self, path: str) -> _Scan:
        disk = self._at("list", path)
        names = disk.directory(path).names
        return _Scan([_Entry(n, posixpath.join(path, n), w) for n, w in names.items()])

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        disk = self._at("write", path)
        at = disk.path
        for name in disk.names_in(path):
            directory, at = disk.directory(at), posixpath.join(at, name)
            if name not in directory.names:
                disk.link(directory, name, Directory(disk.allocate_inode(at)))
            elif at == path and not exist_ok:
                raise _fail(errno.EEXIST, path)

    def unlink(self, path: str) -> None:
        disk = self._at("write", path)
        disk.file(path)
        disk.unlink(*disk.parent(path))

    def link(self, source: str, target: str) -> None:
        disk = self._at("write", source)
        inode = disk.file(source)
        directory, name = disk.parent(target)
        if name in directory.names:
            raise _fail(errno.EEXIST, target)
        disk.link(directory, name, inode)

    def rename(self, source: str, target: str) -> None:
        disk = self._at("write", source)
        disk.find(source)
        disk.rename(disk.parent(source), disk.parent(target))

    replace = rename

    def utime(self, path: str) -> None:
        self._at("write", path).file(path)


class SimOpen:
    """Implements `open` for files that are read or written in one call."""

    def __init__(self, system: SimOs, files: FileSystem) -> None:
        self._os = system
        self._files = files

    def __call__(self, path: str, mode: str = "r") -> _WholeFile:
        flags = os.O_RDWR | os.O_CREAT if "w" in mode else os.O_RDONLY
        descriptor = self._os.open(path, flags)
        if "w" in mode:
            self._os.ftruncate(descriptor, 0)
        return _WholeFile(self._os, self._files, descriptor)


class _WholeFile:
    def __init__(self, system: SimOs, files: FileSystem, descriptor: int) -> None:
        self._os, self._files, self._descriptor = system, files, descriptor
        self._buffer = io.BytesIO()

    def __enter__(self) -> _WholeFile:
        return self

    def __exit__(
        self,
        _kind: type[BaseException] | None,
        _error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        self.flush()
        self._os.close(self._descriptor)

    def fileno(self) -> int:
        return self._descriptor

    def read(self, size: int = 1 << 40) -> bytes:
        """Reads from the start of the file."""
        return self._os.pread(self._descriptor, size, 0)

    def write(self, data: bytes) -> None:
        self._buffer.write(data)

    def flush(self) -> None:
        data = self._buffer.getvalue()
        if data:
            self._os.pwrite(self._descriptor, data, 0)
            self._buffer = io.BytesIO()


@dataclass(frozen=True, slots=True)
class _Entry:
    name: str
    path: str
    what: Inode | Directory

    def stat(self, *, follow_symlinks: bool = True) -> Any:
        return _stat(self.what)


class _Scan:
    def __init__(self, entries: list[_Entry]) -> None:
        self._entries = entries

    def __enter__(self) -> _Scan:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def __iter__(self) -> Iterator[_Entry]:
        return iter(self._entries)


def _stat(what: Inode | Directory) -> Any:
    if isinstance(what, Directory):
        return SimpleNamespace(
            st_dev=1, st_ino=what.number, st_size=0, st_mode=_DIRECTORY, st_mtime=0.0
        )
    return SimpleNamespace(
        st_dev=1, st_ino=what.number, st_size=len(what.data), st_mode=_FILE, st_mtime=what.mtime_s
    )
