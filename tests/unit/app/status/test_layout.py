"""Tests the summary of a layout, the progress of a change, and the advice."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from erasure.key_ranges import POINTS
from erasure.planning.model import PlannedSet
from node.api.admin import models
from node.app.admin.layout import plans
from node.app.status.drive_facts import derive_facts
from node.app.status.layout import suggestions
from node.app.status.layout.advisor import CachedResult, LayoutAdvisor
from node.app.status.layout.progress import (
    list_closing_drives,
    list_space_problems,
    measure_progress,
)
from node.app.status.layout.summary import summarize
from node.app.status.pools import describe_pools
from node.app.status.reports import NodeReport, SlotReport
from node.cli.layout.output import format_progress
from node.cli.pools import print_pools
from node.cli.terminal_output import make_plain_console
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_edits import put_drive
from node.cluster.drives.set_edits import add_sets, begin_step, set_plan
from node.cluster.layout import changes, steps
from node.cluster.layout.assessment import estimate_bytes_to_move
from tests.fakes.in_process_cluster import InlineCpu
from tests.unit.app.mirror_layout import (
    B0,
    B1,
    C0,
    C1,
    DRIVES,
    FACTS,
    LAYOUT,
    TB,
    A,
    B,
    plan_mirror,
    report,
)
from tests.unit.cluster.layout.hardware import Hardware


def test_capacity_stays_while_a_full_drive_frees_deleted_data() -> None:
    full = replace(
        DRIVES[0], free_bytes=0, live_bytes=TB // 4, reclaimable_bytes=TB * 3 // 4, full=True
    )
    for freed in (0, TB // 2):
        facts = derive_facts([replace(full, free_bytes=freed)])
        assert facts[A].capacity_bytes == FACTS[A].capacity_bytes


@pytest.mark.parametrize(("full", "shards"), [(True, 1), (True, 2), (False, 1)])
def test_shards_that_a_full_drive_refused_are_a_problem(full, shards) -> None:
    own = SimpleNamespace(drives=[report(A, full=full)], fewest_shards={0: shards})
    problems = list(list_space_problems(LAYOUT, {"a:1": own}))
    assert ["space on a:1/d" in each for each in problems] == [True] * (full and shards == 1)


def test_progress_covers_all_steps() -> None:
    layout, found = add_sets(goal := plan_mirror(LAYOUT, A, C0), goal.plan), []
    for _ in range(2):
        layout = begin_step(replace(layout, former_ranges=None), {(0, 1): POINTS // 2})
        found += [measure_progress(layout, FACTS, moved).done for moved in (0, 0.25, 0.6)]
    assert found == [0, 0.25, 0.5, 0.5, 0.75, 1]


def test_advice_names_what_adds_capacity() -> None:
    assert "layout set 1+1`" in suggestions.suggest_spreading(LAYOUT, DRIVES)[0]
    assert not suggestions.suggest_spreading(changes.set_code(LAYOUT, FACTS, 1, 1), DRIVES)
    for size, place in ((TB, "on every node"), (3 * TB, "on a:1 adds")):
        (line,) = suggestions.suggest_addition(LAYOUT, derive_facts([report(A), report(B, size)]))
        assert place in line


def test_one_set_of_unequal_drives_is_told_of_a_narrower_code() -> None:
    ids = (B0, B1, C0, C1)
    layout = set_plan(LAYOUT, (PlannedSet(drives=ids, parity=2, share=POINTS),))
    assert not suggestions.suggest_spreading(layout, list(map(report, ids)))
    (line,) = suggestions.suggest_spreading(
        layout, list(map(report, ids, (TB, 4 * TB) * 2, strict=False))
    )
    assert "layout set 1+1 --weaker`" in line and "survive the failure of 1 drive" in line


def test_polling_plans_once_for_each_state() -> None:
    async def poll() -> list[str]:
        cache = CachedResult(InlineCpu(), SimpleNamespace(monotonic=lambda: 0.0), "")
        results, found = iter("abc"), []
        for key in (1, 1, 1, 2, 2):
            found.append(cache.get(key, FACTS, results.__next__))
            await cache.wait(10)
        return found

    assert asyncio.run(poll()) == ["", "a", "a", "", "b"]


def test_a_single_drive_is_advised_to_move_to_a_larger_spare() -> None:
    layout = set_plan(LAYOUT, (PlannedSet(drives=(B0,), parity=0, share=POINTS),))
    assert not suggestions.suggest_spreading(layout, DRIVES)
    drives = [report(drive, 2 * TB if drive == B1 else TB) for drive in LAYOUT.drives_by_id]
    (line,) = suggestions.suggest_spreading(layout, drives)
    assert "`holdfast drive remove b:2/s0` moves the objects to b:2/s1" in line


def test_the_limit_names_the_full_and_the_unused_drives() -> None:
    (limit,) = summarize(LAYOUT, [report(A, 3 * TB), report(B)]).limits
    full, unused = (str(LAYOUT.drives_by_id[drive]) for drive in (B, A))
    assert limit.startswith(f"{full} will fill first") and limit.endswith(f"unused on {unused}")


def test_an_absent_drive_adds_no_capacity() -> None:
    known = [report(A, 3 * TB), report(B)]
    lost = changes.remove_drive(LAYOUT, {A: FACTS[A]}, B, lost=True)
    for layout, caveat in ((LAYOUT, "may be lower"), (lost, "replacement for b:1/d")):
        assert summarize(layout, known[:1], known).capacity_bytes == FACTS[B].capacity_bytes
        summary = summarize(layout, known[:1])
        (limit,) = summary.limits
        assert caveat in limit
        now = "No redundancy right now" if layout is lost else "Reduced until b:1/d is online"
        assert summary.tolerance.description.startswith(now)
    assert not suggestions.list_advice(LAYOUT, known[:1])


@pytest.mark.parametrize("code", [(2, 1), (2, 2)])
def test_progress_counts_down_the_planned_bytes_without_the_nodes_counters(code) -> None:
    hardware = Hardware(nodes=1, drives=3, parity=1)
    hardware.add("n1:1")
    planned = hardware.plan(changes.set_code, *code)
    planned_bytes = estimate_bytes_to_move(hardware.layout, planned, hardware.facts)
    hardware.commit(planned)
    done = 0.0
    while (step := hardware.plan(steps.choose_step)).moves:
        before = hardware.facts
        _, layout = steps.advance(hardware.layout, before, step, lambda _: True)
        hardware.commit(replace(layout, former_ranges=None))
        if layout.former_ranges:
            start, end = (measure_progress(layout, f, 0) for f in (before, hardware.facts))
            assert start.done == pytest.approx(done, abs=1e-6) and end.done > done
            assert start.bytes_left == pytest.approx(planned_bytes * (1 - done), abs=1000)
            done = end.done
    assert done == pytest.approx(1)


def test_advice_follows_the_sizes_of_the_drives() -> None:
    async def poll() -> None:
        advisor = LayoutAdvisor(InlineCpu(), SimpleNamespace(monotonic=lambda: 0.0))
        for size in (TB // 2, TB):
            drives = [report(A), report(B, size)]
            advisor.get_advice(LAYOUT, drives)
            await advisor.wait(10)
            assert advisor.get_advice(LAYOUT, drives) == suggestions.list_advice(LAYOUT, drives)

    asyncio.run(poll())


def test_no_command_is_advised_for_a_drive_that_is_about_to_be_used() -> None:
    layout = put_drive(LAYOUT, replace(LAYOUT.drives_by_id[C0], is_new=True))
    assert not suggestions.list_advice(layout, DRIVES)


def test_a_removal_is_pending_until_the_drive_is_closed() -> None:
    layout = changes.remove_drive(LAYOUT, FACTS, C1)
    stale = NodeReport((replace(report(C1), path="/s1"),))
    for each in (stale, NodeReport((), closing_paths=("/s1",))):
        assert list(list_closing_drives(layout, {"c:1": each})) == ["c:1/s1 is being closed"]
    assert not list(list_closing_drives(layout, {"c:1": NodeReport((report(C0),))}))


def test_objects_whose_shards_stay_in_place_are_not_reported_as_no_work() -> None:
    progress = models.ChangeProgress(done=0.6, bytes_left=0, share_left=0.4)
    (line,) = format_progress(
        models.Layout.model_construct(pending=(), progress=progress, move=None, rebuilds=())
    )
    assert "40%" in line and "0 B" not in line


def test_a_pool_of_unequal_nodes_lists_its_real_number_of_drives(capsys) -> None:
    for layout, count in ((LAYOUT, "6"), (Hardware(4, 2, 2).layout, "4 x 2")):
        print_pools(models.Pools(pools=describe_pools(layout, (), {})), make_plain_console())
        assert f" 0 B {count} " in " ".join(capsys.readouterr().out.split())


async def test_advice_leads_back_from_a_mirror_whose_new_drive_fails_during_the_step() -> None:
    hardware = Hardware(nodes=1, drives=1, parity=0)
    old, new = hardware.id_of("n1:1/d1"), hardware.add("n1:1")
    goal = hardware.plan(changes.set_code, 1, 1)
    moving = begin_step(add_sets(goal, goal.plan), {(0, 1): POINTS})
    slots = tuple(SlotReport(s.id, TB * (s.id == old)) for s in moving.slots_by_drive[old])
    drives = [replace(report(old, 8 * TB, live_bytes=TB), slots=slots)]
    facts = derive_facts(drives)
    advisor = LayoutAdvisor(InlineCpu(), SimpleNamespace(monotonic=lambda: 0.0))
    watch = SimpleNamespace(failed=frozenset({new}), seconds_until_recovery=lambda _: 3600)

    async def look(layout: ClusterLayout):
        advisor.get_outlook(layout, drives, watch)
        await advisor.wait(10)
        return advisor.get_outlook(layout, drives, watch)

    outlook = await look(cancelled := changes.cancel(moving, facts))
    assert not outlook.recoverable
    assert outlook.missing == plans.build_plan(moving, cancelled, drives).warnings
    assert "1.07 TiB" in outlook.missing[0] and "--lost" in outlook.missing[0]
    lost = changes.remove_drive(cancelled, facts, new, lost=True)
    assert "layout set 1+0" in (await look(lost)).missing[0]
    assert not (await look(changes.set_code(lost, facts, 1, 0))).missing
