"""Steps over hash ranges involve only their own sets, work on full drives, and have no dead end."""

from __future__ import annotations

import asyncio
from functools import partial
from random import Random

import pytest

from node.base.errors import ClientError, DataCorrupt, NoSuchBucket, Unavailable
from node.base.limits import COLLECT_AFTER_S, COLLECT_GRACE_S, DRIVE_UNLINK_AFTER_S, MIB
from node.base.model.listings import ListRequest
from node.base.model.objects import NewObjectMetadata
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.cluster.shards.upload_bodies import BytesBody
from node.services.rebalance import source_drain
from node.services.rebalance.job import Rebalancer
from node.services.rebalance.unreadable_moves import allow_moves_without_data
from node.services.repair.relocate import KeyRelocator
from tests.fakes.in_process_cluster import make_data, simulate_with
from tests.fakes.mixed_pools import MixedPools
from tests.unit.services.objects import versioning
from tests.unit.services.rebalance.move_events import (
    corrupt,
    finish_move,
    publish_drive_states,
    run_jobs,
)
from tests.unit.services.rebalance.move_ranges import list_intact_shards, put_small_keys
from tests.unit.services.rebalance.rebalancing import live_keys

run = partial(simulate_with, MixedPools, codes=("1+1", "2+1", "1+1"))


def has_entry(world: MixedPools, pool: int, key: str) -> bool:
    disks, name = world.list_disks(pool), records.catalog_key("bucket", key)
    drives = (drive for node in world.up() for drive in node.drives if drive.disk in disks)
    return any(drive.catalog.load_key_state(name).entries for drive in drives)


async def collect_tombstones(world: MixedPools) -> None:
    await asyncio.sleep(COLLECT_AFTER_S + COLLECT_GRACE_S + 5)
    for node in world.up():
        await world.spawn(node.process, node.maintenance.collector.run_once())


async def describe_problems(world: MixedPools) -> str:
    for _ in range(12):
        await run_jobs(world)
    return " ".join(node.maintenance.rebalancer.status.problem for node in world.up())


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.full) for n in range(1, 16))]
)
def test_keys_agree_with_a_dict_over_consecutive_steps(seed: int) -> None:
    """Sets change their roles, and keys return to old tombstones and raised floors."""
    rng, expected = Random(seed), {}

    async def use(world: MixedPools) -> None:
        for key in rng.sample([a + b for a in ("", "x/", "y/") for b in "abcd"], 6):
            if rng.random() < 0.6:
                expected[key] = rng.randbytes(9)
                await world.put(key, expected[key], at=rng.randint(1, 4))
            else:
                expected.pop(key, None)
                await world.delete(key, at=rng.randint(1, 4))
        if rng.random() < 0.3:
            await collect_tombstones(world)
        assert {key: await world.get(key) for key in await world.keys()} == expected
        page = await world.on(
            2, lambda o, d: o.list_objects("bucket", ListRequest(delimiter="/"), deadline=d)
        )
        assert set(page.common_prefixes) == {key[:2] for key in expected if "/" in key}

    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        await use(world)
        for _ in range(5):
            choices = {(1, 1, 4), (1, 4, 1), (4, 1, 1), (2, 2, 2)} - {world.weights}
            world.set_weights(*rng.choice(sorted(choices)))
            await use(world)
            await finish_move(world, runs=10)
        await use(world)
        assert sorted(k for pool in range(3) for k in live_keys(world, pool)) == sorted(expected)

    run(scenario, seed=seed)


def test_a_step_scans_only_its_source_and_keeps_only_the_tombstones_of_moving_keys() -> None:
    async def scenario(world: MixedPools) -> None:
        world.weights, scanned = (2, 1, 1), set()
        world.publish_topology()
        await world.bucket()
        keys = await put_small_keys(world, 24)
        for pool in range(3):
            for disk in world.list_disks(pool):
                disk.seen = lambda op, pool=pool: scanned.add((pool, type(op)))
        world.set_weights(1, 2, 1)
        for key in keys:
            await world.delete(key)
        await collect_tombstones(world)
        topology = world.topology(world.names[0])
        moving = {key for key in keys if topology.previous_set_for_key("bucket", key)}
        kept = [{key for key in keys if has_entry(world, pool, key)} for pool in range(3)]
        assert moving and kept == [moving, moving, set()]
        await finish_move(world)
        assert {pool for pool, kind in scanned if kind is drive_ops.ListEntries} == {0}
        assert await world.keys() == []

    run(scenario)


def test_an_emptied_set_leaves_its_fences_but_no_cursor_or_heartbeat_field() -> None:
    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        info = await world.on(1, lambda o, d: o.buckets.get("bucket", deadline=d))
        await world.on(1, lambda o, d: o.delete_bucket("bucket", deadline=d))
        documents = world.node(1).engine.data_path.documents
        names = ["tombstones/0", "tombstones/1", "rebalance/set-7"]
        for name in names:
            await documents.write(name, b"null", expected=None, deadline=1e9)
        world.set_weights(0, 1, 0)
        await finish_move(world)
        await run_jobs(world)
        assert list(await documents.read_many(names, deadline=1e9)) == ["tombstones/1"]
        assert not [f for n in world.up() for f in n.membership.propagated if "moved" in f]
        late = ("bucket", "k", BytesBody(b""), NewObjectMetadata())
        with pytest.raises(NoSuchBucket):
            await world.on(2, lambda o, d: o.put(*late, known=info, deadline=d))

    run(scenario, original_pools=2)


