"""Merges the alerts of all nodes, so that each appears once."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from node.api.admin import models
from node.app.status.reports import NodeReport
from node.base.model.single_node import omit_single_node
from node.runtime.observe.alerts import Alert

_SEVERITIES: tuple[models.Severity, ...] = ("critical", "warning", "info")


def merge_alerts(
    reports: Mapping[str, NodeReport], missing_nodes: tuple[models.UnreportedNode, ...]
) -> models.Alerts:
    """Returns the merged alerts. One that fires on any node is not also listed as pending."""
    members = [*reports, *(each.node for each in missing_nodes)]
    firing = _deduplicate_alerts({node: each.alerts for node, each in reports.items()}, members)
    pending = _deduplicate_alerts(
        {node: each.pending_alerts for node, each in reports.items()}, members
    )
    fired = {(each.name, each.summary) for each in firing}
    return models.Alerts(
        alerts=firing,
        pending=tuple(each for each in pending if (each.name, each.summary) not in fired),
        silent=missing_nodes,
    )


def list_alert_targets(reports: Collection[NodeReport]) -> tuple[str, ...] | None:
    """Any node with targets can become the sender, so all of them count."""
    found = dict.fromkeys(scheme for each in reports for scheme in each.alert_schemes or ())
    is_unknown = not found and any(each.alert_schemes is None for each in reports)
    return None if is_unknown else tuple(found)


def _deduplicate_alerts(
    by_node: Mapping[str, Sequence[Alert]], members: Collection[str]
) -> tuple[models.Alert, ...]:
    found: dict[tuple[str, str, str], tuple[float, tuple[str, ...]]] = {}
    for node, each in by_node.items():
        for alert in each:
            key = alert.severity, alert.name, omit_single_node(alert.summary, members)
            since_s, nodes = found.get(key, (alert.since_s, ()))
            found[key] = min(since_s, alert.since_s), (*nodes, node)
    return tuple(
        models.Alert(name=name, severity=severity, summary=summary, since_s=since_s, nodes=nodes)
        for severity in _SEVERITIES
        for (level, name, summary), (since_s, nodes) in sorted(found.items())
        if level == severity
    )
