"""Tests that keys stay readable during a rebalance between pools and end up in their owning erasure set."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from erasure.placement import pool_index_for_key
from node.base.errors import NoSuchKey, PlacementChanged, PreconditionFailed, Unavailable
from node.base.limits import MIB, MOVE_GRACE_S
from node.base.model.buckets import BucketUsage
from node.base.model.listings import CompletedPart
from node.base.model.objects import Conditions, NewObjectMetadata
from node.base.protocol import drive_ops, epoch
from node.base.protocol import record as records
from node.base.protocol.record import RecordKind
from node.cluster.quorum.group_commit import tombstone_factory
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.cluster.shards.upload_bodies import BytesBody
from node.services.objects.upload_records import part_record_name, upload_record_name
from node.services.objects.version_names import noncurrent_record_name
from node.services.rebalance import key_mover, source_drain
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.unit.services.objects.shard_faults import corrupt_inline
from tests.unit.services.objects.versioning import delete, get, put, versioned, versions
from tests.unit.services.rebalance.rebalancing import TWO_POOLS, live_keys, move

SMALL, LARGE = 3_000, 2 * MIB + 77
COUNT = 12


async def fill(world: InProcessCluster) -> dict[str, bytes]:
    """Creates a bucket with small, large, empty and deleted keys. Returns the live keys' data."""
    await world.bucket()
    data = {f"k{n}": make_data(LARGE if n % 4 == 0 else SMALL, n) for n in range(COUNT)}
    data["empty"] = b""
    for key, value in data.items():
        await world.put(key, value, at=1 + len(key) % 4)
    await world.put("gone", make_data(SMALL))
    await world.delete("gone")
    return data


async def check(world: InProcessCluster, data: dict[str, bytes]) -> None:
    for at in (1, 4):
        for key, value in data.items():
            assert await world.get(key, at=at) == value, key
        assert await world.keys(at=at) == sorted(data)


def test_a_new_pool_takes_its_share_while_the_cluster_is_used() -> None:
    async def scenario(world: InProcessCluster) -> None:
        data = await fill(world)
        world.set_weights(1, 1)
        await check(world, data)
        data["k1"] = make_data(SMALL, 101)
        data["k4"] = make_data(LARGE, 104)
        data["new"] = make_data(SMALL, 105)
        for key in ("k1", "k4", "new"):
            await world.put(key, data[key], at=3)
        await world.delete("k2", at=2)
        del data["k2"]
        for key in data:  # metadata can be changed in either pool
            await world.on(
                2,
                lambda o, d, key=key: o.update_metadata(
                    "bucket", key, lambda r: records.replace(r, tags={"a": key}), deadline=d
                ),
            )
        await check(world, data)
        await move(world)
        await check(world, data)
        assert live_keys(world, 0) | live_keys(world, 1) == data.keys()
        assert not live_keys(world, 0) & live_keys(world, 1), "each key is in one pool"
        assert live_keys(world, 1), "the new pool got its share"
        usage = await world.on(1, lambda o, d: o.get_usage(["bucket"], deadline=d))
        assert usage["bucket"] == BucketUsage(
            objects=len(data), size_bytes=sum(map(len, data.values()))
        )

    simulate(scenario, **TWO_POOLS)


def test_older_versions_move_with_their_keys() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        keys = [f"k{n}" for n in range(8)]
        older = {
            key: await put(world, key, make_data(LARGE if n % 3 else SMALL, n))
            for n, key in enumerate(keys)
        }
        for key in keys:
            await world.put(key, b"newer")
        world.set_weights(1, 1)
        for key in keys[:3]:  # the older version becomes current before it is relocated
            await delete(world, key, (await versions(world, prefix=key))[0].version_id)
            assert await world.get(key) == await get(world, key, older[key])
        await move(world)
        for n, key in enumerate(keys):
            assert await get(world, key, older[key]) == make_data(LARGE if n % 3 else SMALL, n)

    simulate(scenario, **TWO_POOLS)


