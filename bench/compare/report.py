"""Formats the comparison as Markdown and marks each target as met or missed."""

from __future__ import annotations

import statistics
from collections.abc import Sequence

from bench.compare.cases import (
    IDLE,
    IDLE_TARGET_PERCENT,
    LINK_CUT,
    LINK_CUT_TARGET_S,
    Case,
)
from bench.compare.meter import CUT_S
from bench.compare.rounds import Results, format_spread
from bench.compare.systems import FLOOR, HOLDFAST, MINIO


def format_table(title: str, head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |\n" for row in (head, ["---"] * len(head), *rows)]
    return f"{title}\n\n{''.join(lines)}\n" if rows else ""


def judge(values: Sequence[float], target: float, errors: int, *, at_least: bool = False) -> str:
    """Compares the median with the target. Any error misses it."""
    if errors:
        return "missed (errors)"
    if not values:
        return "not measured"
    median = statistics.median(values)
    return "met" if (median >= target if at_least else median <= target) else "missed"


def judge_case(results: Results, case: Case, system: str) -> str:
    targets = [(f"{case.target:g}", MINIO, case.target)] if case.target else []
    targets += [(f"below {peer}", peer, 1.0) for peer in case.below]
    errors = results.count_errors(case.name, system)
    return "; ".join(
        f"{text}: {judge(results.list_ratios(case.name, system, peer), target, errors)}"
        for text, peer, target in targets
    )


def judge_rate(results: Results, case: Case, system: str) -> str:
    if not case.rate_target:
        return ""
    ratios = results.list_ratios(case.name, system, MINIO, "rate")
    errors = results.count_errors(case.name, system)
    return f"{case.rate_target:g}: {judge(ratios, case.rate_target, errors, at_least=True)}"


def _format_transfers(results: Results, systems: Sequence[str], cases: Sequence[Case]) -> str:
    systems = [name for name in systems if any(results.select(case.name, name) for case in cases)]
    own = [name for name in systems if name.startswith(HOLDFAST)]
    pairs = [(name, MINIO) for name in (*own, FLOOR) if {name, MINIO} <= set(systems)]
    pairs += [(name, own[0]) for name in own[1:]]
    costs: list[list[str]] = []
    rates: list[list[str]] = []
    for case in cases:
        if not any(results.select(case.name, name) for name in systems):
            continue
        for rows, figure, unit, verdict in (
            (costs, "cpu_ms", f"ms/{case.unit}", judge_case),
            (rates, "rate", f"{case.unit}/s", judge_rate),
        ):
            values = [results.list_values(case.name, name, figure) for name in systems]
            values += [results.list_ratios(case.name, *pair, figure) for pair in pairs]
            verdicts = [verdict(results, case, name) for name in own[:1]]
            rows.append([case.name, unit, *map(format_spread, values), *verdicts])
    head = ["case", "unit", *systems]
    more = [*(" / ".join(pair) for pair in pairs), *(f"target for {name}" for name in own[:1])]
    text = format_table("Server CPU:", head + more, costs)
    return text + format_table("Throughput, with the client on the same cores:", head + more, rates)


def _format_idle(results: Results, systems: Sequence[str]) -> str:
    rows = []
    for name in systems:
        if values := results.list_values(IDLE.name, name, "idle_percent"):
            verdict = f"{IDLE_TARGET_PERCENT:g}: {judge(values, IDLE_TARGET_PERCENT, 0)}"
            rows.append([name, format_spread(values), verdict if name.startswith(HOLDFAST) else ""])
    return format_table("A new, idle cluster:", ["system", "% of a core", "target"], rows)


def _format_link_cut(results: Results, systems: Sequence[str]) -> str:
    rows = []
    for name in systems:
        if rounds := [row for row in results.select(LINK_CUT.name, name) if "max_ms" in row]:
            longest_s = max(row["max_ms"] for row in rounds) / 1e3
            errors = results.count_errors(LINK_CUT.name, name)
            verdict = f"{LINK_CUT_TARGET_S:g} s: {judge([longest_s], LINK_CUT_TARGET_S, errors)}"
            counts = [str(sum(row["ops"] for row in rounds)), str(errors)]
            rows.append(
                [name, f"{longest_s:.2f} s", *counts, verdict if name.startswith(HOLDFAST) else ""]
            )
    title = f"PUTs of 1 MiB to three nodes while the fourth node's link is cut for {CUT_S:g} s:"
    return format_table(title, ["system", "longest request", "succeeded", "failed", "target"], rows)


def format_problems(results: Results) -> str:
    lines = []
    for row in results.rows:
        where = f"- {row['system']}, {row['case']}, round {row['round'] + 1}"
        if row["errors"]:
            sample = " ".join(row["error_sample"].split())
            lines.append(f"{where}: {row.get('error_kinds', 'error:')} {sample}\n")
        if not row.get("settled", True):
            lines.append(f"{where}: still busy {row['settle_s']:.0f} s after the load\n")
    if results.rows and not any(row["errors"] for row in results.rows):
        lines.append("- No request failed, and all downloaded bytes were correct.\n")
    if foreign := [round(row["foreign_percent"]) for row in results.rows if "cpu_ms" in row]:
        others = "Other programs, kernel threads and the hypervisor"
        lines.append(f"- {others} took {format_spread(foreign)} % of the machine.\n")
    return "".join(lines) + "\n" if lines else ""


def format_comparison(results: Results, systems: Sequence[str], cases: Sequence[Case]) -> str:
    transfers = [case for case in cases if case not in (IDLE, LINK_CUT)]
    return (
        _format_transfers(results, systems, transfers)
        + _format_idle(results, systems)
        + _format_link_cut(results, systems)
        + format_problems(results)
    )
