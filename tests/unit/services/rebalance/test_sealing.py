"""With a stored layout, moves finish without offline nodes, stop outdated ones, and fail no request."""

from __future__ import annotations

import asyncio
from functools import partial
from random import Random
from types import SimpleNamespace

import pytest

from node.base.errors import BucketNotEmpty, NoSuchBucket, PlacementChanged, Unavailable
from node.base.limits import COLLECT_GRACE_S, DRIVE_UNLINK_AFTER_S, MIB, SHARD_KEEP_INTERVAL_S
from node.base.model.listings import CompletedPart, ListRequest
from node.base.model.objects import DeleteRequest, NewObjectMetadata
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.cluster.quorum.group_commit import GroupCommitter
from node.cluster.quorum.moving_keys import find_moving_key
from node.cluster.quorum.old_views import OLD_VIEW_S
from node.cluster.shards.upload_bodies import BytesBody
from node.services.rebalance.page_mover import PageMover
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate, simulate_with
from tests.unit.services.objects import versioning
from tests.unit.services.objects.versioning import versioned
from tests.unit.services.rebalance.move_events import finish_move, run_jobs
from tests.unit.services.rebalance.rebalancing import live_keys

LAYOUT = {"nodes": 5, "drives": 1, "pools": (3, 2), "has_layout": True}  # 2+1 and 1+1
run = partial(simulate, **LAYOUT)
NEW = NewObjectMetadata()


async def return_with(world: InProcessCluster, number: int, topology) -> None:
    """Starts a node that keeps an old layout."""
    await world.power_on(number)
    node = world.node(number)
    world.uninformed.add(node.name)
    world.run_in(node.process, lambda: node.engine.apply_topology(topology, ()))


def inform_all(world: InProcessCluster) -> None:
    world.uninformed.clear()
    world.publish_topology()


async def collect_in_target(world: InProcessCluster, key: bytes) -> None:
    async with asyncio.timeout(20 * COLLECT_GRACE_S):
        while any(world.node(n).drives[0].catalog.load_key_state(key).entries for n in (4, 5)):
            await asyncio.sleep(COLLECT_GRACE_S / 4)
            for node in world.up():
                await world.spawn(node.process, node.maintenance.collector.run_once())


def delete_bucket(world: InProcessCluster, at: int = 1):
    return world.on(at, lambda o, d: o.delete_bucket("bucket", deadline=d))


