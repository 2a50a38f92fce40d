"""Writes the results of a run: results.json, table.md and a self-contained report.html."""

from __future__ import annotations

import json
import platform
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from jinja2 import Environment, PackageLoader, StrictUndefined

from chaos.measurements import MANDATORY_LIMITS, MEASUREMENTS
from chaos.runner import ScenarioResult

WIDTH, HEIGHT = 720.0, 90.0  # of a plot


class MeasurementRow(NamedTuple):
    """One measurement in the results table, formatted as text."""

    situation: str
    what: str
    measured: str
    limit: str
    aim: str
    missed: bool


class Plot(NamedTuple):
    title: str
    top: float
    points: str  # of an SVG polyline


def build_measurement_rows(results: Sequence[ScenarioResult]) -> list[MeasurementRow]:
    """Returns a row for each measurement that has a limit or a target. Only a scenario's first row has its title."""
    rows = []
    for result in results:
        scenario, title = result.scenario, result.scenario.title
        limits = scenario.limits | MANDATORY_LIMITS
        for name in [name for name in MEASUREMENTS if name in limits or name in scenario.aims]:
            value = result.figures.get(name)
            row = MeasurementRow(
                title,
                MEASUREMENTS[name].what,
                "not measured" if value is None else _format_with_unit(name, value),
                _format_with_unit(name, limits.get(name)),
                _format_with_unit(name, scenario.aims.get(name)),
                name in limits and (value is None or value > limits[name]),
            )
            rows.append(row)
            title = "…"
    return rows


OVERVIEW = {
    "requests": "requests",
    "failed": "failed",
    "stall_s": "longest request",
    "detected_s": "detected after",
    "back_s": "recovered after",
    "repaired_s": "repaired after",
    "lost": "lost",
}


def render_overview_table(results: Sequence[ScenarioResult]) -> list[str]:
    heads = ["scenario", *OVERVIEW.values(), "result"]
    lines = [f"| {' | '.join(heads)} |", f"| {' | '.join(['---'] * len(heads))} |"]
    for result in results:
        cells = [_format_with_unit(name, result.figures.get(name)) for name in OVERVIEW]
        verdict = "passed" if result.passed else "failed"
        lines.append(f"| {' | '.join([result.scenario.title, *cells, verdict])} |")
    return lines


def _format_with_unit(name: str, value: float | None) -> str:
    if value is None:
        return "-"
    unit = MEASUREMENTS[name].unit
    text = f"{value:.2f}".rstrip("0").rstrip(".") if unit == "s" else f"{value:.0f}"
    return f"{text} {unit}".strip()


def render_markdown(results: Sequence[ScenarioResult], description: str) -> str:
    lines = [f"Environment: {description}.", "", *render_overview_table(results), ""]
    lines += [
        "| scenario | measurement | value | limit | target |",
        "| --- | --- | --- | --- | --- |",
    ]
    lines += [
        f"| {row.situation} | {row.what} | {row.measured} | {row.limit} | {row.aim} |"
        for row in build_measurement_rows(results)
    ]
    return "\n".join(lines) + "\n"


def build_plots(result: ScenarioResult) -> list[Plot]:
    made = []
    for title, name in (
        ("successful requests per second", "ok"),
        ("failed requests", "failed"),
        ("p99 latency in ms", "p99_ms"),
        ("further drive failures that reads tolerate", "margin"),
    ):
        values = [float(row[name] or 0) for row in result.seconds]
        top = max([*values, 1.0])
        step = WIDTH / max(len(values), 1)
        points = [
            f"{(n + 0.5) * step:.1f},{HEIGHT - max(v, 0.0) / top * (HEIGHT - 6):.1f}"
            for n, v in enumerate(values)
        ]
        made.append(Plot(title, top, " ".join(points)))
    return made


def write_reports(results: Sequence[ScenarioResult], folder: Path, description: str) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    at = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime())
    run_info: dict[str, Any] = {"at": at, "machine": platform.machine(), "world": description}
    rows = [
        {
            "name": result.name,
            "passed": result.passed,
            "problems": result.problems,
            "figures": {name: round(value, 3) for name, value in result.figures.items()},
            "events": result.events,
            "seconds": result.seconds,
            "failures": result.failures,
            "scenario": msgspec.to_builtins(result.scenario),
        }
        for result in results
    ]
    (folder / "results.json").write_text(json.dumps(run_info | {"results": rows}, indent=1) + "\n")
    (folder / "table.md").write_text(render_markdown(results, description))
    loader = PackageLoader("chaos")
    pages = Environment(loader=loader, autoescape=True, undefined=StrictUndefined)
    sections = [
        {
            "result": result,
            "plots": build_plots(result),
            "rows": build_measurement_rows([result]),
            "spans": _compute_fault_plot_spans(result),
        }
        for result in results
    ]
    page = pages.get_template("report.html").render(
        facts=run_info, sections=sections, width=WIDTH, height=HEIGHT
    )
    (folder / "report.html").write_text(page)


def _compute_fault_plot_spans(result: ScenarioResult) -> list[tuple[float, float]]:
    scale = WIDTH / max(len(result.seconds), 1)
    ends = {text.removesuffix(" ends"): at for at, text in result.events if text.endswith(" ends")}
    spans = []
    for at, text in result.events:
        if text.endswith(" begins"):
            end = min(ends.get(text.removesuffix(" begins"), 1e9), len(result.seconds))
            spans.append((at * scale, max(end - at, 0.0) * scale))
    return spans
