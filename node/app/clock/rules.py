"""Decides which changes of the system clock the trusted time follows, and when to store it. Does no I/O.

The trusted time advances with the monotonic clock. The "gap" is how far the system clock is ahead of it.
docs/decisions/0072-a-wrong-clock-deletes-nothing.md gives the reasons for the rules.
"""

from __future__ import annotations

import math

import msgspec
from msgspec.structs import replace

from node.runtime.guard.policy import DAY_S, HOUR_S
from node.runtime.trusted_clock import SLACK_S, Correction

EARLIEST_S = 1_672_531_200.0  # 2023-01-01, before the first release; an earlier clock is wrong
MAX_DRIFT_S = 900.0  # the sum of recent small steps
DRIFT_RATE = 0.01  # at which that sum is forgotten
STORE_EVERY_S = 600.0
STORE_AT_REST_EVERY_S = 6 * DAY_S
MAX_DOWNTIME_S = 15 * DAY_S + STORE_AT_REST_EVERY_S  # the sum of recent forward jumps
DOWNTIME_RATE = MAX_DOWNTIME_S / HOUR_S  # at which that sum is forgotten
FOLLOW_AFTER_S = DAY_S  # for a jump that no restart explains, as after a suspension
UNDO_WITHIN_S = DAY_S
MAX_CORRECTIONS = 32


class ClockState(msgspec.Struct, frozen=True):
    """The trusted time and its recent history. It is stored, so a new field needs a default."""

    time_s: float
    is_starting: bool = (
        True  # the clocks have not agreed since the start, so the downtime is unknown
    )
    drift_s: float = 0.0
    downtime_s: float = 0.0
    held_gap_s: float = 0.0  # a jump that has not been followed
    held_for_s: float = 0.0
    behind_since_s: float = 0.0  # since then, timestamps have come from the trusted time
    jumped_from_s: float = 0.0  # the last large forward jump that was followed
    jumped_to_s: float = 0.0
    corrections: tuple[Correction, ...] = ()


def advance(state: ClockState, elapsed_s: float, system_s: float) -> ClockState:
    """Returns the state after `elapsed_s` of running time, when the system clock shows `system_s`."""
    drift_s = max(abs(state.drift_s) - elapsed_s * DRIFT_RATE, 0.0)
    state = replace(
        state,
        time_s=state.time_s + elapsed_s,
        drift_s=math.copysign(drift_s, state.drift_s),
        downtime_s=max(state.downtime_s - elapsed_s * DOWNTIME_RATE, 0.0),
        held_for_s=state.held_for_s + elapsed_s,
    )
    gap_s = system_s - state.time_s
    if _counts_as_downtime(state, gap_s) or _undoes_last_jump(state, system_s):
        return replace(follow(state, system_s), downtime_s=max(state.downtime_s + gap_s, 0.0))
    if abs(state.drift_s + gap_s) <= MAX_DRIFT_S:
        return replace(follow(state, system_s), drift_s=state.drift_s + gap_s)
    if gap_s < 0 and not state.behind_since_s:
        state = replace(state, behind_since_s=state.time_s)
    if _is_held(state, gap_s):
        return state
    return replace(state, held_gap_s=gap_s, held_for_s=0.0)


def _is_held(state: ClockState, gap_s: float) -> bool:
    """Returns whether this is the jump that is already held. A restart adds its downtime to it."""
    growth_s = gap_s - state.held_gap_s
    may_grow = state.is_starting and state.held_gap_s > 0
    return bool(state.held_gap_s) and (abs(growth_s) <= MAX_DRIFT_S or (may_grow and growth_s > 0))


def _counts_as_downtime(state: ClockState, gap_s: float) -> bool:
    if not 0 < gap_s <= MAX_DOWNTIME_S - state.downtime_s:
        return False
    return state.held_for_s >= FOLLOW_AFTER_S if _is_held(state, gap_s) else state.is_starting


def _undoes_last_jump(state: ClockState, system_s: float) -> bool:
    return (
        system_s < state.time_s - MAX_DRIFT_S
        and state.time_s < state.jumped_to_s + UNDO_WITHIN_S
        and -SLACK_S <= system_s - state.jumped_from_s <= MAX_DOWNTIME_S
    )


def follow(state: ClockState, system_s: float) -> ClockState:
    """Returns the state that accepts `system_s` as the right time."""
    gap_s, corrections = system_s - state.time_s, state.corrections
    if state.behind_since_s and gap_s > SLACK_S:
        # A node that lost power may have given out timestamps after the time that it last stored.
        last_s = min(system_s, state.time_s + STORE_AT_REST_EVERY_S)
        corrections = _add_correction(corrections, Correction(state.behind_since_s, last_s, gap_s))
        state = replace(state, jumped_to_s=0.0)  # going back would repeat the fault
    elif gap_s > MAX_DRIFT_S:
        state = replace(state, jumped_from_s=state.time_s, jumped_to_s=system_s)
    elif gap_s < -MAX_DRIFT_S:
        state = replace(state, jumped_to_s=0.0)
        # A mistaken confirmation may have made these, and nothing was written later than now.
        corrections = tuple(
            replace(each, shift_s=min(each.shift_s, system_s - each.first_s))
            for each in corrections
            if each.first_s < system_s
        )
    return replace(
        state,
        time_s=system_s,
        is_starting=False,
        held_gap_s=0.0,
        held_for_s=0.0,
        behind_since_s=0.0,
        corrections=corrections,
    )


def _add_correction(known: tuple[Correction, ...], new: Correction) -> tuple[Correction, ...]:
    if len(known) < MAX_CORRECTIONS:
        return (*known, new)
    a, b, *rest = known
    shift_s = max(a.shift_s, b.shift_s) if a.last_s < b.first_s else a.shift_s + b.shift_s
    return (Correction(min(a.first_s, b.first_s), max(a.last_s, b.last_s), shift_s), *rest, new)


def needs_confirmation(state: ClockState, gap_s: float) -> bool:
    """Returns whether a jump is held that the trusted time will never follow by itself."""
    return bool(state.held_gap_s) and not -MAX_DRIFT_S <= gap_s <= MAX_DOWNTIME_S


def needs_storing(state: ClockState, stored: ClockState, *, is_resting: bool) -> bool:
    """Resting drives are woken only if a restart could otherwise go wrong, such as after two weeks off."""
    lag_s = state.time_s - stored.time_s
    if (state.behind_since_s, state.jumped_to_s) != (stored.behind_since_s, stored.jumped_to_s):
        return True
    if is_resting:
        return not state.downtime_s and lag_s + stored.downtime_s >= STORE_AT_REST_EVERY_S
    return lag_s >= STORE_EVERY_S or bool(state.held_gap_s) != bool(stored.held_gap_s)


def choose_system_time(clocks: list[float], trusted_s: float) -> float:
    """Returns the median of the nodes' clocks. Of two in the middle, the one closer to the trusted time wins."""
    ordered = sorted(clocks)
    middle = ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2]
    return min(middle, key=lambda each: abs(each - trusted_s))
