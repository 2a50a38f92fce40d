"""Keeps the last hours of a node's request and sync statistics in memory, for the console's charts.

Intervals start at multiples of their length on the wall clock, so that those of different nodes line up. Recent
minutes have a finer resolution than earlier hours. Periods in which the node was not running have no entry.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from node.base.limits import HISTORY_COARSE_S, HISTORY_FINE_S, HISTORY_HOURS, HISTORY_MINUTES
from node.runtime.interfaces import Clock
from node.runtime.observe.metric_types import CALL_BOUNDS_S, REQUEST_BOUNDS_S, HistogramFamily
from node.runtime.observe.metrics import Metrics


class IntervalStats(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Request statistics of the `seconds` from wall clock time `at_s`. Sent between nodes: only append fields.

    `answers` and `syncs` are histograms over REQUEST_BOUNDS_S and CALL_BOUNDS_S, each with a final overflow bucket.
    """

    at_s: int
    seconds: float
    requests: int
    failed: int  # 5xx responses
    received_bytes: int
    sent_bytes: int
    answers: tuple[int, ...]  # time to first byte
    syncs: tuple[int, ...]


class HistoryPage(msgspec.Struct, array_like=True, frozen=True):
    """A node's history at one resolution. `now_s` is the current time on that node's wall clock."""

    now_s: float
    step_s: int
    steps: tuple[IntervalStats, ...]


class _CounterTotals(NamedTuple):
    """Counter values since the node started."""

    requests: int
    failed: int
    received_bytes: int
    sent_bytes: int
    answers: tuple[int, ...]
    syncs: tuple[int, ...]


def _read_totals(metrics: Metrics) -> _CounterTotals:
    requests = [
        (status, cell.value) for (_, status), cell in metrics.requests.completed.cells_by_labels()
    ]
    return _CounterTotals(
        int(sum(count for _, count in requests)),
        int(sum(count for status, count in requests if status.startswith("5"))),
        int(metrics.requests.received_bytes.cell().value),
        int(metrics.requests.sent_bytes.cell().value),
        _sum_histogram_buckets(metrics.requests.first_byte_seconds, len(REQUEST_BOUNDS_S)),
        _sum_histogram_buckets(metrics.drives.sync_seconds, len(CALL_BOUNDS_S)),
    )


def _sum_histogram_buckets(family: HistogramFamily, bounds: int) -> tuple[int, ...]:
    rows = [cell.counts for _, cell in family.cells_by_labels()]
    return tuple(map(sum, zip(*rows, strict=True))) if rows else (0,) * (bounds + 1)


def _subtract_counts(before: tuple[int, ...], after: tuple[int, ...]) -> tuple[int, ...]:
    return tuple(new - old for old, new in zip(before, after, strict=True))


class _IntervalSeries:
    """The most recent intervals at one resolution."""

    def __init__(self, step_s: int, kept: int) -> None:
        self.step_s = step_s
        self.steps: deque[IntervalStats] = deque(maxlen=kept)
        self._number: int | None = None  # index of the current interval
        self._began = 0.0
        self._before: _CounterTotals | None = None

    def close_finished_interval(
        self, now: float, now_s: float, totals: Callable[[], _CounterTotals]
    ) -> None:
        number = int(now_s // self.step_s)
        if number == self._number:
            return
        after, before = totals(), self._before
        if self._number is not None and before is not None:
            at_s = self._number * self.step_s
            while self.steps and self.steps[-1].at_s >= at_s:  # the clock was set back
                self.steps.pop()
            self.steps.append(self._build_interval(at_s, now - self._began, before, after))
        self._number, self._began, self._before = number, now, after

    def _build_interval(
        self, at_s: int, seconds: float, before: _CounterTotals, after: _CounterTotals
    ) -> IntervalStats:
        return IntervalStats(
            at_s,
            seconds,
            after.requests - before.requests,
            after.failed - before.failed,
            after.received_bytes - before.received_bytes,
            after.sent_bytes - before.sent_bytes,
            _subtract_counts(before.answers, after.answers),
            _subtract_counts(before.syncs, after.syncs),
        )


class MetricsHistory:
    def __init__(self, metrics: Metrics, clock: Clock) -> None:
        self._metrics = metrics
        self._clock = clock
        self._fine = _IntervalSeries(HISTORY_FINE_S, HISTORY_MINUTES * 60 // HISTORY_FINE_S)
        self._coarse = _IntervalSeries(HISTORY_COARSE_S, HISTORY_HOURS * 3600 // HISTORY_COARSE_S)

    def close_finished_intervals(self) -> None:
        """Closes finished intervals. Call it several times per fine interval."""
        now, now_s = self._clock.monotonic(), self._clock.now()
        for track in (self._fine, self._coarse):
            track.close_finished_interval(now, now_s, lambda: _read_totals(self._metrics))

    def get_page(self, *, coarse: bool) -> HistoryPage:
        track = self._coarse if coarse else self._fine
        return HistoryPage(self._clock.now(), track.step_s, tuple(track.steps))
