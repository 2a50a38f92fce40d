"""Tests the detection of slow and failing drives, and the documented accuracy of failure prediction."""

from __future__ import annotations

import pytest

from bench.prediction import evaluate
from node.cluster.drives.monitored_drive import DriveState
from node.runtime.observe.cascading_failures import FailureEvent
from node.runtime.observe.failure_prediction import (
    WARMUP_WINDOWS,
    WINDOW_S,
    AvoidanceLevel,
    FailurePredictor,
)
from node.runtime.observe.metrics import Metrics
from tests.unit.runtime.observe.manual_clock import ManualClock

HOUR = int(3600 / WINDOW_S)
DRIVES = ["a", "b", "c", "d"]


def play(group: FailurePredictor, windows: int, load: float = 1.0, **slower: float) -> None:
    """Simulates drives whose latency is 4 ms times the load times their own factor."""
    for _ in range(windows):
        for name in DRIVES:
            group.record_latency(name, 0.004 * load * slower.get(name, 1.0), 0.0)
        group.end_sampling_window()


def settled() -> FailurePredictor:
    group = FailurePredictor()
    play(group, WARMUP_WINDOWS + 1)
    return group


def test_uniform_load_penalizes_no_drive() -> None:
    group = settled()
    play(group, 2 * HOUR, load=50)
    assert {m.step for m in group.members.values()} == {AvoidanceLevel.PREFERRED}
    assert min(m.score for m in group.members.values()) > 0.9 and group.list_warnings() == {}


def test_a_slow_drive_is_avoided_step_by_step_and_preferred_again() -> None:
    group = settled()
    play(group, 6, c=6)
    assert group.members["c"].step is AvoidanceLevel.AVOIDED_FOR_READS
    assert group.list_warnings() == {"c": "c is being avoided: 5 times as slow as usual"}
    play(group, 6, c=20)
    assert group.members["c"].step is AvoidanceLevel.AVOIDED_FOR_WRITES
    assert {group.members[name].step for name in "abd"} == {AvoidanceLevel.PREFERRED}
    play(group, 8)
    assert group.members["c"].step is AvoidanceLevel.PREFERRED


def test_only_sustained_slowness_predicts_failure() -> None:
    group = settled()
    play(group, 5, b=100)
    play(group, HOUR, b=2)
    assert not group.members["b"].failing
    play(group, 5 * HOUR, b=2)
    assert group.members["b"].failing
    assert "b is likely to fail soon" in group.list_warnings()["b"]
    play(group, 6 * HOUR)
    assert not group.members["b"].failing


def test_errors_accumulate_and_decay() -> None:
    group = settled()
    for _ in range(7):
        group.record_error("d")
    assert group.members["d"].failing and "7 recent errors" in group.list_warnings()["d"]
    play(group, 3 * HOUR)
    assert not group.members["d"].failing and group.members["d"].step is AvoidanceLevel.PREFERRED


def test_going_offline_counts_as_an_error_except_at_startup() -> None:
    group = FailurePredictor()
    group.set_out_of_service("a", True)  # being offline at startup is not an error
    assert group.members["a"].errors == 0 and group.members["a"].step is AvoidanceLevel.OUT
    group.set_out_of_service("a", False)
    group.set_out_of_service("a", True)
    assert group.members["a"].errors == 1 and group.members["a"].score == 0


@pytest.mark.system
def test_failures_in_generated_traces_are_predicted_without_false_alarms() -> None:
    found = evaluate(groups=3, days=4)
    assert found.lead_h and min(found.lead_h) > 1 and found.missed == 0
    assert found.false_alarms == 0


def test_drive_and_peer_condition_is_exported_and_reported() -> None:
    clock = ManualClock()
    metrics = Metrics(clock=clock)
    for drive in ("/d1", "/d2", "/d3"):
        metrics.drives.set_drive_state(drive, 0)
    for window in range(WARMUP_WINDOWS + 12):
        for drive in ("/d1", "/d2", "/d3"):
            slow = 30 if drive == "/d2" and window > WARMUP_WINDOWS + 2 else 1
            metrics.drives.record_sync_duration(drive, 0.002 * slow)
        clock.at += WINDOW_S
    metrics.guard.set_peer_state("node2:9002", True, 0.0, 1)
    page = metrics.render().decode()
    assert 'holdfast_condition_step{kind="drive",name="/d2"} 2.0' in page
    assert 'holdfast_condition_step{kind="peer",name="node2:9002"} 0.0' in page
    assert any(
        notice.startswith("/d2 is being avoided")
        for notice in metrics.condition.drives.list_warnings().values()
    )
    metrics.guard.set_peer_state("node2:9002", False, 9.0, 1)
    assert metrics.condition.peers_with_avoidance_at_least(AvoidanceLevel.OUT) == ["node2:9002"]


@pytest.mark.parametrize("shared", [True, False])
def test_sole_drive_is_blamed_only_if_the_cluster_is_not_slow_too(shared: bool) -> None:
    group = FailurePredictor()
    for window in range(WARMUP_WINDOWS + 2 * HOUR):
        is_slow = window > WARMUP_WINDOWS
        if is_slow and shared:
            group.record_shared_slowdown()
        group.record_latency("a", 2.0 if is_slow else 0.004, 0.0)
        group.end_sampling_window()
    assert group.members["a"].failing is not shared and bool(group.list_warnings()) is not shared


def test_drives_whose_checks_still_finish_are_not_blamed_for_saturation() -> None:
    group = settled()
    for _ in range(4 * HOUR):
        for name in "ab":  # the checks of the others time out
            group.record_latency(name, 2.9, 0.0)
        group.end_sampling_window()
    assert group.list_warnings() == {}


def test_drive_much_slower_than_its_saturated_peers_is_still_found() -> None:
    group = settled()
    for _ in range(HOUR + 1):
        group.record_shared_slowdown()
        play(group, 1, load=50, c=12)
    assert [name for name, member in group.members.items() if member.failing] == ["c"]


@pytest.mark.parametrize(
    ("state", "blamed"), [(DriveState.HUNG, False), (DriveState.CONDEMNED, True)]
)
def test_stalling_with_the_cluster_is_no_error_and_no_cascade(
    state: DriveState, blamed: bool
) -> None:
    metrics = Metrics(clock=ManualClock())
    metrics.condition.drives.record_shared_slowdown()
    metrics.cascades.record_event(FailureEvent.LOCK_TIMEOUT)
    metrics.drives.count_state_check_timeout("0-0")
    assert metrics.cascades.active_patterns() == ()
    for _ in range(7):
        metrics.drives.set_drive_state("/d1", DriveState.ONLINE)
        metrics.drives.set_drive_state("/d1", state)
    assert metrics.condition.drives.members["/d1"].failing is blamed
