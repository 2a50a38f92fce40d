"""Keeps expensive policies from monopolizing the event loop.

One evaluation is bounded (iam.patterns), but a caller can repeat it. After an expensive one, further requests of
that account to buckets of the same owner wait, so that they get at most a quarter of the time.
"""

from __future__ import annotations

from node.base import limits
from node.base.errors import Shed
from node.runtime.interfaces import Clock

EXPENSIVE_S = 0.005  # an ordinary evaluation takes microseconds
_PAUSE_FACTOR = 3
_MAX_PAUSE_S = 1.0  # a process that was stopped during an evaluation has not spent that time on it

Parties = tuple[str, str]  # the caller's account ("" if anonymous) and that of the bucket


class EvaluationPacer:
    def __init__(self) -> None:
        self.paused_until: dict[Parties, float] = {}

    def charge(self, parties: Parties, spent_s: float, now: float) -> None:
        self.paused_until = {each: at for each, at in self.paused_until.items() if at > now}
        start = self.paused_until.get(parties, now)
        self.paused_until[parties] = min(start + _PAUSE_FACTOR * spent_s, now + _MAX_PAUSE_S)

    async def wait_for_turn(self, parties: Parties, clock: Clock) -> None:
        """Raises Shed instead of waiting long, because the request's credentials and bucket policy grow stale."""
        deadline = clock.monotonic() + limits.EVALUATION_WAIT_S
        while (until := self.paused_until.get(parties, 0.0)) > clock.monotonic():
            if until > deadline:
                raise Shed("the policies for this request take too long to evaluate at this rate")
            await clock.sleep(until - clock.monotonic())
        self.paused_until.pop(parties, None)
