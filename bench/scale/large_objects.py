"""Compares the CPU time of rebuilding one drive of large objects with that of a real MinIO healing the same data.

Both run four nodes with four drives at 8+8, one after the other at each size. The figures count rebuilt bytes, which
are an eighth of the objects' size. MinIO needs root, for its network namespace. Each of Holdfast's rebuilt shard files
must equal the lost one.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import procfs
from bench.cluster import list_drives, make_scratch_dir
from bench.minio_cluster import MinioCluster, enter_private_network, find_minio
from bench.run import run_load
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.drive_replacement import FINISH_TIMEOUT_S, NODE, DriveReplacement
from bench.scale.frame import Case, CaseSkipped, Figure, Sizes
from chaos.http_client import Credentials, S3Client, parse_endpoint
from chaos.lab.linux_helpers import wait_until

BUCKET = "bench"
DATA_SHARDS = 8
MINIO_TIMEOUT_S = 120.0


def upload_objects(cluster: ScaleCluster | MinioCluster, objects: int, size_mib: int) -> None:
    argv = ["--endpoint", cluster.endpoints[0], "--bucket", BUCKET, "--op", "put", "--strict"]
    run_load(cluster, [*argv, "--size", f"{size_mib}M", "--count", str(objects)])


def hash_shard_files(drive: Path) -> dict[str, bytes]:
    files = (path for path in drive.glob("shards/**/*") if path.is_file())
    return {path.name: hashlib.sha256(path.read_bytes()).digest() for path in files}


def measure_holdfast(objects: int, size_mib: int) -> float:
    """Returns the CPU seconds of the rebuild."""
    with start_cluster() as cluster:
        cluster.create_bucket(BUCKET)
        upload_objects(cluster, objects, size_mib)
        drive = cluster.folder / "data" / f"node{NODE}" / "disk1"
        lost = hash_shard_files(drive)
        replacement = DriveReplacement(cluster, 1)
        with cluster.measure() as cost:
            replacement.resume()
            replacement.finish()
        rebuilt = hash_shard_files(drive)
    if len(rebuilt) != objects or not lost or lost.items() - rebuilt.items():
        raise RuntimeError("the rebuilt shard files differ from the lost ones")
    return cost.cpu_s


def create_minio_bucket(cluster: MinioCluster) -> None:
    """Creates the bucket and waits for complete writes: MinIO is ready before it has connected to all drives."""
    credentials = Credentials(access_key=cluster.access_key, secret_key=cluster.secret_key)
    address = parse_endpoint(cluster.endpoints[0].removeprefix("http://"))

    def writes_all_shards() -> bool:
        with S3Client(address, credentials) as s3:
            s3.request("PUT", f"/{BUCKET}")
            s3.request("PUT", f"/{BUCKET}/probe")
        return cluster.is_on_every_drive(f"{BUCKET}/probe")

    wait_until(writes_all_shards, MINIO_TIMEOUT_S, "MinIO to write all shards", step_s=0.5)


def measure_minio(objects: int, size_mib: int) -> float:
    """Returns the CPU seconds from MinIO's formatting of the empty drive to its last healed object."""
    enter_private_network()
    folder = make_scratch_dir()
    cluster = MinioCluster(folder)
    try:
        for drive in list_drives(folder):
            drive.mkdir(parents=True)
        cluster.start()
        create_minio_bucket(cluster)
        upload_objects(cluster, objects, size_mib)
        drive = folder / "data" / f"node{NODE}" / "disk1"
        shutil.rmtree(drive.rename(drive.with_name("replaced")))
        drive.mkdir(exist_ok=True)
        wait_until((drive / BUCKET).exists, MINIO_TIMEOUT_S, "MinIO to start healing", step_s=0.01)
        pids = [process.pid for process in cluster.processes]
        before = sum(procfs.read_cpu_seconds(pids).values())
        wait_until(
            lambda: len(list(drive.glob(f"{BUCKET}/o/*/xl.meta"))) == objects,
            FINISH_TIMEOUT_S,
            "MinIO to heal the drive",
            step_s=0.05,
        )
        return sum(procfs.read_cpu_seconds(pids).values()) - before
    finally:
        cluster.stop()
        shutil.rmtree(folder, ignore_errors=True)


def compare_with_minio(total_mib: int, size_mib: int) -> dict[str, float]:
    if not find_minio() or os.geteuid():
        raise CaseSkipped("it needs root, and the MinIO that `make test-setup` installs")
    objects = max(1, total_mib // size_mib)
    holdfast_s = measure_holdfast(objects, size_mib)
    with ThreadPoolExecutor(1) as thread:  # only this thread enters the private network
        minio_s = thread.submit(measure_minio, objects, size_mib).result()
    rebuilt_mib = objects * size_mib / DATA_SHARDS
    return {
        "Holdfast": rebuilt_mib / holdfast_s,
        "MinIO": rebuilt_mib / minio_s,
        "CPU, Holdfast / MinIO": holdfast_s / minio_s,
    }


CASES = [
    Case(
        name="rebuild",
        counts="MiB in objects of 16 MiB",
        sizes=Sizes(small=16, default=160, full=400),
        measure=lambda total_mib: compare_with_minio(total_mib, 16),
        figures=[
            Figure("Holdfast", "MiB per CPU s", min_ratio=0.5),
            Figure("MinIO", "MiB per CPU s"),
            Figure("CPU, Holdfast / MinIO", at_most=1),
        ],
    )
]
