"""A node's own metrics over the last minutes, read as Prometheus reads them: what alerts are judged by.

Each question gives a number for each group of series, by the values of the labels `by`, as `sum by (set) (...)` does.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping

from prometheus_client import CollectorRegistry

WINDOW_S = 300.0  # of rates
LONG_S = 3600.0  # how far `growth` can look back, in steps of WINDOW_S

Labels = tuple[tuple[str, str], ...]
Samples = Mapping[str, Mapping[Labels, float]]  # by the names that the exposition has
Vector = dict[tuple[str, ...], float]
Wanted = str | Callable[[str], bool]
Fold = Callable[[Iterable[float]], float]


def scraped(registry: CollectorRegistry, names: Iterable[str]) -> Samples:
    """The samples of these names as they are now."""
    found: dict[str, dict[Labels, float]] = {}
    for family in registry.restricted_registry(names).collect():
        for sample in family.samples:
            labels = tuple(sorted(sample.labels.items()))
            found.setdefault(sample.name, {})[labels] = sample.value
    return found


def above(found: Vector, limit: float) -> Vector:
    return {group: value for group, value in found.items() if value > limit}


class Window:
    """`time_s`: what time it is, for metrics that are a moment."""

    def __init__(self, long: Iterable[str] = ()) -> None:
        """`long`: names that `growth` is asked for."""
        self.time_s = 0.0
        self._long = tuple(long)
        self._taken: deque[tuple[float, Samples]] = deque()
        self._older: deque[tuple[float, Samples]] = deque()

    def take(self, now: float, time_s: float, samples: Samples) -> None:
        """`now`: monotonic."""
        self.time_s = time_s
        self._taken.append((now, samples))
        while self._taken[0][0] < now - WINDOW_S:
            self._taken.popleft()
        if not self._older or now - self._older[-1][0] >= WINDOW_S:
            self._older.append((now, {name: samples.get(name, {}) for name in self._long}))
        while self._older[0][0] < now - LONG_S:
            self._older.popleft()

    # ---- questions ------------------------------------------------------------------------------------
    def last(self, name: str, *by: str, fold: Fold = max, **where: Wanted) -> Vector:
        """The newest values."""
        return _folded(_matching(self._taken[-1][1], name, where), by, fold)

    def highest(self, name: str, seconds: float, *by: str) -> Vector:
        """Of all values in so long."""
        now = self._taken[-1][0]
        rows = (
            row for at, samples in self._taken if at >= now - seconds
            for row in _matching(samples, name, {})
        )  # fmt: skip
        return _folded(rows, by, max)

    def rate(self, name: str, *by: str, **where: Wanted) -> Vector:
        """A second, over WINDOW_S or as long as there is anything."""
        (began, first), (now, last) = self._taken[0], self._taken[-1]
        if now <= began:
            return {}
        before = first.get(name, {})
        rows = (
            (labels, (value - before.get(labels, 0.0)) / (now - began))
            for labels, value in _matching(last, name, where)
        )
        return _folded(rows, by, sum)

    def growth(self, name: str, seconds: float, *by: str) -> Vector:
        """How much a counter has grown in so long. One that was not there before began at 0."""
        now, last = self._taken[-1]
        before = next(samples for at, samples in self._older if at >= now - seconds).get(name, {})
        rows = (
            (labels, value - before.get(labels, 0.0)) for labels, value in _matching(last, name, {})
        )
        return _folded(rows, by, sum)

    def quantile(self, name: str, part: float, **where: Wanted) -> float:
        """Of a histogram, over WINDOW_S. 0.0: it saw nothing."""
        rates = self.rate(f"{name}_bucket", "le", **where)
        rows = sorted((float(bound), rate) for (bound,), rate in rates.items())
        return quantile(rows, part)


def quantile(rows: Iterable[tuple[float, float]], part: float) -> float:
    """`rows`: ascending bounds, and how many lie up to each. Within a bucket they are taken to lie evenly."""
    every = list(rows)
    if not every or every[-1][1] <= 0:
        return 0.0
    rank = part * every[-1][1]
    low, below = 0.0, 0.0
    for bound, count in every:
        if count >= rank:
            if bound == float("inf"):
                return low
            return low + (bound - low) * (rank - below) / (count - below) if count > below else low
        low, below = bound, count
    return low


def _matching(
    samples: Samples, name: str, where: Mapping[str, Wanted]
) -> Iterator[tuple[Labels, float]]:
    for labels, value in samples.get(name, {}).items():
        has = dict(labels)
        if all(
            has.get(label) == wanted if isinstance(wanted, str) else wanted(has.get(label, ""))
            for label, wanted in where.items()
        ):
            yield labels, value


def _folded(rows: Iterable[tuple[Labels, float]], by: tuple[str, ...], fold: Fold) -> Vector:
    groups: dict[tuple[str, ...], list[float]] = {}
    for labels, value in rows:
        has = dict(labels)
        groups.setdefault(tuple(has.get(label, "") for label in by), []).append(value)
    return {group: fold(values) for group, values in groups.items()}
