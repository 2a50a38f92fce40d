"""Tracks the progress and rate of one run of a job."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import msgspec

from node.runtime.interfaces import Clock

RATE_WINDOW_S = 60.0
_SAMPLE_INTERVAL_S = 1.0


class ProgressReport(msgspec.Struct, frozen=True):
    """A run's progress, as nodes report it to each other. `total` is an estimate, or 0 if it is unknown."""

    job: str
    subject: str = ""
    done: int = 0
    total: int = 0
    size_bytes: int = 0
    rate_per_s: float = 0.0
    bytes_per_s: float = 0.0
    blocked: str = ""
    oldest_s: float = 0.0  # the age of its oldest waiting item, if the job knows it

    @property
    def remaining(self) -> int:
        return max(self.total - self.done, 0)

    @property
    def eta_s(self) -> float | None:
        """The time left. An estimate that the run has already passed says nothing about it."""
        is_known = self.rate_per_s > 0 and not self.blocked and self.total >= max(self.done, 1)
        return self.remaining / self.rate_per_s if is_known else None


class Progress:
    """The progress of one run. The job may assign `total`, and `blocked` with the reason why it cannot continue."""

    def __init__(
        self, clock: Clock, job: str, subject: str, done: int, on_finish: Callable[[], object]
    ) -> None:
        self._clock = clock
        self._job = job
        self._subject = subject
        self._on_finish = on_finish
        self.done = done
        self.total = 0
        self.size_bytes = 0
        self.blocked = ""
        self.oldest_s = 0.0
        # The rate counts only what `add` was told, because a resumed run starts with `done`.
        self._added = 0
        self._samples = deque([(clock.monotonic(), 0, 0)])

    def add(self, items: int, size_bytes: int = 0) -> None:
        now = self._clock.monotonic()
        self.done += items
        self._added += items
        self.size_bytes += size_bytes
        if now - self._samples[-1][0] >= _SAMPLE_INTERVAL_S:
            self._samples.append((now, self._added, self.size_bytes))
            self._drop_old_samples(now)

    def finish(self) -> None:
        """Removes the run from the job's status."""
        self._on_finish()

    def build_report(self) -> ProgressReport:
        now = self._clock.monotonic()
        self._drop_old_samples(now)
        since, added, size_bytes = self._samples[0]
        seconds = max(now - since, _SAMPLE_INTERVAL_S)
        return ProgressReport(
            job=self._job,
            subject=self._subject,
            done=self.done,
            total=self.total,
            size_bytes=self.size_bytes,
            rate_per_s=(self._added - added) / seconds,
            bytes_per_s=(self.size_bytes - size_bytes) / seconds,
            blocked=self.blocked,
            oldest_s=self.oldest_s,
        )

    def _drop_old_samples(self, now: float) -> None:
        while len(self._samples) > 1 and self._samples[1][0] <= now - RATE_WINDOW_S:
            self._samples.popleft()
