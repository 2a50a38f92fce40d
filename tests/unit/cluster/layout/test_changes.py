"""Tests the operator's changes and the choice of spares, on generated histories and on examples."""

import itertools
import random
from collections import Counter
from dataclasses import astuple

import pytest
from msgspec.structs import replace
from node.cluster.layout.spares import use_spares

from erasure.placement import pool_index_for_key
from node.base.config.volumes import parse_volumes
from node.base.errors import ClientError
from node.cluster.drives import layout_edits as edits
from node.cluster.drives.format_file import decode_format, encode_format, new_format, new_pool
from node.cluster.drives.members import LayoutDrive, LayoutNode, MemberState
from node.cluster.layout import advice, changes
from node.cluster.layout.assessment import DriveFacts, assess, estimate_bytes_to_move
from node.cluster.layout.controller import is_changing

TB = 10**12


class Hardware:
    """A layout with the sizes of its drives, in which a change ends at once."""

    def __init__(self, nodes, drives, parity, stored_tb=1):
        self.stored = int(stored_tb * TB)
        ids = tuple(n.to_bytes(16) for n in range(nodes * drives))
        names = tuple(f"n{n}:1" for n in range(1, nodes + 1))
        pool = new_pool(nodes=names, drives_per_node=drives, parity=parity, drive_ids=ids)
        cluster = new_format(cluster_id=bytes(16), pool=pool, durability="strict", created="")
        self.layout = edits.derive_layout(
            cluster, parse_volumes(f"n{{1...{nodes}}}:1/d{{1...{drives}}}")
        )
        self.sizes = dict.fromkeys(pool.drive_ids, 8 * TB)
        self.offline = set()

    def _new_id(self, size):
        drive_id = len(self.sizes).to_bytes(16).hex()
        self.sizes[drive_id] = size
        return drive_id

    def add(self, node, tb=8, site=""):
        if node not in self.layout.nodes:
            self.layout = edits.put_node(self.layout, LayoutNode(id=node, address=node, site=site))
        number = edits.find_free_drive_number(self.layout, node)
        drive = LayoutDrive(
            id=self._new_id(tb * TB), node=node, number=number, path=f"/d{number + 1}"
        )
        self.layout = edits.put_drive(self.layout, drive)
        return drive.id

    def id_of(self, name):
        return next(drive.id for drive in self.layout.drives if str(drive) == name)

    @property
    def sets(self):
        pools = (pool for pool in self.layout.pools if not pool.removed)
        return [(p, [self.layout.drives_by_id[d] for d in ids]) for p in pools for ids in p.sets]

    def spread(self, total):
        weights = self.layout.weights
        return {
            drive_id: total * weight // sum(weights) // len(pool.sets) // pool.geometry.k
            for pool, weight in zip(self.layout.pools, weights, strict=True)
            for drive_id in pool.drive_ids
        }

    @property
    def facts(self):
        stored = self.spread(self.stored)
        return {
            d.id: DriveFacts(capacity_bytes=self.sizes[d.id], stored_bytes=stored.get(d.id, 0))
            for d in self.layout.drives
            if d.state is not MemberState.LOST and d.id not in self.offline
        }

    def plan(self, edit, *arguments, **options):
        return edit(self.layout, self.facts, *arguments, **options)

    def finish(self, layout):
        layout = replace(layout, weights=layout.final_weights, coming_weights=None)
        for number, pool in enumerate(layout.pools):
            if pool.is_retiring and not pool.removed:
                layout = edits.drop_pool(layout, number)
        voters = tuple(n.id for n in layout.members if n.state is MemberState.ACTIVE)
        layout = edits.drop_departed_members(replace(layout, voters=voters))
        for d in layout.drives:
            if d.state is MemberState.RELEASED:
                layout = edits.replace_drive(layout, d.id, self._new_id(self.sizes[d.id]), d.path)
        assert not is_changing(layout) and decode_format(encode_format(layout)) == layout
        self.layout = layout


