"""Copies or moves one object for the console.

A move is a copy, and then a deletion that commits only if the source is still the version that was copied. An ETag
cannot tell that: an upload of the same bytes with other metadata has the same one. The copy is annotated with its
source, so that a repeated request recognizes it and continues, although a copy may have another ETag.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass, replace

from node.api.s3.handlers import self_copy
from node.api.s3.handlers.objects import parse_new_object_attributes
from node.api.s3.handlers.steps.copy_sources import CopySource
from node.api.s3.handlers.steps.events import queue_event_notification
from node.api.s3.messages import codec
from node.api.s3.messages import headers as wire
from node.api.s3.types import Request
from node.base.errors import (
    CodedError,
    IsDeleteMarker,
    NoSuchKey,
    NoSuchVersion,
    PreconditionFailed,
)
from node.base.model import cold_storage
from node.base.model.conditions import identify_version
from node.base.model.encryption import METHOD, SseMethod
from node.base.model.notifications import removal_event_name
from node.base.model.object_lock_rules import OBJECT_LOCK, ObjectLocked
from node.base.model.objects import Conditions, NewObjectMetadata
from node.base.model.versions import NULL, SUSPENDED, VERSIONING
from node.base.protocol.record import CLASS_HEADER, Record

_COPY_OF = "copy-of"  # annotation of a copy: the digest of its source's name and version


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyOrder:
    """Where an object is copied to. `overwrite` and `accept_public` are the user's answers to earlier errors."""

    bucket: str
    key: str
    move: bool = False
    overwrite: bool = False
    accept_public: bool = False


def reject_uncopyable(source: Record) -> None:
    if source.system.get(METHOD) == SseMethod.CUSTOMER:
        raise CodedError(
            "InvalidRequest",
            "It is encrypted with a customer key (SSE-C), which the console does not have.",
        )
    if cold_storage.cold_location_of(source) is not None:
        raise CodedError(
            "StorageClassNotKept",
            f"It is in the cold storage class {cold_storage.storage_class(source)}, which a copy cannot keep.",
        )


async def reject_unmovable(deleting: Request, source: Record) -> None:
    """Raises if the source is locked, or if deleting it would destroy another version."""
    store, info = deleting.store, await deleting.load_bucket_info()
    if OBJECT_LOCK in info.settings:
        lock = await store.get_object_lock_state(
            deleting.bucket, deleting.key, source, deadline=deleting.deadline
        )
        try:
            lock.check_delete(store.trusted_clock.earliest_ns(), bypass=False)
        except ObjectLocked as error:
            raise CodedError("InvalidRequest", f"{error}. You can copy it instead.") from error
    await _protect_older_null_version(deleting, source, "old")


async def build_copy_headers(
    request: Request, bucket: str, key: str, source: Record, *, keeps_acl: bool, overwrite: bool
) -> dict[str, str]:
    """Returns the headers of the CopyObject request, so that policies and their conditions apply to them."""
    headers = {
        "x-amz-copy-source": codec.percent_encode(f"/{bucket}/{key}"),
        **{n: v for n, v in source.headers.items() if n in (wire.REDIRECT_LOCATION, CLASS_HEADER)},
        **self_copy.build_encryption_headers(source),
    }
    if keeps_acl:
        headers |= await self_copy.build_acl_grant_headers(request, source)
    return headers if overwrite else {**headers, "if-none-match": "*"}


async def copy_once(request: Request, source: Record, *, keeps_acl: bool) -> None:
    """Copies `source`, unless the destination is a copy of it already. Raises ObjectExists or SourceChanged."""
    origin, store = CopySource(request), request.store
    await origin.authorize()
    await origin.authorize_copied_tags(source)
    given = await parse_new_object_attributes(request)
    conditions = wire.parse_write_conditions(request.headers)
    name = [origin.bucket, origin.key, identify_version(source)]
    digest = hashlib.sha256(json.dumps(name).encode()).hexdigest()[:32]
    exists = CodedError("ObjectExists", "An object with the new name already exists.")

    there = await _find_object(request)
    if there is not None and there.system.get(_COPY_OF) == digest:
        return
    await _protect_older_null_version(request, there, "new")
    if there is not None and conditions:
        raise exists
    if keeps_acl:
        given = self_copy.with_owner_and_acl(given, source)

    async def describe(found: Record) -> NewObjectMetadata:
        if identify_version(found) != identify_version(source):
            raise CodedError("SourceChanged", "It was changed just now, and was not copied.")
        return replace(
            given,
            headers=dict(source.headers),
            metadata=dict(source.metadata),
            tags=dict(source.tags),
            system={**given.system, _COPY_OF: digest},
        )

    try:
        record = await store.copy(
            origin.bucket,
            origin.key,
            request.bucket,
            request.key,
            describe,
            encryption=given.encryption,
            conditions=conditions,
            deadline=request.deadline,
        )
    except PreconditionFailed as error:
        raise exists from error
    await queue_event_notification(request, "ObjectCreated:Copy", record)


async def delete_if_unchanged(request: Request, source: Record) -> None:
    # Versioning may have been suspended during a long copy.
    await _protect_older_null_version(request, source, "old")
    try:
        deleted = await request.store.delete(
            request.bucket,
            request.key,
            conditions=Conditions(if_match=(source.etag,), if_same_version_as=source),
            deadline=request.deadline,
        )
    except (PreconditionFailed, NoSuchKey) as error:
        raise CodedError(
            "SourceChanged",
            "It was changed or deleted while it was copied, so the change was kept. "
            "The new name has the earlier content.",
        ) from error
    if deleted is not None:
        await queue_event_notification(request, removal_event_name(deleted, ""), deleted)


async def _protect_older_null_version(request: Request, current: Record | None, which: str) -> None:
    """While versioning is suspended, a write or deletion destroys the null version, even if it is not current."""
    if current is not None and not current.version_id:
        return
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    if info.settings.get(VERSIONING) == SUSPENDED and await _find_object(request, NULL) is not None:
        raise CodedError(
            "InvalidRequest",
            f"Versioning is suspended, so an older version (ID null) at the {which} name would be lost. "
            "Turn on versioning first.",
        )


async def _find_object(request: Request, version: str = "") -> Record | None:
    """Unlike `find_version`, this also sees what a migration has not copied yet."""
    try:
        return await request.store.head(
            request.bucket, request.key, version=version, deadline=request.deadline
        )
    except NoSuchKey, NoSuchVersion, IsDeleteMarker:
        return None