@pytest.mark.parametrize("changes", [1, 2])
def test_a_node_that_missed_moves_is_refused_until_it_has_the_layout(changes: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("old", b"1")
        info = await world.on(1, lambda o, d: o.buckets.get("bucket", deadline=d))
        outdated = world.topology(world.names[0])
        world.power_off(1)
        await world.detect_failures()
        for weights in [(0, 1, 0), (0, 0, 1)][:changes]:
            world.set_weights(*weights)
            await finish_move(world)
        await world.put("new", b"2", at=2)
        for number in (2, 3):  # the seal is durable
            world.power_off(number)
            await world.power_on(number)
        await return_with(world, 1, outdated)

        def put():
            body = BytesBody(b"3")
            return world.on(
                1, lambda o, d: o.put("bucket", "late", body, NEW, known=info, deadline=d)
            )

        def list_keys():
            lister = world.node(1).engine.data_path.lister
            return world.on(1, lambda _, d: lister.list_page("bucket", deadline=d))

        for request in (partial(world.get, "new"), list_keys, partial(delete_bucket, world)):
            with pytest.raises(PlacementChanged):
                await request()
        with pytest.raises(Unavailable):
            await put()
        asyncio.get_running_loop().call_later(1, inform_all, world)
        assert await world.get("new") == b"2"
        assert await world.keys() == ["new", "old"]

    run(scenario, nodes=7, pools=(3, 2, 2))


def test_a_write_that_reached_only_unsealed_drives_is_never_completed() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        info = await world.on(1, lambda o, d: o.buckets.get("bucket", deadline=d))
        outdated = world.topology(world.names[0])
        world.power_off(1)
        await world.detect_failures()
        world.set_weights(1, 1)
        await finish_move(world)
        place = world.topology(world.names[0]).set_for_key
        key = next(key for key in "abcdefgh" if place("bucket", key).pool == 1)
        await return_with(world, 1, outdated)
        with pytest.raises(Unavailable):
            await world.on(
                1, lambda o, d: o.put("bucket", key, BytesBody(b""), NEW, known=info, deadline=d)
            )
        assert key in live_keys(world, 0)
        inform_all(world)
        assert await world.keys() == []
        await world.repair()
        assert await world.keys() == []

    run(scenario, nodes=6, pools=(4, 2), parity=2)


@pytest.mark.parametrize("lost", [1, 2])
def test_a_set_with_vacant_slots_drains_only_with_a_write_quorum(lost: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("key", b"data")
        for slot in range(lost):
            world.vacant.add(world.disk(slot).drive_id)
            world.power_off(slot + 1)
        await world.detect_failures()
        world.set_weights(0, 1)
        for _ in range(15):
            await run_jobs(world)
        assert (world.former_weights is None) == (lost == 1)
        problems = [node.maintenance.rebalancer.status.problem for node in world.up()]
        assert any("2 of 4 drives" in each for each in problems) == (lost == 2), problems
        assert await world.get("key", at=5) == b"data"

    run(scenario, nodes=6, pools=(4, 2), parity=2)


class PausedBody(BytesBody):
    def __init__(self, data: bytes) -> None:
        super().__init__(data)
        self.may_end = asyncio.Event()

    async def finish_and_verify(self):
        await self.may_end.wait()
        return await super().finish_and_verify()


@pytest.mark.parametrize("size", [0, 3000, MIB + 7])
@pytest.mark.parametrize("kind", ["object", "version", "part"])
def test_an_upload_follows_its_key_to_the_new_set(kind: str, size: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        if kind == "version":
            await versioned(world)
        upload = await world.on(1, lambda o, d: o.create_upload("bucket", "k", NEW, deadline=d))
        name = ("bucket", "k", upload.upload_id)

        def send(body):
            if kind == "part":
                return world.on(1, lambda o, d: o.upload_part(*name, 1, body, deadline=d))
            return world.on(1, lambda o, d: o.put("bucket", "k", body, NEW, deadline=d))

        await send(BytesBody(b"first"))
        body = PausedBody(make_data(size))
        sending = asyncio.ensure_future(send(body))
        await asyncio.sleep(0.1)
        world.set_weights(0, 1)
        for _ in range(4):
            await run_jobs(world)
        assert not world.sealed and not live_keys(world, 0)
        body.may_end.set()
        parts = (CompletedPart(number=1, etag=(await sending).etag),)
        if kind == "part":
            await world.on(
                2, lambda o, d: o.complete_upload(*name, parts, checksums={}, deadline=d)
            )
        await finish_move(world)
        assert await world.get("k", at=3) == make_data(size)

    run(scenario)


def test_a_download_from_the_previous_set_outlasts_the_move() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        data, node = make_data(12 * MIB), world.node(4)
        await world.put("k", data)
        world.set_weights(0, 1)
        reading = await world.on(4, lambda o, d: o.get("bucket", "k", deadline=d))
        chunks = reading.chunks()
        received = bytes(await anext(chunks))
        await finish_move(world)
        for _ in range(int(max(DRIVE_UNLINK_AFTER_S, OLD_VIEW_S) / SHARD_KEEP_INTERVAL_S) + 2):
            await asyncio.sleep(SHARD_KEEP_INTERVAL_S)
            await world.on(
                4, lambda _, d: node.engine.data_path.sources.active_reads.renew_shard_pins(d)
            )
        await run_jobs(world)
        assert not world.node(1).maintenance.rebalancer.have_old_requests_ended()
        assert received + b"".join([bytes(chunk) async for chunk in chunks]) == data
        await reading.close()
        del reading, chunks
        for _ in range(8):
            await run_jobs(world)
        assert world.node(1).maintenance.rebalancer.have_old_requests_ended()

    run(scenario)


@pytest.mark.parametrize("delimiter", ["", "/"])
def test_a_listing_misses_no_key_that_moves_between_its_scans(delimiter: str) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("a/k", b"data")
        world.set_weights(0, 1)
        await asyncio.sleep(0.5)
        cluster, has_moved = world.node(5).engine.cluster, asyncio.Event()
        send = cluster.run_drive_ops

        async def delay_source(member, items, deadline):
            if member.set_index == 0 and isinstance(
                drive_ops.decode_op(items[0][1]), drive_ops.Scan
            ):
                await has_moved.wait()
            return await send(member, items, deadline=deadline)

        cluster.run_drive_ops = lambda *a, deadline: asyncio.ensure_future(
            delay_source(*a, deadline)
        )
        listing = asyncio.ensure_future(
            world.on(
                5,
                lambda o, d: o.list_objects("bucket", ListRequest(delimiter=delimiter), deadline=d),
            )
        )
        await asyncio.sleep(0.1)
        for _ in range(2):
            await run_jobs(world)
        assert not live_keys(world, 0)
        has_moved.set()
        page = await listing
        assert len(page.objects) + len(page.common_prefixes) == 1

    run(scenario)


@pytest.mark.system
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(n, marks=pytest.mark.full) for n in range(2, 30))]
)
def test_requests_succeed_and_agree_with_a_dict_while_layouts_arrive_late(seed: int) -> None:
    rng = Random(seed)

    async def use(
        world: InProcessCluster, prefix: str, expected: dict[str, bytes], written: list[str]
    ) -> None:
        def at() -> int:
            return rng.randint(1, 5)

        key, data = prefix + rng.choice("abc"), rng.randbytes(20)
        kind = rng.choice(
            ["put", "put", "copy", "undo", "delete", "batch", "tag", "upload", "bucket"]
        )
        if kind == "put":
            await world.put(key, data, at=at())
            expected[key] = data
        elif kind == "copy" and key in expected:
            source, key = key, prefix + "a"
            await world.on(at(), lambda o, d: o.copy("bucket", source, "bucket", key, deadline=d))
            expected[key] = expected[source]
            written.append(key)
        elif kind == "undo" and seed % 2:
            await versioning.delete(world, key, await versioning.delete(world, key, at=at()), at())
        elif kind == "batch":
            batch = [DeleteRequest(key=prefix + letter) for letter in "abc"]
            results = await world.on(at(), lambda o, d: o.delete_batch("bucket", batch, deadline=d))
            assert not any(isinstance(result, Exception) for result in results), results
            expected.clear()
            written += [each.key for each in batch]
        elif kind == "delete":
            await world.delete(key, at=at())
            expected.pop(key, None)
        elif kind == "tag" and key in expected:
            tag = partial(records.replace, tags={"a": "b"})
            await world.on(at(), lambda o, d: o.update_metadata("bucket", key, tag, deadline=d))
        elif kind == "upload":
            upload = await world.on(
                at(), lambda o, d: o.create_upload("bucket", key, NEW, deadline=d)
            )
            name = ("bucket", key, upload.upload_id)
            part = await world.on(
                at(), lambda o, d: o.upload_part(*name, 1, BytesBody(data), deadline=d)
            )
            parts = (CompletedPart(number=1, etag=part.etag),)
            await world.on(
                at(), lambda o, d: o.complete_upload(*name, parts, checksums={}, deadline=d)
            )
            expected[key] = data
        elif kind == "bucket":
            await world.bucket(prefix, at())
            await world.put("k", data, bucket=prefix, at=at())
            await world.delete("k", bucket=prefix, at=at())
            await world.on(at(), lambda o, d: o.delete_bucket(prefix, deadline=d))
        written += [key] if kind in ("put", "delete", "upload") else []
        if seed % 2:
            listed = await versioning.versions(world, prefix=prefix)
            assert [each.key for each in listed] == sorted(written)
        assert await world.keys(at=at(), request=ListRequest(prefix=prefix)) == sorted(expected)
        assert key not in expected or await world.get(key, at=at()) == expected[key]

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        if seed % 2:
            await versioned(world)
        publish = world.publish_topology

        def publish_late(_only=()) -> None:
            for number in range(1, 6):
                asyncio.get_running_loop().call_later(rng.uniform(0, 0.7), publish, [number])

        async def change() -> None:
            for weights in [(1, 1), (0, 1), (1, 0)]:
                await asyncio.sleep(1)
                world.set_weights(*weights)
                await finish_move(world, runs=200)

        async def client(prefix: str) -> None:
            expected: dict[str, bytes] = {}
            written: list[str] = []  # the key of each version and delete marker
            while not changing.done():
                await use(world, prefix, expected, written)
                await asyncio.sleep(rng.uniform(0, 0.5))

        world.publish_topology = publish_late
        changing = asyncio.ensure_future(change())
        await asyncio.gather(changing, client("one"), client("two"))

    run(scenario, seed=seed)


