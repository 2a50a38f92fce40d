"""What is counted of events on their way out: to webhooks, and to the endpoints that buckets replicate to."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.observe.families import Counters, Gauges

OUTCOMES = ("delivered", "failed", "dropped")


class Deliveries:
    """node.object_jobs.delivery.Observer. `kind`: begins the names of its metrics; `what`: told in their help."""

    def __init__(self, registry: CollectorRegistry, kind: str, what: str) -> None:
        self._sent = Counters(
            registry,
            f"holdfast_{kind}",
            f"{what}: delivered, failed (and tried again), or dropped for good.",
            ["outcome"],
        )
        for outcome in OUTCOMES:
            self._sent.cell(outcome)
        self._waiting = Gauges(
            registry,
            f"holdfast_{kind}_waiting",
            f"{what} that wait, at the node that delivers them; 0 at the others.",
        )
        self._oldest = Gauges(
            registry,
            f"holdfast_{kind}_oldest_seconds",
            f"{what}: how long the oldest of them waits, at the same node.",
        )

    def events_waiting(self, n: int) -> None:
        self._waiting.cell().value = float(n)

    def oldest_event(self, seconds: float) -> None:
        self._oldest.cell().value = seconds

    def event_sent(self, outcome: str) -> None:
        """`outcome`: one of OUTCOMES."""
        self._sent.cell(outcome).value += 1.0