def test_drained_pool_is_empty() -> None:
    async def scenario(world: InProcessCluster) -> None:
        data = await fill(world)
        world.set_weights(0, 1)
        await move(world)
        assert live_keys(world, 0) == set()
        await check(world, data)
        await world.on(3, lambda o, d: o.create_bucket("later", "root", deadline=d))

    simulate(scenario, **TWO_POOLS)


def test_keys_return_to_a_pool_that_still_has_their_tombstones() -> None:
    """A pool is added and drained again before the tombstones of the previous copies are collected."""

    async def scenario(world: InProcessCluster) -> None:
        data = await fill(world)
        world.set_weights(0, 1)
        await move(world)
        data["gone"] = b"written again"  # the first pool has a client's tombstone for it
        await world.put("gone", data["gone"])
        world.set_weights(1, 0)
        await check(world, data)
        with pytest.raises(PreconditionFailed):
            new = Conditions(if_none_match=("*",))
            await world.on(
                2,
                lambda o, d: o.put(
                    "bucket", "k3", BytesBody(b"x"), NewObjectMetadata(), conditions=new, deadline=d
                ),
            )
        data["k1"] = b"overwritten"
        await world.put("k1", data["k1"])
        await world.delete("k2")
        del data["k2"]
        await move(world)
        await check(world, data)
        assert (live_keys(world, 0), live_keys(world, 1)) == (data.keys(), set())

    simulate(scenario, **TWO_POOLS)


async def start_moving_back(world: InProcessCluster) -> None:
    """Leaves "k" in the second pool, on its way back to the first, which still has its tombstone."""
    await world.bucket()
    await world.put("k", b"1")
    world.set_weights(0, 1)
    await move(world)
    world.set_weights(1, 0)


def test_repair_does_not_turn_an_old_tombstone_into_a_delete() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await start_moving_back(world)
        new = Conditions(if_none_match=("*",))
        with pytest.raises(PreconditionFailed):  # it leaves a fence in the first pool
            await world.on(
                2,
                lambda o, d: o.put(
                    "bucket", "k", BytesBody(b"x"), NewObjectMetadata(), conditions=new, deadline=d
                ),
            )
        node = world.node(1)
        view = node.engine.cluster.set_for_key("bucket", "k")
        pages = node.engine.scheduler.executor.handlers["repair"].__self__
        recommit = pages._recommit_with_new_epoch  # noqa: SLF001
        with pytest.raises(PlacementChanged):
            await world.spawn(node.process, recommit(view, records.catalog_key("bucket", "k")))
        await check(world, {"k": b"1"})
        await move(world)
        await check(world, {"k": b"1"})

    simulate(scenario, **TWO_POOLS)