def test_full_drives_take_moved_objects_a_few_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source_drain, "MAX_PENDING_BYTES", MIB)

    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        data = await put_small_keys(world, 2)
        for number in range(14):
            data[f"large{number}"] = make_data(MIB, number)
            await world.put(f"large{number}", data[f"large{number}"])
        for disk in world.all_disks():
            disk.full, disk.reserve_bytes = True, MIB
        await publish_drive_states(world)
        world.set_weights(0, 1, 0)
        for _ in range(20):
            await run_jobs(world)
            assert len(live_keys(world, 0) & live_keys(world, 1)) <= 6
        assert world.former_ranges is None
        assert {key: await world.get(key) for key in data} == data
        with pytest.raises(Unavailable) as refusal:
            await world.put("new", b"data")
        assert refusal.value.drives_full

    run(scenario)


def test_objects_that_do_not_fit_hold_up_no_smaller_one(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = KeyRelocator.stage

    async def refuse_large(self, found, *arguments, **options):
        if found.key.endswith(b"large"):
            error = Unavailable("no space")
            error.drives_full = True
            raise error
        return await stage(self, found, *arguments, **options)

    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        await world.put("large", make_data(2 * MIB))
        await world.put("smaller", make_data(MIB))
        monkeypatch.setattr(KeyRelocator, "stage", refuse_large)
        world.set_weights(0, 1, 0)
        await describe_problems(world)
        assert has_entry(world, 1, "smaller")
        await asyncio.sleep(DRIVE_UNLINK_AFTER_S)  # until then, its old copy may yet free the space
        assert "download and delete this object" in await describe_problems(world)
        await world.delete("large")
        await finish_move(world)

    run(scenario)


async def count_unreadable(world: MixedPools) -> int:
    finder = world.node(1).maintenance.unreadable
    page = await world.on(1, lambda _, deadline: finder.list_page(b"", 10, deadline=deadline))
    return len(page.keys)


@pytest.mark.parametrize("size", [1000, MIB])
def test_a_locked_unreadable_version_moves_once_it_is_given_up(size: int) -> None:
    async def scenario(world: MixedPools) -> None:
        path = world.node(1).engine.data_path
        give_up = partial(allow_moves_without_data, path.cluster, path.documents, 1e9)
        await versioning.locked_bucket(world)
        version = await versioning.put(world, "k", make_data(size))
        await versioning.hold(world, version)
        await world.put("degraded", make_data(size))
        await asyncio.sleep(1)
        corrupt(world, "k", list_intact_shards(world, 0, "k"))
        corrupt(world, "degraded", list_intact_shards(world, 0, "degraded")[:1])
        with pytest.raises(ClientError):
            await give_up()
        world.set_weights(0, 1, 0)
        problems = await describe_problems(world)
        assert "`holdfast heal scrub`" in problems and "`holdfast heal give-up`" in problems
        await give_up()
        await finish_move(world)
        assert await count_unreadable(world) == 1
        await versioning.put(world, "k", b"restored")
        world.set_weights(0, 0, 1)  # which needs no further permission
        await finish_move(world)
        assert await count_unreadable(world) == 1
        assert await world.get("degraded") == make_data(size)
        assert await world.get("k") == b"restored"
        with pytest.raises(DataCorrupt):
            await versioning.get(world, "k", version)
        with pytest.raises(ClientError):
            await versioning.delete(world, "k", version)
        await versioning.hold(world, version, on=False)
        await versioning.delete(world, "k", version)
        assert await count_unreadable(world) == 0

    run(scenario)


def test_a_solved_problem_is_not_shown_for_a_whole_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its remedy may be to give up a node that has returned."""
    errors = [Unavailable("a voter is offline")] * 2

    async def seal(_self) -> None:
        if errors:
            raise errors.pop()

    monkeypatch.setattr(Rebalancer, "_seal_if_due", seal)
    monkeypatch.setattr(Rebalancer, "_is_coordinator", lambda *_: True)
    monkeypatch.setattr(Rebalancer, "_drain", lambda _self, _drain, run_s: asyncio.sleep(run_s))

    async def scenario(world: MixedPools) -> None:
        world.set_weights(0, 1, 0)
        await publish_drive_states(world)
        process, rebalancer = world.node(1).process, world.node(1).maintenance.rebalancer
        for _ in range(2):
            await world.spawn(process, rebalancer.run_once())
        assert rebalancer.status.problem == "a voter is offline"
        await asyncio.wait([world.spawn(process, rebalancer.run_once())], timeout=10)
        assert not rebalancer.status.problem

    run(scenario)
