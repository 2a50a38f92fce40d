"""Records that exist only while a bucket is being migrated, and how they are removed.

A blocking marker takes the place of a key that a client deleted without versioning, so that it is not copied again.
Clients never see it, also not after versioning is enabled.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from node.base.errors import PreconditionFailed
from node.base.model.listings import ListRequest
from node.base.model.versions import NULL_SORT_KEY, VERSIONING, version_id_or_null
from node.base.protocol.record import Record, RecordKind
from node.services.objects.store import ObjectStore


def is_blocking_marker(record: Record | None) -> bool:
    """Every other delete marker has an id or a sort key."""
    if record is None or record.kind != RecordKind.MARKER:
        return False
    return not record.version_id and NULL_SORT_KEY not in record.system


async def remove_stand_in(
    objects: ObjectStore, bucket: str, key: str, record: Record, deadline: float
) -> None:
    """Deletes the record, unless another version has replaced it."""
    info = await objects.buckets.get(bucket, deadline=deadline)
    version = version_id_or_null(record) if VERSIONING in info.settings else ""
    with suppress(PreconditionFailed):
        await objects.expire_version(
            bucket, key, version, lambda now, _: is_blocking_marker(now), deadline=deadline
        )


async def remove_all_stand_ins(
    objects: ObjectStore, bucket: str, new_deadline: Callable[[], float]
) -> None:
    request = ListRequest(may_truncate=True)
    while True:
        page = await objects.list_versions(bucket, request, deadline=new_deadline())
        found = [one for one in page.versions if is_blocking_marker(one.record)]
        for one in found:
            await remove_stand_in(objects, bucket, one.key, one.record, new_deadline())
        if not page.next_key:
            return
        if not found:  # a listing cannot continue after a null version that is gone
            request = ListRequest(
                after=page.next_key, after_id=page.next_version, may_truncate=True
            )