@pytest.mark.parametrize("is_conditional", [False, True])
def test_delete_is_kept_after_an_older_release_overwrote_a_returning_key(
    is_conditional: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Older releases continue from the epoch of the old tombstone."""

    async def scenario(world: InProcessCluster) -> None:
        await start_moving_back(world)
        await world.on(1, lambda o, d: o.head_bucket("bucket", deadline=d))  # it is returning too
        with monkeypatch.context() as older:
            older.setattr(epoch, "min_epoch_after_relocation", lambda _: epoch.ZERO)
            await world.put("k", b"2")
        node = world.node(2)
        view = node.engine.cluster.set_for_key("bucket", "k")
        deleting = node.engine.data_path.writer.write(
            view,
            ("bucket", "k"),
            tombstone_factory(0, 1 << 61),
            condition=(lambda _: None) if is_conditional else None,
            skip_absent=True,
            former=view.previous_set_for_key("bucket", "k"),
            deadline=world.clock.monotonic() + 10,
        )
        await world.spawn(node.process, deleting)
        await check(world, {})
        await move(world)
        with pytest.raises(NoSuchKey):
            await world.get("k")

    simulate(scenario, **TWO_POOLS)


def test_versions_and_uploads_return_to_a_pool_that_still_has_their_tombstones() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        ids = [await put(world, "k", b"%d" % number) for number in range(4)]
        upload = await world.on(
            1, lambda o, d: o.create_upload("bucket", "u", NewObjectMetadata(), deadline=d)
        )
        world.set_weights(0, 1)
        await move(world)
        world.set_weights(1, 0)
        for deleted in (ids.pop(0), ids.pop()):  # a noncurrent version, then the current one
            await delete(world, "k", deleted)
        for _ in range(2):
            assert [one.version_id for one in await versions(world)] == ids[::-1]
            assert [await get(world, "k", one) for one in ids] == [b"1", b"2"]
            page = await world.on(3, lambda o, d: o.list_uploads("bucket", deadline=d))
            assert [one.upload_id for one in page.uploads] == [upload.upload_id]
            await move(world)

    simulate(scenario, **TWO_POOLS)


def test_node_with_stale_placement_refuses_relocated_keys() -> None:
    async def scenario(world: InProcessCluster) -> None:
        data = await fill(world)
        world.set_weights(0, 1, only=(1, 3, 4))
        only_new = Conditions(if_none_match=("*",))
        await world.put("k1", make_data(SMALL, 201), at=1)
        for work in (
            lambda: world.get("k1", at=2),
            lambda: world.put("k1", make_data(SMALL, 7), at=2),
            lambda: world.delete("k1", at=2),
        ):
            with pytest.raises(PlacementChanged):
                await work()
        assert await world.get("k3", at=2) == data["k3"], "an unrelocated key is still readable"
        world.publish_topology((2,))
        assert await world.get("k1", at=2) == make_data(SMALL, 201)
        with pytest.raises(PreconditionFailed):
            await world.on(
                2,
                lambda o, d: o.put(
                    "bucket",
                    "k3",
                    BytesBody(b"x"),
                    NewObjectMetadata(),
                    conditions=only_new,
                    deadline=d,
                ),
            )

    simulate(scenario, **TWO_POOLS)


def test_an_upload_that_began_before_the_change_completes_after_it() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        parts = [make_data(5 * MIB, 1), make_data(5 * MIB, 2), make_data(SMALL, 3)]
        upload = await world.on(
            1, lambda o, d: o.create_upload("bucket", "big", NewObjectMetadata(), deadline=d)
        )
        done = []

        async def send(number: int) -> None:
            body = BytesBody(parts[number - 1])
            part = await world.on(
                2,
                lambda o, d: o.upload_part(
                    "bucket", "big", upload.upload_id, number, body, deadline=d
                ),
            )
            done.append(CompletedPart(number=number, etag=part.etag))

        await send(1)
        world.set_weights(0, 1)
        await send(2)
        await send(3)
        await world.on(
            3,
            lambda o, d: o.complete_upload(
                "bucket", "big", upload.upload_id, tuple(done), checksums={}, deadline=d
            ),
        )
        assert await world.get("big", at=4) == b"".join(parts)
        await move(world)
        assert await world.get("big", at=4) == b"".join(parts)

    simulate(scenario, **TWO_POOLS)


@pytest.mark.parametrize("moved_first", [False, True])
def test_an_upload_whose_small_part_is_moved_can_be_completed(moved_first: bool) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        data = make_data(SMALL)
        upload = await world.on(
            1, lambda o, d: o.create_upload("bucket", "k", NewObjectMetadata(), deadline=d)
        )
        names = ("bucket", "k", upload.upload_id)
        part = await world.on(2, lambda o, d: o.upload_part(*names, 1, BytesBody(data), deadline=d))
        world.set_weights(0, 1)
        if moved_first:
            await move(world)
        parts = (CompletedPart(number=1, etag=part.etag),)
        await world.on(3, lambda o, d: o.complete_upload(*names, parts, checksums={}, deadline=d))
        assert await world.get("k", at=4) == data

    simulate(scenario, **TWO_POOLS)


def test_power_off_during_rebalance_loses_nothing() -> None:
    async def scenario(world: InProcessCluster) -> None:
        data = await fill(world)
        world.set_weights(1, 3)
        rebalancer = world.node(1)
        turn = world.spawn(rebalancer.process, rebalancer.maintenance.rebalancer.run_once())
        await asyncio.sleep(0.05)
        world.power_off(1)
        await asyncio.gather(turn, return_exceptions=True)
        await world.detect_failures()
        await world.power_on(1)
        await check(world, data)
        await move(world)
        await check(world, data)
        assert not live_keys(world, 0) & live_keys(world, 1)

    simulate(scenario, **TWO_POOLS)


def test_previous_copy_does_not_undo_a_delete() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill(world)
        world.set_weights(0, 1)
        await world.delete("k1")
        for _ in range(8):  # the collector must keep this tombstone
            for node in world.up():
                await world.spawn(node.process, node.maintenance.collector.run_once())
            await asyncio.sleep(40.0)
        assert "k1" not in await world.keys()
        with pytest.raises(NoSuchKey):
            await world.get("k1")
        await move(world)
        assert "k1" not in await world.keys()

    simulate(scenario, **TWO_POOLS)


def test_rebalance_does_not_finish_while_a_node_is_offline() -> None:
    async def scenario(world: InProcessCluster) -> None:
        data = await fill(world)
        world.set_weights(1, 1)
        world.power_off(4)
        await world.detect_failures()
        with pytest.raises(TimeoutError):
            await move(world, 400.0)
        assert world.former_weights is not None
        with pytest.raises(Unavailable):  # one node of a two-node pool has no write quorum
            await world.put("k0", b"x")
        await world.power_on(4)
        await move(world)
        await check(world, data)

    simulate(scenario, **TWO_POOLS)


def test_replacement_drives_cannot_confirm_that_a_set_is_empty() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.set_weights(0, 1)
        node = world.node(1)
        node.engine.cluster.rebuilding_slots = lambda view: frozenset(range(1, view.n))
        request = key_mover.encode(key_mover.MoveRequest(world.revision, 0, 0.0, b"", None, 10))
        handler = node.engine.scheduler.executor.handlers["rebalance"]
        with pytest.raises(Unavailable, match="too few drives"):
            await world.spawn(node.process, handler(request))

    simulate(scenario, **TWO_POOLS)


def test_published_revisions_are_valid_before_placement_is_stored() -> None:
    """A pool has joined, but the drives have not stored it and the placement has never changed."""

    async def scenario(world: InProcessCluster) -> None:
        rebalancer = world.node(1).maintenance.rebalancer
        world.node(1).bootstrap.is_format_stored = False
        assert min(rebalancer.heartbeat_fields().values()) == 0

    simulate(scenario)


@pytest.mark.system
def test_stuck_key_blocks_no_other_relocation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await fill(world)
        monkeypatch.setattr(source_drain, "MAX_PENDING_MOVE_DELETES", 3)
        monkeypatch.setattr(source_drain, "REDUNDANCY_SCAN_PAGE", 2)
        for disk in world.disks[world.names[3]]:  # it loses every write of one key
            disk.refuse = lambda op: (
                drive_ops.DriveFault.BAD_REQUEST
                if getattr(op, "key", b"") == b"bucket\0k3"
                else None
            )
        world.set_weights(0, 1)
        with pytest.raises(TimeoutError):
            await move(world, 40 * MOVE_GRACE_S)
        assert live_keys(world, 0) == {"k3"}

    simulate(scenario, **TWO_POOLS)


@pytest.mark.parametrize(
    ("size", "overwritten"), [(SMALL, False), (LARGE, False), (LARGE, True)], ids=str
)
def test_previous_copy_is_kept_while_the_new_one_is_corrupt(size: int, overwritten: bool) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        if overwritten:
            await versioned(world)
        version = await put(world, "k", make_data(size))
        world.set_weights(0, 1)
        with pytest.raises(TimeoutError):
            await move(world, MOVE_GRACE_S * 0.9)
        assert live_keys(world, 0) == live_keys(world, 1) == {"k"}
        new_pool = [one for one in world.topology(world.names[0]).sets if one.pool == 1]
        for disk in (world.disk_of(slot.drive_id) for one in new_pool for slot in one.slots):
            for data in disk.files.values():
                data[-5] ^= 1
            if size == SMALL:
                corrupt_inline(world, disk, "k")
        if overwritten:
            await world.put("k", b"newer")
        for disk in world.all_disks()[4:]:  # so that it cannot be copied again
            disk.refuse = lambda op: (
                drive_ops.DriveFault.NO_SPACE if isinstance(op, drive_ops.Commit) else None
            )
        with pytest.raises(TimeoutError):
            await move(world, 10 * MOVE_GRACE_S)
        assert live_keys(world, 0) == {"k"}
        problems = [node.maintenance.rebalancer.status.problem for node in world.up()]
        assert any("bucket/k: 0 new shards" in text for text in problems)
        for disk in world.all_disks():
            disk.refuse = lambda op: None
        await move(world)
        assert await get(world, "k", version) == make_data(size)

    simulate(scenario, **TWO_POOLS)


async def leave_copies_in_doubt(world: InProcessCluster, key: str, names: Sequence[bytes]) -> None:
    """Commits each name on only the last drive of the key's new set, so that the write cannot be completed."""
    node = world.node(1)
    view = node.engine.cluster.set_for_key("bucket", key)
    base = epoch.min_epoch_after_relocation(view.revision)
    late = epoch.make_epoch(epoch.epoch_number(base) + 1, bytes(epoch.ATTEMPT_BYTES))
    record = records.encode(
        records.Record(
            epoch=late,
            base=base,
            kind=RecordKind.OBJECT,
            mtime_ns=1,
            size=1,
            k=2,
            n=view.n,
            inline=True,
            bucket_generation=1 << 61,
        )
    )
    ops = {view.n - 1: [drive_ops.Commit(name, record, b"shard") for name in names]}
    sending = run_ops_on_slots(node.engine.cluster, view, ops, deadline=world.clock.monotonic() + 5)
    (votes,) = (await world.spawn(node.process, sending)).values()
    assert all(vote.accepted for vote in votes)


@pytest.mark.parametrize("kind", ["key", "version", "upload", "part"])
def test_interrupted_relocation_hides_nothing_from_listings(kind: str) -> None:
    """Versions, uploads and parts are placed by their object's key, not by their own names."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        key = next(
            f"k{n}"
            for n in range(100)
            if pool_index_for_key(
                world.topology(world.names[0]).cluster_id, "bucket", f"k{n}", (1, 1)
            )
        )
        ids = [await put(world, key, b"%d" % n) for n in range(7)]
        new = NewObjectMetadata()
        uploads = [
            (
                await world.on(1, lambda o, d: o.create_upload("bucket", key, new, deadline=d))
            ).upload_id
            for _ in range(6)
        ]
        upload, numbers = ("bucket", key, uploads[0]), list(range(1, 7))
        for number in numbers:
            await world.on(
                2, lambda o, d, n=number: o.upload_part(*upload, n, BytesBody(b"x"), deadline=d)
            )
        world.set_weights(1, 1)
        names = {
            "key": [key],
            "version": [noncurrent_record_name("bucket", key, one) for one in ids[:-1]],
            "upload": [upload_record_name("bucket", key, one) for one in uploads],
            "part": [part_record_name(uploads[0], number) for number in numbers],
        }[kind]
        bucket = "bucket" if kind == "key" else records.SYSTEM_BUCKET
        await leave_copies_in_doubt(
            world, key, [records.catalog_key(bucket, name) for name in names]
        )
        # Node 4 reads its own drives first, so its listings meet those copies.
        assert [one.version_id for one in await versions(world)] == ids[::-1]
        page = await world.on(4, lambda o, d: o.list_uploads("bucket", deadline=d))
        assert sorted(one.upload_id for one in page.uploads) == sorted(uploads)
        parts = await world.on(4, lambda o, d: o.list_parts(*upload, deadline=d))
        assert [one.number for one in parts.parts] == numbers

    simulate(scenario, **TWO_POOLS)
