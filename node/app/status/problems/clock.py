"""Reports a system clock that differs from the trusted time."""

from __future__ import annotations

from collections.abc import Iterator

from node.app.clock import rules
from node.app.clock.keeper import ClockKeeper
from node.base.model.quantities import format_duration
from node.runtime.guard.policy import DAY_S
from node.runtime.observe.problems import Problem, make_problem


def list_clock_problems(keeper: ClockKeeper) -> Iterator[Problem]:
    if (state := keeper.advance()) is None:
        return
    system_s = keeper.read_system_time(state.time_s)
    if state.held_gap_s:
        gap_s = system_s - state.time_s
        summary = (
            f"the system clock is {_describe_gap(gap_s)} the trusted time; "
            "lifecycle rules and retentions use the earlier of the two"
        )
        needs_action = rules.needs_confirmation(state, gap_s)
        if not needs_action:
            summary += " for about a day, and then follow the system clock"
        needs_action |= gap_s > DAY_S  # the owner has only that day to correct it
        yield make_problem("ClockJumped", "", summary, needs_action=needs_action)
    for node, clock_s in keeper.list_system_clocks().items():
        if min(abs(clock_s - system_s), abs(clock_s - state.time_s)) > rules.MAX_DRIFT_S:
            summary = f"the clock of {node} is {_describe_gap(clock_s - system_s)} the other nodes"
            yield make_problem("ClockSkew", node, summary)


def _describe_gap(gap_s: float) -> str:
    return f"{format_duration(abs(gap_s))} {'ahead of' if gap_s > 0 else 'behind'}"
