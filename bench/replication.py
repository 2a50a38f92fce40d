"""Measures replication over a long link (bench.long_link), to a Holdfast node, MinIO or bench.discarding_target.

    python -m bench.replication [--only small,cluster] [--target minio] [--round-trip 100]

A backlog is written while the job is paused. Its rate counts from the resume to the last delivery, so it includes
the job's poll and the new connections. After each case, boto3 compares the two buckets' listings. The source, the
target, the link and the clients share this machine, so each line also gives their CPU time.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from bench import cli, procfs
from tests.cluster.dev_cluster import CREDENTIALS, DevCluster
from tests.servers.holdfast import Holdfast
from tests.servers.minio import Minio
from tests.servers.process import ROOT, Process, Servers, free_port

KIB, MIB = 2**10, 2**20
_SMALL_BYTES, _PART_BYTES, _PARTS = 4 * KIB, 16 * MIB, 24
_LIMIT_BYTES = 4 * MIB
_VERSIONED = {"Status": "Enabled"}
_TIMEOUT_S = 900.0
_DELIVERED = re.compile(r'^holdfast_replication_total\{outcome="delivered"\} (\S+)', re.M)
_SENT = re.compile(r'^holdfast_guard_outcomes_total\{(?=.*"replicate")(?=.*"ok").*\} (\S+)', re.M)


def _read_metric(pattern: re.Pattern[str], metrics: str) -> int:
    return round(sum(map(float, pattern.findall(metrics))))


class DiscardingTarget:
    s3 = None

    def __init__(self, servers: Servers) -> None:
        self.port = free_port()
        self.target = f"http://access:secret-key@127.0.0.1:{self.port}"
        self.process = _start_module(servers, "bench.discarding_target", self.port)


Target = Holdfast | Minio | DiscardingTarget
TARGETS: dict[str, Callable[[Servers], Target]] = {
    "holdfast": lambda servers: Holdfast(servers, "data"),
    "minio": Minio,
    "discarding": DiscardingTarget,
}


class Sites:
    """A source cluster whose bucket replicates over the link."""

    def __init__(self, source: DevCluster, target: Target, link_pid: int) -> None:
        self.source, self._target = source, target
        self._pids = {
            "source": [each.pid for each in source.processes.values()],
            "target": [target.process.pid],
            "link": [link_pid],
        }
        self.s3 = source.client()
        # Its scan of the new rule would queue versions again, and they would count twice.
        source.command("jobs", "pause", "resync")
        for s3, bucket in ((self.s3, "plain"), (self.s3, "here"), (target.s3, "there")):
            if s3 is not None:
                s3.create_bucket(Bucket=bucket)
                s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=_VERSIONED)
        rule = {
            "Status": "Enabled",
            "Priority": 1,
            "Filter": {},
            "DeleteMarkerReplication": {"Status": "Enabled"},
            "Destination": {"Bucket": "arn:aws:s3:far::there"},
        }
        self.s3.put_bucket_replication(
            Bucket="here", ReplicationConfiguration={"Role": "none", "Rules": [rule]}
        )

    def load(self, bucket: str, prefix: str, *options: object) -> dict[str, Any]:
        """Runs bench.s3load against all nodes, by default with small PUTs on 32 connections."""
        command = [sys.executable, "-m", "bench.s3load", "--strict", "--op=put", "--conns=32"]
        command += [f"--endpoint={self.source.s3_url(node)}" for node in self.source.numbers]
        command += [f"--access-key={CREDENTIALS.user}", f"--secret-key={CREDENTIALS.password}"]
        command += [f"--bucket={bucket}", f"--prefix={prefix}/", f"--size={_SMALL_BYTES}"]
        done = subprocess.run(
            [*command, *map(str, options)], cwd=ROOT, capture_output=True, timeout=_TIMEOUT_S
        )
        if done.returncode:
            raise RuntimeError(f"the load failed: {done.stdout!r} {done.stderr!r}")
        return dict(json.loads(done.stdout))

    def count_delivered(self) -> int:
        return _read_metric(_DELIVERED, self.source.metrics(1))

    def wait_for_deliveries(self, total: int) -> None:
        """Polls rarely until the end is near, because the metrics cost the source CPU time."""
        began, first = time.monotonic(), self.count_delivered()
        while (done := self.count_delivered()) < total:
            if (elapsed_s := time.monotonic() - began) > _TIMEOUT_S:
                raise RuntimeError(f"only {done} of {total} versions were sent")
            left_s = elapsed_s * (total - done) / (done - first) if done > first else 0.0
            time.sleep(min(max(left_s / 4, 0.1), 2.0))

    def set_paused(self, paused: bool) -> None:
        self.source.command("jobs", "pause" if paused else "resume", "replication")

    def _read_cpu_s(self) -> dict[str, float]:
        return {
            name: sum(procfs.read_cpu_seconds(procfs.with_descendants(pids)).values())
            for name, pids in self._pids.items()
        }

    @contextmanager
    def measure(self, label: str, amount: float, unit: str) -> Iterator[None]:
        before, began = self._read_cpu_s(), time.monotonic()
        yield
        rate = amount / (time.monotonic() - began)
        cpu = (f"{n} {(s - before[n]) * 1e3 / amount:.2f}" for n, s in self._read_cpu_s().items())
        print(f"{label:44} {rate:8.2f} {unit}/s; CPU ms each: {', '.join(cpu)}", flush=True)

    def drain(self, label: str, count: int, amount: float, unit: str) -> None:
        """Resumes the paused job, and measures the delivery of `count` versions."""
        total = self.count_delivered() + count
        self.set_paused(False)
        with self.measure(label, amount, unit):
            self.wait_for_deliveries(total)

    def compare(self) -> None:
        def list_objects(s3: Any, bucket: str) -> list[tuple[str, str]]:
            pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
            return [(one["Key"], one["ETag"]) for page in pages for one in page.get("Contents", ())]

        there = self._target.s3
        if there and list_objects(self.s3, "here") != list_objects(there, "there"):
            raise RuntimeError("the target's objects differ from the source's")


def _start_module(servers: Servers, module: str, port: int, *arguments: object) -> Process:
    command = [sys.executable, "-m", module, port, *arguments]
    process = servers.start(module, command, PYTHONPATH=ROOT)
    servers.wait(module, process, lambda: not socket.create_connection(("127.0.0.1", port)).close())
    return process


@contextmanager
def start_sites(options: argparse.Namespace, nodes: int = 1, query: str = "") -> Iterator[Sites]:
    with Servers() as servers:
        target, port = TARGETS[options.target](servers), free_port()
        link = _start_module(servers, "bench.long_link", port, target.port, options.round_trip)
        address = target.target.replace(f":{target.port}", f":{port}")
        with DevCluster(
            nodes=nodes,
            drives=options.drives,
            program=options.checkout,
            HOLDFAST_REPLICATION_TARGETS=f"far={address}{query}",
        ) as source:
            yield (sites := Sites(source, target, link.pid))
            sites.compare()


def measure_small_objects(options: argparse.Namespace) -> None:
    count = options.objects
    with start_sites(options) as sites:
        rate = sites.load("plain", "a", "--count", count, "--warmup", 200)["ops_s"]
        print(f"{'local PUTs, versioned, without a rule':44} {rate:8.2f} objects/s")
        sites.set_paused(True)
        rate = sites.load("here", "a", "--count", count)["ops_s"]
        print(f"{'local PUTs, queued for replication':44} {rate:8.2f} objects/s")
        sites.drain("a backlog of small objects", count, count, "objects")

        with sites.measure("PUTs and their replication, to the last", count, "objects"):
            rate = sites.load("here", "b", "--count", count)["ops_s"]
            ended, sent = time.monotonic(), sites.count_delivered() - count
            sites.wait_for_deliveries(2 * count)
        print(
            f"  beside {rate:.0f} PUTs/s, {sent / count * rate:.0f} objects/s were replicated; "
            f"the rest took {time.monotonic() - ended:.1f} s"
        )


def measure_clients(options: argparse.Namespace) -> None:
    """Compares GETs alone with GETs beside a backlog, at the job's default share and at a low one."""
    count = options.objects
    with start_sites(options) as sites:
        sites.load("plain", "a", "--count", 1000)
        sites.set_paused(True)
        sites.load("here", "a", "--count", count)
        for share in (0, 10, 100):
            if share:
                sites.source.command("jobs", "share", "replication", str(share))
                sites.set_paused(False)
            before = sites.count_delivered()
            gets = sites.load("plain", "a", "--op=get", "--keys=1000", "--duration=4")
            rate = (sites.count_delivered() - before) / gets["elapsed_s"]
            label = f"GETs beside a backlog, share {share}" if share else "GETs alone"
            print(
                f"{label:44} {gets['ops_s']:8.2f} GETs/s, p99 {gets['p99_ms']:.0f} ms; "
                f"{rate:.0f} objects/s were replicated"
            )
        sites.wait_for_deliveries(count)


