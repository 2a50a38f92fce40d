"""Tells work that keeps failing from work that failed briefly."""

from __future__ import annotations

from typing import NamedTuple

from node.runtime.interfaces import Clock

LASTING_S = 60.0


class _Streak(NamedTuple):
    reason: str
    reportable_at: float
    latest_at: float
    quiet_s: float


class FailureStreaks:
    """Remembers, by name, since when and why something fails."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._streaks: dict[str, _Streak] = {}

    def record_failure(
        self, name: str, reason: str, *, lasting_s: float = LASTING_S, quiet_s: float = 0.0
    ) -> None:
        """Starts or continues a streak. A success within `quiet_s` does not end it."""
        now, known = self._clock.monotonic(), self._streaks.get(name)
        reportable_at = known.reportable_at if known else now + lasting_s
        self._streaks[name] = _Streak(reason, reportable_at, now, quiet_s)

    def record_success(self, name: str) -> None:
        known = self._streaks.get(name)
        if known and self._clock.monotonic() - known.latest_at >= known.quiet_s:
            self.forget(name)

    def forget(self, name: str) -> None:
        self._streaks.pop(name, None)

    def list_lasting(self) -> dict[str, str]:
        """Returns the latest reason of each streak whose failures span its `lasting_s`."""
        return {
            name: s.reason for name, s in self._streaks.items() if s.latest_at >= s.reportable_at
        }
