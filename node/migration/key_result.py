"""Collects the counters and report lines that a migration task produces for one key."""

from __future__ import annotations

from node.migration.job import TaskCounters, format_report_line


class KeyTaskResult:
    def __init__(self, key: str) -> None:
        self.counters = TaskCounters()
        self.problems: list[str] = []
        self._key = key

    def add_counts(self, **counts: int) -> None:
        self.counters += TaskCounters(**counts)

    def report_problem(self, version: str, problem: str, **counts: int) -> None:
        self.problems.append(format_report_line(self._key, version, problem))
        self.add_counts(**counts)
