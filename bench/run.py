"""Benchmarks a local cluster, prints the results with their targets and saves them as JSON.

  python -m bench.run                       the short set, about ten minutes
  python -m bench.run --full                all sizes, mixed load, a million keys, one node offline
  python -m bench.run --case put-4k-32 --case get-64m
  python -m bench.run --env HOLDFAST_PARITY=4
  python -m bench.run --case put-4k-32 --versus HOLDFAST_LOG_LEVEL=debug --rounds 3
  python -m bench.run --case put-4k-32 --checkout ../last-release --rounds 3

--versus starts a second cluster with additional settings, and --checkout one from another source tree. Their rounds
are interleaved. Some large-object cases run on a disk. To compare with other systems, use bench.compare. CPU
time is summed over all server processes. On a shared machine it varies less than wall time, and `switches`
(voluntary context switches per operation or MiB) varies least.

`written` and `stored` are bytes per client byte; 2.0 is the minimum at 8+8. Bytes written are known only for cases that
run on a disk. Without --case, --versus and --checkout, the run ends with cases of bench.busy_drives, which need root.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from bench import cli, cpu_breakdown, deletes, loop_drives, procfs
from bench.cases import CASES, PER_MIB, Case
from bench.cluster import ROOT, BenchCluster, Cluster, list_drives, make_scratch_dir
from bench.http_engine import MIB
from bench.keys import name_key
from bench.minio_cluster import find_minio
from bench.rounds import Figures, interleave, median_figures
from bench.scale.filler import CatalogFiller
from chaos.lab.linux_helpers import LabError

CASE_TIMEOUT_S = 900.0
SHORT_BUSY_CASES = ("throttled-1m", "throttled-64m", "freeze-10s")


class CaseFailed(LabError):
    """The load generator failed or reported errors."""


def run_client(module: str, argv: list[str], cluster: Cluster) -> Figures:
    """Runs a client module and returns its last output line as JSON."""
    done = subprocess.run(
        [sys.executable, "-m", module, *argv],
        cwd=ROOT,
        env={**os.environ, **cluster.credentials.to_environment()},
        capture_output=True,
        text=True,
        timeout=CASE_TIMEOUT_S,
    )
    lines = done.stdout.splitlines()
    if done.returncode or not lines:
        raise CaseFailed((done.stderr or done.stdout).strip()[-600:])
    figures: Figures = json.loads(lines[-1])
    return figures


def run_load(cluster: Cluster, argv: list[str]) -> Figures:
    return run_client("bench.s3load", argv, cluster)


def endpoint_options(cluster: BenchCluster, frozen_node: int | None) -> list[str]:
    online = [e for n, e in enumerate(cluster.endpoints, 1) if n != frozen_node]
    return [part for e in online for part in ("--endpoint", e)]


def measure_case(cluster: BenchCluster, case: Case, round_number: int) -> Figures:
    """Runs one round of one case."""
    if case.kind == "memory":
        return measure_idle(cluster)
    if case.kind == "load":
        return measure_transfer(cluster, case, round_number)
    if case.kind == "multipart":
        return measure_multipart(cluster, f"{case.name}-{round_number}/")
    if case.kind == "delete-many":
        return measure_deletes(cluster, case, round_number)
    return measure_listing(cluster, case, f"{case.name}-{round_number}/")


def measure_transfer(cluster: BenchCluster, case: Case, round_number: int) -> Figures:
    """Runs one round of a case that consists only of bench.s3load arguments."""
    pids = ["--server-pids", ",".join(map(str, cluster.pids()))]
    common = [*endpoint_options(cluster, case.frozen_node), "--bucket", "bench"]
    prefix = f"{case.name}-{round_number}/"
    argv = [*common, "--prefix", prefix, *case.load, *pids]
    # In later rounds, the drives may still be freeing the space of the first round's objects.
    if case.only_adds_objects and round_number == 0:
        argv += [f"--data-dir={drive}" for drive in list_drives(cluster.folder, cluster.nodes)]
    with cluster.frozen(case.frozen_node):
        figures = run_load(cluster, argv)
    figures |= cpu_breakdown.extrapolate(figures, cluster.node_pids())
    if case.clear:
        count = max(figures["ops"], int(option_value(case.load, "--keys", "0")))
        clear = ["--op", "delete", "--conns", "4", "--count", str(count)]
        run_load(cluster, [*common, "--prefix", prefix, *clear])
    return figures


def option_value(argv: tuple[str, ...], name: str, default: str) -> str:
    return argv[argv.index(name) + 1] if name in argv else default


def measure_idle(cluster: BenchCluster) -> Figures:
    time.sleep(3)
    nodes = [procfs.pss_bytes(pids) / MIB for pids in cluster.node_pids()]
    before = procfs.cpu_ticks(cluster.pids())
    time.sleep(3)
    user, system = procfs.cpu_between(before, procfs.cpu_ticks(cluster.pids()))
    return {
        "node_pss_mib": round(statistics.mean(nodes), 1),
        "node_pss_mib_max": round(max(nodes), 1),
        "idle_cpu_percent": round((user + system) / 3 * 100, 1),
        "errors": 0,
    }


def measure_deletes(cluster: BenchCluster, case: Case, round_number: int) -> Figures:
    """Measures deletion per key: with DeleteObjects, or with one request per key if the case has a `load`."""
    bucket = f"bench-{case.name}-{round_number}"
    cluster.create_bucket(bucket, versioned=case.name.endswith("versioned"))
    keys = [
        *endpoint_options(cluster, None),
        "--bucket",
        bucket,
        "--prefix",
        "",
        "--count",
        str(deletes.KEYS),
    ]
    made = run_load(cluster, [*keys, "--op", "put", "--size", "4K", "--conns", "16"])
    if made["errors"]:
        raise CaseFailed(f"setup failed: {made['error_kinds']}")
    if case.load:
        pids = ",".join(map(str, cluster.pids()))
        return run_load(cluster, [*keys, *case.load, "--server-pids", pids])
    return deletes.measure_bulk_delete(cluster, bucket)


def measure_listing(cluster: BenchCluster, case: Case, prefix: str) -> Figures:
    """Fills a prefix, then measures three complete listings of it."""
    common = [*endpoint_options(cluster, None), "--bucket", "bench", "--prefix", prefix]
    made = run_load(cluster, [*common, "--op", "put", "--size", "0", "--count", "1"])
    if made["errors"]:
        raise CaseFailed(f"setup failed: {made['error_kinds']}")
    count = int(option_value(case.load, "--keys", "0"))
    if "--delimiter" in case.load:  # 1,000 keys per folder
        names = [f"{prefix}{name_key(n // 1000)}/{name_key(n)}" for n in range(1, count)]
    else:
        names = [prefix + name_key(number) for number in range(1, count)]
    cluster.stop()
    with CatalogFiller(cluster.folder) as filler:
        filler.add_objects("bench", names)
    cluster.start()
    pids = ["--server-pids", ",".join(map(str, cluster.pids()))]
    figures = run_load(cluster, [*common, *case.load, "--op", "list", "--count", "3", *pids])
    figures["server_cpu_ms_per_1000_keys"] = round(
        figures["server_cpu_s"] * 1e6 / max(1, figures["keys_listed"]), 3
    )
    return figures


def measure_multipart(cluster: BenchCluster, prefix: str) -> Figures:
    """Measures a 1 GiB upload in 16 MiB parts over two connections, then verifies the object."""
    address = cluster.endpoints[0].removeprefix("http://")
    argv = ["--endpoint", address, "--bucket", "bench", "--key", f"{prefix}big"]
    argv += ["--size-mb", "1024", "--part-mb", "16"]
    before = procfs.cpu_ticks(cluster.pids())
    put = run_client("chaos.upload", ["put", *argv], cluster)
    user, system = procfs.cpu_between(before, procfs.cpu_ticks(cluster.pids()))
    back = run_client("chaos.upload", ["verify", *argv], cluster)
    failed = put["failure"] or back["failure"] or back["wrong_mib"]
    return {
        "mib_s": put["mib_s"],
        "elapsed_s": put["took_s"],
        "server_cpu_ms_per_mib": round((user + system) * 1e3 / 1024, 3),
        "errors": int(bool(failed)),
        "error_sample": str(failed or ""),
    }


# -- results


def load_last_results(name: str) -> dict[str, Figures]:
    """Returns this machine's most recent saved result for each case, from runs with default settings."""
    found: dict[str, Figures] = {}
    for path in sorted(cli.RESULTS.glob("bench-*.json")):
        kept = json.loads(path.read_text())
        if kept["machine"] == name and not kept["settings"]:
            found.update({row["case"]: row["figures"] for row in kept["rows"]})
    return found


