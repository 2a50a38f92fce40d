"""Compares `holdfast migrate` with `mc mirror` on small objects, from a real MinIO into one Holdfast node.

    python -m bench.migration [--objects 1500] [--size 1024] [--runs 3]

The runs alternate, so that machine load affects both tools equally. CPU time covers the node with its drives, MinIO
and the tool's commands, including the time in which a migration waits for its first job run.
"""

from __future__ import annotations

import argparse
import os
import resource
import statistics
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from bench import cli, procfs
from bench.rounds import interleave
from chaos.lab.linux_helpers import wait_until
from tests.interop.migration_api import MigrationApi
from tests.servers.holdfast import Holdfast
from tests.servers.minio import Minio, mc
from tests.servers.process import Servers

_SOURCE = "source"
_POLL_S, _TIMEOUT_S = 1.0, 3600.0


def _cpu_s(pid: int) -> float:
    ticks = procfs.cpu_ticks(procfs.with_descendants([pid]))
    return sum(map(sum, ticks.values())) / os.sysconf("SC_CLK_TCK")


class Comparison:
    """A MinIO server with a source bucket, and a node that receives a new copy of it in each run."""

    def __init__(self, servers: Servers, objects: int, size: int) -> None:
        self._servers, self._objects = servers, objects
        self._minio = Minio(servers)
        self._node = Holdfast(servers, HOLDFAST_REPLICATION_TARGETS=f"old={self._minio.target}")
        self._api = MigrationApi(self._node)
        self._minio.s3.create_bucket(Bucket=_SOURCE)

        def put(number: int) -> None:
            self._minio.s3.put_object(Bucket=_SOURCE, Key=f"{number:07}", Body=os.urandom(size))

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(put, range(objects)))

    def migrate(self, bucket: str) -> None:
        self._node.command("migrate", "start", "old", _SOURCE, "--into", bucket)
        wait_until(lambda: "copy" in self._api.reports(bucket), _TIMEOUT_S, bucket, _POLL_S)
        self._api.pause(bucket)

    def mirror(self, bucket: str) -> None:
        self._node.s3.create_bucket(Bucket=bucket)
        aliases = {"old": self._minio.target, "new": self._node.target}
        mc(self._servers, "mirror", "--quiet", f"old/{_SOURCE}", f"new/{bucket}", **aliases)

    def measure(self, copy: Callable[[str], None], bucket: str) -> tuple[float, ...]:
        """Returns the CPU seconds of the node, of MinIO and of the commands."""
        before = self._used()
        copy(bucket)
        used = tuple(later - earlier for earlier, later in zip(before, self._used(), strict=True))
        pages = self._node.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        if (count := sum(page["KeyCount"] for page in pages)) != self._objects:
            raise RuntimeError(f"{bucket} has {count} of {self._objects} objects")
        return used

    def _used(self) -> tuple[float, ...]:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        servers = (_cpu_s(one.process.pid) for one in (self._node, self._minio))
        return (*servers, commands.ru_utime + commands.ru_stime)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=1500)
    parser.add_argument("--size", type=int, default=1024, help="bytes of each object")
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    rates: dict[str, list[float]] = {"migrate": [], "mirror": []}
    with Servers() as servers:
        comparison = Comparison(servers, options.objects, options.size)
        tools = [("migrate", comparison.migrate), ("mirror", comparison.mirror)]
        for run, (name, copy) in interleave(tools, options.runs):
            node, minio, commands = comparison.measure(copy, f"{name}-{run}")
            rates[name].append(options.objects / (node + minio + commands))
            print(
                f"{name:8} CPU s: node {node:.2f}, MinIO {minio:.2f}, commands {commands:.2f}; "
                f"{rates[name][-1]:.0f} objects per CPU second",
                flush=True,
            )
    for name, found in rates.items():
        print(f"{name:8} median: {statistics.median(found):.0f} objects per CPU second")


if __name__ == "__main__":
    cli.run_main(main)
