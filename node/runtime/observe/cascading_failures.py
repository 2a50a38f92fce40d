"""Detects cascading failures: one kind of failure that follows another within a time window.

Only the latest time of each kind of event is kept, so memory use is constant. A pattern becomes active, and is
counted once, when its effect follows its cause within the window. Further effects extend it, and it clears after a
window without one. Callers pass the time, in seconds of a monotonic clock.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass


class FailureEvent(enum.StrEnum):
    PEER_UNREACHABLE = "peer_unreachable"
    LOCK_TIMEOUT = "lock_timeout"
    DRIVE_CHECK_TIMEOUT = "drive_check_timeout"
    IDENTITY_TIMEOUT = "identity_timeout"
    UPLOAD_FAILED = "upload_failed"


@dataclass(frozen=True, slots=True)
class CascadePattern:
    """A cascade in which `effect` occurs at most `window_s` after `cause`."""

    cause: FailureEvent
    effect: FailureEvent
    window_s: float

    @property
    def name(self) -> str:
        return f"{self.cause}_to_{self.effect}"


PATTERNS: tuple[CascadePattern, ...] = (
    CascadePattern(FailureEvent.PEER_UNREACHABLE, FailureEvent.LOCK_TIMEOUT, 30.0),
    CascadePattern(FailureEvent.PEER_UNREACHABLE, FailureEvent.IDENTITY_TIMEOUT, 30.0),
    CascadePattern(FailureEvent.LOCK_TIMEOUT, FailureEvent.DRIVE_CHECK_TIMEOUT, 60.0),
    CascadePattern(FailureEvent.LOCK_TIMEOUT, FailureEvent.UPLOAD_FAILED, 60.0),
    CascadePattern(FailureEvent.PEER_UNREACHABLE, FailureEvent.DRIVE_CHECK_TIMEOUT, 45.0),
)


class CascadeDetector:
    """Matches failure events against the cascade patterns."""

    def __init__(self) -> None:
        self._last: dict[FailureEvent, float] = {}
        self._until: dict[str, float] = {}

    def record_event(self, event: FailureEvent, now: float) -> tuple[str, ...]:
        """Records an event and returns the patterns that it activated."""
        began = []
        for pattern in PATTERNS:
            if pattern.effect is not event:
                continue
            cause = self._last.get(pattern.cause)
            if cause is None or now - cause > pattern.window_s:
                continue
            if not self.is_active(pattern.name, now):
                began.append(pattern.name)
            self._until[pattern.name] = now + pattern.window_s
        self._last[event] = now
        return tuple(began)

    def is_active(self, pattern: str, now: float) -> bool:
        until = self._until.get(pattern)
        return until is not None and now <= until

    def active_patterns(self, now: float) -> tuple[str, ...]:
        return tuple(p.name for p in PATTERNS if self.is_active(p.name, now))
