"""Measures Holdfast beside a real MinIO on throttled and frozen drives. Needs root.

  python -m bench.busy_drives                       every case on both systems, about six minutes
  python -m bench.busy_drives --case freeze-5s --case throttled-1m --system holdfast
  python -m bench.busy_drives --case throttled-1m --duration 30 --rounds 3 --json results.json
  python -m bench.busy_drives --checkout ../other-version --logs /tmp/logs --env HOLDFAST_LOG_LEVEL=debug

Cases:
  throttled-1m    drives limited to 5 MB/s and 100 IOPS; 1 MiB PUTs on 32 connections, and four small GETs a second
  throttled-64m   the same with 64 MiB PUTs; one wave of uploads takes about a minute
  freeze-5s       all file systems frozen for 5 s under a mixed load on 32 connections
  freeze-10s      the same for 10 s
  hdd-put         drives limited to 150 MB/s and 150 IOPS; 64 KiB PUTs on 32 connections
  hdd-cold-get    the same limits; 64 KiB objects are each read once, after a restart with empty caches

Each run starts four nodes with four new drives (8+8), and the systems alternate, in a private network namespace. A
drive is a file system on a loop device, whose image is on tmpfs if there is space. The kernel's block throttle (cgroup
v1) limits reads and writes separately; "busiest device" shows the mean rates that the device counters recorded.

Clients use random keys and never retry. They start requests for --duration seconds (in the freeze cases, half before
and half after the freeze) and then wait for those in flight, so throughput is all acknowledged bytes divided by the
time until the last response. Bytes written come from the device counters, per byte uploaded. Bytes stored are the
growth of the file systems, per byte of the objects that remain. Both are read after a sync, and neither includes
compaction that a system does later. The exit status is 1 if Holdfast missed a target.
"""

from __future__ import annotations

import argparse
import collections
import random
import threading
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench import busy_report, cli, loop_drives
from bench.busy_load import KIB, MIB, ClientGroup, Load, StoredObject, Workload
from bench.busy_report import HOLDFAST, MINIO
from bench.cluster import (
    NODES,
    ROOT,
    BenchCluster,
    Cluster,
    ClusterFailed,
    make_scratch_dir,
)
from bench.loop_drives import DeviceCounters, LoopDrive, RateLimit
from bench.minio_cluster import MinioCluster, enter_private_network, find_minio
from bench.rounds import Figures, interleave
from chaos.cluster_probe import parse_metric_samples
from chaos.http_client import S3Client
from chaos.lab.linux_helpers import LabError
from chaos.outages import OutageWatch

CONNECTIONS = 32
SMALL_GET_CONNECTIONS = 4
COLD_OBJECTS = 1000
SETUP_TIMEOUT_S = 180.0
VERIFY_OBJECTS, VERIFY_BYTES = 100, 256 * MIB
SLOW_DRIVE = RateLimit(bytes_per_s=5_000_000, iops=100)
HARD_DISK = RateLimit(bytes_per_s=150_000_000, iops=150)


@dataclass(frozen=True, slots=True, kw_only=True)
class BusyCase:
    name: str
    workload: str  # "put", "mixed" or "cold-get"
    duration_s: float
    size: int = 0
    limit: RateLimit | None = None
    freeze_s: float = 0.0
    saturated: bool = False  # small GETs run beside the load, and MinIO's throughput is a target


CASES = (
    BusyCase(name="throttled-1m", workload="put", duration_s=15, size=MIB, limit=SLOW_DRIVE, saturated=True),
    BusyCase(name="throttled-64m", workload="put", duration_s=15, size=64 * MIB, limit=SLOW_DRIVE, saturated=True),
    BusyCase(name="freeze-5s", workload="mixed", duration_s=8, freeze_s=5),
    BusyCase(name="freeze-10s", workload="mixed", duration_s=8, freeze_s=10),
    BusyCase(name="hdd-put", workload="put", duration_s=10, size=64 * KIB, limit=HARD_DISK),
    BusyCase(name="hdd-cold-get", workload="cold-get", duration_s=10, size=64 * KIB, limit=HARD_DISK),
)  # fmt: skip


def build_cluster(system: str, args: argparse.Namespace) -> Cluster:
    if system == MINIO:
        return MinioCluster(make_scratch_dir())
    return BenchCluster(make_scratch_dir(), dict(args.env), checkout=args.checkout.resolve())


