"""A retry budget, which limits retries to a fraction of calls so that they cannot amplify an outage.

Each first attempt earns a fraction of a token and each retry costs one. The budget is normally full, so occasional
errors are retried immediately. When everything fails, retries add at most TOKENS_PER_CALL to the load.
"""

from __future__ import annotations

MAX_TOKENS = 10.0
TOKENS_PER_CALL = 0.1


class RetryBudget:
    def __init__(self) -> None:
        self.tokens = MAX_TOKENS

    def record_call(self) -> None:
        """Records a first attempt."""
        self.tokens = min(MAX_TOKENS, self.tokens + TOKENS_PER_CALL)

    def try_spend_token(self) -> bool:
        if self.tokens < 1.0:
            return False
        self.tokens -= 1.0
        return True


def backoff_delay_s(backoffs: tuple[float, ...], retry: int, jitter: float) -> float:
    """Returns the delay before retry number `retry` (from 0), shortened by up to 20 % by `jitter` in [0, 1)."""
    if not backoffs:
        return 0.0
    return backoffs[min(retry, len(backoffs) - 1)] * (1 - 0.2 * jitter)
