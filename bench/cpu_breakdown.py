"""Estimates a node's throughput on more cores from the measured CPU time of its event loops.

An event loop uses one core, so the busiest loop sets the limit. Other threads (coding, hashing, heartbeats) run in
parallel with it. A drive process counts as one unit because its threads mostly wait for each other. Worker time is
divided among the cores. The result is an upper bound that assumes enough drives, network and clients.
bench.run prints it to show where a case spends its time; bench.core_scaling has the stricter projection with targets.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from rich.table import Table

from bench.rounds import Figures

CORES = (8, 16, 32)
NODE, WORKER, DRIVE = "node", "worker", "drive"


def process_role(pid: int) -> str:
    """Returns whether a process is a worker, a drive process or another process of the node."""
    with contextlib.suppress(OSError):
        if Path(f"/proc/{pid}/comm").read_text().strip() == "holdfast-worker":
            return WORKER
        if b"drive_process" in Path(f"/proc/{pid}/cmdline").read_bytes():
            return DRIVE
    return NODE


def extrapolate(figures: Figures, nodes: Sequence[Sequence[int]]) -> Figures:
    """Returns the CPU breakdown and estimated rates for a bench.s3load result. `nodes` lists each node's PIDs."""
    count, took = figures["ops"], figures.get("server_threads")
    if not count or not took:
        return {}
    by_pid = {pid: (loop_s * 1e3 / count, rest_s * 1e3 / count) for pid, loop_s, rest_s in took}
    parts: defaultdict[str, float] = defaultdict(float)
    busiest, rates = (0.0, ""), dict.fromkeys(CORES, float("inf"))
    for processes in nodes:
        shared = whole = 0.0
        once = [0.0]
        for pid in processes:
            loop, rest = by_pid.get(pid, (0.0, 0.0))
            kind = process_role(pid)
            whole += loop + rest
            parts["drives" if kind == DRIVE else f"{kind} loops"] += loop
            parts["drives" if kind == DRIVE else "threads"] += rest
            alone = loop + rest if kind == DRIVE else loop
            busiest = max(busiest, (alone, kind))
            if kind == WORKER:
                shared += loop
            else:
                once.append(alone)
        for cores in CORES:
            bound = max(max(once), shared / cores, whole / cores)
            rates[cores] = min(rates[cores], 1e3 / bound if bound else float("inf"))
    total = sum(parts.values())
    return {
        "cpu_parts_ms": {name: round(ms, 3) for name, ms in parts.items()},
        "busiest": busiest[1],
        "busiest_ms": round(busiest[0], 3),
        "busiest_share": round(busiest[0] / total, 3) if total else 0.0,
        "ops_s_on_cores": {str(cores): round(rate) for cores, rate in rates.items()},
    }


def render_table(rows: Sequence[dict[str, Any]]) -> Table:
    """Returns a table of the cases that have a CPU breakdown."""
    out = Table(
        title="CPU per operation by component (ms), and estimated throughput with more cores"
    )
    parts = ("node loops", "worker loops", "threads", "drives")
    for name in ("case", "variant", *parts, "busiest", "share"):
        out.add_column(name, justify="left" if name in ("case", "variant", "busiest") else "right")
    for cores in CORES:
        out.add_column(f"ops/s, {cores} cores", justify="right")
    for row in rows:
        figures = row["figures"]
        if "busiest_ms" not in figures:
            continue
        split = figures["cpu_parts_ms"]
        out.add_row(
            row["case"],
            row["variant"],
            *(f"{split[name]:.3f}" if name in split else "" for name in parts),
            f"{figures['busiest']} {figures['busiest_ms']:.3f}",
            f"{figures['busiest_share']:.0%}",
            *(str(figures["ops_s_on_cores"][str(cores)]) for cores in CORES),
        )
    return out
