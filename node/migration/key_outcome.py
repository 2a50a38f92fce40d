"""Collects the counters and report lines that a migration task produces for one key."""

from __future__ import annotations

from node.migration.job import Counters, report_line


class KeyOutcome:
    def __init__(self, key: str) -> None:
        self.tally = Counters()
        self.named: list[str] = []
        self._key = key

    def add(self, **counts: int) -> None:
        self.tally += Counters(**counts)

    def name(self, version: str, what: str, **counts: int) -> None:
        self.named.append(report_line(self._key, version, what))
        self.add(**counts)
