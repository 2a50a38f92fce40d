"""Limits password guessing."""

from __future__ import annotations

import ipaddress
from collections import OrderedDict

from node.base import limits
from node.base.errors import CodedError


class TooManyAttempts(CodedError):
    def __init__(self, wait_s: float) -> None:
        self.retry_after_s = max(1, round(wait_s))
        super().__init__(
            "Throttling", f"Too many failed login attempts. Try again in {self.retry_after_s} s."
        )


class LoginThrottle:
    """A token bucket for each source, such as a client address. `scale` multiplies its size and its rate.

    Only failures cost a token: the caller either refunds it after a success, or charges it after a failure.
    """

    def __init__(self, scale: int = 1) -> None:
        self._burst = float(limits.LOGIN_BURST * scale)
        self._refill_s = limits.LOGIN_REFILL_S / scale
        self._sources: OrderedDict[str, tuple[float, float]] = OrderedDict()  # (tokens, time)

    def get_delay(self, source: str, now: float) -> float:
        """Returns the seconds until a token is available."""
        return max(0.0, 1.0 - self._available_tokens(source, now)) * self._refill_s

    def charge_token(self, source: str, now: float) -> None:
        """Concurrent failures leave a debt, so that they gain nothing over consecutive ones."""
        self._set_token_count(source, self._available_tokens(source, now) - 1.0, now)

    def take_token_or_get_delay(self, source: str, now: float) -> float:
        """Takes a token and returns 0.0, or returns the seconds until one is available."""
        if not (delay_s := self.get_delay(source, now)):
            self.charge_token(source, now)
        return delay_s

    def refund_token(self, source: str, now: float) -> None:
        tokens = min(self._available_tokens(source, now) + 1.0, self._burst)
        self._set_token_count(source, tokens, now)

    def _available_tokens(self, source: str, now: float) -> float:
        tokens, since = self._sources.get(source, (self._burst, now))
        return min(tokens + (now - since) / self._refill_s, self._burst)

    def _set_token_count(self, source: str, tokens: float, now: float) -> None:
        self._sources[source] = (tokens, now)
        self._sources.move_to_end(source)
        while len(self._sources) > limits.LOGIN_SOURCES:
            self._sources.popitem(last=False)


def reduce_address(address: str) -> str:
    """Returns the source to throttle. One client controls an entire IPv6 /64."""
    try:
        found = ipaddress.ip_address(address)
    except ValueError:
        return address[:64]
    if found.version == 6:
        return str(ipaddress.ip_network((found, 64), strict=False))
    return str(found)
