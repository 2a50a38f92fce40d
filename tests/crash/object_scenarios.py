"""Crash scenarios for object and bucket requests."""

from __future__ import annotations

import dataclasses

from node.base.errors import NoSuchBucket
from node.base.model.objects import Conditions, NewObjectMetadata
from node.base.protocol.record import replace
from node.cluster.shards.upload_bodies import BytesBody
from tests.crash.cluster import COORDINATOR, READ_PEER, CrashCluster, retry_unavailable
from tests.crash.scenario import (
    KEY,
    LARGE_NEW,
    LARGE_OLD,
    SMALL_NEW,
    SMALL_OLD,
    Scenario,
    Step,
    etag_of,
    observe_object,
    prepare_bucket,
)


def _put(data: bytes, conditions: Conditions | None = None) -> Step:
    async def act(world: CrashCluster) -> None:
        await world.on(
            COORDINATOR,
            lambda o, d: o.put(
                "bucket",
                KEY,
                BytesBody(data),
                NewObjectMetadata(),
                conditions=conditions or Conditions(),
                deadline=d,
            ),
        )

    return act


async def _delete(world: CrashCluster) -> None:
    await world.delete(KEY, at=COORDINATOR)


async def _copy(world: CrashCluster) -> None:
    await world.on(
        COORDINATOR,
        lambda o, d: o.copy("bucket", "source", "bucket", KEY, None, deadline=d),
    )


async def _tag(world: CrashCluster) -> None:
    await world.on(
        COORDINATOR,
        lambda o, d: o.update_metadata(
            "bucket", KEY, lambda record: replace(record, tags={"a": "new"}), deadline=d
        ),
    )


async def _tagged_seen(world: CrashCluster, at: int) -> tuple[bytes | None, str]:
    data = await observe_object(world, at)
    record = await retry_unavailable(
        lambda: world.on(at, lambda o, d: o.head("bucket", KEY, deadline=d))
    )
    return data, record.tags.get("a", "")


def _object_scenario(name: str, old: bytes | None, new: bytes | None, act: Step) -> Scenario:
    return Scenario(
        name=name,
        prepare=prepare_bucket(old),
        act=act,
        observe=observe_object,
        states={"old": old, "new": new},
    )


async def _bucket_seen(world: CrashCluster, at: int) -> bool:
    async def head() -> bool:
        try:
            await world.on(at, lambda o, d: o.head_bucket("bucket", deadline=d))
        except NoSuchBucket:
            return False
        return True

    there: bool = await retry_unavailable(head)
    listed = await retry_unavailable(
        lambda: world.on(at, lambda o, d: o.list_bucket_names(deadline=d))
    )
    assert ("bucket" in listed) == there, f"node {at}: list and HEAD disagree"
    return there


async def _bucket_works(world: CrashCluster) -> None:
    """Checks that every node accepts writes if and only if the bucket exists."""
    there = await _bucket_seen(world, 1)
    for at in world.online():

        async def put(at: int = at) -> bool:
            try:
                await world.put(KEY, b"%d" % at, at=at)
            except NoSuchBucket:
                return False
            return True

        assert await retry_unavailable(put) == there, (
            f"node {at}: the bucket is there ({there}), a PUT not"
        )
    if there:
        assert await observe_object(world, 1) == b"%d" % world.online()[-1]


async def _create_bucket(world: CrashCluster) -> None:
    await world.bucket(at=COORDINATOR)


async def _delete_bucket(world: CrashCluster) -> None:
    await world.on(COORDINATOR, lambda o, d: o.delete_bucket("bucket", deadline=d))


async def _nothing(world: CrashCluster) -> None:
    return None


_ABSENT = Conditions(if_none_match=("*",))
_MATCH = Conditions(if_match=(etag_of(SMALL_OLD),))
OBJECT_SCENARIOS = [
    _object_scenario("put-inline", None, SMALL_NEW, _put(SMALL_NEW)),
    _object_scenario("put-large", None, LARGE_NEW, _put(LARGE_NEW)),
    _object_scenario("overwrite-inline", SMALL_OLD, SMALL_NEW, _put(SMALL_NEW)),
    _object_scenario("overwrite-inline-by-large", SMALL_OLD, LARGE_NEW, _put(LARGE_NEW)),
    _object_scenario("overwrite-large", LARGE_OLD, LARGE_NEW, _put(LARGE_NEW)),
    _object_scenario("overwrite-large-by-inline", LARGE_OLD, SMALL_NEW, _put(SMALL_NEW)),
    _object_scenario("delete", SMALL_OLD, None, _delete),
    _object_scenario("delete-large", LARGE_OLD, None, _delete),
    dataclasses.replace(_object_scenario("delete-absent", None, None, _delete), other=READ_PEER),
    _object_scenario("create-if-absent", None, SMALL_NEW, _put(SMALL_NEW, _ABSENT)),
    _object_scenario("put-if-match", SMALL_OLD, SMALL_NEW, _put(SMALL_NEW, _MATCH)),
    Scenario(
        name="tag",
        prepare=prepare_bucket(LARGE_OLD),
        act=_tag,
        observe=_tagged_seen,
        states={"old": (LARGE_OLD, ""), "new": (LARGE_OLD, "new")},
    ),
    Scenario(
        name="copy",
        prepare=prepare_bucket(LARGE_NEW, "source"),
        act=_copy,
        observe=observe_object,
        states={"old": None, "new": LARGE_NEW},
    ),
]
BUCKET_SCENARIOS = [
    Scenario(
        name="create-bucket",
        prepare=_nothing,
        act=_create_bucket,
        observe=_bucket_seen,
        states={"old": False, "new": True},
        last=_bucket_works,
    ),
    Scenario(
        name="delete-bucket",
        prepare=prepare_bucket(None),
        act=_delete_bucket,
        observe=_bucket_seen,
        states={"old": True, "new": False},
        last=_bucket_works,
    ),
]
