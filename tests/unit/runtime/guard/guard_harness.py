"""Builds a `Guard` that runs on virtual time and records its metrics."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import CallPolicy, RetryPolicy
from tests.fakes.virtual_time import LoopClock


class NoJitterRng:
    """A random number generator that produces no jitter."""

    def bytes(self, count: int) -> bytes:
        return bytes(count)

    def uniform(self, low: float, high: float) -> float:
        return low

    def choice[T](self, items: Sequence[T]) -> T:
        return items[0]


class RecordingObserver:
    def __init__(self) -> None:
        self.outcomes: list[str] = []
        self.breakers: list[tuple[str, str, int]] = []
        self.peers: list[tuple[str, bool]] = []

    def record_call_durations(self, path: str, name: str, outcome: str, *seconds: float) -> None:
        assert min(seconds) >= 0
        self.outcomes += [outcome] * len(seconds)

    def set_breaker_state(self, peer: str, klass: str, state: int) -> None:
        self.breakers.append((peer, klass, state))

    def set_peer_state(self, peer: str, up: bool, suspicion: float, incarnation: int) -> None:
        assert 0 <= suspicion <= 1
        self.peers.append((peer, up))

    def record_heartbeat_rtt(self, peer: str, s: float) -> None:
        pass


def make_guard(**options: Any) -> tuple[Guard, RecordingObserver]:
    notes = RecordingObserver()
    return Guard(LoopClock(), NoJitterRng(), notes, **options), notes


def single_attempt(*, attempt_s: float = 2.0, max_running: int = 100) -> CallPolicy:
    return CallPolicy(attempt_s=attempt_s, max_running=max_running)


def make_policy(**changes: Any) -> RetryPolicy:
    fields: dict[str, Any] = {
        "attempt_s": 2.0,
        "total_s": 5.0,
        "retries": 0,
        "backoff_s": (),
        "max_running": 100,
        "max_waiting": 0,
        "idempotent": True,
    }
    return RetryPolicy(**{**fields, **changes})
