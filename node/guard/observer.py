"""The metrics interface of the guard and the RPC layer. Implemented by node.observe.metrics."""

from __future__ import annotations

from typing import Protocol


class Observer(Protocol):
    def guard_outcome(self, path: str, name: str, outcome: str, *seconds: float) -> None:
        """Records the durations of calls with the same outcome."""
        ...

    def breaker_state(self, peer: str, klass: str, state: int) -> None:
        """Records a breaker's state: 0 closed, 1 half-open, 2 open."""
        ...

    def peer_state(self, peer: str, up: bool, suspicion: float, incarnation: int) -> None: ...

    def heartbeat_rtt(self, peer: str, s: float) -> None: ...


class NullObserver:
    """Discards all metrics."""

    def guard_outcome(self, path: str, name: str, outcome: str, *seconds: float) -> None:
        pass

    def breaker_state(self, peer: str, klass: str, state: int) -> None:
        pass

    def peer_state(self, peer: str, up: bool, suspicion: float, incarnation: int) -> None:
        pass

    def heartbeat_rtt(self, peer: str, s: float) -> None:
        pass