def render_table(rows: list[dict[str, Any]], last: dict[str, Figures]) -> Table:
    out = Table(title="server CPU is the sum over all processes of the cluster")
    columns = "case variant CPU/op CPU/MiB switches ops/s MiB/s p50 p99 max written stored PSS/node"
    columns += " target change errors"
    for name in columns.split():
        left = name in ("case", "variant")
        out.add_column(name, justify="left" if left else "right", no_wrap=True)
    for row in rows:
        figures, case = row["figures"], row["case"]
        value, before = figures.get(row["metric"]), last.get(case, {}).get(row["metric"])
        change = f"{(value / before - 1) * 100:+.1f} %" if value and before else ""
        target = row["aim"]
        missed = value is not None and target is not None and value > target
        aim = "" if target is None or value is None else f"{target:g}"
        out.add_row(
            case,
            row["variant"],
            format_figure(figures, "server_cpu_ms_per_op", " ms", 3),
            format_figure(figures, "server_cpu_ms_per_mib", " ms", 2)
            if row["metric"] == PER_MIB
            else "",
            format_figure(figures, row["metric"].replace("cpu_ms", "switches"), "", 1),
            format_figure(figures, "ops_s", "", 0),
            format_figure(figures, "mib_s", "", 0),
            format_figure(figures, "p50_ms", " ms", 2),
            format_figure(figures, "p99_ms", " ms", 2),
            format_figure(figures, "max_ms", " ms", 1),
            format_figure(figures, "written_per_client_byte", "", 2),
            format_figure(figures, "stored_per_client_byte", "", 2),
            format_figure(figures, "node_pss_mib", " MiB", 0),
            f"[red]{aim} missed[/red]" if missed else f"[green]{aim}[/green]" if aim else "",
            change,
            str(figures.get("errors") or ""),
        )
    return out


