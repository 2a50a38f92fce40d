"""A disk bay that holds an ext4 file system on a loop device."""

import fcntl
import os
import struct
from pathlib import Path

from chaos.lab.drives import EXT4_IOC_SHUTDOWN, SHUTDOWN_NO_LOG_FLUSH
from chaos.lab.linux_helpers import run_command


class Disk:
    def __init__(self, path: Path, mib: int):
        self.path, self.mib = path, mib
        self.image = path.with_suffix(".img")
        self.mounted = self.failed = self.was_minios = False
        path.mkdir(parents=True)
        self.replace()

    @property
    def drive(self):
        """The path by which commands and the layout know the disk."""
        return self.path / ".holdfast" if self.was_minios else self.path

    @property
    def works(self):
        return self.mounted and not self.failed

    def replace(self):
        self.unmount()
        self.image.unlink(missing_ok=True)
        options = ["-q", "-m", "0", "-b", "4096", "-J", "size=4", "-N", "4096"]
        run_command("mkfs.ext4", *options, str(self.image), f"{self.mib}M")
        self.failed = False
        self.mount()

    def mount(self):
        # A takeover creates this folder at each start, but leaves it empty without a disk.
        written = set(self.path.rglob("*")) - {self.path / ".holdfast"}
        assert not written, f"the node wrote to the system disk: {written}"
        run_command("mount", "-o", "loop,noatime", str(self.image), str(self.path))
        self.mounted = True

    def unmount(self):
        if self.mounted:
            run_command("umount", "-l", str(self.path))
            self.mounted = False

    def fail(self):
        self.cut_power()
        self.failed = True

    def cut_power(self):
        """Discards what was not synced, and makes all further I/O fail."""
        fd = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(fd, EXT4_IOC_SHUTDOWN, struct.pack("I", SHUTDOWN_NO_LOG_FLUSH))
        finally:
            os.close(fd)

    def restore_power(self):
        # Another mount namespace may keep the stopped file system alive, and the same image would attach to it again.
        copy = self.image.with_suffix(".copy")
        run_command("cp", "--sparse=always", str(self.image), str(copy))
        self.unmount()
        copy.replace(self.image)
        self.mount()

    def shard_files(self):
        return {
            file.name
            for file in (*self.drive.glob("shards/*/*"), *self.drive.glob("slots/*/shards/*/*"))
        }
