"""A minimal FUSE server that backs the virtual drives and injects block-level faults.

One process per node serves one file, `disk`, per mount point. A loop device with direct I/O uses that file, so
every block request of ext4 passes through a `FuseDisk` thread. The image survives a power-off with the data that ext4
wrote before it.

Run as a script (standard library only): python -I -S vdisk.py UNIX_SOCKET_PATH
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import json
import math
import os
import socket
import stat
import struct
import sys
import threading
import time
from typing import Any

libc = ctypes.CDLL(None, use_errno=True)


class DiskTiming:
    """Computes how long a disk with one head takes for each request. The disk serves one request at a time."""

    def __init__(self) -> None:
        self.head = 0  # the offset at which the last transfer ended

    def advance(self, faults: dict[str, float], kind: str, offset: int, count: int) -> float:
        """Moves the head and returns the request's duration in seconds.

        `slow_ms` applies to every request, `flush_ms` to a flush, and `seek_ms` to a transfer that does not continue
        the previous one. `bytes_per_s` and `iops` limit transfers, and the lower limit decides.
        """
        extra_ms = faults.get("slow_ms", 0)
        if kind == "fsync":
            extra_ms += faults.get("flush_ms", 0)
            return extra_ms / 1000
        if offset != self.head:
            extra_ms += faults.get("seek_ms", 0)
        self.head = offset + count
        rate, iops = faults.get("bytes_per_s") or math.inf, faults.get("iops") or math.inf
        return extra_ms / 1000 + max(count / rate, 1 / iops)


class FuseDisk(threading.Thread):
    """Serves one disk image through FUSE, and injects faults into its reads and writes."""

    MAX = 1 << 20

    def __init__(self, mountpoint: str, image: str):
        super().__init__(daemon=True)
        self.mountpoint, self.image = mountpoint, os.open(image, os.O_RDWR)
        self.size = os.fstat(self.image).st_size
        self.faults: dict[str, Any] = {}
        self.bad: list[tuple[int, int]] = []  # unreadable byte ranges
        self.stats = {"read": 0, "write": 0, "fsync": 0, "errors": 0}
        self.timing = DiskTiming()
        self.wake = threading.Condition()
        self.dev = os.open("/dev/fuse", os.O_RDWR | os.O_CLOEXEC)
        options = f"fd={self.dev},rootmode=40000,user_id=0,group_id=0,allow_other"
        if libc.mount(b"netlab-disk", mountpoint.encode(), b"fuse", 6, options.encode()):
            raise OSError(ctypes.get_errno(), f"mount fuse on {mountpoint}")

    def set_faults(self, faults: dict[str, Any]) -> None:
        with self.wake:
            self.faults = {k: v for k, v in faults.items() if k != "bad"}
            self.bad = [tuple(r) for r in faults.get("bad", [])]
            self.wake.notify_all()

    def run(self) -> None:
        head, data = bytearray(80), bytearray(self.MAX + 4096)
        while True:
            try:
                size = os.readv(self.dev, [head, data])
            except OSError as error:
                if error.errno in (errno.EINTR, errno.ENOENT, errno.EAGAIN):
                    continue
                return  # ENODEV: unmounted
            _, op, unique, node = struct.unpack_from("<IIQQ", head)
            if op in (2, 42, 36):  # FORGET, BATCH_FORGET, INTERRUPT
                continue
            try:
                reply = self.handle_fuse_request(op, node, head, memoryview(data), size)
                code = 0
            except OSError as error:
                reply, code = b"", -(error.errno or errno.EIO)
            with contextlib.suppress(OSError):  # the request may have been aborted
                os.writev(self.dev, [struct.pack("<IiQ", 16 + len(reply), code, unique), reply])

    def pack_inode_attributes(self, node: int) -> bytes:
        mode, size = (stat.S_IFDIR | 0o755, 0) if node == 1 else (stat.S_IFREG | 0o600, self.size)
        return struct.pack(
            "<6Q10I", node, size, size // 512, 0, 0, 0, 0, 0, 0, mode, 1, 0, 0, 0, 4096, 0
        )

    def handle_fuse_request(
        self, op: int, node: int, head: bytearray, data: memoryview, size: int
    ) -> bytes:
        if op == 26:  # INIT
            _, _, readahead = struct.unpack_from("<III", head, 40)
            flags = 1 | 1 << 5 | 1 << 15 | 1 << 22  # async read, big writes, async dio, max_pages
            limits = (
                64,
                48,
                self.MAX,
                1,
                self.MAX // 4096,
            )  # queue depths, write size, tick, pages
            return struct.pack("<IIIIHHIIH34x", 7, 31, readahead, flags, *limits)
        if op == 1:  # LOOKUP
            name = (bytes(head[40:]) + bytes(data[: max(0, size - 80)])).split(b"\0")[0]
            if name != b"disk":
                raise OSError(errno.ENOENT, "")
            return struct.pack("<QQQQII", 2, 0, 3600, 3600, 0, 0) + self.pack_inode_attributes(2)
        if op == 3:  # GETATTR
            return struct.pack("<QII", 3600, 0, 0) + self.pack_inode_attributes(node)
        if op == 14:  # OPEN
            return struct.pack("<QIi", 0, 0, 0)
        if op == 17:  # STATFS
            return struct.pack("<5Q4I6I", 0, 0, 0, 0, 0, 4096, 255, 4096, 0, *[0] * 6)
        if op in (15, 16):  # READ, WRITE
            offset, count = struct.unpack_from("<QI", head, 48)
            self.inject_faults("read" if op == 15 else "write", offset, count)
            if op == 15:
                return os.pread(self.image, count, offset)
            if not self.faults.get("lie"):
                os.pwrite(self.image, data[:count], offset)
            return struct.pack("<II", count, 0)
        if op == 20:  # FSYNC: nothing to do, because the image survives a simulated power-off
            self.inject_faults("fsync", 0, 0)
            return b""
        if op in (18, 25, 34, 38):  # RELEASE, FLUSH, ACCESS, DESTROY
            return b""
        raise OSError(errno.ENOSYS, "")

    def inject_faults(self, kind: str, offset: int, count: int) -> None:
        self.stats[kind] += 1
        group = "read" if kind == "read" else "write"
        with self.wake:
            self.wake.wait_for(lambda: self.faults.get("hang") not in (group, "all"))
            faults = self.faults
        if delay := self.timing.advance(faults, kind, offset, count):
            time.sleep(delay)
        broken = faults.get("fail") in (group, "all")
        hit = [r for r in self.bad if r[0] < offset + count and offset < r[1]]
        if kind == "write" and hit:  # a drive remaps a bad sector on writing
            self.bad = [r for r in self.bad if r not in hit]
        if kind == "write" and self.faults.get("fail_writes", 0) > 0:
            self.faults["fail_writes"] -= 1
            broken = True
        if broken or (kind == "read" and hit):
            self.stats["errors"] += 1
            raise OSError(errno.EIO, "injected")


def serve_control_socket(sock_path: str) -> None:
    libc.prctl(57, 1, 0, 0, 0)  # PR_SET_IO_FLUSHER: never wait for our own writeback
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(f"{sock_path}.new")
    listener.listen(8)
    os.rename(f"{sock_path}.new", sock_path)  # the path appears only once it accepts connections
    disks: dict[str, FuseDisk] = {}
    while True:
        peer, _ = listener.accept()
        with peer:
            try:
                request = json.loads(peer.makefile().readline())
                if request["do"] == "attach":
                    disks[request["mountpoint"]] = FuseDisk(request["mountpoint"], request["image"])
                    disks[request["mountpoint"]].start()
                elif request["do"] == "faults":
                    disks[request["mountpoint"]].set_faults(request["faults"])
                answer: dict[str, Any] = {"stats": {k: v.stats for k, v in disks.items()}}
            except Exception as error:  # reported to the caller
                answer = {"error": repr(error)}
            with contextlib.suppress(OSError):
                peer.sendall(json.dumps(answer).encode() + b"\n")


if __name__ == "__main__":
    serve_control_socket(sys.argv[1])
