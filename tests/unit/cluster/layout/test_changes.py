"""Tests the operator's changes and their steps, on generated histories and on examples."""

import operator
import random
from dataclasses import astuple

import pytest

from node.base.errors import ClientError
from node.cluster.layout import advice, changes, steps
from node.cluster.layout.assessment import assess, estimate_bytes_to_move
from tests.unit.cluster.layout.hardware import TB, Hardware

SEEDS = [*range(8), *(pytest.param(seed, marks=pytest.mark.full) for seed in range(8, 60))]


@pytest.fixture(autouse=True)
def few_steps(monkeypatch):
    monkeypatch.setattr(steps, "STEPS_FOR_ALL_KEYS", 3)


def build_hardware(rng):
    return Hardware(
        *rng.choice([(1, 1, 0), (1, 2, 1), (1, 3, 1), (3, 1, 1), (3, 2, 2)]), rng.uniform(1, 7)
    )


def add_random_drive(rng, hardware):
    nodes = [node.id for node in hardware.layout.members if node.state == "active"]
    hardware.add(rng.choice([*nodes, f"m{len(hardware.sizes)}:1"]), rng.randint(4, 20))


def choose_change(rng, hardware):
    layout, options = hardware.layout, {"lost": rng.random() < 0.25}
    if rng.randint(3, 12) > len(layout.drives):
        add_random_drive(rng, hardware)
        return changes.use_new_drives, (), {}
    return rng.choice(
        [
            (changes.set_code, (rng.randint(1, 4), rng.randint(0, 2)), {}),
            (changes.remove_drive, (rng.choice(layout.drives).id,), options),
            (changes.remove_nodes, (rng.choice(layout.nodes),), options),
        ]
    )


@pytest.mark.ci_cases(0, 1, 2)
@pytest.mark.parametrize("seed", SEEDS)
def test_every_change_keeps_its_promises(seed):
    rng, applied = random.Random(seed), 0
    hardware = build_hardware(rng)
    for _ in range(25):
        edit, arguments, options = choose_change(rng, hardware)
        before, facts, shares = hardware.layout, hardware.facts, hardware.shares
        is_healthy = before.slots_by_drive.keys() <= facts.keys() and not options.get("lost")
        try:
            planned = hardware.plan(edit, *arguments, **options)
        except ClientError:
            continue
        applied += 1
        hardware.commit(planned)
        if is_healthy:
            assert planned.sets == before.sets, "a shard was given up"
        if is_healthy and planned.plan and rng.random() < 0.3:
            hardware.take_steps(rng.randint(0, 1))
            hardware.change(changes.cancel)
            assert hardware.shares == shares
            assert hardware.layout.drives_by_id.keys() >= before.slots_by_drive.keys()
            continue
        promised = assess(planned, facts)
        hardware.finish()
        if options and is_healthy:
            assert arguments[0] not in {*hardware.layout.nodes, *hardware.layout.drives_by_id}
        assert astuple(promised.tolerance) == hardware.try_all_failures()
        assert hardware.measure_highest_fill(promised.usable_bytes) == pytest.approx(1)
    assert applied > 8


@pytest.mark.ci_cases(0, 1, 2)
@pytest.mark.parametrize("seed", SEEDS)
def test_commands_are_accepted_between_any_steps(seed):
    rng = random.Random(seed)
    hardware, applied = build_hardware(rng), 0
    for _ in range(25):
        edit, arguments, _ = (
            choose_change(rng, hardware) if rng.random() < 0.8 else (changes.cancel, (), {})
        )
        try:
            hardware.commit(hardware.plan(edit, *arguments))
        except ClientError:
            continue
        applied += 1
        hardware.take_steps(rng.randint(0, 4))
    promised = hardware.plan(assess)
    hardware.finish()
    assert astuple(promised.tolerance) == hardware.try_all_failures() and applied > 8
    assert {drive.state for drive in hardware.layout.drives} == {"active"}


