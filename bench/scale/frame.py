"""Defines scale cases, finds and runs them, and formats their results."""

from __future__ import annotations

import importlib
import pkgutil
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from types import ModuleType

GROWTH = 10
HEADINGS = ("case", "sizes", "figure", "at size", "at 10x", "ratio", "target", "met")


@dataclass(frozen=True, slots=True, kw_only=True)
class Sizes:
    """The smaller size of a case for each value of --size."""

    small: int
    default: int
    full: int


@dataclass(frozen=True, slots=True)
class Figure:
    """A measured quantity and its targets, if it has any.

    `at_most` and `at_least` apply to the value at each size. The ratio is the value at the larger size divided by
    that at the smaller one.
    """

    name: str
    unit: str = ""
    at_most: float | None = None
    at_least: float | None = None
    max_ratio: float | None = None
    min_ratio: float | None = None

    def describe_target(self) -> str:
        limits = {
            "<=": self.at_most,
            ">=": self.at_least,
            "ratio <=": self.max_ratio,
            "ratio >=": self.min_ratio,
        }
        return ", ".join(f"{text} {limit:g}" for text, limit in limits.items() if limit is not None)

    def check_target(self, values: Sequence[float]) -> bool | None:
        """Returns whether the values meet every target, or None if no target applies to them."""
        checks = []
        if self.at_most is not None:
            checks.append(max(values) <= self.at_most)
        if self.at_least is not None:
            checks.append(min(values) >= self.at_least)
        if (ratio := compute_ratio(values)) is not None:
            if self.max_ratio is not None:
                checks.append(ratio <= self.max_ratio)
            if self.min_ratio is not None:
                checks.append(ratio >= self.min_ratio)
        return all(checks) if checks else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """One measurement. `measure` takes a size, which is a number of `counts`, and returns each figure by name."""

    name: str
    counts: str
    sizes: Sizes
    measure: Callable[[int], Mapping[str, float]]
    figures: Sequence[Figure]


@dataclass(frozen=True, slots=True, kw_only=True)
class FigureResult:
    name: str
    unit: str
    values: list[float]
    ratio: float | None
    target: str
    is_met: bool | None


@dataclass(frozen=True, slots=True, kw_only=True)
class CaseResult:
    name: str
    counts: str
    sizes: list[int]
    elapsed_s: float
    figures: list[FigureResult] = field(default_factory=list)
    error: str = ""

    @property
    def has_passed(self) -> bool:
        return not self.error and all(figure.is_met is not False for figure in self.figures)


class CaseSkipped(Exception):
    """This machine lacks something that the case needs."""


def compute_ratio(values: Sequence[float]) -> float | None:
    """Returns the second value divided by the first, or None if only one size was measured."""
    if len(values) < 2:
        return None
    if not values[0]:
        return float("inf") if values[1] else 1.0
    return values[1] / values[0]


def find_cases(package: ModuleType, only: Sequence[str] = ()) -> dict[str, Case]:
    """Returns the cases by "area.name". `only` selects areas and cases; an unknown one raises LookupError."""
    found: dict[str, Case] = {}
    areas = {name.partition(".")[0] for name in only}
    for module in pkgutil.iter_modules(package.__path__):
        if module.name.startswith("_") or (only and module.name not in areas):
            continue
        for case in getattr(
            importlib.import_module(f"{package.__name__}.{module.name}"), "CASES", ()
        ):
            name = f"{module.name}.{case.name}"
            if not only or module.name in only or name in only:
                found[name] = case
    known = {*found, *(name.partition(".")[0] for name in found)}
    if unknown := [name for name in only if name not in known]:
        raise LookupError(f"no such area or case: {', '.join(unknown)}")
    return found


def run_case(name: str, case: Case, sizes: list[int]) -> CaseResult:
    """Measures a case at each size. A failure becomes part of the result, so that the other cases still run."""
    began = time.monotonic()
    figures, error = [], ""
    try:
        runs = [case.measure(size) for size in sizes]
        figures = [_evaluate_figure(f, [run[f.name] for run in runs]) for f in case.figures]
    except CaseSkipped:
        raise
    except Exception as failure:
        traceback.print_exc()
        error = f"{type(failure).__name__}: {failure}".splitlines()[0]
    return CaseResult(
        name=name,
        counts=case.counts,
        sizes=sizes,
        elapsed_s=time.monotonic() - began,
        figures=figures,
        error=error,
    )


def _evaluate_figure(figure: Figure, values: list[float]) -> FigureResult:
    return FigureResult(
        name=figure.name,
        unit=figure.unit,
        values=values,
        ratio=compute_ratio(values),
        target=figure.describe_target(),
        is_met=figure.check_target(values),
    )


def format_table(results: Sequence[CaseResult]) -> str:
    """Returns a table with one row for each figure, followed by a line for each failed case."""
    rows: list[Sequence[str]] = [HEADINGS]
    for result in results:
        sizes = " and ".join(f"{size:,}" for size in result.sizes)
        lead = (result.name, f"{sizes} {result.counts}")
        for figure in result.figures:
            smaller, larger = [*map(_format_number, figure.values), ""][:2]
            ratio = "" if figure.ratio is None else f"{figure.ratio:.2f}"
            label = f"{figure.name} ({figure.unit})" if figure.unit else figure.name
            verdict = {True: "yes", False: "NO", None: ""}[figure.is_met]
            rows.append((*lead, label, smaller, larger, ratio, figure.target, verdict))
            lead = ("", "")
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows]
    lines += [f"{result.name} FAILED: {result.error}" for result in results if result.error]
    return "\n".join(lines)


def _format_number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
