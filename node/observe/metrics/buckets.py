"""Metrics of bucket usage and bucket features: lifecycle, inventory, access logs, notifications and replication."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.observe.metric_types import Counters, Gauges


class BucketMetrics:
    """Records bucket usage and what the lifecycle, inventory and access log jobs report."""

    def __init__(self, r: CollectorRegistry) -> None:
        self._objects = Gauges(
            r, "holdfast_objects", "Objects in the cluster, including noncurrent versions."
        )
        self._bytes = Gauges(r, "holdfast_object_bytes", "Size of all objects, without parity.")
        self._corrected = Counters(
            r, "holdfast_tallies_mended", "Bucket usage counters that a recount corrected."
        )
        self._expired = Counters(
            r, "holdfast_lifecycle_expired",
            "Versions, delete markers and multipart uploads that lifecycle rules deleted.", ["what"],
            known=("current", "noncurrent", "marker", "upload"),
        )  # fmt: skip
        self._inventories = Counters(
            r, "holdfast_inventories_delivered", "Completed inventory reports."
        )
        self._dropped_lines = Counters(
            r, "holdfast_access_log_lines_dropped",
            "Access log lines dropped because the buffer was full and the target bucket unavailable.",
        )  # fmt: skip

    def set_usage(self, objects: int, size_bytes: int) -> None:
        self._objects.cell().value = float(objects)
        self._bytes.cell().value = float(size_bytes)

    def usage_corrected(self, n: int) -> None:
        self._corrected.cell().value += n

    def expired(self, what: str) -> None:
        self._expired.cell(what).value += 1.0

    def inventory_delivered(self) -> None:
        self._inventories.cell().value += 1.0

    def access_lines_dropped(self, n: int) -> None:
        self._dropped_lines.cell().value += n


class DeliveryMetrics:
    """Records the backlog and results of a delivery queue. `kind` is in the metric names, `what` in their help."""

    def __init__(self, r: CollectorRegistry, kind: str, what: str) -> None:
        self._sent = Counters(
            r, f"holdfast_{kind}", f"{what}: delivered, failed (will be retried) or dropped.", ["outcome"],
            known=("delivered", "failed", "dropped"),
        )  # fmt: skip
        self._waiting = Gauges(
            r, f"holdfast_{kind}_waiting", f"{what} pending on the delivering node; 0 on others."
        )
        self._oldest = Gauges(
            r, f"holdfast_{kind}_oldest_seconds", f"{what}: age of the oldest pending one."
        )

    def events_waiting(self, n: int) -> None:
        self._waiting.cell().value = float(n)

    def oldest_event(self, seconds: float) -> None:
        self._oldest.cell().value = seconds

    def event_sent(self, outcome: str) -> None:
        self._sent.cell(outcome).value += 1.0
