"""Records the metrics that a drive dispatcher reports."""

from __future__ import annotations


class Metrics:
    def __init__(self) -> None:
        self.timeouts: list[str] = []
        self.checks: list[float] = []
        self.states: list[int] = []

    def record_state_check(self, seconds: float) -> None:
        self.checks.append(seconds)

    def count_state_check_timeout(self, set_drive: str) -> None:
        self.timeouts.append(set_drive)

    def set_drive_state(self, drive: str, state: int) -> None:
        self.states.append(state)

    def record_operation(self, drive: str, operation: str, seconds: float) -> None: ...

    def set_drive_usage(self, drive: str, total: int, free: int, reserve: int) -> None: ...

    def is_suspect(self, drive: str) -> bool:
        return False

    def record_sync_duration(self, drive: str, s: float) -> None: ...
