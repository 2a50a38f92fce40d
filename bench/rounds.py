"""The order in which compared systems take their turns, and the medians of their rounds."""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Sequence
from typing import Any

Figures = dict[str, Any]


def rotate[T](items: Sequence[T], round_number: int) -> list[T]:
    first = round_number % len(items)
    return [*items[first:], *items[:first]]


def interleave[T](items: Sequence[T], rounds: int) -> Iterator[tuple[int, T]]:
    """Yields each turn with its round, from 0. The order rotates, so that caches and machine drift favour none."""
    return ((number, item) for number in range(rounds) for item in rotate(items, number))


def median_figures(rounds: list[Figures]) -> Figures:
    """Returns the median of each number over the rounds, the sum of errors, and other values from the last round."""
    out = {key: value for figures in rounds for key, value in figures.items()}
    for key, value in out.items():
        if isinstance(value, int | float) and not isinstance(value, bool):
            numbers = [r[key] for r in rounds if isinstance(r.get(key), int | float)]
            out[key] = statistics.median(numbers)
    out["errors"] = sum(r.get("errors", 0) for r in rounds)
    return out