@pytest.mark.ci_cases(0, 1, 2)
@pytest.mark.parametrize("seed", SEEDS)
def test_a_full_cluster_grows_and_never_becomes_weaker_or_smaller(seed):
    rng = random.Random(seed)
    hardware = build_hardware(rng)
    for _ in range(8):
        before, tolerance = hardware.plan(assess), hardware.try_all_failures()
        hardware.stored = before.usable_bytes - 100
        add_random_drive(rng, hardware)
        hardware.change(changes.use_new_drives)
        after = hardware.plan(assess)
        assert after.codes == before.codes and after.usable_bytes >= before.usable_bytes
        assert all(map(operator.ge, hardware.try_all_failures(), tolerance, strict=False))


def test_a_drive_grows_into_a_mirror_only_on_request():
    hardware = Hardware(1, 1, 0)
    with pytest.raises(ClientError, match="needs 2 usable drives, and would have 1"):
        hardware.plan(changes.set_code, 1, 1)
    hardware.add("n1:1", 20)
    assert not hardware.plan(changes.use_new_drives).plan
    assert not hardware.plan(changes.set_code, 1, 0).plan
    assert hardware.plan(advice.suggest_code).codes == ("1+1",)
    hardware.change(changes.set_code, 1, 1)
    assert hardware.try_all_failures() == (0, 1, 0, 0)
    assert hardware.plan(advice.suggest_code) is None


def test_a_full_drive_is_mirrored_on_one_of_the_same_nominal_size():
    hardware = Hardware(1, 1, 0, stored_tb=8)
    hardware.add("n1:1", 7.99)
    with pytest.raises(ClientError, match="more than 90%"):
        hardware.plan(changes.set_code, 1, 1)
    hardware = Hardware(1, 1, 0, stored_tb=8)
    hardware.add("n1:1", 7.998)
    hardware.change(changes.set_code, 1, 1)
    assert hardware.try_all_failures() == (0, 1, 0, 0)


def test_a_single_node_depends_on_others_only_once_one_may_fail():
    hardware = Hardware(1, 3, 1)
    hardware.add("n2:1", 20)
    assert not hardware.plan(changes.use_new_drives).plan
    hardware.add("n3:1", 20)
    hardware.change(changes.use_new_drives)
    assert hardware.try_all_failures() == (1, 1, 1, 1)


def test_a_fifth_node_takes_a_fifth_of_the_shards_and_can_be_cancelled_halfway():
    hardware = Hardware(4, 4, 8, stored_tb=50)
    shares = hardware.shares
    for _ in range(4):
        hardware.add("n5:1")
    planned = hardware.plan(changes.use_new_drives)
    assert assess(planned, hardware.facts).usable_bytes == pytest.approx(80 * TB, rel=0.03)
    assert estimate_bytes_to_move(hardware.layout, planned, hardware.facts) == pytest.approx(
        20 * TB, rel=0.1
    )
    hardware.commit(planned)
    hardware.take_steps(3)
    assert hardware.shares != shares
    hardware.change(changes.cancel)
    assert hardware.shares == shares and len(hardware.layout.spares) == 4


def test_sets_span_the_sites():
    hardware = Hardware(1, 1, 0)
    for number, site in enumerate("aabb"):
        hardware.add(f"m{number}:1", site=site)
    hardware.change(changes.set_code, 1, 1)
    sites = [{hardware.layout.nodes_by_id[d.node].site for d in each} for _, each in hardware.sets]
    assert {len(each) for each in sites} == {2}


def test_a_removal_that_does_not_fit_is_refused():
    hardware = Hardware(1, 2, 1, stored_tb=7.5)
    third = hardware.add("n1:1")
    hardware.change(changes.use_new_drives)
    with pytest.raises(ClientError, match="more than 90%"):
        hardware.plan(changes.remove_drive, third)


def test_steps_wait_only_for_their_own_targets():
    hardware = Hardware(1, 2, 1)
    new = hardware.add("n1:1")
    hardware.commit(hardware.plan(changes.use_new_drives))
    hardware.offline.add(new)
    step = hardware.plan(steps.choose_step)
    assert not step.moves and "n1:1/d3 is not online" in step.obstacles[0]
    hardware.change(changes.remove_drive, new, lost=True)
    assert new not in hardware.layout.drives_by_id
