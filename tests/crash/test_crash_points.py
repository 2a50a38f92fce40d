"""Cuts the power during every scenario, on the coordinator and on another node. CI omits some moments.

A failure names its scenario and point, and `python -m tests.crash SCENARIO@POINT` replays it.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import replace

import pytest

from tests.crash.cluster import CrashCluster
from tests.crash.points import (
    CrashPoint,
    Event,
    RestartTiming,
    Unsynced,
    Victim,
    all_points,
    distinct_points,
    group_steps,
    random_point_pairs,
    thin_points,
    thin_steps,
)
from tests.crash.run import crash_once, crash_twice, record_events
from tests.crash.scenario import KEY
from tests.crash.scenarios import SCENARIOS

pytestmark = pytest.mark.timeout(600)

MAIN_WRITES = {"put-inline", "put-large", "overwrite-inline", "delete"}
# These are short, and no write takes their steps.
SHORT_JOBS = {"resolve-forward", "resolve-back", "resolve-by-job", "collect"}
VICTIMS = (Victim.COORDINATOR, Victim.OTHER)
# These combine sizes, batches and versions that other scenarios have. CI tries only random points in them.
VARIANTS = {
    "overwrite-inline-by-large",
    "delete-many-large",
    "delete-many-versioned",
    "delete-many-current",
}
# CI cuts the power of nodes other than the coordinator in one scenario of each kind.
ONE_OF_EACH_KIND = {
    *MAIN_WRITES,
    "delete-versioned",
    "delete-many",
    "complete",
    "identity",
    "repair",
}


def choose_marks(name: str, victim: Victim) -> list[pytest.MarkDecorator]:
    if name in VARIANTS or (victim is not Victim.COORDINATOR and name not in ONE_OF_EACH_KIND):
        return [pytest.mark.full]
    return [] if name == "put-inline" else [pytest.mark.system]


# A client retries only if its own node failed.
PAIRS = [
    pytest.param(name, victim, marks=choose_marks(name, victim))
    for name, scenario in SCENARIOS.items()
    for victim in VICTIMS
    if victim is Victim.COORDINATOR or scenario.retry is None
]


def crash_at_each(name: str, runs: Iterable[CrashPoint | tuple[CrashPoint, CrashPoint]]) -> None:
    """Runs the scenario for each point or pair of points, and reports all failures together."""
    failures = []
    for points in runs:
        try:
            if isinstance(points, CrashPoint):
                crash_once(SCENARIOS[name], points)
            else:
                crash_twice(SCENARIOS[name], *points)
        except Exception as error:
            failures.append(f"{type(error).__name__}: {error}\n  " + "\n  ".join(error.__notes__))
    assert not failures, f"{len(failures)} runs failed:\n\n" + "\n\n".join(failures[:5])


def sample_events(name: str, victim: Victim) -> list[Event]:
    """The main writes try every number of drives and peers in the steps that all writes share."""
    events = record_events(SCENARIOS[name], victim)
    return events if name in MAIN_WRITES | SHORT_JOBS else thin_steps(events)


@pytest.mark.parametrize(("name", "victim"), PAIRS)
def test_power_off_at_every_moment(name: str, victim: Victim) -> None:
    points = list(thin_points(distinct_points(victim, sample_events(name, victim))))
    assert len(points) >= 4
    crash_at_each(name, points)


@pytest.mark.ci_cases(*ONE_OF_EACH_KIND)
@pytest.mark.system
@pytest.mark.parametrize("name", SCENARIOS)
def test_all_nodes_off_at_moments_of_the_coordinator(name: str) -> None:
    """Every ninth point is enough to fall between the first message of a commit and its last flush."""
    crash_at_each(name, list(distinct_points(Victim.ALL, sample_events(name, Victim.ALL)))[1::9])


@pytest.mark.full
@pytest.mark.timeout(7200)
@pytest.mark.parametrize("victim", Victim)
@pytest.mark.parametrize("name", SCENARIOS)
def test_power_off_at_every_moment_with_every_outcome(name: str, victim: Victim) -> None:
    crash_at_each(name, all_points(victim, record_events(SCENARIOS[name], victim)))


@pytest.mark.ci_cases(*(f"{name}-*" for name in ONE_OF_EACH_KIND))
@pytest.mark.system
@pytest.mark.parametrize(
    ("seed", "count"),
    [
        (1, 2),
        pytest.param(1, 4, marks=pytest.mark.full),
        pytest.param(2, 400, marks=(pytest.mark.full, pytest.mark.timeout(7200))),
    ],
)
@pytest.mark.parametrize("name", SCENARIOS)
def test_two_power_offs(name: str, seed: int, count: int) -> None:
    rng = random.Random(f"{name} {seed}")
    crash_at_each(
        name, random_point_pairs(record_events(SCENARIOS[name], Victim.COORDINATOR), rng, count)
    )


@pytest.mark.system
@pytest.mark.parametrize(
    ("name", "first", "second"),
    [
        ("create-if-absent", "message:13:before:torn:early", "message:22:after:torn:early"),
        ("delete-versioned", "message:38:before:kept:early", "drive:22:after:kept:late"),
        ("delete-many", "message:12:after:kept:early", "drive:16:before:torn:late"),
        ("delete-many-versions", "message:27:after:lost:early", "drive:30:before:kept:early"),
        ("delete-many-current", "message:58:before:kept:early", "message:27:after:lost:early"),
    ],
)
def test_unacknowledged_write_commits_between_two_reads(name: str, first: str, second: str) -> None:
    crash_twice(SCENARIOS[name], *(CrashPoint.parse(f"coordinator:{p}") for p in (first, second)))


def test_patched_sizes_take_effect() -> None:
    """Otherwise the "large" scenarios would silently test inline objects or a single stripe."""

    async def check_layout(world: CrashCluster) -> None:
        record = await world.on(1, lambda o, d: o.head("bucket", KEY, deadline=d))
        assert not record.inline and record.parts[0].stripe_bytes < record.size

    crash_once(replace(SCENARIOS["put-large"], last=check_layout), None)


def test_main_writes_are_scenarios() -> None:
    assert (MAIN_WRITES | SHORT_JOBS | VARIANTS).issubset(SCENARIOS)


@pytest.mark.system
@pytest.mark.parametrize("name", ["put-inline", "complete", "identity"])
def test_event_numbers_are_the_same_in_every_run(name: str) -> None:
    for victim in VICTIMS:
        first, second = (record_events(SCENARIOS[name], victim) for _ in range(2))
        assert first == second
        for kind in {event.kind for event in first}:
            numbers = [event.k for event in first if event.kind is kind]
            assert numbers == list(range(1, len(numbers) + 1))


@pytest.mark.system
def test_thinning_keeps_every_moment_and_every_outcome_with_every_restart() -> None:
    points = list(
        distinct_points(
            Victim.COORDINATOR, record_events(SCENARIOS["put-large"], Victim.COORDINATOR)
        )
    )
    left = list(thin_points(points))
    assert len(left) == len(points) // 2
    moments = {(point.kind, point.k, point.when) for point in points}
    assert {(point.kind, point.k, point.when) for point in left} == moments
    lost = {(point.unsynced is Unsynced.LOST, point.restart) for point in left}
    assert len(lost) == 4


@pytest.mark.system
def test_thinning_steps_keeps_every_step_and_commit_message() -> None:
    events = record_events(SCENARIOS["copy"], Victim.COORDINATOR)
    steps, left = group_steps(events), thin_steps(events)
    assert {len(step) for step in steps} >= {3, 4} and max(map(len, steps)) == 4
    kept = [[at for at, event in enumerate(step) if event in left] for step in steps]
    assert all(kept) and {positions[0] for positions in kept} == {0, 1, 2, 3}
    commits = [event for event in events if event.label.startswith("COMMIT to")]
    assert commits and {*commits, steps[-1][-1]} <= set(left)


@pytest.mark.system
def test_a_point_is_replayed_from_its_text() -> None:
    events = record_events(SCENARIOS["put-inline"], Victim.OTHER)
    for point in all_points(Victim.OTHER, events[:3]):
        assert CrashPoint.parse(str(point)) == point
    commit = next(event for event in events if event.label.startswith("Commit"))
    point = CrashPoint.parse(f"other:drive:{commit.k}:after:torn:late")
    assert (point.unsynced, point.restart) == (Unsynced.TORN, RestartTiming.LATE)
    runs: list[list[str]] = [[], []]
    for trace in runs:
        crash_once(SCENARIOS["put-inline"], point, trace.append)
    assert runs[0] == runs[1]
    off, answer, on = runs[0]
    assert (off, on) == ("power off: node1:9002", "power on: node1:9002")
    assert answer.startswith("client result: acknowledged")
