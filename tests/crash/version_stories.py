"""Crash scenarios for versioned buckets: no overwrite or delete may lose another version."""

from __future__ import annotations

from collections.abc import Hashable

from node.model.objects import NewObject
from node.shards.bodies import BytesBody
from tests.crash.story import KEY, LARGE_NEW, LARGE_OLD, SMALL_OLD, Step, Story, object_seen, there
from tests.crash.world import COORDINATOR, CrashWorld, settled


def versions(*contents: bytes) -> Step:
    async def prepare(world: CrashWorld) -> None:
        await there(None)(world)

        def enable(settings: dict[str, str]) -> None:
            settings["versioning"] = "Enabled"

        await world.on(
            1, lambda o, d: o.configure_bucket("bucket", enable, at_once=True, deadline=d)
        )
        for data in contents:
            record = await world.on(
                4, lambda o, d, b=data: o.put("bucket", KEY, BytesBody(b), NewObject(), deadline=d)
            )
            world.notes["version"] = record.version_id

    return prepare


async def _put(world: CrashWorld) -> None:
    await world.put(KEY, LARGE_NEW, at=COORDINATOR)


async def _delete(world: CrashWorld) -> None:
    await world.delete(KEY, at=COORDINATOR)


async def _delete_version(world: CrashWorld) -> None:
    version = world.notes["version"]
    await world.on(COORDINATOR, lambda o, d: o.delete("bucket", KEY, version=version, deadline=d))


async def _read(world: CrashWorld, at: int, version: str) -> bytes:
    async def read(objects, deadline):
        reading = await objects.get("bucket", KEY, version=version, deadline=deadline)
        try:
            return b"".join([bytes(chunk) async for chunk in reading.chunks()])
        finally:
            await reading.close()

    return await world.on(at, read)


async def versions_seen(world: CrashWorld, at: int) -> Hashable:
    """Returns the result of a plain GET, then each version's data, newest first (None for a delete marker)."""
    page = await settled(
        lambda: world.on(at, lambda o, d: o.list_versions("bucket", prefix=KEY, deadline=d))
    )
    found = [
        None if listed.is_marker else await settled(lambda v=listed.version_id: _read(world, at, v))
        for listed in page.versions
    ]
    return await object_seen(world, at), *found


VERSION_STORIES = [
    Story(
        name="overwrite-versioned",
        prepare=versions(LARGE_OLD),
        act=_put,
        look=versions_seen,
        states={"old": (LARGE_OLD, LARGE_OLD), "new": (LARGE_NEW, LARGE_NEW, LARGE_OLD)},
    ),
    Story(
        name="delete-versioned",
        prepare=versions(SMALL_OLD),
        act=_delete,
        look=versions_seen,
        states={"old": (SMALL_OLD, SMALL_OLD), "new": (None, None, SMALL_OLD)},
    ),
    Story(
        name="delete-version",
        prepare=versions(SMALL_OLD, LARGE_OLD),
        act=_delete_version,
        look=versions_seen,
        states={"old": (LARGE_OLD, LARGE_OLD, SMALL_OLD), "new": (SMALL_OLD, SMALL_OLD)},
    ),
]
