"""Collects the counters and report lines that a migration task produces for one key."""

from __future__ import annotations

from node.migration.job import Counters, format_report_line


class KeyResult:
    def __init__(self, key: str) -> None:
        self.counters = Counters()
        self.problems: list[str] = []
        self._key = key

    def add_counts(self, **counts: int) -> None:
        self.counters += Counters(**counts)

    def report_problem(self, version: str, what: str, **counts: int) -> None:
        self.problems.append(format_report_line(self._key, version, what))
        self.add_counts(**counts)
