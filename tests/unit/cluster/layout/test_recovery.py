"""Redundancy returns on free space if that is safe, and otherwise the advice names what is missing."""

import operator
import random

import pytest

from node.base.errors import ClientError
from node.cluster.layout import advice, changes, steps
from node.cluster.layout.assessment import assess
from node.cluster.layout.recovery import recover
from tests.unit.cluster.layout.hardware import Hardware


@pytest.mark.ci_cases(*range(10))
@pytest.mark.parametrize("seed", range(30))
def test_a_failure_is_recovered_safely_or_by_following_the_advice(seed, monkeypatch):
    monkeypatch.setattr(steps, "STEPS_FOR_ALL_KEYS", 2)
    rng = random.Random(seed)
    hardware = Hardware(*rng.choice([(3, 1, 1), (4, 1, 2), (3, 2, 2)]))
    for _ in range(rng.randint(0, 6)):
        hardware.add(f"n{rng.randint(1, 6)}:1", rng.randint(4, 20))
    hardware.change(changes.use_new_drives)
    hardware.stored = int(hardware.plan(assess).usable_bytes * rng.uniform(0.1, 0.8))
    tolerance, victim = hardware.try_all_failures(), rng.choice(hardware.sets[0][1])
    failed = hardware.layout.drives_of(victim.node) if seed % 2 else [victim]
    hardware.offline = {drive.id for drive in failed}

    missing = hardware.plan(advice.list_missing_room)
    hardware.change(recover, hardware.offline)
    assert hardware.offline.isdisjoint(hardware.layout.slots_by_drive) == (not missing)
    assert hardware.measure_highest_fill(hardware.stored) <= 0.85
    if missing:
        assert "on a new node" in missing[0]
        for _ in failed:
            hardware.add("new:1", 20)
        hardware.change(changes.use_new_drives, hardware.offline)
    assert hardware.offline.isdisjoint(hardware.layout.slots_by_drive)
    assert all(map(operator.ge, hardware.try_all_failures(), tolerance, strict=False))


def test_a_slot_that_fits_no_drive_is_divided():
    hardware = Hardware(3, 1, 1, stored_tb=12)
    hardware.offline.add(hardware.id_of("n3:1/d1"))
    hardware.add("n1:1", 20), hardware.add("n3:1", 4)
    (missing,) = hardware.plan(advice.list_missing_room)
    assert "n3:1/d1 needs another drive with room for 6.42 TiB on n3:1" in missing
    hardware.add("n3:1", 4)
    hardware.change(recover, hardware.offline)
    assert [str(drive) for drive in hardware.layout.spares if drive.is_evicted] == ["n3:1/d1"]


def test_the_last_copy_is_never_declared_lost():
    hardware = Hardware(2, 1, 1)
    hardware.change(changes.remove_nodes, "n2:1", lost=True)
    with pytest.raises(ClientError, match="nothing could rebuild"):
        hardware.plan(changes.remove_drive, hardware.id_of("n1:1/d1"), lost=True)


def test_a_slot_counts_as_a_copy_only_once_it_is_rebuilt():
    hardware = Hardware(1, 2, 1)
    hardware.add("n1:1")
    facts = hardware.facts
    layout = changes.remove_drive(hardware.layout, facts, hardware.id_of("n1:1/d1"), lost=True)
    with pytest.raises(ClientError, match="nothing could rebuild"):
        changes.remove_drive(layout, facts, hardware.id_of("n1:1/d2"), lost=True)


def test_the_refusal_of_a_wider_code_names_an_offline_spare():
    hardware = Hardware(1, 2, 1)
    hardware.offline.add(hardware.add("n1:1"))
    with pytest.raises(ClientError, match="would have 2: bring back n1:1/"):
        hardware.plan(changes.set_code, 2, 1)


def test_the_survivor_of_two_nodes_becomes_a_local_mirror_on_request():
    hardware = Hardware(2, 1, 1)
    hardware.add("n1:1")
    hardware.change(changes.remove_nodes, "n2:1", lost=True)
    assert hardware.try_all_failures() == (0, 0, 0, 0)
    hardware.change(changes.set_code, 1, 1)
    assert hardware.try_all_failures() == (0, 1, 0, 0)


