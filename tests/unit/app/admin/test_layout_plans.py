"""A name selects one node or drive, and a confirmed plan has its result or none."""

from __future__ import annotations

import random
from contextlib import suppress
from functools import partial

import pytest
from msgspec.structs import replace

from node.api.admin import models
from node.app.admin.layout import names, plans
from node.app.status.layout import suggestions
from node.base.errors import ClientError
from node.cli.layout.output import format_plan
from node.cluster.drives.layout_edits import put_node
from node.cluster.layout import changes
from node.runtime.system.drive_locations import DriveLocation
from tests.unit.app.mirror_layout import (
    B0,
    C0,
    C1,
    DRIVES,
    FACTS,
    LAYOUT,
    TB,
    A,
    B,
    make_plan,
    plan_mirror,
    report,
)


def is_confirmed(plan: models.LayoutPlan, seen: str) -> bool:
    with suppress(ClientError):
        plans.require_confirmation(plan, models.LayoutChange(confirm=seen, weaker=True))
        return True
    return False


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


def test_a_relative_path_is_explained() -> None:
    with pytest.raises(ClientError, match="must be absolute"):
        names.parse_drive_location(LAYOUT, "mnt/b")


def test_a_weaker_plan_does_not_call_the_tolerance_unchanged() -> None:
    lost = changes.remove_drive(LAYOUT, {A: FACTS[A]}, B, lost=True)
    for plan, reason in (
        (make_plan(partial(changes.remove_drive, drive_id=B, lost=True)), "lower until"),
        (make_plan(partial(changes.set_code, k=1, m=0), lost), "1 drive or 1 node"),
    ):
        lines = format_plan(plan)
        (line,) = (each for each in lines if each.startswith("Redundancy:"))
        assert plan.weaker and "unchanged" not in line
        assert any(each.startswith("Note:") and reason in each for each in lines)


@pytest.mark.parametrize("percent", [50, 88])
def test_a_move_on_nearly_full_drives_warns_of_rejected_uploads(percent) -> None:
    used = TB * percent // 100
    drives = [replace(report(A, live_bytes=used), free_bytes=TB - used), *DRIVES[1:]]
    plan = plans.build_plan(LAYOUT, plan_mirror(LAYOUT, A, C0), drives)
    assert ["a:1/d" in each for each in plan.warnings] == [True] * (percent == 88)
    assert not plans.build_plan(LAYOUT, LAYOUT, drives).warnings
