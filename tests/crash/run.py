"""Runs a scenario, cuts the power at a crash point, and checks the invariants.

`python -m tests.crash SCENARIO@POINT` replays one run with a trace. Without a point it lists the events.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Any
from unittest import mock

from node.base.errors import HoldfastError, Unavailable
from tests.crash import checkers
from tests.crash.cluster import COORDINATOR, CrashCluster, EventCounter
from tests.crash.points import CrashPoint, Event, RestartTiming, Victim
from tests.crash.scenario import INLINE_SHARD_BYTES, PART_BYTES, STRIPE_BYTES, Scenario
from tests.fakes.in_process_cluster import REQUEST_TIMEOUT_S, NodePoweredOff, simulate_with

QUIET_S = 5.0  # until the preparation is finished and durable
TAIL_S = 1.5  # covers the work after the response, including the last lazy flush
_SIZES = {
    "node.services.objects.multipart.MIN_PART_BYTES": PART_BYTES,
    "node.cluster.shards.body_writer.STRIPE_DATA_BYTES": STRIPE_BYTES,
    "node.cluster.shards.body_writer.INLINE_SHARD_BYTES": INLINE_SHARD_BYTES,
    "node.storage_engine.catalog.row_format.DRIVE_EMBEDDED_SHARD_BYTES": 200,  # to use segments
    "node.services.repair.rebuild.scan.RANGE_KEYS": 3,  # a rebuild has several ranges and checkpoints
    "node.services.jobs.ranges.SAVE_INTERVAL_S": 0.001,
    "node.cluster.drives.health_monitor.DRIVE_STATE_CHECK_S": 30.0,  # no scenario tests drive health checks
}
READ_TIMEOUT_S = 5.0  # for reads while nodes are offline
SETTLED_S = 11.0  # until every unrefreshed lease has expired


@dataclass(slots=True)
class Outcome:
    """The result that the client received."""

    acknowledged: bool = False
    promised: str = "new"
    node_lost: bool = False
    error: Exception | None = None
    took_s: float = 0.0


def victim_node(scenario: Scenario, victim: Victim) -> int:
    return scenario.other if victim is Victim.OTHER else COORDINATOR


async def send_request(world: CrashCluster, scenario: Scenario) -> Outcome:
    outcome = Outcome()
    began = world.clock.monotonic()
    try:
        promised = await scenario.act(world)
        outcome.acknowledged = True
        outcome.promised = promised or "new"
    except NodePoweredOff:
        outcome.node_lost = True
    except HoldfastError as error:
        outcome.error = error
    outcome.took_s = world.clock.monotonic() - began
    return outcome


async def run_scenario(world: CrashCluster, scenario: Scenario, counter: EventCounter) -> Outcome:
    """Runs the scenario's request and the work that follows its response."""
    world.counters.append(counter)
    await scenario.prepare(world)
    await asyncio.sleep(QUIET_S)
    counter.counting = True
    outcome = await send_request(world, scenario)
    await asyncio.sleep(TAIL_S)
    if counter.point is None:
        counter.counting = False
    world.trace(f"client result: {_describe(outcome)}")
    return outcome


async def recover_and_check(
    world: CrashCluster,
    scenario: Scenario,
    point: CrashPoint | None,
    outcome: Outcome,
    seen: checkers.Observations | None = None,
) -> None:
    """Restarts the nodes, runs repair and checks all invariants."""
    checkers.check_duration(outcome.took_s, REQUEST_TIMEOUT_S)
    if seen is None:
        seen = expect_states(scenario, point, outcome)
    if point is not None and point.restart is RestartTiming.LATE and world.online():
        await checkers.observe_state(world, scenario, seen, "before the restart")
    if scenario.retry is not None and not outcome.acknowledged:
        if not world.online():
            await world.power_on_all()
        await scenario.retry(world)
        outcome = Outcome(acknowledged=True)
        seen = expect_states(scenario, point, outcome)
    await world.power_on_all()
    await checkers.observe_state(world, scenario, seen, "with every node back")
    await world.repair_all()
    await checkers.observe_state(world, scenario, seen, "after repair", final=True)
    if scenario.last is not None:
        await scenario.last(world)
        await world.repair_all()
    if scenario.has_upload:
        await world.sweep_uploads()
    await asyncio.sleep(SETTLED_S)
    checkers.check_locks_released(world)
    checkers.check_buffers_released(world)
    await checkers.check_redundancy(world)
    world.expire_all()
    checkers.check_no_leftovers(world)
    checkers.check_drives_agree(world)
    checkers.check_no_orphaned_parts(world)