def measure_multipart_object(options: argparse.Namespace) -> None:
    with start_sites(options) as sites:
        sites.set_paused(True)
        at, data = {"Bucket": "here", "Key": "large"}, os.urandom(_PART_BYTES)
        at["UploadId"] = sites.s3.create_multipart_upload(**at)["UploadId"]
        parts = [
            {"PartNumber": n, "ETag": sites.s3.upload_part(**at, PartNumber=n, Body=data)["ETag"]}
            for n in range(1, _PARTS + 1)
        ]
        sites.s3.complete_multipart_upload(**at, MultipartUpload={"Parts": parts})
        label = f"one object of {_PARTS} parts of {_PART_BYTES // MIB} MiB"
        sites.drain(label, 1, _PARTS * _PART_BYTES / MIB, "MiB")


def measure_cluster(options: argparse.Namespace) -> None:
    count = options.objects // 2
    with start_sites(options, nodes=4) as sites:
        sites.set_paused(True)
        rate = sites.load("here", "a", "--count", count)["ops_s"]
        print(f"{'four nodes: local PUTs, queued':44} {rate:8.2f} objects/s")
        sites.drain("four nodes: a backlog of small objects", count, count, "objects")
        sent = [_read_metric(_SENT, sites.source.metrics(node)) for node in sites.source.numbers]
        print("  sent by each node:", ", ".join(f"{each / sum(sent):.0%}" for each in sent))


