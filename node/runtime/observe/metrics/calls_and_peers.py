"""Metrics of calls (outcome and latency), circuit breaker states and peer heartbeats."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.runtime.interfaces import Clock
from node.runtime.observe.cascading_failures import FailureEvent
from node.runtime.observe.failure_prediction import FailurePredictor
from node.runtime.observe.metric_types import (
    CALL_BOUNDS_S,
    CounterFamily,
    GaugeFamily,
    HistogramCell,
    HistogramFamily,
    ValueCell,
)
from node.runtime.observe.metrics.failures import CascadeMetrics

# These outcomes take no time, so recording their latency would distort the histograms.
INSTANT_OUTCOMES = frozenset({"refused", "shed", "retried"})
_BREAKER_STATES = ("closed", "half_open", "open")


class CallMetrics:
    """Records the outcome and latency of calls, and the circuit breaker states and heartbeats of peers."""

    def __init__(
        self,
        r: CollectorRegistry,
        clock: Clock | None,
        cascades: CascadeMetrics,
        peers: FailurePredictor,
    ) -> None:
        self._clock = clock
        self._cascades = cascades
        self._peers = peers
        self._cells: dict[tuple[str, str, str], tuple[ValueCell, HistogramCell | None]] = {}
        self._last_breaker_state: dict[tuple[str, str], int] = {}
        self._outcomes = CounterFamily(
            r, "holdfast_guard_outcomes", "Guarded calls by path (s3, peer, drive, job, admin), name and outcome.",
            ["path", "name", "outcome"],
        )  # fmt: skip
        self.seconds = HistogramFamily(
            r, "holdfast_guard_duration_seconds", "Duration of guarded calls that were admitted.", CALL_BOUNDS_S,
            ["path", "name"],
        )  # fmt: skip
        self._breakers = GaugeFamily(
            r, "holdfast_breaker_state", "Circuit breaker to a peer: 0 closed, 1 half-open, 2 open.", ["peer", "class"],
        )  # fmt: skip
        self._transitions = CounterFamily(
            r, "holdfast_breaker_transitions", "Circuit breaker state changes, by new state.",
            ["peer", "class", "state"],
        )  # fmt: skip
        self._up = GaugeFamily(r, "holdfast_peer_up", "1 if the peer is online, else 0.", ["peer"])
        self._lost = CounterFamily(
            r, "holdfast_peer_lost", "Times the peer went offline.", ["peer"]
        )
        self._suspicion = GaugeFamily(
            r, "holdfast_peer_suspicion", "How overdue the peer's heartbeat is.", ["peer"]
        )
        self._incarnation = GaugeFamily(
            r, "holdfast_peer_incarnation", "Increases whenever the peer restarts.", ["peer"]
        )
        self._rtt = HistogramFamily(
            r, "holdfast_heartbeat_rtt_seconds", "Heartbeat round trips.", CALL_BOUNDS_S, ["peer"]
        )

    def record_call_durations(self, path: str, name: str, outcome: str, *seconds: float) -> None:
        cells = self._cells.get((path, name, outcome))
        if cells is None:
            latency = None if outcome in INSTANT_OUTCOMES else self.seconds.cell(path, name)
            cells = self._outcomes.cell(path, name, outcome), latency
            self._cells[path, name, outcome] = cells
        count, latency = cells
        count.value += len(seconds)
        if latency is not None:
            latency.observe(*seconds)

    def set_breaker_state(self, peer: str, call_class: str, state: int) -> None:
        before = self._last_breaker_state.get((peer, call_class))
        self._last_breaker_state[peer, call_class] = state
        self._breakers.cell(peer, call_class).value = float(state)
        if before is None:
            for name in _BREAKER_STATES:
                self._transitions.cell(peer, call_class, name)
        elif before != state:
            self._transitions.cell(peer, call_class, _BREAKER_STATES[state]).value += 1.0

    def set_peer_state(self, peer: str, up: bool, suspicion: float, incarnation: int) -> None:
        lost, is_up = self._lost.cell(peer), self._up.cell(peer)
        if is_up.value and not up:
            lost.value += 1.0
            self._cascades.record_event(FailureEvent.PEER_UNREACHABLE)
        is_up.value = float(up)
        self._peers.set_out_of_service(peer, not up)
        self._suspicion.cell(peer).value = suspicion
        self._incarnation.cell(peer).value = float(incarnation)

    def remove_peer(self, peer: str) -> None:
        """Drops the series of a node that has left, which would otherwise raise alerts for ever."""
        gauges = (self._breakers, self._up, self._suspicion, self._incarnation)
        for family in (*gauges, self._transitions, self._lost, self._rtt):
            family.remove_series(peer)
        states = self._last_breaker_state.items()
        self._last_breaker_state = {key: state for key, state in states if key[0] != peer}
        self._peers.members.pop(peer, None)

    def record_heartbeat_rtt(self, peer: str, s: float) -> None:
        self._rtt.cell(peer).observe(s)
        if self._clock is not None:
            self._peers.record_latency(peer, s, self._clock.monotonic())