def expect_states(
    scenario: Scenario, point: CrashPoint | None, outcome: Outcome, *, two: bool = False
) -> checkers.Observations:
    if outcome.acknowledged:
        # A client that saw the old state has no guarantee: a write in flight may still commit.
        names = list(scenario.states)
        may_be = [scenario.states[name] for name in names[names.index(outcome.promised) :]]
        return checkers.Observations(scenario, may_be, f"{outcome.promised} was acknowledged")
    if not two and (point is None or point.victim is Victim.OTHER):
        raise AssertionError(
            f"the request failed although its node was healthy: {outcome.error!r}"
        ) from outcome.error
    if outcome.error is not None and not isinstance(outcome.error, Unavailable):
        raise AssertionError(f"unexpected error: {outcome.error!r}") from outcome.error
    return checkers.Observations(scenario, scenario.states.values(), "the outcome is unknown")


def _describe(outcome: Outcome) -> str:
    if outcome.acknowledged:
        return f"acknowledged after {outcome.took_s:.3f} s"
    return "no response" if outcome.node_lost else f"{outcome.error!r} after {outcome.took_s:.1f} s"


def record_events(scenario: Scenario, victim: Victim) -> list[Event]:
    """Runs the scenario without faults and returns the events of the victim node."""
    found: list[Event] = []

    async def run(world: CrashCluster) -> None:
        counter = EventCounter(world, victim_node(scenario, victim))
        outcome = await run_scenario(world, scenario, counter)
        if not outcome.acknowledged:
            raise AssertionError("the scenario fails without faults") from outcome.error
        found.extend(counter.events)

    simulate_scenario(run, scenario)
    return found


def crash_once(scenario: Scenario, point: CrashPoint | None, trace: Any = None) -> None:
    """Runs the scenario with a power-off at `point`, if any. A failure carries the replay command as a note."""

    async def run(world: CrashCluster) -> None:
        if trace is not None:
            world.trace = trace
        counter = EventCounter(
            world, COORDINATOR if point is None else victim_node(scenario, point.victim), point
        )
        outcome = await run_scenario(world, scenario, counter)
        assert point is None or counter.cut, "the scenario has no such point"
        await recover_and_check(world, scenario, point, outcome)

    try:
        simulate_scenario(run, scenario)
    except BaseException as error:
        error.add_note(f"replay: python -m tests.crash {scenario.name}@{point}")
        raise


def crash_twice(
    scenario: Scenario, first: CrashPoint, second: CrashPoint, trace: Any = None
) -> None:
    """Runs the scenario with a second power-off during the request, restart, reads, resolution or repair.

    While nodes are offline, 503 is acceptable but contradictory reads are not.
    """

    async def run(world: CrashCluster) -> None:
        if trace is not None:
            world.trace = trace
        counter, other = (
            EventCounter(world, victim_node(scenario, first.victim), first),
            EventCounter(world, victim_node(scenario, second.victim), second),
        )
        world.counters.append(other)
        counter.on_cut = lambda: setattr(other, "counting", True)
        outcome = await run_scenario(world, scenario, counter)
        assert counter.cut, "the scenario has no such point"
        seen = expect_states(scenario, first, outcome, two=True)
        if first.restart is RestartTiming.EARLY:
            await _tolerant(world.power_on_all())
        for number in world.online():
            await _tolerant(_look_once(world, scenario, seen, number))
        await _tolerant(world.power_on_all())
        for node in world.up():
            await _tolerant(world.spawn(node.process, node.maintenance.resolver.run_once()))
            await _tolerant(world.spawn(node.process, node.maintenance.repairs.run_once()))
        other.counting = False
        await world.power_on_all()
        await recover_and_check(world, scenario, None, outcome, seen)

    try:
        simulate_scenario(run, scenario)
    except BaseException as error:
        error.add_note(f"replay: python -m tests.crash {scenario.name}@{first}+{second}")
        raise


async def _look_once(
    world: CrashCluster, scenario: Scenario, seen: checkers.Observations, number: int
) -> None:
    async with asyncio.timeout(READ_TIMEOUT_S):
        await checkers.observe_node(world, scenario, seen, number, "between two power-offs")


async def _tolerant(work: Awaitable[object]) -> None:
    """Awaits `work`, ignoring the errors that a power-off causes."""
    try:
        await work
    except NodePoweredOff, Unavailable, TimeoutError:
        return
    except asyncio.CancelledError:
        task = asyncio.current_task()
        if task is None or task.cancelling():
            raise


def simulate_scenario(run: Any, scenario: Scenario) -> None:
    # Garbage collection during each of the thousands of short runs would be wasted.
    collecting = gc.isenabled()
    gc.disable()
    try:
        with contextlib.ExitStack() as stack:
            for name, value in _SIZES.items():
                stack.enter_context(mock.patch(name, value))
            simulate_with(CrashCluster, run, **scenario.options)
    finally:
        if collecting:
            gc.enable()
