"""Creates virtual drives (ext4 on a loop device served by vdisk.py) and injects drive faults."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import shutil
import socket
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .freeze import freeze_file_system, thaw_file_system
from .linux_helpers import LabError, run_command, wait_until
from .state import LabContext, with_locked_state

EXT4_IOC_SHUTDOWN = 0x8004587D  # _IOR('X', 125, __u32)
SHUTDOWN_NO_LOG_FLUSH = 2  # lose the page cache AND the uncommitted journal
FIBMAP, FIGETBSZ = 1, 2


class VirtualDrives:
    """The virtual drives of all simulated hosts, numbered from 1 on each, and the faults that they can have."""

    def __init__(self, context: LabContext) -> None:
        self.context = context

    def mount_point(self, node: int, drive: int) -> Path:
        return self.context.dir / "disks" / f"node{node}" / f"disk{drive}"

    def _drive_key_in_state(self, node: int, drive: int) -> str:
        return f"{node}.{drive}"

    def _call_fuse_server(self, node: int, **request: Any) -> dict[str, Any]:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(10)
            sock.connect(str(self.context.dir / "run" / f"vdisk{node}"))
            sock.sendall(json.dumps(request).encode() + b"\n")
            answer: dict[str, Any] = json.loads(sock.makefile().readline())
        if "error" in answer:
            raise LabError(f"drive server of node {node}: {answer['error']}")
        return answer

    def _fuse_dir(self, node: int, drive: int) -> Path:
        generation = self.context.state.generation.get(self._drive_key_in_state(node, drive), 0)
        return self.context.dir / "fuse" / f"node{node}-disk{drive}-{generation}"

    def _image_path(self, node: int, drive: int) -> Path:
        return self.context.dir / "images" / (self._fuse_dir(node, drive).name + ".img")

    # -- life cycle

    def create_node_drives(self, node: int) -> None:
        if not self.context.state.drives:
            return
        address = self.context.dir / "run" / f"vdisk{node}"
        self.context.start_helper_process(f"vdisk{node}", "vdisk.py", [str(address)])
        wait_until(address.exists, 10, "the drive server to start")
        for drive in self.context.drives:
            self._create_drive(node, drive)

    def _create_drive(self, node: int, drive: int) -> None:
        blank = self.context.dir / "images" / "blank.img"
        if not blank.exists():
            with open(blank, "wb") as image:
                image.truncate(self.context.state.drive_mb << 20)
            options = ["-m", "0", "-J", "size=4", "-E", "nodiscard,lazy_itable_init=1"]
            run_command("mkfs.ext4", "-q", "-F", *options, str(blank))
        image_path = str(self._image_path(node, drive))
        run_command("cp", "--sparse=always", str(blank), image_path)
        self.mount_point(node, drive).mkdir(parents=True, exist_ok=True)
        fuse = self._fuse_dir(node, drive)
        fuse.mkdir()
        self._call_fuse_server(node, do="attach", mountpoint=str(fuse), image=image_path)

    def mount(self, node: int, drive: int) -> None:
        """Attaches and mounts the drive, replaying its journal. Mounts a read-only stub if that fails."""
        path, key = str(self.mount_point(node, drive)), self._drive_key_in_state(node, drive)
        self._send_faults_to_fuse(node, drive)
        loop = ""
        try:
            backing = str(self._fuse_dir(node, drive) / "disk")
            loop = run_command("losetup", "--direct-io=on", "-f", "--show", backing).strip()
            try:
                run_command("mount", "-o", "noatime,errors=remount-ro", loop, path)
            except LabError:
                run_command("e2fsck", "-p", loop, check=False)
                run_command("mount", "-o", "noatime,errors=remount-ro", loop, path)
            self.context.state.loops[key] = loop
        except LabError:  # the bare mount point must not become part of another drive
            if loop:
                run_command("losetup", "-d", loop, check=False)
            run_command("mount", "-t", "tmpfs", "-o", "ro,size=4k", "lab-dead-drive", path)
            self.context.log_event(node, f"drive {drive} could not be mounted")

    def discard_unsynced_data(self, node: int, drive: int) -> None:
        """Blocks all further I/O to the drive and discards data that is only in the page cache.

        The device is failed first because the ioctl writes a superblock and would block on a hung drive.
        """
        self.context.state.faults.get(self._drive_key_in_state(node, drive), {}).pop("hang", None)
        fuse = str(self._fuse_dir(node, drive))
        self._call_fuse_server(node, do="faults", mountpoint=fuse, faults={"fail": "all"})
        with contextlib.suppress(OSError):  # ext4 thaws even though it cannot write its superblock
            self.thaw(node, drive)
        with contextlib.suppress(OSError):
            fd = os.open(self.mount_point(node, drive), os.O_RDONLY | os.O_DIRECTORY)
            try:
                fcntl.ioctl(fd, EXT4_IOC_SHUTDOWN, struct.pack("I", SHUTDOWN_NO_LOG_FLUSH))
            finally:
                os.close(fd)

    def unmount(self, node: int, drive: int) -> None:
        run_command("umount", "-l", str(self.mount_point(node, drive)))
        loop = self.context.state.loops.pop(self._drive_key_in_state(node, drive), None)
        if loop:
            run_command("losetup", "-d", loop, check=False)
            backing = Path("/sys/block") / Path(loop).name / "loop" / "backing_file"
            wait_until(lambda: not backing.exists(), 10, f"{loop} to be released")

    def thaw_all(self) -> None:
        """Thaws every drive, because a frozen file system would outlive its mount and keep its writers alive."""
        for key, loop in self.context.state.loops.items():
            node, drive = map(int, key.split("."))
            with contextlib.suppress(OSError):
                thaw_file_system(loop, self.mount_point(node, drive))

    # -- faults

    def _send_faults_to_fuse(self, node: int, drive: int) -> None:
        fuse = str(self._fuse_dir(node, drive))
        faults = self.context.state.faults.get(self._drive_key_in_state(node, drive), {})
        self._call_fuse_server(node, do="faults", mountpoint=fuse, faults=faults)

    def _add_faults(self, node: int, drive: int, **faults: Any) -> None:
        if node not in self.context.nodes or drive not in self.context.drives:
            raise LabError(f"there is no drive {drive} on node {node}")
        known = self.context.state.faults.setdefault(self._drive_key_in_state(node, drive), {})
        known.update(faults)
        self._send_faults_to_fuse(node, drive)
        self.context.log_event(node, f"drive {drive} faults {known}")

    def _list_files(self, node: int, drive: int) -> Iterator[str]:
        for folder, _, names in os.walk(self.mount_point(node, drive)):
            yield from (os.path.join(folder, n) for n in names)

    def drop_caches(self, node: int, drive: int) -> None:
        """Flushes the drive's files and evicts their pages, so that the next read reaches the device."""
        for path in self._list_files(node, drive):
            with contextlib.suppress(OSError):
                fd = os.open(path, os.O_RDONLY)
                try:
                    os.fsync(fd)
                    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
                finally:
                    os.close(fd)

    @with_locked_state
    def fail_io(self, node: int, drive: int, what: str = "all") -> None:
        """Evicts cached file data, then fails block requests with EIO."""
        self.drop_caches(node, drive)
        self._add_faults(node, drive, fail=what)

    @with_locked_state
    def fail_writes(self, node: int, drive: int, count: int = 1) -> None:
        self._add_faults(node, drive, fail_writes=count)
        self.context.state.faults[self._drive_key_in_state(node, drive)].pop("fail_writes")

    @with_locked_state
    def delay_io(self, node: int, drive: int, ms: float) -> None:
        """Delays each block request by `ms`. A drive serves one request at a time."""
        self._add_faults(node, drive, slow_ms=ms)

    @with_locked_state
    def throttle(self, node: int, drive: int, mb_per_s: float, iops: float = 0) -> None:
        """Limits the rate of reads and writes together. 0 means no limit."""
        self._add_faults(node, drive, bytes_per_s=mb_per_s * 1e6, iops=iops)

    @with_locked_state
    def emulate_hard_disk(
        self, node: int, drive: int, seek_ms: float, mb_per_s: float, flush_ms: float
    ) -> None:
        """Gives the drive the timing of a hard disk, and evicts cached file data so that reads also seek."""
        self.drop_caches(node, drive)
        self._add_faults(
            node, drive, seek_ms=seek_ms, bytes_per_s=mb_per_s * 1e6, flush_ms=flush_ms
        )

    @with_locked_state
    def freeze(self, node: int, drive: int) -> None:
        """Blocks all changes to the file system, as the snapshot of a virtual machine does. Reads continue."""
        loop = self.context.state.loops.get(self._drive_key_in_state(node, drive))
        if loop is None:
            raise LabError(f"drive {drive} of node {node} is not mounted")
        freeze_file_system(loop, self.mount_point(node, drive))
        self.context.log_event(node, f"drive {drive} frozen")

    @with_locked_state
    def thaw(self, node: int, drive: int) -> None:
        if loop := self.context.state.loops.get(self._drive_key_in_state(node, drive)):
            thaw_file_system(loop, self.mount_point(node, drive))

    @with_locked_state
    def hang(self, node: int, drive: int, what: str = "all") -> None:
        """Blocks I/O requests, with their processes in D state, until the faults are cleared or a power-off."""
        self.drop_caches(node, drive)
        self._add_faults(node, drive, hang=what)

    @with_locked_state
    def discard_writes(self, node: int, drive: int) -> None:
        self._add_faults(node, drive, lie=True)

    @with_locked_state
    def clear_faults(self, node: int, drive: int) -> None:
        """Clears all faults and remounts a file system that has shut down."""
        had = self.context.state.faults.pop(self._drive_key_in_state(node, drive), {})
        self._send_faults_to_fuse(node, drive)
        self.thaw(node, drive)
        self.context.log_event(node, f"drive {drive} ok")
        if not self.context.is_powered(node):
            return
        if had.get("fail") or had.get("readonly") or self._is_filesystem_shut_down(node, drive):
            self.unmount(node, drive)
            self.mount(node, drive)

    def _is_filesystem_shut_down(self, node: int, drive: int) -> bool:
        """Returns whether ext4 has shut down after a failed journal write. The mount flags do not show this."""
        probe = self.mount_point(node, drive) / ".lab-probe"
        try:
            probe.touch()
            probe.unlink()
        except OSError as error:
            return error.errno == errno.EROFS
        return False

    @with_locked_state
    def make_read_only(self, node: int, drive: int) -> None:
        """Makes the file system read-only. If files are open for writing, triggers an ext4 error to do so."""
        path = self.mount_point(node, drive)
        run_command("mount", "-o", "remount,ro", str(path), check=False)
        if os.statvfs(path).f_flag & os.ST_RDONLY == 0:  # busy: writers exist
            with contextlib.suppress(OSError):
                loop = Path(self.context.state.loops[self._drive_key_in_state(node, drive)]).name
                Path(f"/sys/fs/ext4/{loop}/trigger_fs_error").write_text("lab")
        self._add_faults(node, drive, readonly=True)  # so that clearing the faults remounts it

    @with_locked_state
    def fill_with_filler_file(self, node: int, drive: int, leave: int = 0) -> int:
        """Fills the drive until `leave` bytes are free. Returns the size of the filler file."""
        filler = self.mount_point(node, drive) / ".lab-filler"
        with open(filler, "ab") as handle:
            step = 1 << 24
            while step >= 1024:
                usage = os.statvfs(filler)
                if usage.f_bavail * usage.f_frsize - leave < step:
                    step >>= 1
                    continue
                try:
                    os.posix_fallocate(handle.fileno(), os.fstat(handle.fileno()).st_size, step)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    step >>= 1
            os.fsync(handle.fileno())
        self.context.log_event(node, f"drive {drive} full")
        return filler.stat().st_size

    @with_locked_state
    def remove_filler_file(self, node: int, drive: int) -> None:
        (self.mount_point(node, drive) / ".lab-filler").unlink(missing_ok=True)
        self.context.log_event(node, f"drive {drive} free")

    @with_locked_state
    def wipe(self, node: int, drive: int) -> None:
        """Deletes every file. Running processes keep the files that they have open."""
        for entry in os.scandir(self.mount_point(node, drive)):
            if entry.name == "lost+found":
                continue
            if entry.is_dir(follow_symlinks=False):
                shutil.rmtree(entry.path)
            else:
                os.unlink(entry.path)
        self.context.log_event(node, f"drive {drive} wiped")

    @with_locked_state
    def replace(self, node: int, drive: int) -> None:
        """Hot-swaps the drive for an empty one. I/O on files that are open on the old drive fails."""
        key = self._drive_key_in_state(node, drive)
        if self.context.is_powered(node):
            self.discard_unsynced_data(node, drive)
            run_command("umount", "-l", str(self.mount_point(node, drive)))
            run_command("losetup", "-d", self.context.state.loops.pop(key, ""), check=False)
        self.context.state.faults.pop(key, None)
        self.context.state.generation[key] = self.context.state.generation.get(key, 0) + 1
        self._create_drive(node, drive)
        if self.context.is_powered(node):
            self.mount(node, drive)
        self.context.log_event(node, f"drive {drive} replaced")

    def _resolve_path_on_drive(self, node: int, drive: int, name: str) -> Path:
        root = self.mount_point(node, drive).resolve()
        path = (root / name).resolve()
        if root not in path.parents:
            raise LabError(f"{name} is not on drive {drive} of node {node}")
        return path

    @with_locked_state
    def flip_bit(self, node: int, drive: int, name: str, offset: int = -1, bit: int = 0) -> int:
        """Flips one bit of a file (by default in its middle byte) and preserves the file's timestamps."""
        path = self._resolve_path_on_drive(node, drive, name)
        was = path.stat()
        offset = was.st_size // 2 if offset < 0 else offset
        with open(path, "r+b") as handle:
            handle.seek(offset)
            byte = handle.read(1)
            handle.seek(offset)
            handle.write(bytes([byte[0] ^ 1 << bit]))
            handle.flush()
            os.fsync(handle.fileno())
        os.utime(path, ns=(was.st_atime_ns, was.st_mtime_ns))
        return offset

    @with_locked_state
    def make_file_unreadable(self, node: int, drive: int, name: str) -> None:
        """Makes this file's blocks unreadable until they are written again."""
        with open(self._resolve_path_on_drive(node, drive, name), "rb") as handle:
            fd = handle.fileno()
            os.fsync(fd)
            block = struct.unpack("i", fcntl.ioctl(fd, FIGETBSZ, b"\0" * 4))[0]
            count = -(-os.fstat(fd).st_size // block)
            places = [
                struct.unpack("i", fcntl.ioctl(fd, FIBMAP, struct.pack("i", n)))[0]
                for n in range(count)
            ]
            bad = [[p * block, (p + 1) * block] for p in places if p]
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        faults = self.context.state.faults.get(self._drive_key_in_state(node, drive), {})
        self._add_faults(node, drive, bad=faults.get("bad", []) + bad)

    def fetch_io_counters(self, node: int, drive: int) -> dict[str, int]:
        return dict(
            self._call_fuse_server(node, do="stats")["stats"][str(self._fuse_dir(node, drive))]
        )
