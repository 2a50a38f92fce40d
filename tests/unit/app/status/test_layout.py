"""A name selects one node or drive, and a confirmed plan has exactly its result or none."""

from __future__ import annotations

import random
from contextlib import suppress
from functools import partial

import pytest
from msgspec.structs import replace

from node.app.status.layout import names, plans
from node.app.status.pools import describe_pools
from node.base.config.volumes import Volume
from node.base.errors import ClientError
from node.cluster.drives.format_file import DriveFormat, new_format, new_pool
from node.cluster.drives.layout_edits import derive_layout, put_drive, put_node
from node.cluster.drives.members import LayoutDrive, LayoutNode
from node.cluster.layout import changes
from node.cluster.layout.assessment import DriveFacts


def make_layout() -> DriveFormat:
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


LAYOUT = make_layout()
FACTS = {drive.id: DriveFacts(capacity_bytes=1 << 40) for drive in LAYOUT.drives}


def test_names_select_one_drive() -> None:
    for text in ("a:/d", "A/d/", "a:1/d", "a:1://d", "a" * 8, "A" * 32):
        assert str(names.find_drive(LAYOUT, text)) == "a:1/d"
    for text in ("c:/s1", "[fd00::7]:9/s1", "[fd00::7]:/s1"):
        assert str(names.find_drive(LAYOUT, text)) == "c:1/s1"
    for text in ("", "a", "/d", "./d", "b:/d", "x:/d", "a:/e", "a:/d\0", "0" * 8):
        with pytest.raises(ClientError):
            names.find_drive(LAYOUT, text)


def test_concurrent_change_never_alters_a_confirmed_plan() -> None:
    edits = [partial(changes.set_code, facts=FACTS, k=k, m=m) for k, m in ((1, 1), (2, 2), (1, 0))]
    for lost in (False, True):
        edits += [partial(changes.remove_drive, facts=FACTS, drive_id=d, lost=lost) for d in FACTS]
        edits += [
            partial(changes.remove_node, facts=FACTS, node=n, lost=lost) for n in LAYOUT.nodes
        ]
    results = {}
    for edit in edits:
        with suppress(ClientError):
            results[edit] = edit(LAYOUT)
    assert len(results) > 15
    for edit, planned in results.items():
        assert plans.build_plan(LAYOUT, planned, FACTS).steps
        confirmed = plans.restrict_edit(edit, LAYOUT, planned)
        assert confirmed(LAYOUT) == planned == confirmed(planned)
        assert confirmed(replace(LAYOUT, voters_revision=5)) == replace(planned, voters_revision=5)
        for other in results.values():
            with suppress(ClientError):
                assert confirmed(other) == other


def test_vacant_slot_does_not_hide_a_weaker_set() -> None:
    wide = changes.set_code(LAYOUT, FACTS, 2, 2)
    wide = replace(wide, weights=wide.final_weights, coming_weights=None)
    lost = changes.remove_drive(wide, FACTS, wide.pools[1].drive_ids[0], lost=True)
    for n in range(1, 5):
        lost = put_drive(lost, LayoutDrive(id=f"{n:02}" * 16, node="a:1", number=n, path=f"/s{n}"))
    facts = {drive.id: DriveFacts(capacity_bytes=1 << 40) for drive in lost.drives}
    plan = plans.build_plan(lost, changes.set_code(lost, facts, 2, 2), facts)
    assert plan.weaker and plan.before.tolerance == plan.after.tolerance


def test_plan_survives_small_changes_of_free_space() -> None:
    rng, found = random.Random(1), set()
    for _ in range(10):
        sizes = {d: DriveFacts(capacity_bytes=10**12 + rng.randrange(10**6)) for d in FACTS}
        facts = plans.round_capacities(sizes)
        found.add(plans.build_plan(LAYOUT, changes.set_code(LAYOUT, facts, 1, 1), facts).id)
    assert len(found) == 1


def test_drained_pool_is_empty_only_once_its_nodes_do_not_vote() -> None:
    drained = replace(changes.set_code(LAYOUT, FACTS, 2, 2), weights=(0, 1), coming_weights=None)
    for voters, state in ((("a:1", "c:1"), "draining"), (("b:2", "c:1"), "empty")):
        assert describe_pools(replace(drained, voters=voters), (), {})[0].state == state