def upload_objects(load: Load, count: int, size: int) -> list[StoredObject]:
    """Uploads the objects that a case reads."""
    connections = 8

    def upload_share(s3: S3Client, stop: threading.Event) -> None:
        for _ in range(count // connections):
            if not stop.is_set():
                load.put(s3, size)

    with ClientGroup(load, connections, upload_share) as clients:
        clients.wait(SETUP_TIMEOUT_S)
        clients.finish()
    if errors := busy_report.summarize_errors(load.take_outcomes()):
        raise ClusterFailed(f"uploads failed before the measurement: {errors}")
    return random.sample(list(load.objects.values()), len(load.objects))


def restart_with_empty_caches(cluster: Cluster, drives: list[LoopDrive]) -> None:
    cluster.stop()
    for drive in drives:  # a new mount has no cached inodes or directories
        drive.unmount()
        drive.mount()
    cluster.start()
    for drive in drives:  # the start has read and rewritten some files
        drive.evict_file_data()


def apply_load(
    case: BusyCase,
    load: Load,
    drives: list[LoopDrive],
    readable: list[StoredObject],
    duration_s: float,
) -> None:
    """Runs the case's clients until their last request has ended."""
    workloads: dict[str, Workload] = {
        "put": partial(load.run_puts, size=case.size),
        "mixed": load.run_mixed,
        "cold-get": partial(load.run_single_gets, objects=collections.deque(readable)),
    }
    small_gets = partial(load.run_paced_gets, objects=readable)
    with (
        ClientGroup(load, CONNECTIONS, workloads[case.workload]) as clients,
        ClientGroup(load, SMALL_GET_CONNECTIONS if case.saturated else 0, small_gets) as readers,
    ):
        clients.wait(duration_s / 2)
        if case.freeze_s:
            with loop_drives.freeze_drives(drives):
                time.sleep(case.freeze_s)
        clients.wait(duration_s / 2)
        clients.finish()
        readers.finish()


def verify_sample(load: Load) -> Figures:
    """Reads back a random sample of the acknowledged objects, through all nodes."""
    sample: collections.deque[StoredObject] = collections.deque()
    total = 0
    for stored in random.sample(
        list(load.objects.values()), min(VERIFY_OBJECTS, len(load.objects))
    ):
        if total + stored.size <= VERIFY_BYTES + MIB:
            sample.append(stored)
            total += stored.size
    with ClientGroup(load, 4, partial(load.run_single_gets, objects=sample)) as clients:
        clients.wait(SETUP_TIMEOUT_S)
        clients.finish()
    outcomes = load.take_outcomes()
    return {"verified": len(outcomes), "verify_errors": busy_report.summarize_errors(outcomes)}


def read_counters_since(
    drives: list[LoopDrive], before: list[DeviceCounters]
) -> list[DeviceCounters]:
    return [drive.read_counters().since(then) for drive, then in zip(drives, before, strict=True)]


def compute_peak_rates(counters: list[DeviceCounters], seconds: float) -> Figures:
    return {
        "write_mb_s": max(each.written_bytes for each in counters) / 1e6 / seconds,
        "writes_s": max(each.writes for each in counters) / seconds,
        "read_mb_s": max(each.read_bytes for each in counters) / 1e6 / seconds,
        "reads_s": max(each.reads for each in counters) / seconds,
    }


def sync_and_read_used_bytes(drives: list[LoopDrive]) -> int:
    for drive in drives:
        drive.sync()
    return sum(drive.read_used_bytes() for drive in drives)


def fetch_repair_backlog(load: Load) -> int:
    total = 0.0
    for node in range(NODES):
        with load.connect(node) as s3:
            text = s3.connection.request("GET", "/metrics").body.decode()
        total += sum(n for _, n in parse_metric_samples(text, "holdfast_repair_queue_depth"))
    return int(total)


def measure_case(
    case: BusyCase, cluster: Cluster, drives: list[LoopDrive], duration_s: float
) -> Figures:
    """Runs one case on a cluster that has just started."""
    load = Load(cluster.addresses, cluster.credentials)
    cluster.wait_until_writable()
    readable = []
    if case.workload == "cold-get":
        readable = upload_objects(load, COLD_OBJECTS, case.size)
        restart_with_empty_caches(cluster, drives)
        cluster.wait_until_writable()
    elif case.saturated:
        readable = upload_objects(load, 32, 4 * KIB)
        load.objects.clear()  # only the case's own uploads are counted and read back
    used_before = sync_and_read_used_bytes(drives)
    counters_before = [drive.read_counters() for drive in drives]
    watch = OutageWatch(cluster.folder.glob("data/node*/log"))
    with loop_drives.throttle_drives(drives, case.limit):
        started_at = time.monotonic()
        apply_load(case, load, drives, readable, duration_s)
        counters = read_counters_since(drives, counters_before)
        rates = compute_peak_rates(counters, time.monotonic() - started_at)
    outcomes = load.take_outcomes()
    measured = {"PUT"} if case.workload == "put" else {outcome.operation for outcome in outcomes}
    ended_at = max(outcome.finished_at for outcome in outcomes if outcome.operation in measured)
    figures = busy_report.summarize_outcomes(outcomes, ended_at - started_at, measured)
    figures["busiest_device"] = rates
    if isinstance(cluster, BenchCluster):
        figures["health"] = {
            "repair_backlog": fetch_repair_backlog(load),
            "drives_not_online": watch.list_drives_not_online(),
            "nodes_offline": watch.list_nodes_declared_offline(),
        }
    if figures["uploaded_bytes"]:
        stored = sync_and_read_used_bytes(drives) - used_before
        written = sum(each.written_bytes for each in read_counters_since(drives, counters_before))
        remaining = sum(each.size for each in load.objects.values())
        figures["written_per_byte"] = written / figures["uploaded_bytes"]
        figures["stored_per_byte"] = stored / max(1, remaining)
    return figures | verify_sample(load)


def build_parser() -> argparse.ArgumentParser:
    top = cli.build_parser("bench.busy_drives", __doc__)
    add = top.add_argument
    add("--case", action="append", choices=[case.name for case in CASES], metavar="NAME")
    add("--system", action="append", choices=[HOLDFAST, MINIO], help="default: both")
    add("--duration", type=float, help="seconds of load (default: 8 to 15, by case)")
    add("--rounds", type=int, default=1)
    add("--fs", choices=list(loop_drives.MKFS_OPTIONS), help="default: xfs if it is available")
    add("--checkout", type=Path, default=ROOT, metavar="FOLDER", help="source tree to measure")
    cli.add_settings_option(top, "--env", "a setting for Holdfast")
    add("--logs", type=Path, metavar="FOLDER", help="keep the nodes' logs here")
    add(
        "--json",
        type=cli.parse_result_path,
        metavar="FILE",
        help="also write all figures to this file",
    )
    return top


def main(argv: list[str] | None = None) -> int:
    parser = build_parser()
    args = parser.parse_args(argv)
    if args.rounds < 1 or (args.duration is not None and args.duration <= 0):
        parser.error("--rounds and --duration must be positive")
    cases = [case for case in CASES if not args.case or case.name in args.case]
    systems = [system for system in (HOLDFAST, MINIO) if not args.system or system in args.system]
    if reason := loop_drives.find_missing_facility(throttle=any(case.limit for case in cases)):
        raise LabError(reason)
    if MINIO in systems and not find_minio():
        raise LabError("MinIO is not installed: run `make test-setup`, or use --system holdfast")
    args.fs = args.fs or loop_drives.choose_file_system()
    enter_private_network()
    results: dict[str, dict[str, list[Figures]]] = {}
    targets = []
    for case in cases:
        runs = results[case.name] = {HOLDFAST: [], MINIO: []}
        for number, system in interleave(systems, args.rounds):
            print(f"{case.name}, {system}, {args.fs}, round {number + 1}", flush=True)
            cluster = build_cluster(system, args)
            if args.logs:
                cluster.keep_logs_in = args.logs / f"{case.name}-{system}-{number + 1}"
            with cluster.run_on_loop_drives(args.fs) as drives:
                duration_s = args.duration or case.duration_s
                runs[system].append(measure_case(case, cluster, drives, duration_s))
                print(busy_report.format_figures(runs[system][-1]), flush=True)
            if args.json:
                cli.write_json(args.json, results)
        if runs[HOLDFAST]:
            found = busy_report.evaluate_targets(
                runs[HOLDFAST], runs[MINIO], saturated=case.saturated
            )
            targets += [(case.name, text, met) for text, met in found]
    for target in targets:
        print(busy_report.format_target(*target))
    return int(any(met is False for _, _, met in targets))


if __name__ == "__main__":
    cli.run_main(main)
