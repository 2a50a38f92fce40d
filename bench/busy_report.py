"""Summarizes and prints the results of bench.busy_drives, and compares them with the targets."""

from __future__ import annotations

import collections
import statistics

from bench.busy_load import MIB, Outcome
from bench.rounds import Figures
from bench.s3load import percentiles

HOLDFAST, MINIO = "holdfast", "minio"


def summarize_outcomes(outcomes: list[Outcome], elapsed_s: float, measured: set[str]) -> Figures:
    """Returns the clients' figures. Throughput counts the successful requests of the `measured` operations."""
    good = [outcome for outcome in outcomes if not outcome.error]
    counted = [outcome for outcome in good if outcome.operation in measured]
    return {
        "elapsed_s": round(elapsed_s, 2),
        "completed": dict(collections.Counter(outcome.operation for outcome in good)),
        "errors": summarize_errors(outcomes),
        "ops_s": len(counted) / elapsed_s,
        "mib_s": sum(outcome.size for outcome in counted) / MIB / elapsed_s,
        "uploaded_bytes": sum(outcome.size for outcome in good if outcome.operation == "PUT"),
        "get": percentiles(sorted(o.seconds for o in good if o.operation == "GET")),
        "longest_s": max((outcome.seconds for outcome in outcomes), default=0.0),
    }


def summarize_errors(outcomes: list[Outcome]) -> dict[str, Figures]:
    """Returns the count and the first message of each operation's error codes."""
    errors: dict[str, Figures] = {}
    for outcome in outcomes:
        if outcome.error:
            name = f"{outcome.operation} {outcome.error}"
            errors.setdefault(name, {"count": 0, "sample": outcome.message})["count"] += 1
    return errors


def count_errors(errors: dict[str, Figures]) -> int:
    return sum(error["count"] for error in errors.values())


def format_figures(figures: Figures) -> str:
    """Returns the lines that describe one run of one case on one system."""

    def format_errors(errors: dict[str, Figures]) -> str:
        lines = [f"{e['count']} x {name}: {e['sample']}" for name, e in errors.items()]
        return ("\n" + " " * 20).join(lines) or "none"

    get, device = figures["get"], figures["busiest_device"]
    completed = ", ".join(f"{count} {name}" for name, count in sorted(figures["completed"].items()))
    rows = {
        "completed": f"{completed or 'nothing'} in {figures['elapsed_s']:.1f} s",
        "errors": format_errors(figures["errors"]),
        "throughput": f"{figures['mib_s']:.2f} MiB/s, {figures['ops_s']:.1f} requests/s",
    }
    if get["max_ms"] is not None:
        rows["GET p50/p99/max"] = "{p50_ms:.0f} / {p99_ms:.0f} / {max_ms:.0f} ms".format(**get)
    rows["longest request"] = f"{figures['longest_s']:.2f} s"
    rows["busiest device"] = (
        "writes {write_mb_s:.2f} MB/s, {writes_s:.0f}/s; reads {read_mb_s:.2f} MB/s, {reads_s:.0f}/s"
    ).format(**device)
    if figures["uploaded_bytes"]:
        rows["per client byte"] = (
            f"{figures['written_per_byte']:.2f} written, {figures['stored_per_byte']:.2f} stored"
        )
    rows["read back"] = f"{figures['verified']} objects; errors: "
    rows["read back"] += format_errors(figures["verify_errors"])
    if health := figures.get("health"):
        drives = health["drives_not_online"]
        rows["drives not online"] = (
            "; ".join(
                f"{state}: {' '.join(name for name in drives if drives[name] == state)}"
                for state in sorted(set(drives.values()))
            )
            or "none"
        )
        rows["nodes offline"] = ", ".join(health["nodes_offline"]) or "none"
        rows["repair backlog"] = str(health["repair_backlog"])
    return "\n".join(f"  {name:<18}{text}" for name, text in rows.items())


def evaluate_targets(
    own: list[Figures], minio: list[Figures], *, saturated: bool
) -> list[tuple[str, bool | None]]:
    """Returns each target of a case, and whether Holdfast's rounds met it. None means that it was not measured."""
    failed = sum(count_errors(figures["errors"]) for figures in own)
    unreadable = sum(count_errors(figures["verify_errors"]) for figures in own)
    drives = {name for figures in own for name in figures["health"]["drives_not_online"]}
    nodes = {name for figures in own for name in figures["health"]["nodes_offline"]}
    targets: list[tuple[str, bool | None]] = [
        (f"no failed request ({failed})", not failed),
        (f"no acknowledged object unreadable ({unreadable})", not unreadable),
        (
            f"no drive ({len(drives)}) or node ({len(nodes)}) out of service",
            not drives and not nodes,
        ),
    ]
    if saturated:
        # The clients ask for four a second, and fewer when responses take more than a second.
        rate = min(figures["completed"].get("GET", 0) / figures["elapsed_s"] for figures in own)
        targets.append((f"at least one small GET a second is served ({rate:.1f})", rate >= 1))
    if saturated and minio:
        ours, theirs = (statistics.median(f["mib_s"] for f in runs) for runs in (own, minio))
        text = f"throughput at least MinIO's ({ours:.2f} and {theirs:.2f} MiB/s)"
        targets.append((text, ours >= theirs))
    elif saturated:
        targets.append(("throughput at least MinIO's", None))
    return targets


def format_target(case: str, text: str, met: bool | None) -> str:
    verdict = {True: "met", False: "MISSED", None: "not run"}[met]
    return f"{case:<16}{verdict:<9}{text}"