class ClusterWithSpares(InProcessCluster):
    def start(self) -> None:
        for name in self.names[3:]:
            self.disks[name][0].replaced = True
        super().start()

    async def add_set(self) -> None:
        self.coming_weights, self.revision = (0, 1), self.revision + 1
        self.publish_topology()
        for node in (self.node(4), self.node(5)):
            assert node.drives[0].catalog.rebuilding
            await self.until(node.maintenance.rebuilder.is_due)
            await self.spawn(node.process, node.maintenance.rebuilder.run_once())
            assert not node.drives[0].catalog.rebuilding


@pytest.mark.parametrize("when", ["before", "uninformed", "after"])
def test_a_new_set_refuses_a_deleted_bucket_and_accepts_its_successor(when: str) -> None:
    async def scenario(world: ClusterWithSpares) -> None:
        for _ in range(3):
            await world.bucket()
            await delete_bucket(world)
        await world.bucket()
        info = await world.on(1, lambda o, d: o.buckets.get("bucket", deadline=d))
        if when == "before":
            await delete_bucket(world)
        if when == "uninformed":
            world.uninformed.add(world.names[0])
        await world.add_set()
        asyncio.get_running_loop().call_later(1, inform_all, world)
        if when != "before":
            await delete_bucket(world)
        world.set_weights(0, 1)
        await finish_move(world)
        with pytest.raises(NoSuchBucket):
            await world.on(
                2, lambda o, d: o.put("bucket", "k", BytesBody(b""), NEW, known=info, deadline=d)
            )
        await world.bucket()
        await world.put("other", b"data")
        assert await world.keys() == ["other"]

    simulate_with(ClusterWithSpares, scenario, **LAYOUT)


