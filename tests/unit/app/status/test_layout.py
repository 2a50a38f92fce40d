"""A name selects one node or drive, and a confirmed plan has its result or none."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from erasure.key_ranges import POINTS
from erasure.planning.model import PlannedSet
from node.api.admin import models
from node.app.status.drive_facts import derive_facts
from node.app.status.layout import names, plans, suggestions
from node.app.status.layout.advisor import CachedResult, LayoutAdvisor
from node.app.status.layout.progress import (
    list_closing_drives,
    list_space_problems,
    measure_progress,
)
from node.app.status.layout.summary import summarize
from node.app.status.pools import describe_pools
from node.app.status.reports import DriveReport, NodeReport, SlotReport
from node.base.config.volumes import Volume
from node.base.errors import ClientError
from node.cli.layout.output import format_plan, format_progress
from node.cli.pools import print_pools
from node.cli.terminal_output import make_plain_console
from node.cluster.drives.format_file import ClusterLayout, new_format, new_pool
from node.cluster.drives.layout_edits import derive_layout, put_drive, put_node
from node.cluster.drives.members import LayoutDrive, LayoutNode
from node.cluster.drives.set_edits import add_sets, begin_step, set_plan
from node.cluster.layout import changes, steps
from node.cluster.layout.assessment import estimate_bytes_to_move
from node.runtime.system.drive_locations import DriveLocation
from tests.fakes.in_process_cluster import InlineCpu
from tests.unit.cluster.layout.hardware import Hardware


def make_layout() -> ClusterLayout:
    """Returns a mirror on a:1 and b:1, and two more nodes with two spares each."""
    ids = (b"\xaa" * 16, b"\xbb" * 16)
    pool = new_pool(nodes=("a:1", "b:1"), drives_per_node=1, parity=1, drive_ids=ids)
    cluster = new_format(cluster_id=bytes(16), pool=pool, durability="strict", created="")
    layout = derive_layout(cluster, [Volume(host=host, port=1, path="/d") for host in "ab"])
    for node, address in (("b:2", "b:2"), ("c:1", "[fd00::7]:9")):
        layout = put_node(layout, LayoutNode(id=node, address=address))
        for n in range(2):
            drive = LayoutDrive(id=f"{len(layout.drives):032x}", node=node, number=n, path=f"/s{n}")
            layout = put_drive(layout, drive)
    return layout


TB = 10**12
LAYOUT = make_layout()
A, B, B0, B1, C0, C1 = LAYOUT.drives_by_id


def report(drive: str, size: int = TB, **fields) -> DriveReport:
    return DriveReport(
        0, "", drive, "online", size, size, reserve_bytes=0, slots=(SlotReport(drive),), **fields
    )


DRIVES = [report(drive) for drive in LAYOUT.drives_by_id]
FACTS = derive_facts(DRIVES)


def make_plan(edit, layout=LAYOUT, drives=DRIVES) -> models.LayoutPlan:
    return plans.build_plan(layout, edit(layout, derive_facts(drives)), drives)


def is_confirmed(plan: models.LayoutPlan, seen: str) -> bool:
    with suppress(ClientError):
        plans.require_confirmation(plan, models.LayoutChange(confirm=seen, weaker=True))
        return True
    return False


def plan_mirror(layout: ClusterLayout, *drives: str) -> ClusterLayout:
    return set_plan(layout, (PlannedSet(drives=drives, parity=1, share=POINTS),))


def test_names_select_one_drive() -> None:
    for text in ("a:/d", "A/d/", "a:1/d", "a:1://d", "a" * 8, "A" * 32):
        assert str(names.find_drive(LAYOUT, text)) == "a:1/d"
    for text in ("c:/s1", "[fd00::7]:9/s1", "[fd00::7]:/s1"):
        assert str(names.find_drive(LAYOUT, text)) == "c:1/s1"
    for text in ("", "a", "/d", "./d", "b:/d", "x:/d", "a:/e", "a:/d\0", "0" * 8):
        with pytest.raises(ClientError):
            names.find_drive(LAYOUT, text)


def test_confirmation_applies_to_its_own_change_despite_jitter() -> None:
    edits = [partial(changes.set_code, k=k, m=m) for k, m in ((1, 1), (2, 2), (1, 0))]
    edits += [partial(changes.remove_drive, drive_id=drive, lost=True) for drive in FACTS]
    edits += [lambda *both, node=node: changes.remove_nodes(*both, node) for node in LAYOUT.nodes]
    rng, seen = random.Random(1), {edit: make_plan(edit).id for edit in edits}
    for edit in edits * 3:
        plan = make_plan(edit, drives=[report(d, TB - rng.randrange(10**9)) for d in FACTS])
        assert 0 < len(plan.steps) <= 3
        assert [each for each in edits if is_confirmed(plan, seen[each])] == [edit]


def test_confirmation_does_not_cover_less_capacity_or_more_movement() -> None:
    edit = partial(changes.set_code, k=2, m=2)
    smaller = make_plan(edit, drives=[report(drive, TB * 9 // 10) for drive in FACTS])
    for seen in (make_plan(edit).id, "yes", smaller.id + "9" * 5000):
        assert not is_confirmed(smaller, seen)
    one, both = (plans.build_plan(LAYOUT, plan_mirror(LAYOUT, d, C0), DRIVES) for d in (A, B0))
    assert is_confirmed(one, both.id) and not is_confirmed(both, one.id)


def test_vacant_slot_does_not_hide_a_weaker_set() -> None:
    lost = changes.remove_drive(LAYOUT, {A: FACTS[A]}, B, lost=True)
    plan = plans.build_plan(lost, plan_mirror(lost, C0, C1), DRIVES)
    assert plan.weaker and plan.before.tolerance.read_nodes == plan.after.tolerance.read_nodes


def test_giving_up_the_second_site_is_weaker() -> None:
    layout = put_node(LAYOUT, replace(LAYOUT.nodes_by_id["b:1"], site="far"))
    plan = plans.build_plan(layout, plan_mirror(layout, A, C0), DRIVES)
    assert plan.weaker and "1 site" in plan.before.tolerance.description
    assert not plans.build_plan(layout, plan_mirror(layout, B, C0), DRIVES).weaker


def test_only_the_used_folders_divide_a_file_system() -> None:
    drives = [report(d, location=DriveLocation("one", "one")) for d in FACTS]
    plan = make_plan(partial(changes.set_code, k=1, m=1), drives=drives)
    sizes = plan.before.capacity_bytes, plan.after.capacity_bytes
    assert sizes == pytest.approx((TB / 2, TB / 2), rel=0.05) and len(plan.warnings) == 1
    assert not suggestions.suggest_spreading(LAYOUT, drives)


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
    (line,) = suggestions.suggest_spreading(layout, list(map(report, ids, (TB, 4 * TB) * 2)))
    assert "layout set 1+1 --weaker`" in line and "tolerates only 1 failed drive" in line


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


def test_a_relative_path_is_explained() -> None:
    with pytest.raises(ClientError, match="must be absolute"):
        names.parse_drive_location(LAYOUT, "mnt/b")


def test_the_limit_names_the_full_and_the_unused_drives() -> None:
    (limit,) = summarize(LAYOUT, [report(A, 3 * TB), report(B)]).limits
    full, unused = (str(LAYOUT.drives_by_id[drive]) for drive in (B, A))
    assert limit.startswith(f"{full} will fill first") and limit.endswith(f"unused on {unused}")


def test_an_absent_drive_adds_no_capacity() -> None:
    known = [report(A, 3 * TB), report(B)]
    lost = changes.remove_drive(LAYOUT, {A: FACTS[A]}, B, lost=True)
    for layout, caveat in ((LAYOUT, "may be lower"), (lost, "replacement for b:1/d")):
        assert summarize(layout, known[:1], known).capacity_bytes == FACTS[B].capacity_bytes
        limit, *others = summarize(layout, known[:1]).limits
        assert caveat in limit
        assert others == ([] if layout is lost else ["this tolerance needs b:1/d online"])
    assert not suggestions.list_advice(LAYOUT, known[:1])


def test_a_weaker_plan_does_not_call_the_tolerance_unchanged() -> None:
    lost = changes.remove_drive(LAYOUT, {A: FACTS[A]}, B, lost=True)
    for plan, reason in (
        (make_plan(partial(changes.remove_drive, drive_id=B, lost=True)), "(lower until"),
        (make_plan(partial(changes.set_code, k=1, m=0), lost), "1 failed drive or 1 node"),
    ):
        (line,) = (each for each in format_plan(plan.model_dump()) if "tolerance:" in each)
        assert plan.weaker and reason in line and "unchanged" not in line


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
    progress = {"done": 0.6, "bytes_left": 0, "share_left": 0.4}
    (line,) = format_progress({"pending": [], "progress": progress, "move": None, "rebuilds": []})
    assert "40%" in line and "0 B" not in line


def test_a_pool_of_unequal_nodes_lists_its_real_number_of_drives(capsys) -> None:
    for layout, count in ((LAYOUT, "6"), (Hardware(4, 2, 2).layout, "4 x 2")):
        pools = [pool.model_dump() for pool in describe_pools(layout, (), {})]
        print_pools({"pools": pools}, make_plain_console())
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


@pytest.mark.parametrize("percent", [50, 88])
def test_a_move_on_nearly_full_drives_warns_of_rejected_uploads(percent) -> None:
    used = TB * percent // 100
    drives = [replace(report(A, live_bytes=used), free_bytes=TB - used), *DRIVES[1:]]
    plan = plans.build_plan(LAYOUT, plan_mirror(LAYOUT, A, C0), drives)
    assert ["a:1/d" in each for each in plan.warnings] == [True] * (percent == 88)
    assert not plans.build_plan(LAYOUT, LAYOUT, drives).warnings
