"""Measures the effect of background repair on client latency: python -m bench.repair

Objects are written while one node is offline, so each is missing four of its sixteen shards. A light load of GETs
and PUTs then runs in rounds, alternately with repair paused and running. Prints the latencies, their ratios and the
repair rate.
"""

from __future__ import annotations

import argparse
import json
import shutil
import statistics
import sys
import time
from typing import Any

from bench.cluster import BenchCluster, ClusterFailed, make_scratch_dir
from bench.run import CaseFailed, run_load
from node.cli.client import AdminClient, ClientConfig, RequestFailed, default_console_endpoint
from node.config.options import Secret

OFFLINE_NODE = 4  # the node that misses the writes
SETTLE_S = 1.0


class RepairBenchmark:
    """Runs load rounds on a cluster and pauses or resumes repair between them."""

    def __init__(self, cluster: BenchCluster, args: argparse.Namespace) -> None:
        self.cluster, self.args = cluster, args
        endpoint = cluster.endpoints[0]
        self.admin = AdminClient(
            ClientConfig(
                s3=endpoint,
                console=default_console_endpoint(endpoint),
                user=cluster.access_key,
                password=Secret(cluster.secret_key),
                region="us-east-1",
            )
        )

    def repair_status(self, *, paused: bool | None = None) -> dict[str, Any]:
        """Returns the repair status, after pausing or resuming repair if `paused` is given."""
        method, body = ("GET", None) if paused is None else ("POST", {"paused": paused})
        response: dict[str, Any] = self.admin.request(method, "/admin/v1/heal", body=body)
        return response

    def put(self, prefix: str, count: int, nodes: slice) -> None:
        argv = [part for e in self.cluster.endpoints[nodes] for part in ("--endpoint", e)]
        argv += ["--bucket", "bench", "--create-bucket", "--prefix", prefix, "--op", "put"]
        run_load(
            self.cluster, [*argv, "--size", self.args.size, "--conns", "16", "--count", str(count)]
        )

    def run_round(self, *, repairing: bool) -> dict[str, Any]:
        """Runs a light mixed load and returns its latencies and the objects repaired per second."""
        before = self.repair_status(paused=not repairing)["repaired"]
        time.sleep(SETTLE_S)
        argv = [part for e in self.cluster.endpoints for part in ("--endpoint", e)]
        argv += ["--bucket", "bench", "--prefix", "hot/", "--op", "mixed", "--keys", "500"]
        argv += ["--size", "4K", "--conns", str(self.args.conns)]
        figures = run_load(self.cluster, [*argv, "--duration", str(self.args.seconds)])
        after = self.repair_status()
        figures["repaired_per_s"] = (after["repaired"] - before) / (self.args.seconds + SETTLE_S)
        figures["queue"] = after["queue"]
        return figures


def run_rounds(args: argparse.Namespace) -> list[tuple[dict[str, Any], dict[str, Any]]]:
    """Returns pairs of rounds: without repair and with it."""
    folder = make_scratch_dir()
    cluster = BenchCluster(folder, {"HOLDFAST_DURABILITY": "strict"})
    try:
        cluster.start()
        measured = RepairBenchmark(cluster, args)
        measured.put("hot/", 500, slice(0, 4))
        with cluster.frozen(OFFLINE_NODE):
            measured.repair_status(paused=True)
            measured.put("missed/", args.objects, slice(0, 3))
        time.sleep(5)
        pairs = []
        for number in range(args.rounds):
            first = bool(
                number % 2
            )  # alternate the order, so that caches and machine load favour neither
            found = {on: measured.run_round(repairing=on) for on in (first, not first)}
            pairs.append((found[False], found[True]))
            print(format_rounds(*pairs[-1]), flush=True)
        return pairs
    finally:
        cluster.stop()
        shutil.rmtree(folder, ignore_errors=True)


def format_rounds(off: dict[str, Any], on: dict[str, Any]) -> str:
    words = [
        f"{name} {off[f'{name}_ms']:.1f} -> {on[f'{name}_ms']:.1f} ms ({latency_ratio(off, on, name):.2f}x)"
        for name in ("p50", "p99")
    ]
    words.append(f"{off['ops_s']:.0f} -> {on['ops_s']:.0f} requests/s")
    words.append(f"{on['repaired_per_s']:.1f} objects/s repaired, {on['queue']} left")
    return ", ".join(words)


def latency_ratio(off: dict[str, Any], on: dict[str, Any], name: str) -> float:
    return float(on[f"{name}_ms"] / off[f"{name}_ms"])


def main() -> int:
    top = argparse.ArgumentParser(prog="python -m bench.repair", description=__doc__)
    top.formatter_class = argparse.RawDescriptionHelpFormatter
    top.add_argument("--objects", type=int, default=12000, help="number of degraded objects")
    top.add_argument("--size", default="4K")
    top.add_argument("--conns", type=int, default=2)
    top.add_argument("--rounds", type=int, default=6)
    top.add_argument("--seconds", type=float, default=8.0)
    top.add_argument("--json", action="store_true")
    args = top.parse_args()
    pairs = run_rounds(args)
    if args.json:
        print(json.dumps(pairs))
    for name in ("p50", "p99"):
        ratios = sorted(latency_ratio(off, on, name) for off, on in pairs)
        middle = statistics.median(ratios)
        print(f"{name} with repair: {middle:.2f}x (from {ratios[0]:.2f} to {ratios[-1]:.2f})")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (CaseFailed, ClusterFailed, RequestFailed) as error:
        sys.exit(f"bench: {error}")
