"""Metrics that are derived from other observations: cascading failures, and the condition of drives and peers."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from prometheus_client import CollectorRegistry

from node.runtime.interfaces import Clock
from node.runtime.observe.cascading_failures import PATTERNS, CascadeDetector, FailureEvent
from node.runtime.observe.failure_prediction import AvoidanceLevel, FailurePredictor, HealthStats
from node.runtime.observe.metric_types import ComputedGauge, CounterFamily


class CascadeMetrics:
    """Feeds failure events to the cascade detector and exports the patterns that it recognizes."""

    def __init__(self, r: CollectorRegistry, clock: Clock | None) -> None:
        self._clock = clock
        self._correlator = CascadeDetector()
        self._count = CounterFamily(
            r, "holdfast_cascades", "Detected cascading failures.", ["pattern"],
            known=[pattern.name for pattern in PATTERNS],
        )  # fmt: skip
        text = "1 while a cascading failure is in progress."
        ComputedGauge(
            r, "holdfast_cascade_active", text, ["pattern"], self._collect_active_pattern_samples
        )

    def record_event(self, event: FailureEvent) -> None:
        if self._clock is not None:
            for pattern in self._correlator.record_event(event, self._clock.monotonic()):
                self._count.cell(pattern).value += 1.0

    def active_patterns(self) -> tuple[str, ...]:
        return (
            () if self._clock is None else self._correlator.active_patterns(self._clock.monotonic())
        )

    def _collect_active_pattern_samples(self) -> Iterable[tuple[tuple[str, ...], float]]:
        if self._clock is not None:
            active = self.active_patterns()
            for pattern in PATTERNS:
                yield (pattern.name,), float(pattern.name in active)


class HealthScoreMetrics:
    """Tracks and exports the health scores and failure predictions of this node's drives and peers."""

    def __init__(self, r: CollectorRegistry) -> None:
        self.drives, self.peers = FailurePredictor(), FailurePredictor()
        self._register_gauge(r, "score", "Health from 0 (worst) to 1 (normal).", lambda m: m.score)
        steps = "0 preferred, 1 avoided for reads, 2 avoided for writes, 3 out of service."
        self._register_gauge(r, "step", steps, lambda m: m.step)
        self._register_gauge(
            r, "failing", "1 if latencies or errors predict a failure.", lambda m: m.failing
        )

    def peers_with_avoidance_at_least(self, step: AvoidanceLevel) -> list[str]:
        return [name for name, peer in self.peers.members.items() if peer.step >= step]

    def drive_avoidance_level(self, drive: str) -> AvoidanceLevel:
        member = self.drives.members.get(drive)
        return AvoidanceLevel.PREFERRED if member is None else member.step

    def _register_gauge(
        self, r: CollectorRegistry, name: str, text: str, read: Callable[[HealthStats], float]
    ) -> None:
        def values() -> Iterable[tuple[tuple[str, ...], float]]:
            for kind, group in (("drive", self.drives), ("peer", self.peers)):
                for member_name, member in group.members.items():
                    yield (kind, member_name), float(read(member))

        ComputedGauge(r, f"holdfast_condition_{name}", text, ["kind", "name"], values)
