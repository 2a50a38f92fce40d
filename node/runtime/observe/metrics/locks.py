"""Metrics of the distributed locks."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.runtime.observe.cascading_failures import FailureEvent
from node.runtime.observe.metric_types import (
    CALL_BOUNDS_S,
    CounterFamily,
    GaugeFamily,
    HistogramFamily,
)
from node.runtime.observe.metrics.failures import CascadeMetrics

LOCK_CLASSES = ("iam", "config", "object", "bucket")


class LockMetrics:
    """Records lock waits, retries and timeouts (as a `LockObserver`), and the state of this node's lock server."""

    def __init__(self, r: CollectorRegistry, cascades: CascadeMetrics) -> None:
        self._cascades = cascades
        self._retries = CounterFamily(
            r, "rustfs_config_lock_retries", "Lock retries, by resource class.", ["operation"], known=LOCK_CLASSES,
        )  # fmt: skip
        self._timeouts = CounterFamily(
            r, "rustfs_config_lock_timeouts", "Lock acquisitions that failed after all retries, by resource class.",
            ["operation"], known=LOCK_CLASSES,
        )  # fmt: skip
        self._seconds = HistogramFamily(
            r, "holdfast_lock_wait_seconds", "Time to acquire a lock.", CALL_BOUNDS_S, ["class"]
        )
        self._lost = CounterFamily(
            r, "holdfast_locks_lost", "Leases lost while held.", ["class"], known=LOCK_CLASSES
        )
        self._held = GaugeFamily(r, "holdfast_locks_held", "Locks granted or queued on this node.")
        self._broken = CounterFamily(
            r, "holdfast_locks_broken",
            "Locks revoked from an unresponsive, offline or expired holder, or released by force.",
        )  # fmt: skip

    def on_retry(self, resource_class: str) -> None:
        self._retries.cell(resource_class).value += 1.0

    def on_timeout(self, resource_class: str) -> None:
        self._timeouts.cell(resource_class).value += 1.0
        self._cascades.record_event(FailureEvent.LOCK_TIMEOUT)

    def on_acquired(self, resource_class: str, seconds: float) -> None:
        self._seconds.cell(resource_class).observe(seconds)

    def on_lost(self, resource_class: str) -> None:
        self._lost.cell(resource_class).value += 1.0

    def set_locks_held(self, n: int) -> None:
        self._held.cell().value = float(n)

    def set_locks_revoked(self, total: int) -> None:
        self._broken.cell().value = float(total)
