"""Tests of DeleteObjects: it needs few messages, and each key has the outcome of a single delete."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from functools import partial

import pytest

from locks.messages import Acquire, LockMode, Owner
from node.base.errors import HoldfastError, NoSuchKey, PreconditionFailed
from node.base.limits import GROUP_DELETE_KEYS, MIB
from node.base.model.object_lock_rules import ObjectLocked
from node.base.model.objects import Conditions, DeleteRequest
from node.base.protocol.drive_ops import CommitCopy, DriveFault
from node.base.protocol.record import RecordKind
from node.cluster.drives.dispatcher import peek_operation_name
from tests.fakes.in_process_cluster import InProcessCluster, NodePoweredOff, make_data, simulate
from tests.unit.services.objects.bulk_deletes import (
    assert_listings_empty,
    by_name,
    delete_all,
    fill,
    kinds,
    names,
)
from tests.unit.services.objects.versioning import (
    get,
    hold,
    locked_bucket,
    put,
    versioned,
    versions,
)


def record_ops(world: InProcessCluster) -> set[str | None]:
    """Returns a set that collects the names of the drive operations that nodes receive from now on."""
    ops: set[str | None] = set()
    for node in world.up():
        member = node.engine.cluster.member

        def recording(items, made, stamp=None, *, deadline, run_ops=member.run_drive_ops):
            ops.update(peek_operation_name(op) for _, op in items)
            return run_ops(items, made, stamp, deadline=deadline)

        member.run_drive_ops = recording
    return ops


def test_batch_uses_few_messages_that_every_release_supports() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        keys = names(GROUP_DELETE_KEYS + 50)
        await fill(world, keys)
        sent = calls(world)
        ops = record_ops(world)
        outcomes = await delete_all(world, by_name([*reversed(keys), "absent"]))
        assert kinds(outcomes) == {RecordKind.TOMBSTONE: len(keys), None: 1}
        assert outcomes[-1] is None, "in the order of the request"
        assert ops == {"Read", "Commit", "Decided"}
        # Two batches to three peers: lock, read, commit, notification and unlock, with responses.
        assert sum(n for what, n in sent.items() if what != "drive op") < 100
        await assert_listings_empty(world)
        await world.repair()
        assert (await world.census()).sets[0].objects == 1, "the bucket's document"

    simulate(scenario)


@pytest.mark.parametrize("size", [100, MIB + 1])
def test_markers_hide_versions_and_ids_delete_them(size: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        keys = names(12)
        await fill(world, keys, size)
        await fill(world, keys[::2], size)
        assert kinds(await delete_all(world, by_name([*keys, "new"]))) == {RecordKind.MARKER: 13}
        await assert_listings_empty(world)
        there = await versions(world)
        assert len(there) == 12 + 6 + 13
        data = {v.key: v.version_id for v in reversed(there) if not v.is_delete_marker}
        for number, key in enumerate(keys):
            if number % 2:  # written once
                reading = await world.on(
                    4, lambda o, d, k=key: o.get("bucket", k, version=data[k], deadline=d)
                )
                got = b"".join([bytes(chunk) async for chunk in reading.chunks()])
                await reading.close()
                assert got == make_data(size, number)
        # Deleting the markers makes the hidden versions current again.
        markers = [
            DeleteRequest(key=v.key, version=v.version_id) for v in there if v.is_delete_marker
        ]
        assert kinds(await delete_all(world, markers, at=3)) == {RecordKind.MARKER: 13}
        assert await world.keys(at=1) == keys
        left = await versions(world)
        gone = [DeleteRequest(key=v.key, version=v.version_id) for v in left]
        assert kinds(await delete_all(world, [*gone, gone[0]], at=4)) == {
            RecordKind.OBJECT: 18,
            None: 1,
        }
        assert await versions(world) == []
        await world.on(1, lambda o, d: o.delete_bucket("bucket", deadline=d))
        await world.repair()
        assert not any(disk.files for disk in world.all_disks())

    simulate(scenario)


def calls(world: InProcessCluster) -> Counter[str]:
    """Counts messages by type from now on."""
    sent: Counter[str] = Counter()
    world.on_send = lambda sender, target, what: sent.update((what,))
    return sent


@pytest.mark.system
@pytest.mark.parametrize("size", [100, MIB + 1])
def test_older_versions_are_promoted_in_a_batch(size: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        keys = names(25)
        await fill(world, keys, size)
        first = {v.key: v.version_id for v in await versions(world)}
        for key in keys:
            await put(world, key, b"second")
        await world.delete(keys[0])
        newest = {v.key: v.version_id for v in reversed(await versions(world))}
        await asyncio.sleep(3)
        sent = calls(world)
        wanted = [DeleteRequest(key=key, version=version) for key, version in newest.items()]
        assert kinds(await delete_all(world, wanted)) == {
            RecordKind.OBJECT: 24,
            RecordKind.MARKER: 1,
        }
        assert sum(n for what, n in sent.items() if what != "drive op") < 150, sent
        assert await get(world, keys[0]) == b"second"
        for number, key in enumerate(keys[1:], start=1):
            assert await get(world, key) == await get(world, key, first[key])
            assert await get(world, key) == make_data(size, number)
        assert len(await versions(world)) == 26
        await world.repair()
        assert not (await world.census()).degraded_keys

    simulate(scenario)


def test_markers_replace_null_versions_when_suspended() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put(world, "null below", b"null")
        await versioned(world)
        kept = [await put(world, key, b"kept") for key in ("a", "b", "null below")]
        await versioned(world, "Suspended")
        assert await put(world, "b", b"null") == "null"
        assert await put(world, "c", b"null") == "null"
        keys = ["a", "b", "c", "null below", "new"]
        for _twice in range(2):
            assert kinds(await delete_all(world, by_name(keys))) == {RecordKind.MARKER: 5}
            there = [(v.key, v.version_id, v.is_delete_marker) for v in await versions(world)]
            assert there == [
                ("a", "null", True),
                ("a", kept[0], False),
                ("b", "null", True),
                ("b", kept[1], False),
                ("c", "null", True),
                ("new", "null", True),
                ("null below", "null", True),
                ("null below", kept[2], False),
            ]

    simulate(scenario)


@pytest.mark.parametrize("with_versions", [False, True])
def test_concurrent_identical_deletes_all_succeed(
    with_versions: bool,
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        if with_versions:
            await versioned(world)
        keys = names(15)
        await fill(world, keys)
        wanted = by_name(keys)
        if with_versions:
            wanted = [DeleteRequest(key=v.key, version=v.version_id) for v in await versions(world)]
        began = world.clock.monotonic()
        every = await asyncio.gather(*(delete_all(world, wanted, at=1 + n % 4) for n in range(5)))
        assert world.clock.monotonic() - began < 2
        for outcomes in every:
            assert not [one for one in outcomes if isinstance(one, HoldfastError)]
        assert await versions(world) == []

    simulate(scenario)


def test_conditions_are_evaluated_per_key() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        etags = {key: await world.put(key, key.encode()) for key in ("a", "b", "c")}
        outcomes = await delete_all(
            world,
            [
                DeleteRequest(key="a", conditions=Conditions(if_match=(etags["a"],))),
                DeleteRequest(key="b", conditions=Conditions(if_match=("0" * 32,))),
                DeleteRequest(key="c"),
                DeleteRequest(key="d", conditions=Conditions(if_match=("0" * 32,))),
            ],
        )
        assert kinds(outcomes) == {RecordKind.TOMBSTONE: 2, PreconditionFailed: 1, NoSuchKey: 1}
        assert isinstance(outcomes[1], PreconditionFailed)
        assert await world.keys() == ["b"]

    simulate(scenario)


def test_entries_for_one_key_take_effect_in_their_order() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world, "Suspended")
        await fill(world, ["a", "b"])
        mark_then_remove = [DeleteRequest(key="a"), DeleteRequest(key="a", version="null")]
        remove_then_mark = [DeleteRequest(key="b", version="null"), DeleteRequest(key="b")]
        outcomes = await delete_all(world, [*mark_then_remove, *remove_then_mark])
        assert kinds(outcomes) == {RecordKind.MARKER: 3, RecordKind.OBJECT: 1}
        assert [(v.key, v.is_delete_marker) for v in await versions(world)] == [("b", True)]

    simulate(scenario, nodes=4, drives=1)


def test_version_ids_in_unversioned_bucket() -> None:
    """As in a single delete, only the null version exists."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await fill(world, ["a", "b"])
        wanted = [DeleteRequest(key="a", version="f" * 48), DeleteRequest(key="b", version="null")]
        assert await delete_all(world, wanted[:1]) == [None]
        assert kinds(await delete_all(world, wanted)) == {None: 1, RecordKind.TOMBSTONE: 1}
        assert await world.keys() == ["a"]

    simulate(scenario)


