"""Tests that a move between any two codes keeps every record readable and as redundant as it was."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from unittest.mock import Mock

import pytest

from node.base.errors import ClientError
from node.base.limits import MIB, MOVE_GRACE_S
from node.base.model.encryption import EncryptionSettings, SseMethod
from node.base.model.listings import CompletedPart
from node.base.model.objects import NewObjectMetadata
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.cluster.shards.upload_bodies import BytesBody
from node.services.rebalance import move_check
from node.services.rebalance.source_drain import RebalanceStatus, SourceDrain
from tests.fakes.in_process_cluster import make_data, simulate_with
from tests.fakes.memory_drive import MemoryDisk
from tests.fakes.mixed_pools import MixedPools
from tests.unit.services.objects import versioning
from tests.unit.services.rebalance.move_events import corrupt, publish_drive_states
from tests.unit.services.rebalance.move_ranges import list_intact_shards
from tests.unit.services.rebalance.rebalancing import live_keys, move

CODES = ("1+0", "1+1", "2+1", "2+2", "3+1", "4+2", "4+4", "6+2", "8+8", "12+4")
SMALL, LARGE = 1000, 2 * MIB
FULL = pytest.mark.full


def refuse_writes(disk: MemoryDisk, keys: set[str]) -> None:
    names = {records.catalog_key("bucket", key) for key in keys}
    disk.refuse = lambda op: (
        drive_ops.DriveFault.NO_SPACE
        if isinstance(op, drive_ops.Commit | drive_ops.Repair) and op.key in names
        else None
    )


async def move_until_blocked(world: MixedPools) -> str:
    """Returns the reasons that the nodes report."""
    with suppress(TimeoutError):
        await move(world, 2.5 * MOVE_GRACE_S)
    return " ".join(node.maintenance.rebalancer.status.problem for node in world.up())


def check_redundancy(seed: int, codes: tuple[str, ...]) -> None:
    """Old copies lack random shards, and random target drives refuse each key."""
    rng = random.Random(seed)
    (old_k, old_m), (new_k, new_m) = (map(int, code.split("+")) for code in codes)

    def is_as_safe(had: int, has: int) -> bool:
        lacked, lacks = old_k + old_m - had, new_k + new_m - has
        return not lacks or (has >= had and lacks <= lacked and has - new_k >= had - old_k)

    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        data = {f"k{n}": make_data(SMALL if n else LARGE, n) for n in range(8)}
        refused: dict[MemoryDisk, set[str]] = {disk: set() for disk in world.list_disks(1)}
        for key, value in data.items():
            await world.put(key, value)
            await asyncio.sleep(1)
            shards = list_intact_shards(world, 0, key)
            corrupt(world, key, rng.sample(shards, rng.randint(0, old_m)))
            for disk in rng.sample(list(refused), rng.randint(0, new_m - (new_m == new_k))):
                refused[disk].add(key)
        had = {key: len(list_intact_shards(world, 0, key)) for key in data}
        for disk, keys in refused.items():
            refuse_writes(disk, keys)
        world.set_weights(0, 1)
        await move_until_blocked(world)
        has = {key: len(list_intact_shards(world, 1, key)) for key in data}
        unsafe = {key for key in data if not is_as_safe(had[key], has[key])}
        assert live_keys(world, 0) == unsafe, f"wrong copies were kept: {had} {has}"
        for disk in refused:
            refuse_writes(disk, set())
        await move(world)
        await world.repair()
        for key, value in data.items():
            assert len(list_intact_shards(world, 1, key)) == new_k + new_m
            assert await world.get(key) == value

    simulate_with(MixedPools, scenario, codes=codes, seed=seed)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(n, marks=FULL) for n in range(2, 40))])
def test_old_copy_is_kept_exactly_while_it_is_safer(seed: int) -> None:
    check_redundancy(seed, tuple(random.Random(seed).choices(CODES, k=2)))


def test_deleting_at_a_write_quorum_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        move_check, "count_required_shards", lambda _, __, new, ___: new.write_quorum
    )
    with pytest.raises(AssertionError, match="wrong copies were kept"):
        check_redundancy(0, ("1+1", "2+2"))


def test_kept_copy_is_no_longer_reported_once_deletions_succeed() -> None:
    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        await world.put("k", make_data(SMALL))
        refuse_writes(target := world.list_disks(1)[0], {"k"})
        world.set_weights(0, 1)
        assert "previous copy" in await move_until_blocked(world)
        refuse_writes(target, set())
        moving = asyncio.ensure_future(move(world))
        await world.until(lambda: not live_keys(world, 0))
        await asyncio.sleep(MOVE_GRACE_S / 8)  # before the next scan
        assert not any(node.maintenance.rebalancer.status.problem for node in world.up())
        await moving

    simulate_with(MixedPools, scenario, codes=("1+1", "2+2"))


def test_keys_left_do_not_grow_with_the_catalog_estimate() -> None:
    slot, cluster, drives, job = Mock(), Mock(), Mock(), Mock()
    cluster.topology.sets_by_index = {0: Mock(slots=[slot])}
    drives.local_slots.return_value = [slot]
    drain = SourceDrain(cluster, drives, Mock(), job, RebalanceStatus(1), 0)
    for slot.usage.keys_estimate in (0, 100, 150, 80):
        drain.track()
    assert [call.kwargs["total"] for call in job.track.call_args_list] == [0, 100, 100, 80]


@pytest.mark.parametrize("damaged", [1, 4])
def test_shards_that_the_target_corrupts_are_restored(damaged: int) -> None:
    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        data = {"small": make_data(SMALL), "large": make_data(LARGE)}
        for key, value in data.items():
            await world.put(key, value)
        world.set_weights(0, 1)
        moving = asyncio.ensure_future(move(world))
        await world.until(lambda: live_keys(world, 1) == data.keys())
        await asyncio.sleep(0.05)
        assert live_keys(world, 0) == data.keys()
        for key in data:
            corrupt(world, key, list_intact_shards(world, 1, key)[-damaged:])
        await moving
        for key, value in data.items():
            assert len(list_intact_shards(world, 1, key)) == 4
            assert await world.get(key) == value

    simulate_with(MixedPools, scenario, codes=("1+0", "2+2"))


@pytest.mark.parametrize("is_versioned", [False, True])
@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_unreadable_object_blocks_the_move_until_it_is_deleted(
    size: int, is_versioned: bool
) -> None:
    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        if is_versioned:
            await versioning.versioned(world)
        version = await versioning.put(world, "k", make_data(size))
        await asyncio.sleep(1)
        corrupt(world, "k", list_intact_shards(world, 0, "k"))
        world.set_weights(0, 1)
        assert "restore or delete" in await move_until_blocked(world)
        await versioning.delete(world, "k", version if is_versioned else "")
        await move(world)
        assert live_keys(world, 0) == live_keys(world, 1) == set()

    simulate_with(MixedPools, scenario, codes=("1+0", "2+2"))


@pytest.mark.parametrize("state", ["offline", "lost", "full"])
def test_unusable_target_drive_is_named_and_a_full_source_drains(state: str) -> None:
    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        await versioning.versioned(world)
        bodies = [make_data(size) for size in (SMALL, LARGE, SMALL + 1)]
        data = {await versioning.put(world, "k", body): body for body in bodies}
        for disk in world.list_disks(0):
            disk.full = True
        target = world.list_disks(1)[3]
        target.full = state == "full"
        world.vacant = {target.drive_id} if state == "lost" else set()
        if state != "full":
            world.power_off(4)
        await publish_drive_states(world)
        world.set_weights(0, 1)
        assert f"drive /disk1 of node4:9002 is {state}: " in await move_until_blocked(world)
        assert live_keys(world, 0) == {"k"}
        assert {one: await versioning.get(world, "k", one) for one in data} == data
        target.full, world.vacant = False, set()
        if state != "full":
            await world.power_on(4)
        await publish_drive_states(world)
        await move(world)
        assert len(list_intact_shards(world, 1, "k")) == 4
        assert {one: await versioning.get(world, "k", one) for one in data} == data

    simulate_with(MixedPools, scenario, codes=("1+1", "3+1" if state == "lost" else "2+2"))


@pytest.mark.parametrize(
    ("codes", "is_as_safe"),
    [(("2+1", "2+2"), True), (("2+1", "4+2"), False)],  # 4+2 has two shards on each node
)
def test_a_lost_target_drive_blocks_only_a_move_that_lowers_safety(
    codes: tuple[str, str], is_as_safe: bool
) -> None:
    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        await world.put("k", data := make_data(SMALL))
        world.vacant = {world.list_disks(1)[3].drive_id}
        world.set_weights(0, 1)
        await move_until_blocked(world)
        assert live_keys(world, 0) == (set() if is_as_safe else {"k"})
        assert await world.get("k") == data

    simulate_with(MixedPools, scenario, codes=codes)


@pytest.mark.parametrize(
    "codes",
    [
        ("4+2", "1+0", "3+1"),
        pytest.param(("1+0", "1+1", "2+2", "8+8", "2+1", "12+4", "1+0"), marks=FULL),
    ],
    ids=" ".join,
)
def test_every_kind_of_record_moves_between_codes(codes: tuple[str, ...]) -> None:
    plain = NewObjectMetadata(tags={"a": "b"}, metadata={"c": "d"})
    encrypted = NewObjectMetadata(encryption=EncryptionSettings(method=SseMethod.S3))
    medium = make_data(300_000)  # inline only if k > 2
    parts = [make_data(5 * MIB), make_data(SMALL)]

    async def scenario(world: MixedPools) -> None:
        store, documents = world.node(1).objects, world.node(1).engine.data_path.documents

        async def call(method, *arguments, **options):
            return await world.on(1, lambda _, by: method(*arguments, deadline=by, **options))

        async def upload(new: NewObjectMetadata, bodies: list[bytes]):
            names = "bucket", "k", (await call(store.create_upload, "bucket", "k", new)).upload_id
            done = []
            for number, body in enumerate(bodies, 1):
                part = await call(store.upload_part, *names, number, BytesBody(body))
                done.append(CompletedPart(number=number, etag=part.etag))
            return *names, tuple(done)

        async def describe_versions() -> object:
            heads = [await call(store.head, "bucket", "k", version=one) for one in data]
            listed = [one.version_id for one in await versioning.versions(world)]
            return listed, [(r.etag, r.mtime_ns, r.tags, r.metadata, r.system) for r in heads]

        await versioning.locked_bucket(world)
        data = {}
        for new in (plain, encrypted):
            for body in (b"", make_data(SMALL), medium):
                data[(await call(store.put, "bucket", "k", BytesBody(body), new)).version_id] = body
            await versioning.delete(world, "k")
        for new, bodies in ((plain, parts), (encrypted, [medium]), (plain, [b""])):
            record = await call(store.complete_upload, *await upload(new, bodies), checksums={})
            data[record.version_id] = b"".join(bodies)
        await versioning.hold(world, held := list(data)[1])
        left_open = await upload(encrypted, [medium])
        await call(documents.write, "config/large", medium, expected=0)
        before = await describe_versions()
        for pool in range(1, len(codes)):
            world.set_weights(*(int(each == pool) for each in range(len(codes))))
            await move(world)
            assert await describe_versions() == before
            assert {one: await versioning.get(world, "k", one) for one in data} == data
            assert (await call(documents.read, "config/large")).data == medium
        with pytest.raises(ClientError, match=r"(?i)hold|lock"):
            await versioning.delete(world, "k", held)
        await call(store.complete_upload, *left_open, checksums={})
        assert await world.get("k") == medium

    simulate_with(MixedPools, scenario, codes=codes)
