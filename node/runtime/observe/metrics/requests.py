"""Metrics of client requests and admission control."""

from __future__ import annotations

from node.runtime.observe.cascading_failures import FailureEvent
from node.runtime.observe.exposition import MetricsRegistry
from node.runtime.observe.metric_types import (
    REQUEST_BOUNDS_S,
    CounterFamily,
    GaugeFamily,
    HistogramCell,
    HistogramFamily,
    ValueCell,
)
from node.runtime.observe.metrics.failures import CascadeMetrics

S3_CLASSES = ("read", "write", "list", "upload", "download")
_UPLOADS = frozenset(
    {"PutObject", "UploadPart", "UploadPartCopy", "CopyObject", "CompleteMultipartUpload"}
)
_SERVER_ERROR = 500


class RequestMetrics:
    """Records the request metrics of the S3 API and the other APIs."""

    def __init__(self, r: MetricsRegistry, cascades: CascadeMetrics) -> None:
        self._registry = r
        self._cascades = cascades
        self._cells: dict[tuple[str, int], tuple[ValueCell, HistogramCell, HistogramCell]] = {}
        self.completed = CounterFamily(
            r, "holdfast_requests", "Completed S3 requests.", ["operation", "status"]
        )
        self._seconds = HistogramFamily(
            r, "holdfast_request_duration_seconds", "Time from the request header to the last byte of the response.",
            REQUEST_BOUNDS_S, ["operation"],
        )  # fmt: skip
        self.first_byte_seconds = HistogramFamily(
            r, "holdfast_request_first_byte_seconds", "Time from the request header to the first byte of the response.",
            REQUEST_BOUNDS_S, ["operation"],
        )  # fmt: skip
        self.received_bytes = CounterFamily(
            r, "holdfast_received_bytes", "Bytes of S3 request bodies."
        )
        self.sent_bytes = CounterFamily(r, "holdfast_sent_bytes", "Bytes of S3 response bodies.")
        self._received, self._sent = self.received_bytes.cell(), self.sent_bytes.cell()
        self._in_flight = GaugeFamily(
            r, "holdfast_requests_in_flight", "S3 requests in progress.", ["operation"]
        )
        self._admitted = GaugeFamily(
            r, "holdfast_admission_requests",
            "S3 requests that hold a permit (running) or are queued for one (waiting).", ["class", "state"],
        )  # fmt: skip
        for traffic in S3_CLASSES:
            for state in ("running", "waiting"):
                self._admitted.cell(traffic, state)
        self._refused = CounterFamily(
            r, "holdfast_admission_refused",
            "S3 requests rejected with 503 SlowDown because their class was at its limit.", ["class"], known=S3_CLASSES,
        )  # fmt: skip
        self._shed = CounterFamily(
            r, "holdfast_shed", "Work rejected because of a limit.", ["what"], known=["s3"]
        )

    def render(self) -> bytes:
        """Returns the metrics of all subsystems, for the S3 port's /metrics route."""
        return self._registry.render()

    def record_request(
        self, operation: str, status: int, seconds: float, first_byte_s: float | None = None
    ) -> None:
        """Records a completed request. `first_byte_s` is None if the whole response was sent at the end."""
        cells = self._cells.get((operation, status))
        if cells is None:
            cells = self._cells[operation, status] = (
                self.completed.cell(operation, str(status)),
                self._seconds.cell(operation),
                self.first_byte_seconds.cell(operation),
            )
        count, duration, first_byte = cells
        count.value += 1.0
        duration.observe(seconds)
        first_byte.observe(seconds if first_byte_s is None else first_byte_s)
        if status >= _SERVER_ERROR and operation in _UPLOADS:
            self._cascades.record_event(FailureEvent.UPLOAD_FAILED)

    def record_worker_requests(self, operation: str, status: str, n: int) -> None:
        """Passes a worker's failed uploads to cascade detection. The requests are already counted."""
        if status.isdecimal() and int(status) >= _SERVER_ERROR and operation in _UPLOADS:
            for _ in range(n):
                self._cascades.record_event(FailureEvent.UPLOAD_FAILED)

    def count_received_bytes(self, size_bytes: int) -> int:
        self._received.value += size_bytes
        return size_bytes

    def count_sent_bytes(self, size_bytes: int) -> int:
        self._sent.value += size_bytes
        return size_bytes

    def adjust_in_flight(self, operation: str, delta: int) -> None:
        self._in_flight.cell(operation).value += delta

    def adjust_admission_gauge(self, traffic: str, state: str, delta: int) -> None:
        self._admitted.cell(traffic, state).value += delta

    def count_admission_rejection(self, traffic: str) -> None:
        self._refused.cell(traffic).value += 1.0

    def count_load_shedding(self, what: str) -> None:
        self._shed.cell(what).value += 1.0
