"""A retry budget, which limits retries to a fraction of calls so that they cannot amplify an outage.

Each first attempt earns a fraction of a token and each retry costs one. The budget is normally full, so occasional
errors are retried immediately. When everything fails, retries add at most `earn_per_call` to the load.
"""

from __future__ import annotations


class RetryBudget:
    __slots__ = ("_cap", "_earn", "tokens")

    def __init__(self, *, cap: float = 10.0, earn_per_call: float = 0.1) -> None:
        assert cap >= 1 and 0 < earn_per_call <= 1
        self.tokens = cap
        self._cap = cap
        self._earn = earn_per_call

    def earn(self) -> None:
        """Records a first attempt."""
        self.tokens = min(self._cap, self.tokens + self._earn)

    def spend(self) -> bool:
        """Takes a token for a retry. Returns False if none is available."""
        if self.tokens < 1.0:
            return False
        self.tokens -= 1.0
        return True


def backoff_s(backoffs: tuple[float, ...], retry: int, jitter: float) -> float:
    """Returns the delay before retry number `retry` (from 0), shortened by up to 20 % by `jitter` in [0, 1)."""
    if not backoffs:
        return 0.0
    return backoffs[min(retry, len(backoffs) - 1)] * (1 - 0.2 * jitter)
