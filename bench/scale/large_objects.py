"""Compares the CPU time of rebuilding one drive of large objects with that of a real MinIO healing the same data.

Both run four nodes with four drives at 8+8, and lose a drive in turns. The first round includes what a process pays
once, such as the first use of its buffers, so the target applies to the median of the later ones. The figures count
rebuilt bytes, which are an eighth of the objects' size. Each of Holdfast's rebuilt shard files must equal the lost one.
MinIO needs root, for its network namespace.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import statistics
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import procfs
from bench.cluster import BUCKET, DRIVES, Cluster, make_scratch_dir
from bench.minio_cluster import MinioCluster, enter_private_network, find_minio
from bench.run import run_load
from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.drive_replacement import FINISH_TIMEOUT_S, NODE, START_TIMEOUT_S, DriveReplacement
from bench.scale.frame import Case, CaseSkipped, Figure, Sizes
from chaos.lab.linux_helpers import wait_until

OBJECT_MIB = 16
DATA_SHARDS = 8
ROUNDS = 6  # one round of either system can cost half as much again as the next
MINIO_TIMEOUT_S = 120.0
POLL_S = 0.005


def upload_objects(cluster: Cluster, objects: int, size_mib: int) -> None:
    argv = ["--endpoint", cluster.endpoints[0], "--bucket", BUCKET, "--op", "put", "--strict"]
    run_load(cluster, [*argv, "--size", f"{size_mib}M", "--count", str(objects)])


def hash_shard_files(drive: Path) -> dict[str, bytes]:
    return {p.name: hashlib.sha256(p.read_bytes()).digest() for p in drive.glob("shards/*/*")}


def measure_holdfast(cluster: ScaleCluster, objects: int) -> float:
    """Returns the CPU seconds from the creation of the first shard file to the end of the rebuild."""
    drive = cluster.node_folder(NODE) / "disk1"
    lost = hash_shard_files(drive)
    replacement = DriveReplacement(cluster, 1)
    replacement.resume()
    wait_until(
        lambda: any(drive.glob("shards/*/*")), START_TIMEOUT_S, "a shard file", step_s=POLL_S
    )
    with cluster.measure() as cost:
        replacement.finish()
    rebuilt = hash_shard_files(drive)
    if len(rebuilt) != objects or not lost or lost.items() - rebuilt.items():
        raise RuntimeError("the rebuilt shard files differ from the lost ones")
    return cost.cpu_s


@contextlib.contextmanager
def run_minio(thread: ThreadPoolExecutor) -> Iterator[MinioCluster]:
    """Starts MinIO with a bucket. Only `thread` enters its private network, and so only it can send requests."""
    thread.submit(enter_private_network).result()
    with contextlib.ExitStack() as cleanup:
        cluster = cleanup.push(thread.submit(MinioCluster, make_scratch_dir()).result())
        thread.submit(cluster.start).result()
        thread.submit(cluster.wait_until_writable, 1).result()
        yield cluster


def measure_minio(cluster: MinioCluster, objects: int, number: int) -> float:
    """Returns the CPU seconds from the creation of the bucket on the empty drive to its last healed object."""
    drive = cluster.node_folder(NODE) / f"disk{1 + number % DRIVES}"
    old = drive.rename(drive.with_name("replaced"))
    drive.mkdir(exist_ok=True)
    wait_until((drive / BUCKET).exists, MINIO_TIMEOUT_S, "MinIO to start healing", step_s=POLL_S)
    pids = [process.pid for process in cluster.processes]
    before = sum(procfs.read_cpu_seconds(pids).values())
    wait_until(
        lambda: len(list(drive.glob(f"{BUCKET}/o/*/xl.meta"))) == objects,
        FINISH_TIMEOUT_S,
        "MinIO to heal the drive",
        step_s=0.02,
    )
    cpu_s = sum(procfs.read_cpu_seconds(pids).values()) - before
    shutil.rmtree(old)
    return cpu_s


def measure_rounds(objects: int, size_mib: int, rounds: int) -> list[tuple[float, float]]:
    """Returns the CPU seconds of Holdfast and of MinIO in each round."""
    if not find_minio() or os.geteuid():
        raise CaseSkipped("it needs root, and the MinIO that `make test-setup` installs")
    with ThreadPoolExecutor(1) as thread, run_minio(thread) as minio, start_cluster() as holdfast:
        holdfast.create_bucket(BUCKET)
        upload_objects(holdfast, objects, size_mib)
        thread.submit(upload_objects, minio, objects, size_mib).result()
        return [
            (measure_holdfast(holdfast, objects), measure_minio(minio, objects, number))
            for number in range(rounds)
        ]


def compare_with_minio(objects: int) -> dict[str, float]:
    first, *later = measure_rounds(objects, OBJECT_MIB, ROUNDS)
    holdfast_s, minio_s = map(statistics.median, zip(*later, strict=True))
    rebuilt_mib = objects * OBJECT_MIB / DATA_SHARDS
    return {
        "Holdfast": rebuilt_mib / holdfast_s,
        "MinIO": rebuilt_mib / minio_s,
        "CPU, Holdfast / MinIO": holdfast_s / minio_s,
        "the same in the first round": first[0] / first[1],
    }


CASES = [
    Case(
        name="rebuild",
        counts=f"objects of {OBJECT_MIB} MiB",
        sizes=Sizes(small=1, default=8, full=16),
        measure=compare_with_minio,
        figures=[
            Figure("Holdfast", "MiB per CPU s", min_ratio=0.5),
            Figure("MinIO", "MiB per CPU s"),
            Figure("CPU, Holdfast / MinIO", at_most=1),
            Figure("the same in the first round"),
        ],
    )
]
