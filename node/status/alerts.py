"""What all nodes say is wrong, each thing once."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from node.console import models
from node.observe.alerts import Alert

_GRAVITY: tuple[models.Severity, ...] = ("critical", "warning", "info")


def alerts(said: Mapping[str, Sequence[Alert]], silent: tuple[models.Silent, ...]) -> models.Alerts:
    """`said`: by the nodes that were heard."""
    found: dict[tuple[str, str, str], tuple[float, tuple[str, ...]]] = {}
    for node, each in said.items():
        for alert in each:
            key = alert.severity, alert.name, alert.summary
            since_s, nodes = found.get(key, (alert.since_s, ()))
            found[key] = min(since_s, alert.since_s), (*nodes, node)
    return models.Alerts(
        alerts=tuple(
            models.Alert(
                name=name,
                severity=severity,
                summary=summary,
                since_s=found[severity, name, summary][0],
                nodes=found[severity, name, summary][1],
            )
            for severity in _GRAVITY
            for gravity, name, summary in sorted(found)
            if gravity == severity
        ),
        silent=silent,
    )
