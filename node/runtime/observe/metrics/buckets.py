"""Metrics of bucket usage and bucket features: lifecycle, inventory, access logs, notifications and replication."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.runtime.observe.metric_types import CounterFamily, GaugeFamily


class BucketMetrics:
    """Records bucket usage and what the lifecycle, inventory and access log jobs report."""

    def __init__(self, r: CollectorRegistry) -> None:
        self._objects = GaugeFamily(
            r, "holdfast_objects", "Objects in the cluster, including noncurrent versions."
        )
        self._bytes = GaugeFamily(
            r, "holdfast_object_bytes", "Size of all objects, without parity."
        )
        self._without_series = GaugeFamily(
            r,
            "holdfast_buckets_without_series",
            "Buckets beyond the limit of the series per bucket.",
        )
        self._corrected = CounterFamily(
            r, "holdfast_tallies_mended", "Bucket usage counters that a recount corrected."
        )
        self._expired = CounterFamily(
            r, "holdfast_lifecycle_expired",
            "Versions, delete markers and multipart uploads that lifecycle rules deleted.", ["what"],
            known=("current", "noncurrent", "marker", "upload"),
        )  # fmt: skip
        self._inventories = CounterFamily(
            r, "holdfast_inventories_delivered", "Completed inventory reports."
        )
        self._dropped_lines = CounterFamily(
            r, "holdfast_access_log_lines_dropped",
            "Access log lines dropped because the buffer was full and the target bucket unavailable.",
        )  # fmt: skip

    def set_usage(self, objects: int, size_bytes: int) -> None:
        self._objects.cell().value = float(objects)
        self._bytes.cell().value = float(size_bytes)

    def set_buckets_without_series(self, n: int) -> None:
        self._without_series.cell().value = float(n)

    def count_usage_corrections(self, n: int) -> None:
        self._corrected.cell().value += n

    def count_lifecycle_expiration(self, what: str, count: int) -> None:
        self._expired.cell(what).value += count

    def count_inventory_report(self) -> None:
        self._inventories.cell().value += 1.0

    def count_dropped_log_lines(self, n: int) -> None:
        self._dropped_lines.cell().value += n


class DeliveryMetrics:
    """Records the backlog and results of a delivery queue. `kind` is in the metric names, `what` in their help."""

    def __init__(self, r: CollectorRegistry, kind: str, what: str) -> None:
        self._sent = CounterFamily(
            r, f"holdfast_{kind}", f"{what}: delivered, failed (will be retried) or dropped.", ["outcome"],
            known=("delivered", "failed", "dropped"),
        )  # fmt: skip
        self._waiting = GaugeFamily(
            r, f"holdfast_{kind}_waiting", f"{what} pending on the delivering node; 0 on others."
        )
        self._oldest = GaugeFamily(
            r, f"holdfast_{kind}_oldest_seconds", f"{what}: age of the oldest pending one."
        )

    def set_backlog(self, n: int) -> None:
        self._waiting.cell().value = float(n)

    def set_oldest_pending_age(self, seconds: float) -> None:
        self._oldest.cell().value = seconds

    def count_delivery(self, outcome: str) -> None:
        self._sent.cell(outcome).value += 1.0
