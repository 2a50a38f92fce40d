"""Checks that the repair queue loses no missed write and can drain, and that the model notices when it does not."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from node.services.repair.queue.groups import DriveCursors
from node.storage_engine.catalog.backlog import Backlog
from tests.model.queue_model import (
    COUNTEREXAMPLES,
    LARGE_SCENARIOS,
    SCENARIOS,
    STUCK,
    Rules,
    explore,
)


@pytest.mark.parametrize(
    "name", [*SCENARIOS, *(pytest.param(name, marks=pytest.mark.full) for name in LARGE_SCENARIOS)]
)
def test_no_missed_write_is_lost_and_the_queue_can_drain(name: str) -> None:
    result = explore((SCENARIOS | LARGE_SCENARIOS)[name], Rules())
    assert not result.violation, "\n".join([result.violation, *result.trace])
    assert result.states > 500


@pytest.mark.parametrize("rule", Rules._fields)
def test_without_the_rule_a_counterexample_is_found(rule: str) -> None:
    name, expected = COUNTEREXAMPLES[rule]
    result = explore(SCENARIOS[name], Rules(**{rule: False}))
    assert result.violation == expected and len(result.trace) >= 3


def test_cursors_that_overlook_one_failed_entry_are_noticed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    off_by_one = property(lambda drive: drive.reported.head + 1 < drive.tried)
    monkeypatch.setattr(DriveCursors, "has_failed", off_by_one)
    assert explore(SCENARIOS["overwrite"], Rules()).violation == STUCK


def test_listing_that_skips_the_first_entry_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    list_repairs = Backlog.list_repairs
    monkeypatch.setattr(
        Backlog,
        "list_repairs",
        lambda backlog, op: list_repairs(backlog, replace(op, start=max(op.start, 1) + 1)),
    )
    assert explore(SCENARIOS["overwrite"], Rules()).violation == STUCK