def test_an_uninformed_node_deletes_no_bucket_whose_object_is_in_the_new_set() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.set_weights(0, 1, only=[2])
        await world.put("k", b"data", at=2)
        asyncio.get_running_loop().call_later(1, inform_all, world)
        with pytest.raises(BucketNotEmpty):
            await delete_bucket(world)

    run(scenario)


def test_an_uninformed_node_deletes_a_key_that_is_only_in_the_new_set() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.set_weights(0, 1, only=[2])
        await world.put("k", b"data", at=2)
        asyncio.get_running_loop().call_later(1, inform_all, world)
        await world.delete("k")
        assert await world.keys(at=2) == []

    run(scenario)


@pytest.mark.parametrize("is_paged", [False, True])
def test_a_mover_that_resumes_after_the_move_restores_no_deleted_key(is_paged: bool) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"data")
        world.set_weights(0, 1)
        await asyncio.sleep(1)
        path, resume = world.node(1).engine.data_path, asyncio.Event()
        (source, target), name, get_bucket = path.cluster.views, ("bucket", "k"), path.buckets.get

        async def freeze(bucket: str, deadline: float):
            """Both movers read the bucket between the source and the target."""
            path.buckets.get = get_bucket
            info = await get_bucket(bucket, deadline=deadline)
            await resume.wait()
            return info

        path.buckets.get, key = freeze, records.catalog_key(*name)
        if is_paged:
            committer = GroupCommitter(path.cluster, path.lookup, path.writer)
            mover = PageMover(path.cluster, committer, path.writer.locks, path.buckets)
            work = mover.copy_page(source, target, {key: name}, {})
        else:
            work = path.relocator.relocate(name, target, source, deadline=1e9)
        moving = world.spawn(world.node(1).process, work)
        await asyncio.sleep(1)
        await world.delete("k", at=2)
        await finish_move(world)
        await collect_in_target(world, key)
        resume.set()
        await moving
        assert await world.keys() == []

    run(scenario)


def test_a_read_that_reaches_the_new_set_after_the_move_returns_no_deleted_key() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"data")
        world.set_weights(0, 1)
        await world.delete("k", at=2)
        path, resume = world.node(1).engine.data_path, asyncio.Event()
        (source, target), key = path.cluster.views, records.catalog_key("bucket", "k")

        async def find(view, key, **options):
            if view is target:
                await resume.wait()
            return await path.lookup.find(view, key, **options)

        lookup = SimpleNamespace(find=find)
        work = find_moving_key(path.cluster, lookup, target, key, source, inline=True, deadline=1e9)
        reading = world.spawn(world.node(1).process, work)
        await finish_move(world)
        await collect_in_target(world, key)
        resume.set()
        assert (await reading).record is None

    run(scenario)


@pytest.mark.parametrize("is_sealed", [False, True])
def test_a_node_that_missed_the_start_of_a_move_reads_no_overwritten_key(is_sealed: bool) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for key in "ab":
            await world.put(key, b"old")
        world.uninformed.add(world.names[0])
        world.set_weights(0, 1)
        world.sealed = world.revision if is_sealed else 0
        world.publish_topology()
        for key in "ab":  # the second write knows whether the drives have a seal
            await world.put(key, b"new", at=4)
            with pytest.raises(PlacementChanged):
                await world.get(key, at=1)
        inform_all(world)
        assert await world.get("b", at=1) == b"new"

    run(scenario)


def test_a_forgotten_view_delays_a_move_only_for_a_while() -> None:
    async def scenario(world: InProcessCluster) -> None:
        forgotten = world.node(2).engine.cluster.views[0]
        world.set_weights(0, 1)
        for _ in range(10):
            await run_jobs(world)
        assert world.names[1] in world.node(1).maintenance.rebalancer.status.problem
        await asyncio.sleep(OLD_VIEW_S)
        await finish_move(world)
        assert forgotten.revision < world.sealed

    run(scenario)