@pytest.mark.parametrize("name", ["n1:1/d1", "n1:1/d2"])
def test_advice_leads_from_a_broken_mirror_to_its_survivor(name):
    hardware = Hardware(1, 2, 1, 3)
    hardware.offline.add(failed := hardware.id_of(name))
    assert "--lost and run `holdfast layout set 1+0" in hardware.plan(advice.list_missing_room)[0]
    with pytest.raises(ClientError, match=f"bring back {name}, or remove it with --lost"):
        hardware.plan(changes.set_code, 1, 0)
    hardware.change(changes.remove_drive, failed, lost=True)
    hardware.change(changes.set_code, 1, 0)
    assert not hardware.plan(advice.list_missing_room)


@pytest.mark.parametrize("stored_tb", [3, 5])
def test_advice_for_a_lost_mirror_names_exactly_the_remaining_steps(stored_tb):
    hardware = Hardware(2, 1, 1, stored_tb)
    hardware.change(changes.remove_nodes, "n2:1", lost=True)
    (missing,) = hardware.plan(advice.list_missing_room)
    assert "--lost" not in missing and ("drive add" in missing) == (stored_tb == 5)
    if "drive add" in missing:
        hardware.add("n1:1", 6)
        hardware.change(changes.use_new_drives)
        assert "drive add" not in hardware.plan(advice.list_missing_room)[0]
    hardware.change(changes.set_code, 1, 0)


def lose_half_of_a_mirror(stored_tb):
    hardware = Hardware(1, 2, 1, stored_tb)
    hardware.change(changes.remove_drive, hardware.id_of("n1:1/d2"), lost=True)
    return hardware


@pytest.mark.parametrize("taken", range(4))
def test_a_mirror_on_one_drive_is_never_the_goal(taken):
    hardware = lose_half_of_a_mirror(3)
    hardware.commit(hardware.plan(changes.set_code, 1, 0))
    hardware.take_steps(taken)
    assert assess(hardware.plan(changes.cancel), hardware.facts).codes == ("1+0",)
    assert hardware.layout.is_alone_in_set("n1:1", 0)
    hardware.add("n1:1")
    hardware.change(changes.set_code, 1, 1)
    assert hardware.try_all_failures() == (0, 1, 0, 0)


@pytest.mark.parametrize("borrowed_tb", [6, 20])
def test_a_survivor_without_room_for_two_copies_borrows_a_drive(borrowed_tb):
    hardware = lose_half_of_a_mirror(5)
    with pytest.raises(ClientError, match=r"Add any drive with room for 5\.3"):
        hardware.plan(changes.set_code, 1, 0)
    borrowed = hardware.add("n1:1", borrowed_tb)
    hardware.change(changes.use_new_drives)
    hardware.change(changes.set_code, 1, 0)
    hardware.change(changes.remove_drive, borrowed)
    assert [drive.path for drive in hardware.layout.drives] == ["/d1"]


@pytest.mark.parametrize(("nodes", "drives"), [(1, 4), (4, 1), (4, 2)])
def test_half_of_a_set_accepts_writes_again_with_a_borrowed_drive(nodes, drives):
    hardware = Hardware(nodes, drives, nodes * drives // 2)
    if nodes > 1:
        hardware.change(changes.remove_nodes, "n3:1", "n4:1", lost=True)
        assert "add a drive to any node" in hardware.plan(advice.list_missing_room)[0]
    for name in ("n1:1/d3", "n1:1/d4") if nodes == 1 else ():
        hardware.change(changes.remove_drive, hardware.id_of(name), lost=True)
    assert hardware.plan(advice.suggest_code) is None
    with pytest.raises(ClientError, match=r"add a drive with room for .* to any node"):
        hardware.plan(changes.set_code, 1, 1)

    borrowed = hardware.add("n1:1", 0.6)
    hardware.change(changes.use_new_drives)
    hardware.change(changes.set_code, 1, 1)
    hardware.change(changes.remove_drive, borrowed)
    assert len(hardware.layout.drives) == nodes * drives // 2
    assert hardware.try_all_failures()[1] == 1
