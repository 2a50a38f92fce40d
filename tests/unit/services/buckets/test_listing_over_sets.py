"""Tests the results and the work of folder and version listings when a cluster has grown or is moving keys."""

from __future__ import annotations

import asyncio
import random
from unittest import mock

import pytest

from node.base.model.listings import ListRequest
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.record import RecordKind
from node.storage_engine.catalog import row_format
from tests.fakes.catalog_rows import count_work, write_keys
from tests.fakes.in_process_cluster import simulate_with
from tests.fakes.mixed_pools import MixedPools
from tests.unit.services.buckets.listings import oracle
from tests.unit.services.objects import versioning
from tests.unit.services.rebalance.move_ranges import move_range

CODES = ("2+2", "2+1", "2+2")


async def list_folder(world: MixedPools, limit: int = 1000) -> list[str]:
    names, after = [], ""
    while after is not None:
        page = await world.on(
            2,
            lambda o, by, at=after: o.list_objects(
                "bucket", ListRequest(delimiter="/", after=at, limit=limit), deadline=by
            ),
        )
        names += [one.key for one in page.objects] + [f"group {p}" for p in page.common_prefixes]
        after = page.next_after
    return sorted(names)


@pytest.mark.parametrize(
    "seed", [0, 1, 2, *(pytest.param(n, marks=pytest.mark.full) for n in range(3, 60))]
)
def test_folders_match_the_model_during_a_move(seed: int) -> None:
    rng = random.Random(seed)
    names = sorted({"".join(rng.choices("abc//", k=rng.randint(1, 4))) for _ in range(50)})

    async def scenario(world: MixedPools) -> None:
        world.has_layout, world.weights = bool(seed % 3), rng.choice([(1, 0, 0), (1, 1, 0)])
        world.publish_topology()
        await world.bucket()
        live = set(names)
        for key in names:
            await world.put(key, b"")
        world.set_weights(*rng.choice([(0, 0, 1), (1, 1, 1), (0, 1, 1)]))
        for turn in range(5):
            for key in rng.sample(names, 12):
                if rng.random() < 0.2:
                    await world.put(key, b"")
                    live.add(key)
                else:
                    await world.delete(key)
                    live.discard(key)
            await asyncio.sleep(rng.choice([0, 1]))
            if turn == 3:
                await world.spawn(world.node(1).process, move_range(world))
            for limit in (3, 1000):
                assert await list_folder(world, limit) == sorted(oracle(live, "", "/"))

    simulate_with(MixedPools, scenario, codes=CODES, seed=seed)


def test_a_move_adds_no_message_for_each_folder() -> None:
    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        write_keys(world, [f"{number:02}/k" for number in range(100)])
        world.set_weights(0, 1, 0)
        for _ in ("before the keys move", "afterwards"):
            with count_work(world) as work:
                assert len(await list_folder(world)) == 100
            assert work.messages < 10
            await world.spawn(world.node(1).process, move_range(world))
            await asyncio.sleep(1)

    simulate_with(MixedPools, scenario, codes=CODES)


def test_versions_of_a_key_are_searched_in_its_own_sets() -> None:
    async def scenario(world: MixedPools) -> None:
        world.weights = (1, 1, 1)
        world.publish_topology()
        await world.bucket()
        await versioning.versioned(world)
        ids = [await versioning.put(world, "k", b"%d" % number) for number in range(3)]
        owner = world.node(1).engine.cluster.set_for_key("bucket", "k").index
        with count_work(world) as work:
            for disk in world.list_disks(owner):
                disk.seen = lambda op: None
            await versioning.delete(world, "k", ids[2])
        assert not work.ops["Scan"] and await world.get("k") == b"1"
        world.set_weights(*(int(pool != owner) for pool in range(3)))
        await versioning.delete(world, "k", ids[1])
        assert await world.get("k") == b"0"

    simulate_with(MixedPools, scenario, codes=CODES)


