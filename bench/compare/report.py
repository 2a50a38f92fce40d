"""Formats the comparison as Markdown and marks each target as met or missed."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Sequence
from functools import partial

from bench.compare.cases import (
    IDLE,
    IDLE_TARGET_PERCENT,
    LINK_CUT,
    LINK_CUT_TARGET_S,
    RESTING,
    RESTING_TARGET,
    Case,
)
from bench.compare.meter import CUT_S, RESTING_AFTER_S
from bench.compare.rounds import NOISE, Results, format_number, format_spread
from bench.compare.systems import FLOOR, HOLDFAST, MINIO, RELEASE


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


def _list_pairs(systems: Sequence[str]) -> list[tuple[str, str]]:
    """Returns the ratios to report, each as its numerator and denominator."""
    own = [name for name in systems if name.startswith(HOLDFAST) and name != RELEASE]
    pairs = [(name, MINIO) for name in (*own, FLOOR)] + [(name, RELEASE) for name in own[:1]]
    pairs += [(name, own[0]) for name in own[1:]]
    return [pair for pair in pairs if set(pair) <= set(systems)]


def _format_figure(
    results: Results,
    systems: Sequence[str],
    cases: Sequence[Case],
    title: str,
    figure: str,
    unit: str,
    verdict: Callable[[Results, Case, str], str] | None = None,
) -> str:
    """Returns a table of one figure, with ratios and targets if there is a `verdict`. `unit` is a format string."""
    cases = [case for case in cases if any(results.select(case.name, name) for name in systems)]
    systems = [name for name in systems if any(results.select(case.name, name) for case in cases)]
    columns = {"case": [case.name for case in cases]}
    if any(case.is_realistic for case in cases):
        columns["request"] = [case.title for case in cases]
        columns["connections"] = [str(case.connections) for case in cases]
    else:
        columns["unit"] = [unit.format(case.unit) for case in cases]
    for name in systems:
        columns[name] = [format_spread(results.list_values(c.name, name, figure)) for c in cases]
    if verdict:
        for pair in _list_pairs(systems):
            ratios = (results.list_ratios(case.name, *pair, figure) for case in cases)
            columns[" / ".join(pair)] = list(map(format_spread, ratios))
        for name in [name for name in systems if name.startswith(HOLDFAST) and name != RELEASE][:1]:
            if any(verdicts := [verdict(results, case, name) for case in cases]):
                columns[f"target for {name}"] = verdicts
    return format_table(title, list(columns), list(zip(*columns.values(), strict=True)))


def _format_requests(results: Results, systems: Sequence[str], cases: Sequence[Case]) -> str:
    """The cases are either all realistic or all transfers."""
    is_realistic = any(case.is_realistic for case in cases)
    table = partial(_format_figure, results, systems)
    cost, rate = (" in ms per request", " in requests per second") if is_realistic else ("", "")
    text = table(cases, f"Server CPU{cost}:", "cpu_ms", "ms/{}", judge_case)
    title = f"Throughput{rate}, with the client on the same cores:"
    text += table(cases, title, "rate", "{}/s", judge_rate)
    if is_realistic:
        title = "KiB per request that the servers read from files and sockets:"
        text += table(cases, title, "read_kib", "KiB/{}")
    counted = {row["case"] for row in results.rows if "syncs" in row}
    writes = [case for case in cases if case.name in counted]
    return text + table(writes, f"Syncs{' per request' * is_realistic}:", "syncs", "syncs/{}")


def _format_idle(results: Results, systems: Sequence[str], case: Case, title: str) -> str:
    rows, figure = [], case.cost_figure
    for name in systems:
        if values := results.list_values(case.name, name, figure):
            is_own = name.startswith(HOLDFAST) and name != RELEASE
            ratios = results.list_ratios(case.name, name, RELEASE, figure) if is_own else []
            verdict = ""
            if is_own and case == IDLE:
                verdict = f"{IDLE_TARGET_PERCENT:g} %: {judge(values, IDLE_TARGET_PERCENT, 0)}"
            elif ratios:
                verdict = f"ratio {RESTING_TARGET:g}: {judge(ratios, RESTING_TARGET, 0)}"
            ratio = [format_spread(ratios)] * (RELEASE in systems)
            rows.append([name, format_spread(values), *ratio, verdict])
    head = ["system", "% of a core", *[f"ratio to {RELEASE}"] * (RELEASE in systems), "target"]
    return format_table(title, head, rows)


def format_regressions(results: Results, cases: Sequence[Case]) -> str:
    """Names the cases in which Holdfast needs more CPU time than the release."""
    ratios = {
        case: results.list_ratios(case.name, HOLDFAST, RELEASE, case.cost_figure) for case in cases
    }
    if not any(ratios.values()):
        return ""
    slower = [
        f"{case.name} {format_spread(ratios[case])}"
        for case in cases
        if results.is_slower(case, HOLDFAST, RELEASE)
    ]
    rule = f"a median CPU ratio above {format_number(NOISE)}, and three of four rounds above 1"
    return f"Slower than {RELEASE} ({rule}): {', '.join(slower) or 'no case'}.\n\n"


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
    loads = [case for case in cases if case not in (IDLE, RESTING, LINK_CUT)]
    return (
        _format_requests(results, systems, [case for case in loads if not case.is_realistic])
        + _format_requests(results, systems, [case for case in loads if case.is_realistic])
        + _format_idle(results, systems, IDLE, "A new, idle cluster:")
        + _format_idle(results, systems, RESTING, f"After {RESTING_AFTER_S:g} s without requests:")
        + format_regressions(results, cases)
        + _format_link_cut(results, systems)
        + format_problems(results)
    )
