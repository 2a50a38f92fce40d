"""Crash scenarios for versioned buckets: no overwrite or delete may lose another version."""

from __future__ import annotations

from collections.abc import Hashable

from node.base.errors import NoSuchVersion
from node.base.model.listings import ListRequest
from node.base.model.objects import NewObjectMetadata
from node.cluster.shards.upload_bodies import BytesBody
from tests.crash.cluster import COORDINATOR, CrashCluster, retry_unavailable
from tests.crash.scenario import (
    KEY,
    LARGE_NEW,
    LARGE_OLD,
    SMALL_OLD,
    ReadsDisagree,
    Scenario,
    Step,
    get_and_list,
    prepare_bucket,
    size_of,
)


def prepare_versions(*contents: bytes) -> Step:
    async def prepare(world: CrashCluster) -> None:
        await prepare_bucket(None)(world)

        def enable(settings: dict[str, str]) -> None:
            settings["versioning"] = "Enabled"

        await world.on(
            1, lambda o, d: o.configure_bucket("bucket", enable, at_once=True, deadline=d)
        )
        for data in contents:
            record = await world.on(
                4,
                lambda o, d, b=data: o.put(
                    "bucket", KEY, BytesBody(b), NewObjectMetadata(), deadline=d
                ),
            )
            world.notes["version"] = record.version_id

    return prepare


async def _put(world: CrashCluster) -> None:
    await world.put(KEY, LARGE_NEW, at=COORDINATOR)


async def _delete(world: CrashCluster) -> None:
    await world.delete(KEY, at=COORDINATOR)


async def _delete_version(world: CrashCluster) -> None:
    version = world.notes["version"]
    await world.on(COORDINATOR, lambda o, d: o.delete("bucket", KEY, version=version, deadline=d))


async def _read(world: CrashCluster, at: int, version: str) -> bytes:
    async def read(objects, deadline):
        reading = await objects.get("bucket", KEY, version=version, deadline=deadline)
        try:
            return b"".join([bytes(chunk) async for chunk in reading.chunks()])
        finally:
            await reading.close()

    return await world.on(at, read)


async def observe_versions(world: CrashCluster, at: int) -> Hashable:
    """Returns the result of a plain GET, then each version's data, newest first (None for a delete marker)."""
    page = await retry_unavailable(
        lambda: world.on(
            at, lambda o, d: o.list_versions("bucket", ListRequest(prefix=KEY), deadline=d)
        )
    )
    sizes = [None if each.is_delete_marker else each.size for each in page.versions]
    reads = [lambda state: [size_of(data) for data in state[1:]] == sizes]
    found = []
    for each in page.versions:
        if each.is_delete_marker:
            found.append(None)
            continue
        try:
            found.append(await retry_unavailable(lambda v=each.version_id: _read(world, at, v)))
            reads.append(lambda state, data=found[-1]: data in state[1:])
        except NoSuchVersion:
            reads.append(lambda state, size=each.size: size not in map(size_of, state[1:]))
    current, listed = await get_and_list(world, at, KEY)
    reads += [lambda state: state[0] == current, lambda state: size_of(state[0]) == listed]
    state = (found[0] if found else None, *found)
    if not all(explained_by(state) for explained_by in reads):
        raise ReadsDisagree(
            f"node {at}: the versions ({sizes}), their data ({[size_of(data) for data in found]}), "
            f"GET ({size_of(current)}) and the listing ({listed}) disagree",
            reads,
        )
    return state


VERSION_SCENARIOS = [
    Scenario(
        name="overwrite-versioned",
        prepare=prepare_versions(LARGE_OLD),
        act=_put,
        observe=observe_versions,
        states={"old": (LARGE_OLD, LARGE_OLD), "new": (LARGE_NEW, LARGE_NEW, LARGE_OLD)},
    ),
    Scenario(
        name="delete-versioned",
        prepare=prepare_versions(SMALL_OLD),
        act=_delete,
        observe=observe_versions,
        states={"old": (SMALL_OLD, SMALL_OLD), "new": (None, None, SMALL_OLD)},
    ),
    Scenario(
        name="delete-version",
        prepare=prepare_versions(SMALL_OLD, LARGE_OLD),
        act=_delete_version,
        observe=observe_versions,
        states={"old": (LARGE_OLD, LARGE_OLD, SMALL_OLD), "new": (SMALL_OLD, SMALL_OLD)},
    ),
]