async def prepare_grown(world: MixedPools, weights: tuple[int, ...], keys: list[str]) -> None:
    world.weights, world.revision = weights, 2
    world.publish_topology()
    await world.bucket()
    write_keys(world, keys)
    await asyncio.sleep(1)


def test_a_page_over_unequal_sets_scans_each_read_quorum_once() -> None:
    keys = [f"{number:04}" for number in range(1500)]

    async def scenario(world: MixedPools) -> None:
        await prepare_grown(world, (16, 3, 1), keys)
        with count_work(world) as work:
            page = await world.on(1, lambda o, by: o.list_objects("bucket", deadline=by))
        assert [each.key for each in page.objects] == keys[:1000]
        assert work.ops["Scan"] == 3 * 3
        assert work.rows <= 1150 + 2 * 1010  # only one drive of each set reads the margin

    simulate_with(MixedPools, scenario, codes=["3+3"] * 3)


def test_one_drive_of_each_set_judges_scattered_tombstones() -> None:
    keys = [f"{number:04}" for number in range(1000)]

    async def scenario(world: MixedPools) -> None:
        await prepare_grown(world, (1, 1), keys[::5])
        write_keys(world, sorted(set(keys) - set(keys[::5])), RecordKind.TOMBSTONE)
        peek = row_format.peek_kind_of_only_entry
        with mock.patch.object(row_format, peek.__name__, wraps=peek) as judged:
            assert await world.keys() == keys[::5]
        assert judged.call_count == len(keys)

    simulate_with(MixedPools, scenario, codes=["3+3"] * 2)


@pytest.mark.parametrize("has_tombstones", [False, True])
def test_pages_have_the_writes_that_their_reference_drive_missed(has_tombstones: bool) -> None:
    keys = [f"{number:04}" for number in range(900)]

    async def scenario(world: MixedPools) -> None:
        rng, live = random.Random(0), set(keys[::2])
        await prepare_grown(world, (3, 2, 1), keys[::2])
        write_keys(world, keys[1::2] if has_tombstones else [], RecordKind.TOMBSTONE)
        for key in rng.sample(keys, 20):
            view = world.node(1).engine.cluster.set_for_key("bucket", key)
            first = world.node(1).engine.cluster.members_by_preference(view)[0].slots[0]
            kind = RecordKind.TOMBSTONE if key in live else RecordKind.OBJECT
            write_keys(world, [key], kind, misses=lambda _, slot, first=first: slot == first)
            live ^= {key}
            listed, after = [], ""
            while after is not None:
                page = await world.on(
                    1,
                    lambda o, by, at=after: o.list_objects(
                        "bucket", ListRequest(after=at, limit=120), deadline=by
                    ),
                )
                listed, after = listed + [each.key for each in page.objects], page.next_after
            assert listed == sorted(live)

    simulate_with(MixedPools, scenario, codes=["3+3"] * 3)


def test_folders_that_need_several_scans_of_each_set_match_the_model() -> None:
    keys = [f"{folder:03}{end}" for folder in range(300) for end in ("/a", "/b", "/c/d", "0")]

    async def scenario(world: MixedPools) -> None:
        await prepare_grown(world, (1, 5, 3), keys)
        assert await list_folder(world, 250) == sorted(oracle(set(keys), "", "/"))

    simulate_with(MixedPools, scenario, codes=CODES)


@pytest.mark.parametrize("failed_slot", range(4))
def test_a_slot_that_was_not_needed_at_first_completes_the_quorum(failed_slot: int) -> None:
    async def scenario(world: MixedPools) -> None:
        await prepare_grown(world, (1,), ["key"])
        world.list_disks(0)[failed_slot].refuse = lambda op: DriveFault.IO
        world.power_off(3)
        assert await world.keys() == ["key"]
        assert not world.node(1).membership.is_offline(world.names[2])  # it did not wait for that

    simulate_with(MixedPools, scenario, codes=["3+3"])
