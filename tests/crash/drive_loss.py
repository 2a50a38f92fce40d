"""Runs a crash scenario on a small installation, which may also lose as many drives as it has parity.

The run reads the degraded store, replaces the drives, checks the usual invariants, and ends with a write.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace

from node.base.errors import Unavailable
from node.base.protocol.drive_ops import DriveFault
from tests.crash import checkers
from tests.crash.cluster import COORDINATOR, CrashCluster, EventCounter
from tests.crash.points import CrashPoint, Victim, distinct_points
from tests.crash.run import (
    expect_states,
    record_events,
    recover_and_check,
    run_scenario,
    simulate_scenario,
    victim_node,
)
from tests.crash.scenario import KEY, SMALL_NEW, Scenario
from tests.crash.scenarios import SCENARIOS
from tests.fakes.memory_drive import MemoryDisk
from tests.small_layouts import Layout

# The other scenarios prepare their own damage, for sixteen drives.
REQUESTS = [n for n in SCENARIOS if not n.startswith(("repair", "resolve", "collect", "rebuild"))]


class Fault(enum.StrEnum):
    POWER = "power"
    DRIVES = "drives"  # they fail while their nodes keep running
    BOTH = "both"  # they do not survive the power-off


@dataclass(frozen=True, slots=True)
class Case:
    """One run. Its text form replays it."""

    name: str
    layout: Layout
    fault: Fault
    point: CrashPoint

    def __str__(self) -> str:
        return f"{self.name}/{self.layout}/{self.fault}/{self.point}"

    @classmethod
    def parse(cls, text: str) -> Case:
        name, layout, fault, point = text.split("/")
        return cls(name, Layout.parse(layout), Fault(fault), CrashPoint.parse(point))


def list_cases(name: str, layout: Layout) -> Iterator[Case]:
    for victim in Victim if layout.nodes > 1 else (Victim.COORDINATOR,):
        for point in distinct_points(victim, record_events(on_layout(name, layout), victim)):
            for fault in Fault if layout.parity else (Fault.POWER,):
                if (victim, fault) != (Victim.ALL, Fault.DRIVES):
                    yield Case(name, layout, fault, point)


def on_layout(name: str, layout: Layout) -> Scenario:
    options = {**SCENARIOS[name].options, "nodes": layout.nodes, "drives": layout.drives}
    return replace(SCENARIOS[name], options=options)


def run_case(case: Case) -> None:
    scenario, point = on_layout(case.name, case.layout), case.point

    async def run(world: CrashCluster) -> None:
        counter = EventCounter(world, victim_node(scenario, point.victim), point)
        lost = _choose_lost_drives(case, counter.number)
        counter.cuts_power = case.fault is not Fault.DRIVES
        counter.on_cut = lambda: fail_drives(world, lost)
        outcome = await run_scenario(world, scenario, counter)
        assert counter.cut, "the scenario has no such point"
        seen = expect_states(scenario, point, outcome, two=True)
        await world.power_on_all()
        if lost:
            # Decision 0045 explains why other layouts may have to wait for the replacement.
            is_readable = case.layout.nodes == 1 and (
                case.layout.drives == 2 or case.fault is Fault.DRIVES or outcome.acknowledged
            )
            with contextlib.nullcontext() if is_readable else contextlib.suppress(Unavailable):
                await checkers.observe_state(world, scenario, seen, "without the lost drives")
            await replace_drives(world, lost)
            await finish_rebuild(world)
        await recover_and_check(world, scenario, None, outcome, seen)
        await world.bucket("afterwards")
        await world.put(KEY, SMALL_NEW, bucket="afterwards")
        assert await world.get(KEY, bucket="afterwards", at=COORDINATOR) == SMALL_NEW

    try:
        simulate_scenario(run, scenario)
    except BaseException as error:
        error.add_note(f"replay: python -m tests.crash {case}")
        raise


def _choose_lost_drives(case: Case, victim: int) -> list[tuple[int, int]]:
    """Takes the victim's drives first, because a write that misses them has already used up that much parity."""
    places = case.layout.places
    random.Random(str(case)).shuffle(places)
    if case.fault is Fault.BOTH and case.point.victim is not Victim.ALL:
        places.sort(key=lambda place: place[0] != victim)
    return [] if case.fault is Fault.POWER else places[: case.layout.parity]


def fail_drives(world: CrashCluster, places: list[tuple[int, int]]) -> None:
    for number, index in places:
        world.disks[world.names[number - 1]][index].refuse = lambda _op: DriveFault.IO


async def replace_drives(world: CrashCluster, places: list[tuple[int, int]]) -> None:
    for number in sorted({number for number, _ in places}):
        world.power_off(number)
    await world.detect_failures()
    for number, index in places:
        fresh = MemoryDisk(bytes([number, index]) * 8, replaced=True)
        world.disks[world.names[number - 1]][index] = fresh
    await world.power_on_all()
    for _ in range(2):  # the second heartbeat reports the new drives
        world.publish_topology()
        await asyncio.sleep(2.0)


async def finish_rebuild(world: CrashCluster) -> None:
    """Runs the rebuild alone, which must not depend on other jobs, and then the repairs."""
    for _ in range(10):
        for node in world.up():
            await world.spawn(node.process, node.maintenance.rebuilder.run_once())
        await asyncio.sleep(3.0)
        world.publish_topology()
        if not world.rebuilding():
            break
    problems = [r.problem for n in world.up() for r in n.maintenance.rebuilder.rebuilds.values()]
    assert not world.rebuilding(), f"the rebuild does not finish: {problems}"
    await world.repair_all()
