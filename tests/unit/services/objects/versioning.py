"""Requests for the versions and legal holds of an in-process cluster."""

from __future__ import annotations

from dataclasses import replace

from node.base.model.listings import ListedVersion, ListRequest
from node.base.model.object_lock_rules import OBJECT_LOCK, ObjectLockState
from node.base.model.objects import NewObjectMetadata, Subresource
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.in_process_cluster import InProcessCluster


async def versioned(world: InProcessCluster, state: str = "Enabled", at: int = 1) -> None:
    def change(settings: dict[str, str]) -> None:
        settings["versioning"] = state

    await world.on(at, lambda o, d: o.configure_bucket("bucket", change, at_once=True, deadline=d))


async def put(world: InProcessCluster, key: str, data: bytes, at: int = 1) -> str:
    record = await world.on(
        at, lambda o, d: o.put("bucket", key, BytesBody(data), NewObjectMetadata(), deadline=d)
    )
    return record.version_id or "null"


async def get(world: InProcessCluster, key: str, version: str = "", at: int = 2) -> bytes:
    async def read(objects, deadline):
        reading = await objects.get("bucket", key, version=version, deadline=deadline)
        return b"".join([bytes(chunk) async for chunk in reading.chunks()])

    return await world.on(at, read)


async def delete(world: InProcessCluster, key: str, version: str = "", at: int = 3) -> str:
    """Returns the id of the new delete marker or of the deleted version."""
    record = await world.on(at, lambda o, d: o.delete("bucket", key, version=version, deadline=d))
    return "" if record is None else record.version_id or "null"


async def versions(world: InProcessCluster, **options: object) -> list[ListedVersion]:
    """Returns all versions, across pages."""
    found: list[ListedVersion] = []
    after = {}
    while True:
        page = await world.on(
            4,
            lambda o, d, a=after: o.list_versions(
                "bucket", ListRequest(**options, **a), deadline=d
            ),
        )
        found += page.versions
        if not page.next_key:
            return found
        after = {"after": page.next_key, "after_id": page.next_version}


LOCKED = {"versioning": "Enabled", OBJECT_LOCK: ""}


async def locked_bucket(world: InProcessCluster, default: str = "") -> None:
    settings = LOCKED | {OBJECT_LOCK: default}
    await world.on(1, lambda o, d: o.create_bucket("bucket", "root", settings=settings, deadline=d))


async def hold(world: InProcessCluster, version: str, *, on: bool = True, at: int = 2) -> None:
    def change(protection: ObjectLockState) -> ObjectLockState:
        return replace(protection, legal_hold=on)

    await world.on(
        at,
        lambda o, d: o.update_object_lock_state(
            "bucket", "k", change, aspect=Subresource.LEGAL_HOLD, version=version, deadline=d
        ),
    )
