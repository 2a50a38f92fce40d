"""Timeouts, retry delays and limits of the lock client."""

from __future__ import annotations

from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True, kw_only=True)
class LockPolicy:
    """The timeouts, retry delays and limits with which a client acquires locks.

    `attempt_s` limits one round and `total_s` the entire acquire, during which a queued request keeps its position.
    `retry_delays_s`: the delay before each retry of an attempt that found the lock taken or timed out. Each varies
    by up to the fraction `jitter`, so that clients that collided do not collide again.
    `gate_share`, `answer_share`: the fraction of a round after which the gate and the other servers refuse a
    request that is still queued, so that the refusal arrives in time.
    `late_s`: how long a direct round waits for the other servers once one has refused.
    """

    lease_s: float = 9.0
    refresh_s: float = 3.0
    attempt_s: float = 1.0
    total_s: float = 5.0
    late_s: float = 0.25
    retry_delays_s: tuple[float, ...] = (0.1, 0.2, 0.4)
    jitter: float = 0.2
    gate_share: float = 0.7
    answer_share: float = 0.9
    release_timeout_s: float = 1.0
    release_retry_delays_s: tuple[float, ...] = (0.2, 0.8)
    max_held: int = 20_000
    max_calls: int = 100_000  # calls in flight, including releases and refreshes

    def __post_init__(self) -> None:
        assert self.lease_s >= 3 * self.refresh_s > 0
        assert 0 < self.late_s <= self.attempt_s <= self.total_s < self.lease_s
        assert 0 <= self.jitter < 1
        # A queued request is repeated halfway through the round.
        assert 0.5 < self.gate_share <= self.answer_share <= 1

    def extend(self, extra_s: float) -> LockPolicy:
        """Returns the policy for a slow network: each wait for responses is `extra_s` longer, if the lease allows."""
        longest_s = max(self.total_s, 0.9 * self.lease_s)
        return replace(
            self,
            attempt_s=min(self.attempt_s + extra_s, longest_s),
            total_s=min(self.total_s + extra_s, longest_s),
            late_s=min(self.late_s + extra_s, longest_s),
            release_timeout_s=self.release_timeout_s + extra_s,
        )
