"""Tests that versioned buckets keep every acknowledged version until it is deleted by id."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import chain

import pytest

from node.base.errors import (
    BucketNotEmpty,
    HoldfastError,
    IsDeleteMarker,
    LatestIsDeleteMarker,
    NoSuchVersion,
    PreconditionFailed,
)
from node.base.limits import MIB
from node.base.model.listings import ListRequest
from node.base.model.objects import Conditions, NewObjectMetadata
from node.base.protocol import record as records
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.unit.services.objects.versioning import delete, get, put, versioned, versions

SMALL, LARGE = 3_000, 2 * MIB + 77


@pytest.mark.parametrize("size", [0, SMALL, LARGE])
def test_every_version_is_kept_until_it_is_deleted_by_its_id(size: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        first = make_data(size, 1)
        assert await put(world, "k", first) == "null"
        await versioned(world)
        ids = ["null"]
        for number in (2, 3, 4):
            ids.append(await put(world, "k", make_data(size, number), at=number))
        for number, version in enumerate(ids, start=1):
            assert await get(world, "k", version) == make_data(size, number)
        assert await get(world, "k") == make_data(size, 4)
        listed = await versions(world)
        assert [one.version_id for one in listed] == ids[::-1]
        assert [one.is_latest for one in listed] == [True, False, False, False]
        # Deleting the current version promotes the next newest.
        assert await delete(world, "k", ids[3]) == ids[3]
        assert await get(world, "k") == make_data(size, 3)
        assert await delete(world, "k", ids[1]) == ids[1]
        with pytest.raises(NoSuchVersion):
            await get(world, "k", ids[1])
        assert [one.version_id for one in await versions(world)] == [ids[2], "null"]
        assert await get(world, "k", "null") == first
        await delete(world, "k", ids[2])
        await delete(world, "k", "null")
        assert await versions(world) == []
        await world.repair()
        census = await world.census()
        assert not census.degraded_keys

    simulate(scenario)


def test_a_delete_hides_and_its_marker_can_be_deleted() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        one = await put(world, "k", b"one")
        marker = await delete(world, "k")
        with pytest.raises(LatestIsDeleteMarker):
            await get(world, "k")
        with pytest.raises(IsDeleteMarker):
            await get(world, "k", marker)
        assert await get(world, "k", one) == b"one"
        assert await world.keys() == []
        listed = await versions(world)
        assert [(v.version_id, v.is_delete_marker, v.is_latest) for v in listed] == [
            (marker, True, True),
            (one, False, False),
        ]
        with pytest.raises(BucketNotEmpty):
            await world.on(1, lambda o, d: o.delete_bucket("bucket", deadline=d))
        await delete(world, "k", marker)
        assert await get(world, "k") == b"one"
        await delete(world, "k", one)
        await world.on(1, lambda o, d: o.delete_bucket("bucket", deadline=d))

    simulate(scenario)


def test_suspended_versioning_has_one_null_version() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put(world, "k", b"before")
        await versioned(world)
        kept = await put(world, "k", b"kept")
        await versioned(world, "Suspended")
        assert await put(world, "k", b"null 1") == "null"
        assert await put(world, "k", b"null 2", at=2) == "null"
        assert [v.version_id for v in await versions(world)] == ["null", kept]
        assert await get(world, "k", "null") == b"null 2"
        assert await delete(world, "k") == "null"
        assert [(v.version_id, v.is_delete_marker) for v in await versions(world)] == [
            ("null", True),
            (kept, False),
        ]

    simulate(scenario)


def test_versions_keep_write_order_when_clock_goes_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        now = type(world.clock).now
        order = []
        for number, state in enumerate(("Enabled", "Enabled", "Suspended", "Enabled", "Enabled")):
            monkeypatch.setattr(
                type(world.clock), "now", lambda clock, n=number: now(clock) - 3600 * n
            )
            await versioned(world, state)
            order.append(await put(world, "k", b"%d" % number))
        assert [v.version_id for v in await versions(world)] == order[::-1]
        await delete(world, "k", order[4])
        await delete(world, "k", order[3])
        assert await get(world, "k") == b"2"

    simulate(scenario)


def test_node_with_stale_versioning_state_overwrites_nothing() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await put(world, "k", b"old", at=3)  # this node caches the bucket as unversioned
        await versioned(world, at=1)
        await put(world, "k", b"new", at=3)
        assert await get(world, "k", "null") == b"old"

    simulate(scenario)


def test_concurrent_writers_lose_no_version() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)

        async def many(at: int) -> list[str]:
            ids = []
            for number in range(4):
                try:
                    ids.append(await put(world, "k", b"%d %d" % (at, number), at=at))
                except HoldfastError:
                    await asyncio.sleep(0.3)
            return ids

        ids = list(chain.from_iterable(await asyncio.gather(*map(many, (1, 2, 3, 4)))))
        assert len(ids) > 4
        listed = [v.version_id for v in await versions(world, limit=3)]
        assert set(ids) <= set(listed) and len(listed) == len(set(listed))
        for version in ids:
            await get(world, "k", version)
        only_new = Conditions(if_none_match=("*",))
        with pytest.raises(PreconditionFailed):
            await world.on(
                1,
                lambda o, d: o.put(
                    "bucket",
                    "k",
                    BytesBody(b""),
                    NewObjectMetadata(),
                    conditions=only_new,
                    deadline=d,
                ),
            )

    simulate(scenario)


@pytest.mark.system
def test_concurrently_deleted_versions_stay_deleted() -> None:
    for moment in range(8):

        async def scenario(world: InProcessCluster, moment: int = moment) -> None:
            await world.bucket()
            await versioned(world)
            ids = [await put(world, "k", b"%d" % number) for number in range(4)]

            async def later(number: int, version: str) -> None:
                await asyncio.sleep(number * moment * 0.0005)
                await delete(world, "k", version, at=1 + number)

            await asyncio.gather(*(later(n, version) for n, version in enumerate(ids[::-1])))
            assert await versions(world) == []

        simulate(scenario)


def test_version_listing_pages_with_prefixes_and_delimiters() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        for key in ("a", "a/1", "a/2", "a0", "b/x", "c"):
            await put(world, key, b"1")
            await put(world, key, b"2")
        await delete(world, "a/1")
        whole = await versions(world)
        assert [v.key for v in whole] == (
            "a a a/1 a/1 a/1 a/2 a/2 a0 a0 b/x b/x c c".split()  # noqa: SIM905
        )
        for limit in (1, 2, 5):
            assert await versions(world, limit=limit) == whole
        page = await world.on(
            1,
            lambda o, d: o.list_versions(
                "bucket", ListRequest(delimiter="/", limit=100), deadline=d
            ),
        )
        assert page.common_prefixes == ("a/", "b/")
        assert [v.key for v in page.versions] == ["a", "a", "a0", "a0", "c", "c"]
        assert [v.key for v in await versions(world, prefix="a/")] == ["a/1"] * 3 + ["a/2"] * 2
        assert [v.key for v in await versions(world, delimiter="/", limit=1)] == [
            v.key for v in page.versions
        ]

    simulate(scenario)


def test_noncurrent_version_can_be_tagged() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        old, new = await put(world, "k", make_data(LARGE, 1)), await put(world, "k", b"new")

        def tagged(record: records.Record) -> records.Record:
            return records.replace(record, tags={"a": "b"})

        await world.on(
            2, lambda o, d: o.update_metadata("bucket", "k", tagged, version=old, deadline=d)
        )
        head: Callable = lambda v: world.on(  # noqa: E731
            3, lambda o, d: o.head("bucket", "k", version=v, deadline=d)
        )
        assert (await head(old)).tags == {"a": "b"} and (await head(new)).tags == {}
        assert await get(world, "k", old) == make_data(LARGE, 1)

    simulate(scenario)


def test_power_off_during_overwrite_keeps_each_version_once() -> None:
    for moment in range(0, 60, 4):

        async def scenario(world: InProcessCluster, moment: int = moment) -> None:
            await world.bucket()
            await versioned(world)
            first = await put(world, "k", make_data(SMALL, 1), at=2)
            left = [moment]

            def sent(sender: str, _target: str, _what: str) -> None:
                left[0] -= sender == world.names[0]
                if left[0] == 0:
                    world.power_off(1)

            world.on_send = sent
            try:
                await put(world, "k", make_data(SMALL, 2), at=1)
            except Exception:
                await world.detect_failures()
            world.on_send = lambda sender, target, what: None
            assert await get(world, "k", first) == make_data(SMALL, 1)
            ids = [v.version_id for v in await versions(world)]
            assert first in ids and len(ids) == len(set(ids)) <= 2
            assert await get(world, "k") in (make_data(SMALL, 1), make_data(SMALL, 2))

        simulate(scenario)


@pytest.mark.parametrize("delay", [0.0, 0.002, 0.004, 0.008, 0.016])
def test_a_version_deleted_during_an_overwrite_stays_deleted(delay: float) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        first = await put(world, "k", b"first")
        gone = await put(world, "k", b"gone")
        writing = asyncio.ensure_future(put(world, "k", b"new", at=2))
        await asyncio.sleep(delay)
        await delete(world, "k", gone, at=4)
        new = await writing
        assert {v.version_id for v in await versions(world)} == {first, new}

    simulate(scenario)
