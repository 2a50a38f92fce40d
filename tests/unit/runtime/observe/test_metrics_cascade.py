"""Tests the detection of cascading failures: time windows, deduplication and clearing."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.runtime.observe.cascading_failures import (
    PATTERNS,
    CascadeDetector,
    CascadePattern,
    FailureEvent,
)


@pytest.mark.parametrize("pattern", PATTERNS, ids=lambda p: p.name)
def test_an_effect_counts_within_its_window_and_not_after(pattern: CascadePattern) -> None:
    inside, outside, reversed_order = CascadeDetector(), CascadeDetector(), CascadeDetector()
    inside.record_event(pattern.cause, 0.0)
    assert pattern.name in inside.record_event(pattern.effect, pattern.window_s)
    outside.record_event(pattern.cause, 0.0)
    assert pattern.name not in outside.record_event(pattern.effect, pattern.window_s + 0.001)
    reversed_order.record_event(pattern.effect, 0.0)
    assert reversed_order.record_event(pattern.cause, 1.0) == ()


def test_pattern_windows() -> None:
    peer, lock = FailureEvent.PEER_UNREACHABLE, FailureEvent.LOCK_TIMEOUT
    assert {(p.cause, p.effect): p.window_s for p in PATTERNS} == {
        (peer, lock): 30,
        (peer, FailureEvent.IDENTITY_TIMEOUT): 30,
        (lock, FailureEvent.DRIVE_CHECK_TIMEOUT): 60,
        (lock, FailureEvent.UPLOAD_FAILED): 60,
        (peer, FailureEvent.DRIVE_CHECK_TIMEOUT): 45,
    }


def test_one_run_of_failures_is_counted_once_and_a_later_one_again() -> None:
    seen = CascadeDetector()
    name = "peer_unreachable_to_lock_timeout"
    seen.record_event(FailureEvent.PEER_UNREACHABLE, 0.0)
    assert seen.record_event(FailureEvent.LOCK_TIMEOUT, 5.0) == (name,)
    assert seen.record_event(FailureEvent.LOCK_TIMEOUT, 20.0) == ()
    assert seen.active_patterns(50.0) == (name,)
    assert seen.active_patterns(50.1) == ()
    seen.record_event(FailureEvent.PEER_UNREACHABLE, 100.0)
    assert seen.record_event(FailureEvent.LOCK_TIMEOUT, 101.0) == (name,)


@given(st.lists(st.tuples(st.sampled_from(FailureEvent), st.floats(0.0, 20.0)), max_size=60))
def test_every_count_has_its_cause_and_everything_clears(
    steps: list[tuple[FailureEvent, float]],
) -> None:
    seen, now, history = CascadeDetector(), 0.0, list[tuple[FailureEvent, float]]()
    for event, pause_s in steps:
        now += pause_s
        for name in seen.record_event(event, now):
            pattern = next(p for p in PATTERNS if p.name == name)
            assert pattern.effect is event
            assert any(e is pattern.cause and now - at <= pattern.window_s for e, at in history)
        history.append((event, now))
    assert seen.active_patterns(now + 61.0) == ()