def format_figure(figures: Figures, key: str, unit: str, digits: int) -> str:
    value = figures.get(key)
    return "" if value is None else f"{value:.{digits}f}{unit}"


# -- the run


def variant_settings(
    args: argparse.Namespace, workers: tuple[int, ...]
) -> dict[str, dict[str, str]]:
    """Returns the settings of each cluster to compare, by variant name."""
    base = dict(args.env)
    if workers:
        return {f"{n} workers": base | {"HOLDFAST_WORKERS": str(n)} for n in workers}
    found = {"": base}
    if args.versus:
        found[" ".join(map("=".join, args.versus))] = base | dict(args.versus)
    if args.checkout:
        found[args.checkout] = base
    return found


def run_group(
    cases: list[Case], args: argparse.Namespace, folder: Path, screen: Console
) -> list[dict[str, Any]]:
    """Runs cases that need the same kind of cluster, with one cluster per variant and interleaved rounds."""
    durability = cases[0].durability
    rows: list[dict[str, Any]] = []
    clusters: dict[str, BenchCluster] = {}
    try:
        for number, (name, settings) in enumerate(variant_settings(args, cases[0].workers).items()):
            made = BenchCluster(
                folder / f"{durability}{number}",
                {"HOLDFAST_DURABILITY": durability, **settings},
                cases[0].nodes,
                Path(name).resolve() if name == args.checkout else ROOT,
            )
            clusters[name] = made
            made.start()
            screen.print(
                f"cluster {durability} {name} ready after {made.start_s:.1f} s in {made.folder}"
            )
            create = "--bucket bench --create-bucket --op list --count 1 --strict"
            run_load(made, ["--endpoint", made.endpoints[0], *create.split()])
        for case in cases:
            rounds: dict[str, list[Figures]] = {name: [] for name in clusters}
            for round_number, name in interleave(list(clusters), args.rounds):
                screen.print(f"{case.name} {name} round {round_number + 1}", style="dim")
                try:
                    rounds[name].append(measure_case(clusters[name], case, round_number))
                except (CaseFailed, subprocess.TimeoutExpired) as error:
                    screen.print(f"{case.name}: {error}", style="red")
            for name, found in rounds.items():
                if found:
                    rows.append({
                        "case": case.name, "variant": name, "durability": durability,
                        "metric": case.metric, "aim": case.aim,
                        "figures": median_figures(found), "rounds": found,
                    })  # fmt: skip
    finally:
        for cluster in clusters.values():
            cluster.stop()
        if not args.keep:
            shutil.rmtree(folder, ignore_errors=True)
    return rows


