"""Tests of concurrent requests to the same key, bucket or multipart upload."""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import Coroutine
from typing import Any

import pytest

from node.base.errors import (
    BucketNotEmpty,
    ClientError,
    CodedError,
    HoldfastError,
    NoSuchBucket,
    NoSuchKey,
    NoSuchUpload,
    PreconditionFailed,
    Unavailable,
)
from node.base.limits import BUCKET_CACHE_S, MIB, OFFLINE_AFTER_S
from node.base.model.listings import CompletedPart
from node.base.model.objects import Conditions, NewObjectMetadata
from node.base.protocol import drive_ops
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.in_process_cluster import InProcessCluster, NodePoweredOff, make_data, simulate


async def outcome(work: Coroutine[Any, Any, Any]) -> Any:
    """Returns the request's result or its error."""
    try:
        return await work
    except HoldfastError as error:
        return error


async def put(
    world: InProcessCluster, at: int, data: bytes, conditions: Conditions | None = None
) -> str:
    record = await world.on(
        at,
        lambda o, d: o.put(
            "bucket",
            "k",
            BytesBody(data),
            NewObjectMetadata(),
            conditions=conditions or Conditions(),
            deadline=d,
        ),
    )
    return record.etag


def test_bucket_settings_apply_everywhere_before_the_response() -> None:
    """This includes a node that was reading them during the change. A partitioned node waits for its cache to
    expire.
    """

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()

        async def seen(at: int) -> str:
            info = await world.on(at, lambda o, d: o.get_cached_bucket("bucket", deadline=d))
            return str(info.settings.get("policy"))

        async def change(to: str) -> None:
            await world.on(
                1,
                lambda o, d: o.configure_bucket(
                    "bucket", lambda s: s.update(policy=to), deadline=d
                ),
            )

        for to in ("open", "closed"):
            await change(to)
            assert [await seen(at) for at in (1, 2, 3, 4)] == [to] * 4

        documents = world.node(3).engine.data_path.documents
        read = documents.read

        async def slowly(name: str, *, deadline: float) -> Any:
            found = await read(name, deadline=deadline)
            await asyncio.sleep(0.1)
            return found

        documents.read = slowly  # type: ignore[method-assign]
        reading = asyncio.create_task(world.on(3, lambda o, d: o.head_bucket("bucket", deadline=d)))
        await asyncio.sleep(0.05)
        await change("closed again")
        assert (await reading).settings["policy"] == "closed"
        assert [await seen(at) for at in (2, 3)] == ["closed again"] * 2
        world.cut.add(frozenset((world.names[0], world.names[1])))
        await change("open")
        assert [await seen(at) for at in (2, 3)] == ["closed again", "open"]
        await asyncio.sleep(BUCKET_CACHE_S)
        assert await seen(2) == "open"

    simulate(scenario)


def test_lost_bucket_change_notification_is_resent() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for at in (2, 3):
            await world.on(at, lambda o, d: o.get_cached_bucket("bucket", deadline=d))
        lost: list[str] = []

        def lose(_sender: str, target: str, what: str) -> bool:
            if what == "BUCKET" and target == world.names[1] and not lost:
                lost.append(what)
                return True
            return False

        world.lose = lose
        await world.on(
            1,
            lambda o, d: o.configure_bucket("bucket", lambda s: s.update(policy="new"), deadline=d),
        )
        for at in (2, 3):
            info = await world.on(at, lambda o, d: o.get_cached_bucket("bucket", deadline=d))
            assert info.settings == {"policy": "new"}
        assert lost

    simulate(scenario)


def test_offline_node_learns_new_settings_on_return() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.power_off(2)
        began = world.clock.monotonic()
        await world.on(
            1,
            lambda o, d: o.configure_bucket("bucket", lambda s: s.update(policy="new"), deadline=d),
        )
        assert world.clock.monotonic() - began < OFFLINE_AFTER_S + 1, (
            "an offline node is not awaited"
        )
        await world.power_on(2)
        info = await world.on(2, lambda o, d: o.get_cached_bucket("bucket", deadline=d))
        assert info.settings == {"policy": "new"}

    simulate(scenario)


