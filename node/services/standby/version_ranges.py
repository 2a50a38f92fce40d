"""Reads a range of one key's versions from this store, at a cost that depends only on the range."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from node.base.errors import NoSuchBucket
from node.base.model.buckets import BucketInfo
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.versions import (
    VERSIONING,
    is_object_or_delete_marker,
    sort_key_of,
    version_id_or_null,
)
from node.base.protocol.record import SYSTEM_BUCKET, Record
from node.cluster.quorum.lookup import LookupResult
from node.services.buckets.listing import decode_entry_record
from node.services.documents.store import SystemDocument
from node.services.objects.store import ObjectStore
from node.services.objects.version_names import KeyLocation, noncurrent_record_name
from node.services.standby.key_messages import VersionState
from node.services.standby.version_state import describe_version

PAGE_VERSIONS = 250
STEP_TIMEOUT_S = 30.0
_FIRST_ROUND = 4  # a range with an end is usually short


@dataclass(frozen=True, slots=True)
class StoredVersion:
    record: Record
    lock: SystemDocument | None
    state: VersionState


def new_deadline(objects: ObjectStore) -> float:
    return objects.cluster.clock.monotonic() + STEP_TIMEOUT_S


def locate_key(objects: ObjectStore, bucket: str, key: str) -> KeyLocation:
    return KeyLocation(objects.cluster.set_for_key(bucket, key), bucket, key)


async def find_bucket(objects: ObjectStore, name: str, *, fresh: bool) -> BucketInfo | None:
    try:
        return await objects.buckets.get(name, fresh=fresh, deadline=new_deadline(objects))
    except NoSuchBucket:
        return None


async def find_current(
    objects: ObjectStore, bucket: str, key: str, *, inline: bool = False
) -> LookupResult:
    placed = locate_key(objects, bucket, key)
    return await objects.lookup.find_in_current_or_previous_set(
        placed.view,
        placed.catalog_key,
        placed.previous_erasure_set,
        inline=inline,
        deadline=new_deadline(objects),
    )


def version_in(found: LookupResult) -> Record | None:
    return found.record if is_object_or_delete_marker(found.record) else None


def is_in_range(sort_key: str, after: str, until: str) -> bool:
    return sort_key > after and (not until or sort_key <= until)


async def list_range(
    objects: ObjectStore,
    info: BucketInfo,
    key: str,
    current: Record | None,
    bounds: tuple[str, str],
    limit: int = PAGE_VERSIONS,
) -> tuple[list[Record], str]:
    """Returns up to `limit` versions in (after, until], newest first, and the bound up to which they are complete.

    Read `current` first: a write saves a version as noncurrent before it replaces it. A version that is promoted
    meanwhile may be missing.
    """
    after, until = bounds
    found = [current] if current and is_in_range(sort_key_of(current), after, until) else []
    if current is None or VERSIONING not in info.settings:
        return found, until
    seen = {version_id_or_null(current)}
    root = noncurrent_record_name(info.name, key, "")
    prefix = root + (after if until.startswith(after) else "")  # for a single version
    cursor: bytes | None = (root + after).encode()
    size = min(limit, _FIRST_ROUND) if until else limit
    while cursor is not None and (not until or cursor < (root + until).encode()):
        if len(found) >= limit and len(seen) > 1:
            until = cursor.decode().removeprefix(root)
            break
        entries, cursor = await objects.lister.list_entries(
            SYSTEM_BUCKET,
            prefix=prefix.encode(),
            after=cursor,
            limit=size,
            with_records=True,
            markers=True,
            placed_by=(info.name, key),
            deadline=new_deadline(objects),
        )
        size = min(size * 8, PAGE_VERSIONS)
        for record in map(decode_entry_record, entries):
            if version_id_or_null(record) not in seen:
                seen.add(version_id_or_null(record))
                found.append(record)
    found = sorted((r for r in found if is_in_range(sort_key_of(r), after, until)), key=sort_key_of)
    if len(found) > limit:
        return found[:limit], sort_key_of(found[limit - 1])
    return found, until


async def read_locks(
    objects: ObjectStore, info: BucketInfo, versions: Sequence[tuple[str, Record]]
) -> list[StoredVersion]:
    """Returns each (key, record) with its lock document."""
    locks: Sequence[SystemDocument | None] = [None] * len(versions)
    if versions and OBJECT_LOCK in info.settings:
        deadline = new_deadline(objects)
        locks = await objects.object_lock.read_documents(info.name, versions, deadline=deadline)
    return [
        StoredVersion(record, lock, describe_version(record, lock))
        for (_, record), lock in zip(versions, locks, strict=True)
    ]