def try_all_failures(hardware):
    def count(units, needed):
        return min(
            max(len(failed) - 1, 0)
            for size in range(len(units) + 1)
            for failed in itertools.combinations(set(units), size)
            if sum(unit not in failed for unit in units) < needed
        )

    by_set = [
        [
            count([getattr(d, unit) for d in drives if d.state is not MemberState.LOST], needed)
            for needed in (
                len(drives) - pool.parity,
                max(len(drives) - pool.parity, len(drives) // 2 + 1),
            )
            for unit in ("node", "id")
        ]
        for pool, drives in hardware.sets
    ]
    return tuple(map(min, zip(*by_set, strict=True)))


@pytest.mark.parametrize("seed", range(12))
def test_every_change_keeps_its_promises(seed):
    rng, applied = random.Random(seed), 0
    hardware = Hardware(
        *rng.choice([(1, 1, 0), (1, 2, 1), (3, 1, 1), (3, 2, 2)]), rng.uniform(1, 7)
    )
    for step in range(60):
        if len(hardware.layout.drives) < 14:
            hardware.add(rng.choice([*hardware.layout.nodes, f"m{step}:1"]), rng.randint(4, 20))
        before, facts, lost = hardware.layout, hardware.facts, rng.random() < 0.3
        edit, arguments, options = rng.choice(
            [
                (changes.set_code, (rng.randint(1, 4), rng.randint(0, 2)), {}),
                (changes.remove_drive, (rng.choice(before.drives).id,), {"lost": lost}),
                (changes.remove_node, (rng.choice(before.nodes),), {"lost": lost}),
            ]
        )
        try:
            planned = hardware.plan(edit, *arguments, **options)
        except ClientError:
            continue
        applied += 1
        if not options.get("lost"):
            assert before.slots_by_drive.items() <= planned.slots_by_drive.items(), (
                "a shard was given up"
            )
            assert edit(planned, facts, *arguments, **options) == planned
        if planned.coming_weights and rng.random() < 0.2:
            hardware.finish(changes.cancel(planned))
            assert hardware.layout.slots_by_drive == before.slots_by_drive
            assert sorted(map(str, hardware.layout.spares)) == sorted(map(str, before.spares))
            continue
        promised = assess(planned, facts)
        hardware.finish(planned)
        if options and not lost:
            assert arguments[0] not in {*hardware.layout.nodes, *hardware.layout.drives_by_id}
        assert astuple(promised.tolerance) == try_all_failures(hardware)
        when_full = hardware.spread(promised.usable_bytes)
        fills = [when_full.get(d, 0) / hardware.sizes[d] for d in hardware.facts]
        assert max(fills) == pytest.approx(1) and hardware.stored <= promised.usable_bytes
        for _, drives in hardware.sets:
            runs = [(n, len(list(run))) for n, run in itertools.groupby(d.node for d in drives)]
            assert len(dict(runs)) == len(runs) and len(set(dict(runs).values())) == 1
    assert applied > 10


def test_a_drive_grows_into_a_mirror_only_on_request():
    hardware = Hardware(1, 1, 0)
    hardware.add("n1:1")
    assert hardware.plan(changes.set_code, 1, 0) == hardware.layout
    assert hardware.plan(advice.suggest_code) is None
    with pytest.raises(ClientError, match=r"needs 2 spare drives \(online spares: 1 on n1:1\)"):
        hardware.plan(changes.set_code, 1, 1)
    hardware.add("n1:1")
    assert hardware.plan(advice.suggest_code).codes == ("1+1",)
    hardware.finish(hardware.plan(changes.set_code, 1, 1))
    assert [str(drive) for drive in hardware.layout.spares] == ["n1:1/d1"]


def test_a_further_set_takes_keys_in_proportion_to_its_size():
    hardware = Hardware(1, 2, 1, stored_tb=8)
    hardware.add("n1:1", 4), hardware.add("n1:1", 4)
    planned = hardware.plan(changes.set_code, 1, 1)
    pools = Counter(
        pool_index_for_key(b"x", "b", str(n), planned.final_weights) for n in range(3000)
    )
    assert pools[1] == pytest.approx(1000, rel=0.1)
    moved = estimate_bytes_to_move(hardware.layout, planned, hardware.facts)
    assert moved == pytest.approx(8 * TB / 3, rel=0.1)


def test_new_sets_span_the_sites():
    hardware = Hardware(1, 1, 0)
    for number, site in enumerate("aabb"):
        hardware.add(f"m{number}:1", site=site)
    hardware.finish(hardware.plan(changes.set_code, 1, 1))
    sites = [{hardware.layout.nodes_by_id[d.node].site for d in each} for _, each in hardware.sets]
    assert sites == [{"a", "b"}] * 2


def test_the_last_copy_is_never_declared_lost():
    hardware = Hardware(2, 1, 1)
    hardware.finish(hardware.plan(changes.remove_node, "n2:1", lost=True))
    with pytest.raises(ClientError, match="nothing could rebuild"):
        hardware.plan(changes.remove_drive, hardware.id_of("n1:1/d1"), lost=True)


def test_a_spare_counts_as_a_copy_only_once_it_is_rebuilt():
    hardware = Hardware(1, 2, 1)
    spare = hardware.add("n1:1")
    hardware.finish(hardware.plan(changes.remove_drive, hardware.id_of("n1:1/d1"), lost=True))
    facts = hardware.facts | {spare: DriveFacts(capacity_bytes=8 * TB, is_rebuilding=True)}
    with pytest.raises(ClientError, match="nothing could rebuild"):
        changes.remove_drive(hardware.layout, facts, hardware.id_of("n1:1/d2"), lost=True)


def test_a_spare_must_fit_and_keep_the_tolerance():
    hardware = Hardware(3, 1, 1, stored_tb=7)
    failed = hardware.id_of("n3:1/d1")
    hardware.offline.add(failed)
    hardware.add("n1:1"), hardware.add("n4:1", 4)
    assert hardware.plan(use_spares, [failed]) == hardware.layout
    (missing,) = hardware.plan(advice.list_missing_spares)
    assert "n3:1/d1 needs a spare drive with room for 3.74 TiB on n3:1" in missing
    _, best, _ = (hardware.add("n5:1", tb) for tb in (5, 8, 20))
    assert hardware.plan(advice.list_missing_spares) == []
    changed = hardware.plan(use_spares, [failed])
    assert changed.slots_by_drive[best] == (0, 0, 2) and changed.pools[0].generations == (
        (0, 0, 1),
    )
    assert changed.drives_by_id[failed].state is MemberState.LOST