def test_delete_waits_for_unresponsive_lock_servers() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await fill(world, names(3))
        silent = {world.names[2], world.names[3]}
        world.lose = lambda _sender, target, what: what == "LOCK" and target in silent
        deleting = asyncio.create_task(delete_all(world, by_name(names(3))))
        await asyncio.sleep(3)
        world.lose = lambda sender, target, what: False
        assert kinds(await deleting) == {RecordKind.TOMBSTONE: 3}

    simulate(scenario)


def test_protected_version_does_not_block_the_others() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await locked_bucket(world)
        await put(world, "k", b"older")
        held = await put(world, "k", b"held")
        await fill(world, ["a", "z"])
        await hold(world, held)
        there = [DeleteRequest(key=v.key, version=v.version_id) for v in await versions(world)]
        outcomes = await delete_all(world, there)
        assert kinds(outcomes) == {RecordKind.OBJECT: 3, ObjectLocked: 1}
        assert [v.version_id for v in await versions(world)] == [held]

    simulate(scenario)


def test_locked_key_does_not_block_the_others() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        keys = names(8)
        await fill(world, keys)
        owner = Owner(world.names[3], world.node(4).process.incarnation, 99)
        for node in world.up():
            asked = Acquire((f"object:bucket/{keys[5]}",), LockMode.WRITE, owner, 1.0)
            node.engine.locks.table.acquire(asked, asyncio.get_running_loop().time())
        deleting = asyncio.create_task(delete_all(world, by_name(keys)))
        await asyncio.sleep(8)
        assert await world.keys(at=3) == [keys[5]]
        await deleting
        assert set(await world.keys(at=3)) <= {keys[5]}

    simulate(scenario)


