"""What the guard keeps for each target and for each row of the policy."""

from __future__ import annotations

from collections.abc import Callable

from node.errors import (
    HoldfastError,
)
from node.guard.breaker import Breaker
from node.guard.bulkhead import Bulkhead
from node.guard.policy import Policy
from node.guard.retry import RetryBudget


class Target:
    """Something that can be sick on its own: a peer's lane or a drive. Made by Guard.target."""

    __slots__ = ("breaker", "kind", "klass", "name", "waiting")

    def __init__(self, kind: str, name: str, klass: str, breaker: Breaker) -> None:
        self.kind = kind
        self.name = name
        self.klass = klass
        self.breaker = breaker
        # What fails at once when the target is declared dead: each entry ends one call.
        self.waiting: dict[object, Callable[[HoldfastError], None]] = {}

    def __repr__(self) -> str:
        return f"<Target {self.kind} {self.name} {self.klass} {self.breaker.state.name}>"


class InFlightCount:
    """The calls of one kind that have no answer yet."""

    __slots__ = ("running",)

    def __init__(self) -> None:
        self.running = 0


class PolicyState:
    """What a policy of Guard.run needs at run time."""

    __slots__ = ("budget", "bulkhead")

    def __init__(self, path: str, name: str, policy: Policy) -> None:
        self.bulkhead = Bulkhead(f"{path} {name}", policy.max_running, policy.max_waiting)
        self.budget = RetryBudget()


class RequestStats:
    """The S3 requests of clients: those under way, those begun so far, and who hears how long each took."""

    __slots__ = ("begun", "running", "took")

    def __init__(self) -> None:
        self.running = 0
        self.begun = 0
        self.took: Callable[[float], None] = (
            _ignore_latency  # with the seconds of each that went well
        )

    def activity(self) -> tuple[int, int]:
        return self.running, self.begun


def _ignore_latency(_seconds: float) -> None:
    """Nobody goes by it."""
