"""Holds the runtime state that the guard keeps for each call target (such as a peer or drive) and call policy."""

from __future__ import annotations

from collections.abc import Callable

from node.errors import HoldfastError
from node.guard.breaker import CircuitBreaker
from node.guard.bulkhead import Bulkhead
from node.guard.policy import RetryPolicy
from node.guard.retry import RetryBudget


class CallTarget:
    """A peer connection, drive or remote endpoint with its own circuit breaker. Created by Guard.get_target."""

    __slots__ = ("breaker", "kind", "klass", "name", "waiting")

    def __init__(self, kind: str, name: str, klass: str, breaker: CircuitBreaker) -> None:
        self.kind = kind
        self.name = name
        self.klass = klass
        self.breaker = breaker
        # Callbacks that fail each call in flight when the target is declared offline.
        self.waiting: dict[object, Callable[[HoldfastError], None]] = {}

    def __repr__(self) -> str:
        return f"<Target {self.kind} {self.name} {self.klass} {self.breaker.state.name}>"


class InFlightCount:
    """The number of calls of one kind that are in flight."""

    __slots__ = ("running",)

    def __init__(self) -> None:
        self.running = 0


class PolicyState:
    """The bulkhead and retry budget of one Guard.run_with_retries policy."""

    __slots__ = ("budget", "bulkhead")

    def __init__(self, path: str, name: str, policy: RetryPolicy) -> None:
        self.bulkhead = Bulkhead(f"{path} {name}", policy.max_running, policy.max_waiting)
        self.budget = RetryBudget()


class RequestStats:
    """Counts of running and started S3 requests, with a callback for their latency."""

    __slots__ = ("begun", "on_latency", "running")

    def __init__(self) -> None:
        self.running = 0
        self.begun = 0
        # Receives the duration of each successful request.
        self.on_latency: Callable[[float], None] = lambda _seconds: None

    def get_running_and_started(self) -> tuple[int, int]:
        return self.running, self.begun