@pytest.mark.parametrize("seed", range(4))
def test_concurrent_writes_are_not_lost(seed: int) -> None:
    """A write acknowledged after the deletes survives, and all nodes agree on every key."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        keys = names(20)
        await fill(world, keys)

        async def write(key: str, number: int) -> None:
            await asyncio.sleep(number * 0.001)
            await world.put(key, b"new", at=1 + number % 4)

        writing = [asyncio.create_task(write(key, n)) for n, key in enumerate(keys)]
        outcomes = await delete_all(world, by_name(keys), at=3)
        assert not [one for one in outcomes if isinstance(one, HoldfastError)]
        await asyncio.gather(*writing)
        await world.put(keys[0], b"last")
        seen = {at: await world.keys(at=at) for at in (1, 2, 3, 4)}
        assert seen[1] == seen[2] == seen[3] == seen[4]
        assert keys[0] in seen[1]
        for key in seen[1]:
            assert await world.get(key, at=2) in (b"new", b"last")
        await world.repair()
        assert not (await world.census()).degraded_keys

    simulate(scenario, seed=seed)


def test_lost_quorum_is_reported_per_key() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        keys = names(5)
        await fill(world, keys)
        world.power_off(3)
        world.power_off(4)
        await world.detect_failures()
        outcomes = await delete_all(world, by_name(keys))
        assert all(isinstance(one, HoldfastError) for one in outcomes)
        with pytest.raises(NodePoweredOff):
            await world.on(3, lambda o, d: o.list_objects("bucket", deadline=d))

    simulate(scenario)


async def assert_hidden_and_intact(
    world: InProcessCluster, keys: Sequence[str], size: int = 100
) -> None:
    """Checks that each key has one delete marker, and that nodes 3 and 4 alone can read its data after repair."""
    await assert_listings_empty(world)
    await world.repair()
    assert not (await world.census()).degraded_keys
    there = await versions(world)
    assert [v.is_delete_marker for v in there] == [True, False] * len(keys)
    world.power_off(1)
    world.power_off(2)
    await world.detect_failures()
    for number, kept in enumerate(there[1::2]):
        assert await get(world, kept.key, kept.version_id, at=3) == make_data(size, number)


@pytest.mark.parametrize("size", [0, 100, 100_000])
def test_drives_copy_shards_locally(size: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        await fill(world, names(4), size)
        ops = record_ops(world)
        assert kinds(await delete_all(world, by_name(names(4)))) == {RecordKind.MARKER: 4}
        assert "CommitCopy" in ops
        await assert_hidden_and_intact(world, names(4), size)

    simulate(scenario)


@pytest.mark.parametrize("lacking", [4, 8, 12, 16])
def test_drives_without_source_shard_get_it_from_peers(lacking: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        await fill(world, names(4))
        for slot in range(16 - lacking, 16):
            world.disk(slot).refuse = lambda op: (
                DriveFault.NOT_FOUND if isinstance(op, CommitCopy) else None
            )
        assert kinds(await delete_all(world, by_name(names(4)))) == {RecordKind.MARKER: 4}
        await assert_hidden_and_intact(world, names(4))

    simulate(scenario)


def test_failed_local_copies_are_retried_as_copies() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        await fill(world, names(4))
        asked: Counter[tuple[int, bytes]] = Counter()

        def late_once(slot, op):
            if not isinstance(op, CommitCopy):
                return None
            asked[slot, op.key] += 1
            return DriveFault.IO if asked[slot, op.key] == 1 else None

        for slot in range(4, 16):
            world.disk(slot).refuse = partial(late_once, slot)
        assert kinds(await delete_all(world, by_name(names(4)))) == {RecordKind.MARKER: 4}
        assert set(asked.values()) == {2}
        await assert_hidden_and_intact(world, names(4))

    simulate(scenario)
