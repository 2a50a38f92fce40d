"""Compares the takeover of MinIO's folders with a live migration from MinIO on the same folders.

    python -m bench.takeover [--objects 3000] [--size 1024] [--drives 1] [--runs 3] [--compressed]

The runs alternate. The time is that of the copy task, and the CPU time covers the node and MinIO during it.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from bench import cli, procfs
from bench.rounds import interleave
from tests.servers.process import Servers, until
from tests.servers.takeover import COMPRESSION, MinioFolders, Successor

_BUCKET = "source"
_POLL_S, _TIMEOUT_S = 0.5, 3600.0

Result = tuple[float, float]  # seconds, and CPU seconds


def _cpu_s(pids: list[int]) -> float:
    ticks = procfs.cpu_ticks(procfs.with_descendants(pids))
    return sum(map(sum, ticks.values())) / os.sysconf("SC_CLK_TCK")


def _wait_for_copy(node: Successor, pids: list[int]) -> Result:
    before = _cpu_s(pids)
    report = until(
        "the copy", lambda: node.migrations()[_BUCKET]["reports"].get("copy"), _TIMEOUT_S, _POLL_S
    )
    if report["failed"] or not report["copied"]:
        raise RuntimeError(f"the copy failed: {report}")
    return report["finished_s"] - report["begun_s"], _cpu_s(pids) - before


def _take_over(minio: MinioFolders) -> Result:
    began = time.monotonic()
    with Successor(minio) as node:
        print(f"ready after {time.monotonic() - began:.1f} s")
        result = _wait_for_copy(node, [node.process.pid])
    for drive in minio.drives:
        shutil.rmtree(drive / ".holdfast")
    return result


def _migrate_live(minio: MinioFolders) -> Result:
    empty = MinioFolders(minio.servers, minio.servers.dir / "empty", len(minio.drives))
    with minio, Successor(empty, HOLDFAST_REPLICATION_TARGETS=f"old={minio.target}") as node:
        node.command("migrate", "start", "old", _BUCKET)
        result = _wait_for_copy(node, [node.process.pid, minio.process.pid])
    shutil.rmtree(minio.servers.dir / "empty")
    return result


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=3000)
    parser.add_argument("--size", type=int, default=1024, help="bytes of each object")
    parser.add_argument("--drives", type=int, default=1)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--compressed", action="store_true", help="text that MinIO compresses")
    options = parser.parse_args()
    results: dict[str, list[Result]] = {"takeover": [], "live": []}
    with Servers() as servers:
        minio = MinioFolders(servers, servers.dir / "minio", options.drives, **COMPRESSION)

        def put(number: int) -> None:
            key, data = f"{number:07}", os.urandom(options.size)
            if options.compressed:
                lines = (
                    b"GET /items/%d 200 in %d ms\n" % (n, data[n]) for n in range(len(data) // 20)
                )
                key, data = f"{key}.log", b"".join(lines)[: options.size]
            minio.s3.put_object(Bucket=_BUCKET, Key=key, Body=data)

        with minio, ThreadPoolExecutor(4) as pool:
            minio.s3.create_bucket(Bucket=_BUCKET)
            list(pool.map(put, range(options.objects)))
        ways = [("takeover", _take_over), ("live", _migrate_live)]
        for _run, (name, copy) in interleave(ways, options.runs):
            results[name].append(copy(minio))
    for name, found in results.items():
        seconds, cpu_s = map(statistics.median, zip(*found, strict=True))
        rate = options.objects / seconds
        rates = f"{rate:,.0f} objects and {rate * options.size / 2**20:.1f} MiB"
        print(f"{name:8} median: {seconds:.2f} s, {cpu_s:.2f} CPU s; {rates} a second")


if __name__ == "__main__":
    cli.run_main(main)
