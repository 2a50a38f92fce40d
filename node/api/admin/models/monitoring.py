"""JSON models for recent performance metrics and active alerts."""

from __future__ import annotations

from typing import Literal

from node.api.admin.models.base import ApiModel

Severity = Literal["critical", "warning", "info"]


class UnreportedNode(ApiModel):
    """A node whose data is missing from a response, with the reason."""

    node: str
    reason: str


class MetricsHistory(ApiModel):
    """Time series of equal length. Each row covers `step_s` seconds from `at_s` (Unix time).

    `heard` is the number of nodes in a row. Values combine these nodes and are None without data. `answer_*` is the
    time to first byte, and `sync_*` is the sync latency of the drives.
    """

    step_s: int
    nodes: tuple[str, ...]
    silent: tuple[UnreportedNode, ...] = ()
    at_s: tuple[int, ...] = ()
    heard: tuple[int, ...] = ()
    requests_per_s: tuple[float | None, ...] = ()
    failed_per_s: tuple[float | None, ...] = ()
    received_per_s: tuple[float | None, ...] = ()
    sent_per_s: tuple[float | None, ...] = ()
    answer_median_s: tuple[float | None, ...] = ()
    answer_p99_s: tuple[float | None, ...] = ()
    sync_median_s: tuple[float | None, ...] = ()
    sync_p99_s: tuple[float | None, ...] = ()


class Alert(ApiModel):
    """An alert and the `nodes` that report it. `runbook` is its section of the manual, in Markdown."""

    name: str
    severity: Severity
    summary: str
    since_s: float
    nodes: tuple[str, ...]
    runbook: str = ""


class Alerts(ApiModel):
    """Active alerts, most severe first. The alerts of the `silent` nodes are unknown."""

    alerts: tuple[Alert, ...] = ()
    pending: tuple[Alert, ...] = ()
    silent: tuple[UnreportedNode, ...] = ()


class AlertTarget(ApiModel):
    """An entry of HOLDFAST_ALERT_URLS, named by position and scheme. `error` is empty if it accepted the message."""

    name: str
    error: str


class AlertTestResult(ApiModel):
    """The result of a test message for each target."""

    targets: tuple[AlertTarget, ...]
