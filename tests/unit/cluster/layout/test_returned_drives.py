"""On generated layouts, no needed slot is given up, and a drive that returns keeps all of its slots."""

import random

import pytest
from msgspec.structs import replace

from node.cluster.drives import layout_edits
from node.cluster.drives.format_file import decode_format, encode_format
from node.cluster.drives.members import MemberState
from node.cluster.drives.reinstatement import ReturnedDrive, list_idle_slots, reinstate
from node.cluster.layout import changes, steps
from node.cluster.layout.recovery import recover
from tests.unit.cluster.layout.hardware import Hardware


@pytest.fixture(autouse=True)
def take_large_steps(monkeypatch):
    monkeypatch.setattr(steps, "STEPS_FOR_ALL_KEYS", 2)


def generate(rng):
    hardware = Hardware(*rng.choice([(1, 2, 1), (1, 3, 1), (3, 1, 1), (3, 2, 2)]))
    for _ in range(rng.randint(0, 3)):
        hardware.add(rng.choice(hardware.layout.nodes))
    hardware.change(changes.use_new_drives)
    for node in hardware.layout.nodes:
        hardware.add(node)
    return hardware


@pytest.mark.parametrize("seed", range(10))
def test_a_set_that_cannot_be_rebuilt_keeps_its_slots(seed):
    hardware = generate(rng := random.Random(seed))
    short = rng.choice(hardware.layout.sets)
    hardware.offline = set(rng.sample(short.drives, short.parity + 1))
    assert hardware.plan(recover, hardware.offline) == hardware.layout
    lost = layout_edits.set_drive_states(hardware.layout, hardware.offline, MemberState.LOST)
    assert recover(lost, hardware.facts).sets_by_index[short.index] == short


@pytest.mark.parametrize("seed", range(15))
def test_needed_slots_serve_again_and_the_others_are_kept(seed):
    hardware = generate(rng := random.Random(seed))
    before = hardware.layout
    old = before.drives_by_id[rng.choice(sorted(before.slots_by_drive))]
    found = {s.id: before.places_by_slot[s.id] for s in before.slots_by_drive[old.id]}
    places = {slot: (each.index, at) for slot, (each, at) in found.items()}
    hardware.offline = {old.id}
    ways = (
        layout_edits.replace_drive(before, old.id, "ab" * 16, old.path),
        layout_edits.set_drive_states(before, [old.id], MemberState.LOST),
        hardware.plan(recover, hardware.offline),
    )
    hardware.layout = replace(ways[seed % 3], revision=before.revision + 1)
    drive = ReturnedDrive(id=old.id, node=rng.choice(before.nodes), path=old.path, places=places)
    assert list_idle_slots(hardware.layout, drive) == places
    needed = rng.sample(sorted(places), rng.randint(1, len(places)))

    after = decode_format(encode_format(reinstate(hardware.layout, drive, needed)))
    assert after.drives_by_id[old.id].state is MemberState.ACTIVE
    for slot, (index, at) in places.items():
        now = after.sets_by_index[index]
        if slot in needed:
            assert (now.slots[at].id, now.slots[at].drive) == (slot, old.id)
            assert now.view > hardware.layout.sets_by_index[index].view
        else:
            assert slot not in after.places_by_slot and slot in {s.id for s in now.superseded}
