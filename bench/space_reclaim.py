"""Measures how soon deletes free space on an idle cluster, and let a full one accept writes. Needs root.

  python -m bench.space_reclaim                     every object size, about 15 minutes, mostly idle
  python -m bench.space_reclaim --size 64KiB --fs xfs --drive-size 512MiB --scale 4

Each size gets four nodes with four new file systems each (8+8). The benchmark uploads objects with random keys and
restarts the cluster, so that the catalogs' logs do not count as freed. It then deletes a random tenth, a random half of
the rest, and everything. After each delete it prints the growth of the free space, by statvfs, as a share of the
deleted shards (twice the objects' size). Freed metadata can raise that above 100 %.

Finally it leaves little space on the drives, uploads until that fails with 507, starts a slow download, and deletes a
tenth of the objects and the one being downloaded. It prints the time until an upload succeeds, and until half of the
deleted bytes have been uploaded again. The exit status is 1 if a target was missed.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import os
import random
import secrets
import shutil
import socket
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import cli, loop_drives
from bench.cluster import (
    BUCKET,
    NODES,
    ROOT,
    BenchCluster,
    ClusterFailed,
    make_scratch_dir,
)
from bench.deletes import delete_objects
from bench.loop_drives import LoopDrive
from bench.minio_cluster import enter_private_network
from chaos.lab.linux_helpers import LabError
from chaos.signer import Signer
from node.base.config.drive_reserve import DEFAULT_RESERVE
from node.base.config.sizes import parse_binary_size
from node.base.limits import KIB, MIB

OBJECTS = {"4KiB": 4000, "64KiB": 1500, "256KiB": 800, "1MiB": 300, "8MiB": 60}
DATA_SHARDS, STORED_PER_BYTE = 8, 2
CONNECTIONS = 8
TARGET_SHARE, FREE_WITHIN_S, ACCEPT_WITHIN_S = 0.9, 120, 60
PRINT_EVERY_S = 10
DOWNLOAD_BYTES = 32 * MIB  # more than the node and the sockets buffer
SLOW_READ_BYTES, SLOW_READ_PAUSE_S = 32 * KIB, 0.25
SLOW_DOWNLOAD_S = 40  # longer than a full drive keeps a file that no download has pinned


class Bucket:
    """The objects of one size in the benchmark's bucket."""

    def __init__(self, cluster: BenchCluster, size: int) -> None:
        self.cluster, self.size = cluster, size
        self.keys: list[str] = []
        cluster.create_bucket(BUCKET)

    def upload(self, count: int) -> int:
        """Uploads `count` objects, or fewer if the cluster is full, and returns how many."""

        def upload_share(number: int) -> None:
            with self.cluster.connect(1 + number % NODES) as s3:
                for _ in range(number, count, CONNECTIONS):
                    key = secrets.token_hex(8)
                    response = s3.request("PUT", f"/{BUCKET}/{key}", body=os.urandom(self.size))
                    if response.status == http.HTTPStatus.INSUFFICIENT_STORAGE:
                        return
                    if response.status != http.HTTPStatus.OK:
                        raise ClusterFailed(f"PUT: {response.status} {response.body[:300]!r}")
                    self.keys.append(key)

        before = len(self.keys)
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(upload_share, range(CONNECTIONS)))
        return len(self.keys) - before

    def delete_share(self, share: float) -> int:
        """Deletes a random share of the objects, and returns how many."""
        random.shuffle(self.keys)
        count = max(1, round(len(self.keys) * share))
        self.delete(self.keys[:count])
        del self.keys[:count]
        return count

    def delete(self, keys: Sequence[str]) -> None:
        with self.cluster.connect() as s3:
            delete_objects(s3, BUCKET, [(key, "") for key in keys], per_request=500)


def read_used_bytes(drives: Sequence[LoopDrive]) -> int:
    return sum(drive.read_used_bytes() for drive in drives)


def measure_freed_share(bucket: Bucket, drives: Sequence[LoopDrive], share: float) -> bool:
    """Deletes objects and prints the share that is free over time, until it is on target and steady."""
    for drive in drives:
        drive.sync()
    before = read_used_bytes(drives)
    deleted_bytes = bucket.delete_share(share) * bucket.size * STORED_PER_BYTE
    began, freed, points = time.monotonic(), 0.0, []
    for seconds in range(PRINT_EVERY_S, FREE_WITHIN_S + 1, PRINT_EVERY_S):
        time.sleep(max(0.0, began + seconds - time.monotonic()))
        earlier, freed = freed, (before - read_used_bytes(drives)) / deleted_bytes
        points.append(f"{seconds} s {100 * freed:.0f} %")
        if freed >= TARGET_SHARE and freed - earlier < 0.01:
            break
    title = f"delete {100 * share:.0f} % ({deleted_bytes / MIB:.1f} MiB of shards)"
    return report(f"{title}: {', '.join(points)}", freed >= TARGET_SHARE)


