"""Writes the plain text of notifications."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

import msgspec

from node.app.alerting.ledger import Incident
from node.base.escaping import escape_line
from node.base.model.single_node import omit_single_node
from node.runtime.observe.alerts import NODE_NOT_SERVING

MAX_INCIDENTS = 20  # in one message; the others follow in the next
_KINDS = {"critical": "failure", "warning": "warning", "info": "info"}
# These make the best titles, because they say what clients notice.
_OUTAGES = (NODE_NOT_SERVING, "ReadQuorumLost", "WriteQuorumLost")


class Message(msgspec.Struct, frozen=True):
    title: str
    body: str
    kind: str  # Apprise's notification type

    def omit_single_node(self, nodes: Sequence[str]) -> Message:
        title, body = omit_single_node(self.title, nodes), omit_single_node(self.body, nodes)
        return Message(title, body, self.kind)


def select_most_urgent(incidents: Iterable[Incident]) -> list[Incident]:
    def rank(incident: Incident) -> tuple[object, ...]:
        severity = incident.alert.severity
        return (
            not incident.is_firing,
            severity != "critical",
            severity == "info",
            incident.alert.name not in _OUTAGES,
            incident.alert.key,
        )

    return sorted(incidents, key=rank)[:MAX_INCIDENTS]


def build_message(
    incidents: Sequence[Incident], notices: Iterable[str] = (), offline_nodes: Sequence[str] = ()
) -> Message:
    """The first incident determines the title."""
    first = incidents[0]
    state = first.alert.severity if first.is_firing else "resolved"
    more = f" (and {len(incidents) - 1} more)" if len(incidents) > 1 else ""
    offline = [f"Offline nodes: {', '.join(offline_nodes)}"] if offline_nodes else []
    return Message(
        _build_title(f"{state}: {first.alert.summary}{more}"),
        "\n\n".join([*offline, *map(_describe, incidents), *(f"Note: {each}" for each in notices)]),
        _KINDS.get(state, "success"),
    )


def build_test_message(node: str) -> Message:
    body = f"The node {node} can send alerts to this target. No action is needed."
    return Message(_build_title("test message"), body, "info")


def _build_title(text: str) -> str:
    return escape_line(f"[Holdfast on {socket.gethostname()}] {text}")


def _describe(incident: Incident) -> str:
    alert = incident.alert
    state, period, remedy = "FIRING", f"Since {_format_time(alert.since_s)}", "Remedy"
    if not incident.is_firing:
        # This may be the only message that a target gets, and some alerts end while their damage remains.
        state, remedy = "RESOLVED", "Remedy, if still needed"
        period = f"From {_format_time(alert.since_s)} to {_format_time(incident.changed_ms / 1000)}"
    lines = [
        f"{state} {alert.name} ({alert.severity}): {alert.summary}",
        f"{period}, reported by {', '.join(incident.nodes)}",
        *([f"Cause: {alert.cause}"] if alert.cause else []),
        f"{remedy}: {alert.find_remedy()}",
        f"Runbook: /manual/ALERTS#{alert.name.lower()} in the console",
    ]
    return "\n".join(map(escape_line, lines))


def _format_time(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M} UTC"
