"""What this node did in the last hours, in its memory: for charts that need no Prometheus.

Steps begin at multiples of their length on the wall clock, so that those of several nodes lie beside each other. The
last minutes have fine steps, the hours before coarser ones. Nothing is filled in: a time in which the node did not run
has no step.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from node.limits import HISTORY_COARSE_S, HISTORY_FINE_S, HISTORY_HOURS, HISTORY_MINUTES
from node.observe.catalog import CALL_BOUNDS_S, REQUEST_BOUNDS_S
from node.observe.families import Histograms
from node.observe.metrics import Metrics
from node.runtime.ports import Clock


class Step(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What happened in `seconds` from `at_s` (wall clock) on. Nodes send it to each other: fields are only appended.

    `answers` and `syncs` count by REQUEST_BOUNDS_S and CALL_BOUNDS_S, and last what took longer.
    """

    at_s: int
    seconds: float
    requests: int
    failed: int  # answered with 5xx
    received_bytes: int
    sent_bytes: int
    answers: tuple[int, ...]  # times to the first byte of the answer
    syncs: tuple[int, ...]


class HistoryPage(msgspec.Struct, array_like=True, frozen=True):
    """`now_s`: the wall clock that the steps are of."""

    now_s: float
    step_s: int
    steps: tuple[Step, ...]


class _Totals(NamedTuple):
    """Since the start."""

    requests: int
    failed: int
    received_bytes: int
    sent_bytes: int
    answers: tuple[int, ...]
    syncs: tuple[int, ...]


def _totals(metrics: Metrics) -> _Totals:
    requests = [(status, cell.value) for (_, status), cell in metrics.requests.cells()]
    return _Totals(
        int(sum(count for _, count in requests)),
        int(sum(count for status, count in requests if status.startswith("5"))),
        int(metrics.received_bytes.cell().value),
        int(metrics.sent_bytes.cell().value),
        _counts(metrics.first_byte_seconds, len(REQUEST_BOUNDS_S)),
        _counts(metrics.drive_sync_seconds, len(CALL_BOUNDS_S)),
    )


def _counts(family: Histograms, bounds: int) -> tuple[int, ...]:
    rows = [cell.counts for _, cell in family.cells()]
    return tuple(map(sum, zip(*rows, strict=True))) if rows else (0,) * (bounds + 1)


def _grown(before: tuple[int, ...], after: tuple[int, ...]) -> tuple[int, ...]:
    return tuple(new - old for old, new in zip(before, after, strict=True))


class _Track:
    """The last steps of one length."""

    def __init__(self, step_s: int, kept: int) -> None:
        self.step_s = step_s
        self.steps: deque[Step] = deque(maxlen=kept)
        self._number: int | None = None  # of the step under way
        self._began = 0.0
        self._before: _Totals | None = None

    def run_once(self, now: float, now_s: float, totals: Callable[[], _Totals]) -> None:
        number = int(now_s // self.step_s)
        if number == self._number:
            return
        after, before = totals(), self._before
        if self._number is not None and before is not None:
            self._keep(self._step(self._number * self.step_s, now - self._began, before, after))
        self._number, self._began, self._before = number, now, after

    def _step(self, at_s: int, seconds: float, before: _Totals, after: _Totals) -> Step:
        return Step(
            at_s,
            seconds,
            after.requests - before.requests,
            after.failed - before.failed,
            after.received_bytes - before.received_bytes,
            after.sent_bytes - before.sent_bytes,
            _grown(before.answers, after.answers),
            _grown(before.syncs, after.syncs),
        )

    def _keep(self, step: Step) -> None:
        while self.steps and self.steps[-1].at_s >= step.at_s:  # the clock was set back
            self.steps.pop()
        self.steps.append(step)


class History:
    def __init__(self, metrics: Metrics, clock: Clock) -> None:
        self._metrics = metrics
        self._clock = clock
        self._fine = _Track(HISTORY_FINE_S, HISTORY_MINUTES * 60 // HISTORY_FINE_S)
        self._coarse = _Track(HISTORY_COARSE_S, HISTORY_HOURS * 3600 // HISTORY_COARSE_S)

    def run_once(self) -> None:
        """To be called several times in a fine step."""
        now, now_s = self._clock.monotonic(), self._clock.now()
        for track in (self._fine, self._coarse):
            track.run_once(now, now_s, lambda: _totals(self._metrics))

    def page(self, *, coarse: bool) -> HistoryPage:
        track = self._coarse if coarse else self._fine
        return HistoryPage(self._clock.now(), track.step_s, tuple(track.steps))
