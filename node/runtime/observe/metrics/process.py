"""Metrics of the node itself: version, memory, clock, workers, TLS certificate and audit log."""

from __future__ import annotations

from collections.abc import Callable

from prometheus_client import CollectorRegistry

from node.runtime.interfaces import Clock
from node.runtime.observe.metric_types import ComputedGauge, CounterFamily, GaugeFamily


class ProcessMetrics:
    """Exports the state of the node's processes."""

    def __init__(self, r: CollectorRegistry, clock: Clock | None) -> None:
        self._used: Callable[[], int] | None = None
        ComputedGauge(
            r, "holdfast_memory_bytes", "Memory used by the node, including its drive processes.", [],
            lambda: [] if self._used is None else [((), float(self._used()))],
        )  # fmt: skip
        ComputedGauge(
            r, "holdfast_clock_timestamp_seconds", "This node's wall clock at the time of the scrape.", [],
            lambda: [] if clock is None else [((), clock.now())],
        )  # fmt: skip
        self._memory_limit = GaugeFamily(r, "holdfast_memory_limit_bytes", "HOLDFAST_MEMORY_LIMIT.")
        self._certificate = GaugeFamily(
            r, "holdfast_certificate_not_after_timestamp_seconds",
            "When this node's TLS certificate expires; 0 without TLS.",
        )  # fmt: skip
        self._workers = GaugeFamily(
            r, "holdfast_workers", "Processes of this node that serve clients."
        )
        self._worker_exits = CounterFamily(
            r, "holdfast_workers_ended", "Workers that exited unexpectedly and were replaced."
        )
        self._build = GaugeFamily(
            r, "holdfast_build_info", "Version and erasure codec.", ["version", "codec"]
        )

    def track_memory(self, used: Callable[[], int], limit_bytes: int) -> None:
        """Sets the memory limit, and the function that each scrape calls for the memory in use."""
        self._used = used
        self._memory_limit.cell().value = float(limit_bytes)

    def set_certificate_expiry(self, ends_s: float) -> None:
        self._certificate.cell().value = ends_s

    def set_worker_count(self, n: int) -> None:
        self._workers.cell().value = float(n)

    def count_worker_exit(self) -> None:
        self._worker_exits.cell().value += 1.0

    def set_build_info(self, version: str, codec: str) -> None:
        self._build.cell(version, codec).value = 1.0


class AuditMetrics:
    """Records how many audit log lines were dropped or await delivery."""

    def __init__(self, r: CollectorRegistry) -> None:
        self._dropped = CounterFamily(
            r, "holdfast_audit_lines_dropped", "Audit records dropped because the buffer was full."
        )
        self._waiting = GaugeFamily(
            r, "holdfast_audit_waiting_bytes", "Audit records pending for syslog or the webhook."
        )

    def count_dropped_lines(self, n: int) -> None:
        self._dropped.cell().value += n

    def set_backlog_bytes(self, size_bytes: int) -> None:
        self._waiting.cell().value = float(size_bytes)
