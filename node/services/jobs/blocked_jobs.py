"""Finds the jobs that stay blocked, from samples of their progress."""

from __future__ import annotations

from collections.abc import Sequence

from node.runtime.interfaces import Clock
from node.runtime.observe.failure_streaks import FailureStreaks
from node.services.jobs.catalog import JobSpec
from node.services.jobs.progress import ProgressReport

# A job clears its reason when it retries, and the attempt can take this long to fail.
RETRY_S = 75.0


class BlockedJobs:
    def __init__(self, clock: Clock) -> None:
        self._streaks = FailureStreaks(clock)
        self._done: dict[str, int] = {}  # when each job was last blocked

    def record(self, spec: JobSpec, runs: Sequence[ProgressReport]) -> None:
        """Takes a sample. A job has recovered once it makes progress without being blocked, or has no runs."""
        name, done = spec.name, sum(run.done for run in runs)
        if blocked := [run for run in runs if run.blocked]:
            reason = ": ".join(filter(None, (blocked[0].subject, blocked[0].blocked)))
            reason += f"; and {len(blocked) - 1} more" if blocked[1:] else ""
            self._done[name] = done
            # Otherwise a restart would seem to have fixed an old fault.
            left_s = spec.max_wait_s - max(run.oldest_s for run in blocked)
            self._streaks.record_failure(name, reason, lasting_s=left_s, quiet_s=RETRY_S)
        elif not runs or done > self._done.get(name, 0):
            self._streaks.forget(name)
        else:
            self._streaks.record_success(name)

    def list_lasting(self) -> dict[str, str]:
        """Returns the reason of each job that has been blocked for longer than its `max_wait_s`."""
        return self._streaks.list_lasting()
