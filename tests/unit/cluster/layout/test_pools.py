"""Tests the `pool` commands on a stored layout, and the conversion of released pools."""

import random

import pytest
from msgspec.structs import replace

from erasure.key_ranges import POINTS, find_owner
from erasure.placement import pool_index_for_key, set_index_for_key
from node.app.status.pools import current_rebalance_phase, describe_pools
from node.base.config.settings import group_into_pools
from node.base.config.volumes import parse_volumes
from node.base.errors import ClientError
from node.cluster.drives.format_file import new_format, new_pool
from node.cluster.drives.layout_edits import derive_layout
from node.cluster.layout import changes, pools
from node.cluster.state.pool_checks import build_next_pool
from tests.fakes.virtual_time import SeededRng
from tests.unit.cluster.layout.hardware import TB, Hardware


def add_pool(hardware, listed, fraction=0.5):
    volumes, layout = parse_volumes(listed), hardware.layout
    pool = build_next_pool(layout, group_into_pools(volumes), None, SeededRng(layout.revision))
    hardware.sizes |= dict.fromkeys(pool.drive_ids, 8 * TB)
    hardware.commit(pools.add_pool(layout, pool, volumes, fraction))
    assert sum(each.share for each in hardware.layout.plan) == POINTS
    hardware.finish()


def describe(layout):
    return [(p.number, p.state, round(p.share, 3)) for p in describe_pools(layout, (), {})]


def test_draining_keeps_the_sets_of_other_pools_and_numbers_are_not_reused():
    hardware = Hardware(3, 1, 1)
    add_pool(hardware, "b{1...2}:1/d", 0.25)
    add_pool(hardware, "c{1...4}:1/d{1...8}")
    assert describe(hardware.layout) == [
        (1, "active", 0.375),
        (2, "active", 0.125),
        (3, "active", 0.5),
    ]
    kept = hardware.layout.sets[:2]
    hardware.change(pools.drain_pool, 2, force=False)
    assert hardware.layout.sets == kept
    # Its nodes are still lock servers.
    assert describe(hardware.layout) == [
        (1, "active", 0.75),
        (2, "active", 0.25),
        (3, "draining", 0),
    ]
    assert current_rebalance_phase(hardware.layout) == "moving"
    hardware.commit(replace(hardware.layout, voters=("n1:1",)))
    with pytest.raises(ClientError, match="already drained"):
        hardware.plan(pools.drain_pool, 2, force=False)
    hardware.change(pools.remove_pool, 2)
    add_pool(hardware, "c{1...4}:1/d")
    assert pools.list_pool_numbers(hardware.layout) == [0, 1, 3]


@pytest.mark.parametrize("spans_pools", [False, True])
def test_drain_needs_room_and_another_pool(spans_pools):
    hardware = Hardware(3, 1, 1)
    add_pool(hardware, "b{1...4}:1/d")
    if spans_pools:
        hardware.change(changes.set_code, 2, 2)
    first = pools.list_pool_drives(hardware.layout, 0)
    assert (
        any(0 < len(first & set(s.drives)) < len(s.drives) for s in hardware.layout.sets)
        == spans_pools
    )
    hardware.stored = 17 * TB
    with pytest.raises(ClientError, match="--force"):
        hardware.plan(pools.drain_pool, 0, force=False)
    hardware.commit(hardware.plan(pools.drain_pool, 0, force=True))
    assert first <= hardware.plan(changes.cancel).planned_drives
    hardware.stored = TB
    hardware.finish()
    assert first.isdisjoint(hardware.layout.slots_by_drive)
    for number, reason in ((1, "only pool"), (2, "no pool 3"), (-1, "no pool 0")):
        with pytest.raises(ClientError, match=reason):
            hardware.plan(pools.drain_pool, number, force=True)


def test_replacement_needs_a_drive_for_each_one_in_use():
    hardware = Hardware(3, 2, 2)
    hardware.add("n3:1")
    with pytest.raises(ClientError, match="needs 2 drives"):
        pools.replace_node(hardware.layout, "n3:1", parse_volumes("x:1/d"))
    hardware.commit(pools.replace_node(hardware.layout, "n3:1", parse_volumes("x:1/d{1...2}")))
    hardware.finish()
    assert hardware.layout.nodes == ("n1:1", "n2:1", "x:1") and len(hardware.layout.drives) == 6


@pytest.mark.parametrize("seed", range(20))
def test_finalizing_keeps_every_key_on_its_drives(seed):
    rng, found = random.Random(seed), []
    weights = [rng.randint(1, 10**7), *rng.choices([0, 0, 1, 999, 10**7], k=rng.randint(0, 4))]
    rng.shuffle(weights)
    for number, weight in enumerate(weights):
        nodes, drives = rng.choice([(1, 2), (3, 1), (4, 8), (6, 6)])
        names = tuple(f"p{number}n{n}:1" for n in range(nodes))
        ids = tuple(rng.randbytes(16) for _ in range(nodes * drives))
        pool = new_pool(nodes=names, drives_per_node=drives, parity=1, drive_ids=ids)
        found.append(replace(pool, removed=not weight and rng.random() < 0.5))
    cluster_id = rng.randbytes(16)
    old = new_format(cluster_id=cluster_id, pool=found[0], durability="strict", created="")
    old = replace(old, pools=tuple(found), weights=tuple(weights))
    layout = derive_layout(old, ())
    assert describe(layout) == describe(old)
    for key in map(str, range(200)):
        sets = found[pool_index_for_key(cluster_id, "b", key, weights)].sets
        now = layout.sets_by_index[find_owner(layout.ranges, layout.key_points.point_of("b", key))]
        assert (
            tuple(s.id for s in now.slots)
            == sets[set_index_for_key(cluster_id, "b", key, len(sets))]
        )
