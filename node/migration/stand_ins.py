"""Records that exist only while a bucket is being migrated, and how they are removed.

A blocking marker takes the place of a key that a client deleted without versioning, so that it is not copied again.
Clients never see it, also not after versioning is enabled.

A placeholder is the record of a source version without its data. Clients tag, lock, test and delete it like any other
version, and the copy later adds the data to it (decision 0075).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TypeGuard

from node.base.errors import PreconditionFailed
from node.base.model.buckets import BucketInfo
from node.base.model.listings import ListRequest
from node.base.model.versions import AT_SOURCE, NULL_SORT_KEY, VERSIONING, version_id_or_null
from node.base.protocol.record import Record, RecordKind
from node.services.buckets.stale_bucket_retry import retry_if_bucket_stale
from node.services.objects.store import ObjectStore
from node.services.objects.version_names import KeyLocation


def is_blocking_marker(record: Record | None) -> bool:
    """Every other delete marker has an id or a sort key."""
    if record is None or record.kind != RecordKind.MARKER:
        return False
    return not record.version_id and NULL_SORT_KEY not in record.system


def is_placeholder(record: Record | None) -> TypeGuard[Record]:
    return record is not None and AT_SOURCE in record.system


def _is_stand_in(record: Record) -> bool:
    return is_blocking_marker(record) or is_placeholder(record)


async def remove_stand_in(
    objects: ObjectStore, bucket: str, key: str, record: Record, deadline: float
) -> None:
    """Deletes the record, unless it has got its data or was replaced. A lock does not count: it protects no data."""

    def is_same(now: Record, _is_current: bool) -> bool:
        return _is_stand_in(now) and now.mtime_ns == record.mtime_ns

    async def check(now: Record, is_current: bool) -> None:
        if not is_same(now, is_current):
            raise PreconditionFailed()

    async def remove(info: BucketInfo) -> object:
        if VERSIONING not in info.settings:
            return await objects.expire_version(bucket, key, "", is_same, deadline=deadline)
        placed = KeyLocation(objects.cluster.set_for_key(bucket, key), bucket, key)
        version = version_id_or_null(record)
        return await objects.versions.delete(placed, info, version, check, deadline=deadline)

    with suppress(PreconditionFailed):
        info = await objects.buckets.get(bucket, deadline=deadline)
        await retry_if_bucket_stale(objects.buckets, info, remove, deadline=deadline)


async def remove_all_stand_ins(
    objects: ObjectStore, bucket: str, new_deadline: Callable[[], float]
) -> None:
    request = ListRequest(may_truncate=True)
    while True:
        page = await objects.list_versions(bucket, request, deadline=new_deadline())
        found = [one for one in page.versions if _is_stand_in(one.record)]
        for one in found:
            await remove_stand_in(objects, bucket, one.key, one.record, new_deadline())
        if not page.next_key:
            return
        if not found:  # a listing cannot continue after a null version that is gone
            request = ListRequest(
                after=page.next_key, after_id=page.next_version, may_truncate=True
            )
