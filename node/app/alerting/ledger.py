"""Records which alerts have fired or resolved, and which targets have been notified.

Copies of the ledger can be merged in any order and any number of times, so it needs no quorum.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from node.runtime.observe.alerts import Alert

RETRY_RESOLVED_S = 86400.0
# Resolved incidents are kept so that a returning node's outdated copy does not reopen them.
MAX_RESOLVED = 500


class Incident(msgspec.Struct, frozen=True):
    """The latest state of one alert. It is stored and sent to peers, so a new field needs a default."""

    alert: Alert
    is_firing: bool
    changed_ms: (
        int  # Unix time, but higher than that of the previous change whatever the clock says
    )
    nodes: tuple[str, ...]  # those that reported it
    notified: dict[str, int]  # by target: `changed_ms` of the last state that it received, or 0


class Ledger:
    def __init__(self) -> None:
        self.incidents: dict[str, Incident] = {}  # by the alert's key

    def merge(self, incidents: Iterable[Incident]) -> None:
        for new in incidents:
            self.incidents[new.alert.key] = _merge(self.incidents.get(new.alert.key, new), new)
        resolved = [(i.changed_ms, key) for key, i in self.incidents.items() if not i.is_firing]
        for _, key in sorted(resolved)[:-MAX_RESOLVED]:
            del self.incidents[key]

    def record_firing(self, alert: Alert, node: str, targets: Iterable[str], now_s: float) -> None:
        known = self.incidents.get(alert.key)
        if known is not None and known.is_firing:
            alert, changed_ms = known.alert, known.changed_ms
        else:
            changed_ms = _next_change_ms(known, now_s)
        self.merge([Incident(alert, True, changed_ms, (node,), dict.fromkeys(targets, 0))])

    def record_worse(self, alert: Alert, now_s: float) -> None:
        """Makes a firing alert due again, with its new summary."""
        known = self.incidents[alert.key]
        alert = replace(alert, since_s=known.alert.since_s)
        self.merge([replace(known, alert=alert, changed_ms=_next_change_ms(known, now_s))])

    def record_resolved(self, incident: Incident, ended_s: float) -> None:
        self.merge(
            [replace(incident, is_firing=False, changed_ms=_next_change_ms(incident, ended_s))]
        )

    def record_delivery(self, target: str, incidents: Iterable[Incident]) -> None:
        self.merge(replace(each, notified={target: each.changed_ms}) for each in incidents)

    def list_undelivered(self, target: str, now_s: float) -> list[Incident]:
        """A target that was added after an alert resolved is not notified of it."""
        return [
            each
            for each in self.incidents.values()
            if each.notified.get(target, each.changed_ms) < each.changed_ms
            and (each.is_firing or now_s - each.changed_ms / 1000 < RETRY_RESOLVED_S)
        ]


def _next_change_ms(known: Incident | None, now_s: float) -> int:
    return max(int(now_s * 1000), known.changed_ms + 1 if known else 1)


def _merge(one: Incident, other: Incident) -> Incident:
    old, new = sorted((one, other), key=lambda i: (i.changed_ms, i.is_firing, repr(i.alert)))
    nodes = {*new.nodes, *(old.nodes if old.changed_ms == new.changed_ms else ())}
    notified = {
        target: max(old.notified.get(target, 0), new.notified.get(target, 0))
        for target in sorted(old.notified | new.notified)
    }
    return replace(new, nodes=tuple(sorted(nodes)), notified=notified)
