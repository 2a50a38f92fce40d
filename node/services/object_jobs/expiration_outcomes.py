"""Finds out from a key's versions whether a lifecycle deletion with an unknown outcome has happened.

A deleted version leaves no trace of who deleted it, so one that a client deleted meanwhile also counts as expired.
"""

from __future__ import annotations

from node.base.model.buckets import BucketInfo
from node.base.model.event_names import EXPIRED, EXPIRED_WITH_MARKER
from node.base.model.listings import ListedVersion, ListRequest
from node.base.model.replication import LOCAL_ONLY
from node.base.model.versions import VERSIONING, sort_key_of, version_id_or_null
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.services.object_jobs.expiration_intents import Deletion, PlannedDeletion
from node.services.objects.store import ObjectStore


def is_lifecycle_marker(record: Record) -> bool:
    return record.kind == RecordKind.MARKER and LOCAL_ONLY.items() <= record.system.items()


def predict_event(info: BucketInfo, version: str) -> str:
    """Returns the event of expiring a version, which is "" for the current one."""
    return EXPIRED_WITH_MARKER if not version and VERSIONING in info.settings else EXPIRED


def assume_deletion(info: BucketInfo, planned: PlannedDeletion) -> Deletion:
    """Returns the deletion for a bucket that is gone, and with it the evidence and the id of any delete marker."""
    event, record = predict_event(info, planned.version), planned.record
    if event == EXPIRED_WITH_MARKER:
        marker = records.replace(record, kind=RecordKind.MARKER, version_id="", system={})
        record = _place_after(marker, record)
    return Deletion(planned.key, event, record)


async def find_deletion(
    objects: ObjectStore, info: BucketInfo, planned: PlannedDeletion, *, deadline: float
) -> Deletion | None:
    """Returns the deletion if it has happened. Its batch must have ended. Raises Unavailable."""
    key, old = planned.key, planned.record
    if predict_event(info, planned.version) == EXPIRED_WITH_MARKER:
        if marker := await _find_marker_above(objects, info.name, planned, deadline):
            return Deletion(key, EXPIRED_WITH_MARKER, _as_created(marker, old))
        if old.version_id:
            return None  # only a null version can have expired before versioning began
    found = await objects.find_version(info.name, key, version_id_or_null(old), deadline=deadline)
    # A later null version has the same id. If it was written directly on top, a client overwrote the old one.
    if found is not None and (found.mtime_ns == old.mtime_ns or found.base == old.epoch):
        return None
    return Deletion(key, EXPIRED, old)


async def _find_marker_above(
    objects: ObjectStore, bucket: str, planned: PlannedDeletion, deadline: float
) -> ListedVersion | None:
    """Returns the oldest delete marker that lifecycle has created after the version."""
    key, oldest = planned.key, None
    request = ListRequest(prefix=key)
    while True:
        page = await objects.version_lister.list_page(
            bucket, request, last_key=key, deadline=deadline
        )
        for version in page.versions:
            if sort_key_of(version.record) >= sort_key_of(planned.record):
                return oldest
            if is_lifecycle_marker(version.record):
                oldest = version
        if not page.next_key:
            return oldest
        request = ListRequest(prefix=key, after=page.next_key, after_id=page.next_version)


def _as_created(marker: ListedVersion, old: Record) -> Record:
    """A marker that is no longer current has lost its epoch, and its event must precede those of the later writes."""
    return marker.record if marker.is_latest else _place_after(marker.record, old)


def _place_after(marker: Record, old: Record) -> Record:
    epoch = ep.make_epoch(ep.epoch_number(old.epoch) + 1, bytes(ep.ATTEMPT_BYTES))
    return records.replace(marker, epoch=epoch, bucket_generation=old.bucket_generation)
