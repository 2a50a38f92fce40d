"""Replays a circuit breaker transcript. Events are left of the bar, and their outcomes right of it.

    0.000  ask             | pass, closed
    0.010  fail            | closed

`ask` admits a call and stores its ticket under an optional name. `ok SECONDS`, `fail` and `cancel` end the call.
`dead` and `heartbeat` are membership events, `linked` reports a new link, and `permit no` forbids the breaker to
open. Empty lines and lines that start with # are comments.
"""

from __future__ import annotations

from node.runtime.guard.breaker import PASS, REFUSED, BreakerThresholds, CircuitBreaker

RULES = BreakerThresholds(slow_s=1.0, slow_window=4)
JITTER = 0.0


class BreakerReplayer:
    def __init__(self) -> None:
        self._permit = True
        self._breaker = CircuitBreaker(RULES, lambda: self._permit)
        self._tickets: dict[str, int] = {}

    def replay(self, transcript: str) -> str:
        lines = [
            line if not line.strip() or line.startswith("#") else self._line(line)
            for line in transcript.splitlines()
        ]
        return "\n".join(lines) + "\n"

    def _line(self, line: str) -> str:
        event = line.partition("|")[0].rstrip()
        when, what, *more = event.split()
        outcome = self._happen(float(when), what, more)
        state = self._breaker.state.name.lower().replace("_", "-")
        return f"{event:<28}| {outcome + ', ' if outcome else ''}{state}"

    def _happen(self, now: float, what: str, more: list[str]) -> str:
        breaker = self._breaker
        if what == "ask":
            ticket = breaker.request_ticket(now)
            if ticket == REFUSED:
                wait_s = breaker.seconds_until_probe(now)
                return "refused" if wait_s == 0 else f"refused for {wait_s:.3f}"
            self._tickets[more[0] if more else ""] = ticket
            return "pass" if ticket == PASS else f"probe {ticket}"
        if what == "permit":
            self._permit = more[0] == "yes"
        elif what == "dead":
            breaker.force_open()
        elif what == "heartbeat":
            breaker.allow_probe()
        elif what == "linked":
            breaker.mark_healthy()
        elif what == "ok":
            breaker.record_success(self._ticket(more[1:]), now, float(more[0]))
        elif what == "fail":
            breaker.record_failure(self._ticket(more), now, JITTER)
        elif what == "cancel":
            breaker.record_inconclusive(self._ticket(more))
        else:
            raise AssertionError(f"unknown event: {what}")
        return ""

    def _ticket(self, name: list[str]) -> int:
        return self._tickets[name[0] if name else ""]
