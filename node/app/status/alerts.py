"""Merges the alerts of all nodes, so that each appears once."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from node.api.admin import models
from node.app.status.reports import NodeReport
from node.runtime.observe.alerts import Alert

_SEVERITIES: tuple[models.Severity, ...] = ("critical", "warning", "info")


def merge_alerts(
    reports: Mapping[str, NodeReport], missing_nodes: tuple[models.UnreportedNode, ...]
) -> models.Alerts:
    """Returns the merged alerts. One that fires on any node is not also listed as pending."""
    firing = _deduplicate_alerts({node: each.alerts for node, each in reports.items()})
    pending = _deduplicate_alerts({node: each.pending_alerts for node, each in reports.items()})
    fired = {(each.name, each.summary) for each in firing}
    return models.Alerts(
        alerts=firing,
        pending=tuple(each for each in pending if (each.name, each.summary) not in fired),
        silent=missing_nodes,
    )


def _deduplicate_alerts(by_node: Mapping[str, Sequence[Alert]]) -> tuple[models.Alert, ...]:
    found: dict[tuple[str, str, str], tuple[float, tuple[str, ...]]] = {}
    for node, each in by_node.items():
        for alert in each:
            key = alert.severity, alert.name, alert.summary
            since_s, nodes = found.get(key, (alert.since_s, ()))
            found[key] = min(since_s, alert.since_s), (*nodes, node)
    return tuple(
        models.Alert(name=name, severity=severity, summary=summary, since_s=since_s, nodes=nodes)
        for severity in _SEVERITIES
        for (level, name, summary), (since_s, nodes) in sorted(found.items())
        if level == severity
    )