def test_deleted_bucket_is_gone_everywhere_before_the_response() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for at in (1, 2, 3, 4):
            await world.on(at, lambda o, d: o.list_objects("bucket", deadline=d))
        await world.on(3, lambda o, d: o.delete_bucket("bucket", deadline=d))
        for at in (1, 2, 3, 4):
            for ask in ("list_objects", "list_versions", "list_uploads", "get_cached_bucket"):
                with pytest.raises(NoSuchBucket):
                    await world.on(at, lambda o, d, a=ask: getattr(o, a)("bucket", deadline=d))
        await world.on(
            2, lambda o, d: o.create_bucket("bucket", "root", settings={"policy": "p"}, deadline=d)
        )
        for at in (1, 2, 3, 4):
            info = await world.on(at, lambda o, d: o.get_cached_bucket("bucket", deadline=d))
            assert info.settings == {"policy": "p"}

    simulate(scenario)


@pytest.mark.parametrize("seed", range(8))
def test_concurrent_writers_converge_on_one_value(seed: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        rng = random.Random(seed)

        async def late(at: int, number: int) -> Any:
            await asyncio.sleep(rng.uniform(0, 0.02))
            size = rng.choice((10, 3_000, MIB + 5))
            return await outcome(put(world, at, bytes((number,)) * size))

        results = await asyncio.gather(*(late(1 + n % 4, n) for n in range(8)))
        assert sum(isinstance(r, str) for r in results) >= 1
        assert all(isinstance(r, str | Unavailable) for r in results), results
        seen = {await world.get("k", at=node) for node in (1, 2, 3, 4)}
        assert len(seen) == 1
        await world.repair()
        assert {await world.get("k", at=node) for node in (1, 2, 3, 4)} == seen
        assert not (await world.census()).degraded_keys

    simulate(scenario, seed=seed)


@pytest.mark.parametrize("seed", range(8))
def test_only_one_conditional_create_succeeds(seed: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        rng = random.Random(seed)
        create = Conditions(if_none_match=("*",))

        async def late(at: int, number: int) -> Any:
            await asyncio.sleep(rng.uniform(0, 0.01))
            return await outcome(put(world, at, b"%d" % number, create))

        results = await asyncio.gather(*(late(1 + n % 4, n) for n in range(8)))
        winners = [n for n, r in enumerate(results) if isinstance(r, str)]
        assert len(winners) == 1, results
        assert all(isinstance(r, str | PreconditionFailed | Unavailable) for r in results)
        assert await world.get("k", at=3) == b"%d" % winners[0]

    simulate(scenario, seed=seed)


def test_compare_and_swap_loses_no_increment() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put(world, 1, b"0")
        done = 0

        async def count(at: int) -> None:
            nonlocal done
            for _ in range(6):
                value = await world.get("k", at=at)
                etag = hashlib.md5(value).hexdigest()
                result = await outcome(
                    put(world, at, b"%d" % (int(value) + 1), Conditions(if_match=(etag,)))
                )
                done += isinstance(result, str)
                assert isinstance(result, str | PreconditionFailed | Unavailable), result

        await asyncio.gather(*(count(at) for at in (1, 2, 3, 4)))
        assert done >= 6
        assert int(await world.get("k", at=2)) == done

    simulate(scenario)


def test_concurrent_settings_changes_all_apply() -> None:
    """Each of four nodes makes five changes."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()

        async def change(at: int, name: str) -> None:
            def add(settings: dict[str, str]) -> None:
                settings[name] = "on"

            await world.on(at, lambda o, d: o.configure_bucket("bucket", add, deadline=d))

        names = [(at, f"{at}-{number}") for at in (1, 2, 3, 4) for number in range(5)]
        await asyncio.gather(*(change(at, name) for at, name in names))
        info = await world.on(2, lambda o, d: o.head_bucket("bucket", deadline=d))
        assert info.settings == dict.fromkeys((name for _, name in names), "on")

    simulate(scenario)


@pytest.mark.parametrize("delay_ms", range(0, 40, 2))
def test_delete_bucket_against_put(delay_ms: int) -> None:
    """A PUT and the deletion of its bucket are never both acknowledged."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("warm", b"up", at=1)
        await world.delete("warm", at=1)

        async def write() -> Any:
            await asyncio.sleep(delay_ms / 1000)
            return await outcome(put(world, 1, make_data(5_000)))

        async def delete() -> Any:
            return await outcome(world.on(3, lambda o, d: o.delete_bucket("bucket", deadline=d)))

        written, deleted = await asyncio.gather(write(), delete())
        if isinstance(written, str):
            assert isinstance(deleted, BucketNotEmpty | CodedError | Unavailable), deleted
            for node in (1, 2, 3, 4):
                assert await world.get("k", at=node) == make_data(5_000)
        elif deleted is None:
            assert isinstance(written, NoSuchBucket | Unavailable), written
            with pytest.raises(NoSuchBucket):
                await world.on(2, lambda o, d: o.head_bucket("bucket", deadline=d))
        else:
            assert isinstance(written, ClientError | Unavailable)
        # Whatever the outcome, the key and the bucket name remain usable.
        await asyncio.sleep(15)
        if deleted is None:
            await world.bucket(at=2)
            assert await world.keys(at=4) == []
        await world.keys(at=2)
        await put(world, 4, b"after")
        assert await world.get("k", at=1) == b"after"
        await world.repair()
        await world.delete("k", at=2)
        await world.on(1, lambda o, d: o.delete_bucket("bucket", deadline=d))

    simulate(scenario)


def test_put_succeeds_after_half_of_the_drives_fenced_the_bucket() -> None:
    """The first attempt gets k shards but can never reach a write quorum, so it is rolled back."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"old")
        info = await world.on(1, lambda o, d: o.head_bucket("bucket", deadline=d))
        disks = world.all_disks()
        for node in world.up():
            for drive in node.drives:
                if drive.disk in disks[8:]:
                    drive.answer(
                        drive.disk.drive_id
                        + drive_ops.encode(drive_ops.BucketFence("bucket", info.generation))
                    )
        # The retry succeeds after the bucket is reopened.
        await world.put("k", make_data(3_000))
        for node in (1, 2, 3, 4):
            assert await world.get("k", at=node) == make_data(3_000)
        assert await world.keys(at=3) == ["k"]

    simulate(scenario)


def test_write_fenced_by_half_of_the_drives_is_rolled_back() -> None:
    """The write has k shards, but not even rolling it forward can reach a write quorum."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"old")
        info = await world.on(1, lambda o, d: o.head_bucket("bucket", deadline=d))
        closing = [drive for node in world.up() for drive in node.drives][8:]
        for drive in closing:
            fence = drive_ops.BucketFence("bucket", info.generation)
            drive.answer(drive.disk.drive_id + drive_ops.encode(fence))
        commits = 0

        def cut(sender: str, target: str, what: str) -> None:
            nonlocal commits
            if what == "COMMIT answer":
                commits += 1
                if commits == 3:
                    world.power_off(2)

        world.on_send = cut
        with pytest.raises(NodePoweredOff):
            await world.put("k", make_data(3_000), at=2)
        await asyncio.sleep(1)
        await world.power_on(2)
        for node in (1, 2, 3, 4):
            assert await world.get("k", at=node) == b"old"
        assert await world.keys(at=3) == ["k"]

    simulate(scenario)


@pytest.mark.parametrize("delay_ms", range(0, 60, 4))
def test_abort_against_complete(delay_ms: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Either the object is intact or it never existed, and nothing remains of the upload."""
    monkeypatch.setattr("node.services.objects.multipart.MIN_PART_BYTES", 1000)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        info = await world.on(
            1, lambda o, d: o.create_upload("bucket", "k", NewObjectMetadata(), deadline=d)
        )
        parts = []
        for number in (1, 2, 3):
            part = await world.on(
                number,
                lambda o, d, n=number: o.upload_part(
                    "bucket", "k", info.upload_id, n, BytesBody(make_data(30_000, n)), deadline=d
                ),
            )
            parts.append(CompletedPart(number=number, etag=part.etag))

        async def complete() -> Any:
            await asyncio.sleep(0.02)
            return await outcome(
                world.on(
                    1,
                    lambda o, d: o.complete_upload(
                        "bucket", "k", info.upload_id, tuple(parts), checksums={}, deadline=d
                    ),
                )
            )

        async def abort() -> Any:
            await asyncio.sleep(delay_ms / 1000)
            return await outcome(
                world.on(2, lambda o, d: o.abort_upload("bucket", "k", info.upload_id, deadline=d))
            )

        completed, aborted = await asyncio.gather(complete(), abort())
        assert aborted is None or isinstance(aborted, NoSuchUpload | Unavailable), aborted
        whole = b"".join(make_data(30_000, n) for n in (1, 2, 3))
        await asyncio.sleep(40)
        await world.repair()
        if isinstance(completed, HoldfastError):
            assert isinstance(completed, ClientError | Unavailable)
            seen = await outcome(world.get("k", at=3))
            assert isinstance(seen, NoSuchKey) or seen == whole
        else:
            for node in (1, 2, 3, 4):
                assert await world.get("k", at=node) == whole
        uploads = await world.on(4, lambda o, d: o.list_uploads("bucket", deadline=d))
        assert uploads.uploads == ()
        if isinstance(await outcome(world.get("k", at=3)), NoSuchKey):
            assert not any(disk.files for disk in world.all_disks())
        assert not (await world.census()).degraded_keys

    simulate(scenario)


def test_concurrent_completes_return_the_same_object() -> None:
    """A client retries because the response is late. Both responses name the same object."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        info = await world.on(
            1, lambda o, d: o.create_upload("bucket", "k", NewObjectMetadata(), deadline=d)
        )
        part = await world.on(
            1,
            lambda o, d: o.upload_part(
                "bucket", "k", info.upload_id, 1, BytesBody(b"part"), deadline=d
            ),
        )

        async def complete(node: int) -> Any:
            return await world.on(
                node,
                lambda o, d: o.complete_upload(
                    "bucket",
                    "k",
                    info.upload_id,
                    (CompletedPart(number=1, etag=part.etag),),
                    checksums={},
                    conditions=Conditions(if_none_match=("*",)),
                    deadline=d,
                ),
            )

        first, second = await asyncio.gather(complete(1), complete(2))
        assert first.epoch == second.epoch

    simulate(scenario)


@pytest.mark.parametrize("seed", range(6))
def test_readers_see_whole_values_in_order(seed: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put(world, 1, b"\0" * 2_000)
        newest = 0
        ended = False

        async def write() -> None:
            nonlocal newest, ended
            for number in range(1, 12):
                await put(world, 1 + number % 4, bytes((number,)) * 2_000)
                newest = number
            ended = True

        async def read(at: int) -> None:
            last = 0
            while not ended:
                floor = newest
                data = await world.get("k", at=at)
                assert len(set(data)) == 1 and len(data) == 2_000
                assert data[0] >= floor, "an acknowledged write must be seen"
                assert data[0] >= last, "never back"
                last = data[0]

        await asyncio.gather(write(), *(read(at) for at in (1, 2, 3, 4)))

    simulate(scenario, seed=seed)


def test_frozen_lock_holder_is_overtaken() -> None:
    """The holder freezes with the lock. Others write before its commit arrives, so it has to write again."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put(world, 2, b"first")
        frozen, silent = world.names[1], False

        def lose(sender: str, target: str, what: str) -> bool:
            nonlocal silent
            silent = silent or (sender == frozen and what == "COMMIT")
            return silent and sender == frozen

        world.lose = lose
        slow = asyncio.ensure_future(outcome(put(world, 2, b"frozen")))
        await asyncio.sleep(0.05)
        assert silent and not slow.done()
        for _ in range(10):  # until its lease expires
            written = await outcome(put(world, 3, b"others"))
            if isinstance(written, str):
                break
            assert isinstance(written, Unavailable)
        world.lose = lambda sender, target, what: False
        assert isinstance(written, str)
        assert isinstance(await slow, str)
        for node in (1, 2, 3, 4):
            assert await world.get("k", at=node) == b"frozen"

    simulate(scenario)


def test_download_survives_overwrite_and_delete() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        data = make_data(12 * MIB)
        await world.put("k", data)
        await world.repair()

        async def read(objects: Any, deadline: float) -> bytes:
            reading = await objects.get("bucket", "k", deadline=deadline)
            found = []
            async for chunk in reading.chunks():
                found.append(bytes(chunk))
                if len(found) == 5:
                    await world.put("k", b"new", at=3)
                    await world.delete("k", at=1)
                await asyncio.sleep(0.2)
            return b"".join(found)

        assert await world.on(2, read) == data
        await world.repair()
        assert not any(disk.files for disk in world.all_disks())

    simulate(scenario)