def fill_cluster(bucket: Bucket, drives: Sequence[LoopDrive], count: int) -> None:
    """Takes away all space but that for about `count` objects, and uploads until a pause frees no more."""
    for drive in drives:
        usage = shutil.disk_usage(drive.mount_point)
        keep = DEFAULT_RESERVE.reserved_bytes(usage.total) + count * bucket.size // DATA_SHARDS
        if usage.free > keep:
            with (drive.mount_point / "filler").open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, usage.free - keep)
    while bucket.upload(10 * count):
        time.sleep(4)


def download_slowly(
    bucket: Bucket, key: str, began: threading.Event, hurry: threading.Event
) -> bytes:
    """Returns as much of an object as arrives. Reads slowly until `hurry` is set."""
    cluster, received = bucket.cluster, bytearray()
    host = cluster.endpoints[1].removeprefix("http://")
    target = Signer(cluster.access_key, cluster.secret_key).presign("GET", host, f"/{BUCKET}/{key}")
    with contextlib.closing(http.client.HTTPConnection(host, timeout=60)) as connection:
        connection.connect()
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * SLOW_READ_BYTES)
        connection.request("GET", target)
        response = connection.getresponse()
        began.set()
        with contextlib.suppress(http.client.HTTPException, OSError):
            while data := response.read(SLOW_READ_BYTES):
                received += data
                hurry.wait(SLOW_READ_PAUSE_S)
    return bytes(received)


def measure_full_cluster(bucket: Bucket, drives: Sequence[LoopDrive], count: int) -> bool:
    content = os.urandom(DOWNLOAD_BYTES)
    with bucket.cluster.connect() as s3:
        s3.request_expecting_status("PUT", f"/{BUCKET}/download", body=content)
    fill_cluster(bucket, drives, count)
    stored = len(bucket.keys)
    downloading, hurry = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as pool:
        download = pool.submit(download_slowly, bucket, "download", downloading, hurry)
        try:
            if not downloading.wait(60):
                raise ClusterFailed("the download did not begin")
            bucket.delete(["download"])
            wanted = -(-bucket.delete_share(0.1) // 2)
            began, first_s, uploaded = time.monotonic(), float("inf"), 0
            while uploaded < wanted and time.monotonic() - began < FREE_WITHIN_S:
                time.sleep(1)
                uploaded += bucket.upload(wanted - uploaded)
                if uploaded:
                    first_s = min(first_s, time.monotonic() - began)
            half_s = time.monotonic() - began if uploaded == wanted else float("inf")
            time.sleep(max(0.0, began + SLOW_DOWNLOAD_S - time.monotonic()))
        finally:
            hurry.set()
        is_intact = download.result(120) == content
    times = f"first upload after {first_s:.0f} s, half of the space reused after {half_s:.0f} s"
    accepted = report(
        f"full with {stored} objects, delete 10 %: {times}", half_s <= ACCEPT_WITHIN_S
    )
    return report("the slow download of a deleted object finishes", is_intact) and accepted


def report(text: str, is_on_target: bool) -> bool:
    print(f"  {'ok    ' if is_on_target else 'MISSED'} {text}", flush=True)
    return is_on_target


def measure_size(name: str, args: argparse.Namespace) -> bool:
    count = max(10, round(OBJECTS[name] * args.scale))
    print(f"{count} objects of {name} on {args.fs}", flush=True)
    cluster = BenchCluster(make_scratch_dir(), {}, checkout=args.checkout.resolve())
    with cluster.run_on_loop_drives(args.fs, args.drive_size) as drives:
        bucket = Bucket(cluster, parse_binary_size(name))
        if bucket.upload(count) < count:
            raise ClusterFailed("the objects do not fit: raise --drive-size")
        cluster.stop()
        cluster.start()
        on_target = [measure_freed_share(bucket, drives, share) for share in (0.1, 0.5, 1.0)]
        return measure_full_cluster(bucket, drives, count // 2) and all(on_target)


def main() -> int:
    parser = cli.build_parser("bench.space_reclaim", __doc__)
    parser.add_argument(
        "--size", action="append", choices=OBJECTS, help="object size; default: all"
    )
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the number of objects")
    parser.add_argument("--fs", choices=loop_drives.MKFS_OPTIONS, default="ext4")
    parser.add_argument("--drive-size", type=parse_binary_size, default="320MiB")
    parser.add_argument("--checkout", type=Path, default=ROOT, help="the source tree to measure")
    args = parser.parse_args()
    if reason := loop_drives.find_missing_facility(throttle=False):
        raise LabError(reason)
    enter_private_network()
    on_target = [measure_size(name, args) for name in args.size or OBJECTS]
    return int(not all(on_target))


if __name__ == "__main__":
    cli.run_main(main)
