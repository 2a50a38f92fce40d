"""File systems on loop devices for benchmarks, which can be throttled and frozen and count their I/O. Needs root."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from chaos.lab.freeze import freeze_file_system, thaw_file_system
from chaos.lab.linux_helpers import LabError, libc, run_command

# With cgroup v1, writeback and the journal belong to the root group, so only a rule there limits all of a device's I/O.
# A rule names one device and affects no other.
BLKIO = Path("/sys/fs/cgroup/blkio")
SECTOR_BYTES = 512
DRIVE_BYTES = 8 << 30  # the images are sparse
MKFS_OPTIONS = {
    "xfs": ("-q",),
    # Lazy initialization would write inode tables during the measurement.
    "ext4": ("-q", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class RateLimit:
    """The limits of one drive. They apply to reads and to writes separately."""

    bytes_per_s: int
    iops: int


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceCounters:
    reads: int
    read_bytes: int
    writes: int
    written_bytes: int

    def since(self, earlier: DeviceCounters) -> DeviceCounters:
        return DeviceCounters(
            reads=self.reads - earlier.reads,
            read_bytes=self.read_bytes - earlier.read_bytes,
            writes=self.writes - earlier.writes,
            written_bytes=self.written_bytes - earlier.written_bytes,
        )


def choose_file_system() -> str:
    """Returns "xfs" if the kernel and the installed tools support it, and otherwise "ext4"."""
    in_kernel = "xfs" in Path("/proc/filesystems").read_text().split()
    return "xfs" if in_kernel and shutil.which("mkfs.xfs") else "ext4"


def find_missing_facility(*, throttle: bool) -> str | None:
    """Returns the reason why this machine cannot provide such drives, or None if it can."""
    if os.geteuid() != 0:
        return "loop devices need root"
    if not Path("/dev/loop-control").exists():
        return "the kernel has no loop devices"
    if throttle and not os.access(BLKIO / "blkio.throttle.write_bps_device", os.W_OK):
        return f"the block throttle of cgroup v1 is not available at {BLKIO}"
    return None


@contextlib.contextmanager
def _open_read_only(path: Path) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def sync_file_system(folder: Path) -> None:
    with _open_read_only(folder) as descriptor:
        libc.syncfs(descriptor)


class LoopDrive:
    """One mounted file system on a loop device."""

    def __init__(self, device: str, mount_point: Path) -> None:
        self.device, self.mount_point = device, mount_point
        self._sysfs = Path("/sys/block") / Path(device).name

    def mount(self) -> None:
        run_command("mount", "-o", "noatime", self.device, str(self.mount_point))

    def unmount(self) -> None:
        if self.mount_point.is_mount():
            try:
                run_command("umount", str(self.mount_point))
            except LabError:  # a killed server may still have files open
                run_command("umount", "--lazy", str(self.mount_point))

    def set_rate_limit(self, limit: RateLimit | None) -> None:
        number = (self._sysfs / "dev").read_text().strip()
        rates = {"bps": limit.bytes_per_s, "iops": limit.iops} if limit else {"bps": 0, "iops": 0}
        for direction in ("read", "write"):
            for unit, rate in rates.items():
                (BLKIO / f"blkio.throttle.{direction}_{unit}_device").write_text(f"{number} {rate}")

    def sync(self) -> None:
        sync_file_system(self.mount_point)

    def evict_file_data(self) -> None:
        """Removes the contents of all files from the page cache."""
        self.sync()
        for folder, _, names in os.walk(self.mount_point):
            for name in names:
                with contextlib.suppress(OSError), _open_read_only(Path(folder, name)) as file:
                    os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)

    def read_counters(self) -> DeviceCounters:
        fields = [int(text) for text in (self._sysfs / "stat").read_text().split()]
        return DeviceCounters(
            reads=fields[0],
            read_bytes=fields[2] * SECTOR_BYTES,
            writes=fields[4],
            written_bytes=fields[6] * SECTOR_BYTES,
        )

    def read_used_bytes(self) -> int:
        usage = os.statvfs(self.mount_point)
        return (usage.f_blocks - usage.f_bfree) * usage.f_frsize


@contextlib.contextmanager
def create_loop_drives(
    images: Path, mount_points: list[Path], file_system: str, size_bytes: int = DRIVE_BYTES
) -> Iterator[list[LoopDrive]]:
    """Mounts a new file system at each mount point, and removes the mounts, devices and images afterwards."""
    images.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as cleanup:
        drives = []
        for number, mount_point in enumerate(mount_points):
            image = images / f"drive{number}.img"
            cleanup.callback(image.unlink, missing_ok=True)
            cleanup.callback(_detach_devices, image)
            with image.open("wb") as file:
                file.truncate(size_bytes)
            device = run_command("losetup", "--find", "--show", str(image)).strip()
            # On the device, unlike on the image, mkfs zeroes the journal without allocating it.
            run_command(f"mkfs.{file_system}", *MKFS_OPTIONS[file_system], device)
            mount_point.mkdir(parents=True, exist_ok=True)
            drive = LoopDrive(device, mount_point)
            cleanup.callback(drive.unmount)
            drive.mount()
            drives.append(drive)
        yield drives


def _detach_devices(image: Path) -> None:
    """Finds the device by its image, because a signal may have interrupted `losetup` before it returned the name."""
    for device in run_command("losetup", "-n", "-O", "NAME", "-j", str(image)).split():
        run_command("losetup", "--detach", device)


@contextlib.contextmanager
def throttle_drives(drives: list[LoopDrive], limit: RateLimit | None) -> Iterator[None]:
    """Limits the drives' rates for the duration of the block. A rule that was left would outlive its loop device."""
    with contextlib.ExitStack() as cleanup:
        for drive in drives if limit else ():
            cleanup.callback(drive.set_rate_limit, None)
            drive.set_rate_limit(limit)
        yield


@contextlib.contextmanager
def freeze_drives(drives: list[LoopDrive]) -> Iterator[None]:
    """Blocks all writes to the drives for the duration of the block, as a snapshot of a virtual machine does."""
    with contextlib.ExitStack() as cleanup:
        for drive in drives:
            cleanup.callback(thaw_file_system, drive.device, drive.mount_point)
            freeze_file_system(drive.device, drive.mount_point)
        yield
