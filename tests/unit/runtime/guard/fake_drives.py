"""Drives that respond to a group of guarded calls as a test directs."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from node.runtime.guard.breaker import BreakerState
from node.runtime.guard.calls import Answered, Send
from node.runtime.guard.guard import Guard
from node.runtime.guard.targets import CallTarget
from tests.unit.runtime.guard.guard_harness import RecordingObserver, make_guard, single_attempt

LATE_S = 0.25


class FakeDrives:
    """Four drives. Each responds with its name or an error after a delay, or never if the delay is None."""

    def __init__(self) -> None:
        self.guard: Guard
        self.notes: RecordingObserver
        self.guard, self.notes = make_guard()
        self.targets = [self.guard.get_target("drive", f"/d{i}", "drive") for i in range(4)]
        self.sent: list[str] = []

    def send(self, index: int, after_s: float | None, answer: Any = b"") -> tuple[CallTarget, Send]:
        target = self.targets[index]

        def send(answered: Answered) -> None:
            self.sent.append(target.name)
            if after_s is not None:
                what = answer or target.name.encode()
                asyncio.get_running_loop().call_later(after_s, answered, what)

        return target, send

    def call_group(
        self, sends: Sequence[Any], deadline_s: float = 60.0, **changes: object
    ) -> asyncio.Future[list[Any]]:
        return self.guard.start_call_group(
            "drive",
            "Commit",
            single_attempt(**changes),
            sends,
            list,
            late_s=LATE_S,
            deadline=self.guard.clock.monotonic() + deadline_s,
        )

    def states(self) -> list[BreakerState]:
        return [target.breaker.state for target in self.targets]
