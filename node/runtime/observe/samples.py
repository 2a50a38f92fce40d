"""Keeps recent samples of a node's own metrics, on which it evaluates alert rules."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping

from prometheus_client import CollectorRegistry

FINE_S = 300.0  # every sample is kept for this long
LONG_S = 3600.0  # one sample per FINE_S is kept for this long

Labels = tuple[tuple[str, str], ...]  # sorted by name
Vector = dict[Labels, float]
Samples = Mapping[str, Vector]  # by sample name, with suffixes such as _total


def collect_samples(registry: CollectorRegistry, names: Iterable[str]) -> Samples:
    found: dict[str, Vector] = {}
    for family in registry.restricted_registry(names).collect():
        for sample in family.samples:
            labels = tuple(sorted(sample.labels.items()))
            found.setdefault(sample.name, {})[labels] = sample.value
    return found


class SampleWindow:
    """A sliding window of samples. Metrics are kept for FINE_S seconds, or longer if listed in `long`."""

    def __init__(self, long: Iterable[str] = ()) -> None:
        self.time_s = 0.0
        self._long = tuple(long)
        self._fine: deque[tuple[float, Samples]] = deque()
        self._coarse: deque[tuple[float, Samples]] = deque()

    def add(self, now: float, time_s: float, samples: Samples) -> None:
        """Adds the samples taken at the monotonic time `now` and the wall clock time `time_s`."""
        self.time_s = time_s
        self._fine.append((now, samples))
        while self._fine[0][0] < now - FINE_S:
            self._fine.popleft()
        if not self._coarse or now - self._coarse[-1][0] >= FINE_S:
            self._coarse.append((now, {name: samples.get(name, {}) for name in self._long}))
        while self._coarse[0][0] < now - LONG_S:
            self._coarse.popleft()

    def recent_samples(self, name: str, seconds: float) -> list[tuple[float, Vector]]:
        """Returns a metric's samples of the last `seconds`, oldest first. The newest is always included."""
        newest = self._fine[-1]
        kept = self._fine if seconds <= FINE_S else (*self._coarse, newest)
        return [(at, samples.get(name, {})) for at, samples in kept if at >= newest[0] - seconds]


def histogram_quantile(rows: Iterable[tuple[float, float]], fraction: float) -> float:
    """Interpolates a quantile linearly from (upper bound, cumulative count) rows. Returns 0.0 if they are empty."""
    every = list(rows)
    if not every or every[-1][1] <= 0:
        return 0.0
    rank = fraction * every[-1][1]
    low, below = 0.0, 0.0
    for bound, count in every:
        if count >= rank:
            if bound == float("inf"):
                return low
            return low + (bound - low) * (rank - below) / (count - below) if count > below else low
        low, below = bound, count
    return low
