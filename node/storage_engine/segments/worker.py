"""The thread that runs a drive's background jobs, and the form of those jobs.

A job is a generator. Its own code runs under the serving lock, between batches of operations, so it may use the
catalog. It yields steps: functions that do its I/O without the lock, after its catalog changes have been written. The
job receives each step's result, or its DriveError.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator
from typing import Any

Step = Callable[[], Any]
Steps = Generator[Step, Any]

_MIN_PAUSE_S = 0.0002  # locks are not fair, so the serving thread needs a moment to take its turn


def release_lock() -> None:
    """The step that only lets waiting operations run."""


class MaintenanceThread:
    """Calls `run_step` after each `wake`, until it returns None instead of the pause before the next call."""

    def __init__(self, run_step: Callable[[], float | None]) -> None:
        self._run_step = run_step
        self._woken = threading.Event()
        self._stopped = threading.Event()
        threading.Thread(target=self._run, name="segments", daemon=True).start()

    def wake(self) -> None:
        self._woken.set()

    def stop(self) -> None:
        self._stopped.set()
        self._woken.set()

    def _run(self) -> None:
        while not self._stopped.is_set():
            self._woken.wait()
            self._woken.clear()
            while (pause_s := self._run_step()) is not None:
                self._stopped.wait(max(pause_s, _MIN_PAUSE_S))
