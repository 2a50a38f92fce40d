"""Finds the file system and the disks that hold a folder. Every function may block on a hung mount."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

MOUNT_TABLE = "/proc/self/mountinfo"
SYSFS = "/sys"
_ZPOOL_TIMEOUT_S = 2.0
MEMORY_KINDS = frozenset({"tmpfs", "ramfs", "devtmpfs"})
_NETWORK_KINDS = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "ceph", "afs", "lustre", "9p", "virtiofs", "vboxsf", "drvfs"}
)


class Mount(NamedTuple):
    """A row of the mount table. `root` is the mounted folder's path within its file system."""

    device: str  # MAJOR:MINOR. Unlike st_dev, it is the same for all subvolumes of a btrfs
    root: str
    point: str
    kind: str
    source: str

    @property
    def is_in_memory(self) -> bool:
        return self.kind in MEMORY_KINDS or bool(re.match(r"/dev/z?ram\d", self.source))

    @property
    def may_ignore_syncs(self) -> bool:
        return self.kind.partition(".")[0] in ("fuse", "fuseblk") or self.kind in _NETWORK_KINDS


def read_table(path: str) -> list[list[str]]:
    """Returns the fields of each line of a mount table or an fstab, or nothing if it cannot be read."""
    try:
        lines = Path(path).read_bytes().split(b"\n")
    except OSError:
        return []

    def decode(field: bytes) -> str:
        return os.fsdecode(re.sub(rb"\\([0-3][0-7]{2})", lambda m: bytes([int(m[1], 8)]), field))

    return [list(map(decode, line.split())) for line in lines if line.strip()]


def read_mounts() -> dict[str, Mount]:
    """Returns the mounts by mount point."""
    mounts = {}
    for row in read_table(MOUNT_TABLE):  # a later mount hides an earlier one
        kind, source = row[row.index("-", 6) + 1 :][:2]
        mounts[row[4]] = Mount(row[2], row[3], row[4], kind, source)
    return mounts


def find_mount(path: str) -> Mount | None:
    """Returns the mount that holds the path, which need not exist, or None without a mount table."""
    mounts, real = read_mounts(), Path(os.path.realpath(path))
    return next((mounts[each] for each in map(str, (real, *real.parents)) if each in mounts), None)


def list_folders_in_memory(paths: Sequence[str]) -> list[str]:
    return [path for path in paths if (mount := find_mount(path)) and mount.is_in_memory]


def describe_power_loss_risk(mount: Mount) -> str:
    """Returns a warning if a drive on this mount may not survive a power loss, or ""."""
    if mount.is_in_memory:
        return (
            f"{mount.point} is in memory ({mount.kind}), so a power loss or a reboot erases the drives there: "
            "use a disk for data that you want to keep"
        )
    if mount.may_ignore_syncs:
        return (
            f"{mount.point} is a FUSE or network file system ({mount.kind}), which may ignore syncs. A power loss can "
            "then lose acknowledged writes or leave the drive unreadable: use a local file system, such as ext4 or XFS"
        )
    return ""


def identify_file_system(path: str) -> str:
    """Returns an id that is equal for folders on one file system or ZFS pool."""
    mount = find_mount(path)
    if mount is None:
        return ""
    return f"zfs:{mount.source.partition('/')[0]}" if mount.kind == "zfs" else mount.device


def group_by_disk(paths: Sequence[str]) -> tuple[tuple[str, ...], ...]:
    """Groups the folders that can fail together, because they share a file system, a ZFS pool or a disk."""
    groups: list[tuple[set[str], set[str]]] = []
    for path in paths:
        disks, members = {identify_file_system(path), *list_disks(path)}, {path}
        for other in [group for group in groups if group[0] & disks]:
            groups.remove(other)
            disks |= other[0]
            members |= other[1]
        groups.append((disks, members))
    return tuple(tuple(path for path in paths if path in members) for _, members in groups)


def list_disks(path: str) -> list[str]:
    """Returns the names of the whole disks that hold a path, such as "sda"."""
    mount = find_mount(path)
    if mount is None:
        return []
    if mount.kind == "btrfs":  # its device number is not that of a block device
        name = os.path.basename(os.path.realpath(mount.source))
        groups = (
            [e.name for e in each.glob("*")] for each in Path(SYSFS).glob("fs/btrfs/*/devices")
        )
        names = next((group for group in groups if name in group), [name])
    elif mount.kind == "zfs":
        names = _list_pool_devices(mount.source.partition("/")[0])
    else:
        return _list_disks_below(Path(SYSFS, "dev/block", mount.device))
    return sorted(
        {disk for name in names for disk in _list_disks_below(Path(SYSFS, "class/block", name))}
    )


def _list_pool_devices(pool: str) -> list[str]:
    """Returns nothing if `zpool` is not installed or not permitted. Caches and spares hold no needed data."""
    command = ["zpool", "list", "-vHPL", pool]
    try:
        done = subprocess.run(command, capture_output=True, timeout=_ZPOOL_TIMEOUT_S, check=True)
    except OSError, subprocess.SubprocessError:
        return []
    members = re.split(r"\n\s*(?:cache|spares?)\s", os.fsdecode(done.stdout))[0]
    return re.findall(r"^\s*/dev/(\S+)", members, re.MULTILINE)


def _list_disks_below(device: Path) -> list[str]:
    """Follows partitions, LVM, LUKS and software RAID down to whole disks."""
    try:
        device = device.resolve(strict=True)
        if (device / "partition").exists():
            device = device.parent
        lower = [disk for each in device.glob("slaves/*") for disk in _list_disks_below(each)]
    except OSError:
        return []
    return lower or [device.name]