def measure_bandwidth_limit(options: argparse.Namespace) -> None:
    with start_sites(options, nodes=4, query=f"?bandwidth={_LIMIT_BYTES}") as sites:
        for size in (64 * KIB, 4 * MIB):
            count = 12 * _LIMIT_BYTES // size
            sites.set_paused(True)
            sites.load("here", str(size), "--count", count, "--size", size, "--conns=4")
            label = f"four nodes, {_LIMIT_BYTES // MIB} MiB/s: objects of {size // KIB} KiB"
            sites.drain(label, count, count * size / MIB, "MiB")


CASES: dict[str, Callable[[argparse.Namespace], None]] = {
    "small": measure_small_objects,
    "clients": measure_clients,
    "multipart": measure_multipart_object,
    "cluster": measure_cluster,
    "bandwidth": measure_bandwidth_limit,
}


def main() -> None:
    parser = cli.build_parser("bench.replication", __doc__)
    add = parser.add_argument
    add("--only", default=",".join(CASES), help="cases, separated by commas (default: %(default)s)")
    add("--target", choices=list(TARGETS), default="holdfast")
    add("--round-trip", type=float, default=100.0, metavar="MS")
    add("--objects", type=int, default=10_000, help="of 4 KiB, in each step")
    add("--drives", type=int, default=1, help="of each source node")
    add("--checkout", type=Path, default=ROOT, help="the source tree that the source nodes run")
    options = parser.parse_args()
    if unknown := set(options.only.split(",")) - CASES.keys():
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")
    print(cli.machine_name())
    for name in options.only.split(","):
        CASES[name](options)


if __name__ == "__main__":
    cli.run_main(main)