def run_busy_drives(args: argparse.Namespace, screen: Console) -> None:
    """Runs the cases on throttled and frozen drives in a process of their own, which prints their targets."""
    if reason := loop_drives.find_missing_facility(throttle=True):
        screen.print(f"the cases on busy drives are skipped: {reason}", style="yellow")
        return
    path = cli.RESULTS / time.strftime("busy-drives-%Y%m%dT%H%M%SZ.json", time.gmtime())
    argv = [f"--json={path}", f"--rounds={args.rounds}"]
    argv += [f"--env={name}={value}" for name, value in args.env]
    if not args.full:
        argv += [f"--case={name}" for name in SHORT_BUSY_CASES]
    if not find_minio():
        screen.print("MinIO not found; to compare with it, run: make test-setup", style="yellow")
        argv.append("--system=holdfast")
    process = subprocess.Popen([sys.executable, "-m", "bench.busy_drives", *argv], cwd=ROOT)
    try:
        process.wait()
    finally:
        process.terminate()  # unlike a kill, this lets it thaw and remove its drives
        process.wait(CASE_TIMEOUT_S)


def build_parser() -> argparse.ArgumentParser:
    top = cli.build_parser("bench.run", __doc__)
    names = [case.name for case in CASES]
    top.add_argument("--full", action="store_true", help="run all cases")
    top.add_argument(
        "--case",
        action="append",
        choices=names,
        metavar="NAME",
        help=f"run only these cases: {' '.join(names)}",
    )
    top.add_argument(
        "--dir", type=Path, help="data directory (default: tmpfs, or /var/tmp for large objects)"
    )
    top.add_argument("--keep", action="store_true", help="keep the data and the server logs")
    cli.add_settings_option(top, "--env", "a setting for every cluster")
    cli.add_settings_option(top, "--versus", "a setting for a second cluster")
    top.add_argument(
        "--checkout", metavar="FOLDER", help="source tree of another version to compare with"
    )
    top.add_argument("--rounds", type=int, default=1)
    return top


def main(argv: list[str] | None = None) -> int:
    args = build_parser().parse_args(argv)
    screen = Console(width=max(190, Console().width))
    cases = [c for c in CASES if (c.name in args.case if args.case else args.full or not c.full)]
    name = cli.machine_name()
    last = load_last_results(name)
    rows: list[dict[str, Any]] = []
    alike: dict[tuple[str, int, bool, tuple[int, ...], str], list[Case]] = {}
    for case in sorted(cases, key=lambda case: case.durability):  # relaxed ones first
        # Space that is freed after another case's deletes would hide what this one stores.
        own_cluster = case.name if case.only_adds_objects else ""
        kind = (case.durability, case.nodes, case.on_disk, case.workers, own_cluster)
        alike.setdefault(kind, []).append(case)
    for chosen in alike.values():
        folder = (
            args.dir / f"bench-{chosen[0].name}"
            if args.dir
            else make_scratch_dir(on_disk=chosen[0].on_disk)
        )
        rows += run_group(chosen, args, folder, screen)
    screen.print(f"machine: {name}")
    screen.print(render_table(rows, last))
    screen.print(cpu_breakdown.render_table(rows))
    given = {"env": dict(args.env), "versus": dict(args.versus), "checkout": args.checkout}
    cli.save_results("bench", settings=given if any(given.values()) else {}, rows=rows)
    if not (args.case or args.versus or args.checkout):
        run_busy_drives(args, screen)
    return 0 if rows else 1


if __name__ == "__main__":
    cli.run_main(main)
