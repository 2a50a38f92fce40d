"""Within its tolerance, every small installation survives any sequence of events, and its status stays true."""

import random

import pytest

from chaos.lab import find_missing_requirement
from tests.mistakes import events as mistakes
from tests.mistakes.hardware import LIFECYCLE_DAY_S
from tests.mistakes.owner import CarelessOwner

from .life_cycle.installation import Layout
from .life_cycle.owner import Owner
from .life_cycle.takeover import FormerMinioOwner
from .life_cycle.workshop import RealWorkshop

LAYOUTS = {
    "1+0": Layout(nodes=1, drives=1, k=1, m=0, write_quorum=1),
    "1+1": Layout(nodes=1, drives=2, k=1, m=1, write_quorum=2),
    "2+1": Layout(nodes=1, drives=3, k=2, m=1, write_quorum=2),
    "2+2": Layout(nodes=1, drives=4, k=2, m=2, write_quorum=3),
    "two-nodes": Layout(nodes=2, drives=1, k=1, m=1, write_quorum=2),
    "three-nodes": Layout(nodes=3, drives=1, k=2, m=1, write_quorum=2),
}
EVENTS = ["restart", "cut_power", "change_password", "boot_before_the_mounts"]
EVENTS_WITH_PARITY = ["fail_drive", "fail_drive", "boot_without_a_mount"]
LONG_EVENTS = ["fill_up", "restore_on_new_machines", "outgrow_the_drives", "change_addresses"]
LAYOUT_EVENTS = ["exchange_a_drive", "change_the_code", "cancel_a_change"]
RETIRING_EVENTS = {
    "exchange_a_drive": 1,
    "change_the_code": 1,
    "recover_onto_free_space": 1,
    "outgrow_the_drives": 2,
    "restore_on_new_machines": 3,
}
# The short lives divide the long events among the layouts.
LONG_EVENTS_BY_LAYOUT = {
    "1+0": ["restore_on_new_machines", "cancel_a_change"],
    "1+1": ["replace_every_drive"],
    "2+1": ["swap_mount_points", "outgrow_the_drives"],
    "2+2": ["fill_up", "exchange_a_drive"],
    "three-nodes": ["change_addresses", "recover_onto_free_space"],
}


def live_through(layout, seed, events, owner_type=Owner):
    if reason := find_missing_requirement():
        pytest.skip(reason)
    with owner_type() as owner:
        owner.install(layout, seed)
        try:
            owner.live_through(events)
        finally:
            print(owner.site.warnings())


@pytest.mark.ci_cases("1+0", "1+1", "three-nodes")
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.light if layout.nodes == 1 else ())
        for name, layout in LAYOUTS.items()
    ],
)
def test_short_life(name):
    layout, rng = LAYOUTS[name], random.Random(name)
    events = rng.sample(EVENTS, 1) + EVENTS_WITH_PARITY[1:] if layout.m else EVENTS[1:]
    events += LONG_EVENTS_BY_LAYOUT.get(name, [])
    rng.shuffle(events)
    live_through(layout, 0, events)


def draw_long_life(name, seed):
    layout, events = LAYOUTS[name], 2 * EVENTS + LONG_EVENTS + LAYOUT_EVENTS
    if layout.m:
        events += [*2 * EVENTS_WITH_PARITY, "replace_every_drive", "recover_onto_free_space"]
    if layout.nodes > 1:
        events.append("add_and_remove_a_node")
    if layout.drives > 1:
        events.append("swap_mount_points")
    random.Random(f"{name} {seed}").shuffle(events)
    return events


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("name", LAYOUTS)
def test_long_life(name, seed):
    live_through(LAYOUTS[name], seed, draw_long_life(name, seed))


@pytest.mark.full
@pytest.mark.timeout(600)
def test_short_life_after_a_takeover():
    events = ["boot_before_the_mounts_of_which_one_fails", "fail_drive", "replace_every_drive"]
    live_through(LAYOUTS["1+1"], 0, events, FormerMinioOwner)


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("name", "seed"), [("1+0", 1), ("1+1", 2), ("2+1", 1), ("2+2", 3)])
def test_long_life_after_a_takeover(name, seed):
    events = draw_long_life(name, seed)
    events.insert(random.Random(seed).randrange(len(events)), "delete_minios_remains")
    # These events give up MinIO's disks, so the others come first.
    events.sort(key=lambda event: RETIRING_EVENTS.get(event, 0))
    live_through(LAYOUTS[name], seed, events, FormerMinioOwner)


def make_mistakes(name, seed, events):
    """Checks the four properties of tests.mistakes.owner."""
    if reason := find_missing_requirement():
        pytest.skip(reason)
    with RealWorkshop() as shop:
        shop.set_up(LAYOUTS[name], random.Random(seed), HOLDFAST_LIFECYCLE_DAY_S=LIFECYCLE_DAY_S)
        try:
            for recovery in CarelessOwner(shop, seed, shop.dir).live_through(events):
                recovery.check()
        finally:
            print(shop.warnings())


@pytest.mark.light
@pytest.mark.timeout(600)
def test_wrong_drive_is_pulled():
    make_mistakes("2+1", 0, [mistakes.pull_the_wrong_drive])


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("name", "seed"),
    [*(("1+1", seed) for seed in range(mistakes.SEEDS_PER_ROUND)), ("three-nodes", 3)],
)
def test_sequence_of_mistakes(name, seed):
    make_mistakes(name, seed, mistakes.draw_mistakes(name, seed))
