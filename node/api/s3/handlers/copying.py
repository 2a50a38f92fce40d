"""Handlers for CopyObject and UploadPartCopy."""

from __future__ import annotations

from dataclasses import replace

from node.api.http.asgi import Headers
from node.api.s3.handlers.object_status_headers import build_object_status_headers
from node.api.s3.handlers.objects import parse_new_object_attributes
from node.api.s3.handlers.steps.copy_sources import CopySource
from node.api.s3.handlers.steps.events import queue_event_notification
from node.api.s3.messages import codec, encryption
from node.api.s3.messages import headers as wire
from node.api.s3.response_fields import (
    etag_header,
    render_checksum_values,
    version_and_encryption_headers,
)
from node.api.s3.types import Reply, Request, xml_reply
from node.base import limits
from node.base.errors import CodedError, IsDeleteMarker, NoSuchKey, NoSuchVersion
from node.base.model.objects import NewObjectMetadata
from node.base.model.versions import client_visible_id
from node.base.protocol.record import CLASS_HEADER, Record
from node.base.xml_writer import elements

_SOURCE = "x-amz-copy-source-"
_NEVER_COPIED = (wire.REDIRECT_LOCATION, CLASS_HEADER)  # the request sets them, not the source
# Headers that justify copying an object onto itself without replacing its metadata or tags.
_STORAGE_HEADERS = frozenset(
    {
        "x-amz-storage-class",
        "x-amz-server-side-encryption",
        "x-amz-server-side-encryption-customer-algorithm",
        wire.REDIRECT_LOCATION,
    }
)


def _source_is_delete_marker_error() -> CodedError:
    return CodedError(
        "InvalidRequest",
        "The source of a copy request may not specifically refer to a delete marker by version id.",
    )


def _source_version_header(version: str) -> Headers:
    return [(b"x-amz-copy-source-version-id", version.encode())] if version else []


def _is_replace_directive(request: Request, header: str) -> bool:
    value = request.headers.get(header, "COPY").upper()
    if value not in ("COPY", "REPLACE"):
        raise CodedError(
            "InvalidArgument", f"Unknown {header.removeprefix('x-amz-')}.", ArgumentName=header
        )
    return value == "REPLACE"


async def copy_object(request: Request) -> Reply:
    origin = CopySource(request)
    await origin.authorize()
    bucket, key, asked_version = origin.bucket, origin.key, origin.version
    version = asked_version
    replace_metadata = _is_replace_directive(request, "x-amz-metadata-directive")
    replace_tags = _is_replace_directive(request, "x-amz-tagging-directive")
    same = (bucket, key) == (request.bucket, request.key)
    changed = replace_metadata or replace_tags or not _STORAGE_HEADERS.isdisjoint(request.headers)
    if same and not asked_version and not changed:
        raise CodedError(
            "InvalidRequest",
            "This copy request is illegal because it is trying to copy an object to itself without "
            "changing the object's metadata, storage class, website redirect location or encryption "
            "attributes.",
        )
    algorithm = wire.parse_checksum_algorithm(request.headers, "x-amz-checksum-algorithm")
    given = replace(await parse_new_object_attributes(request), checksum_algorithm=algorithm)

    async def describe(source: Record) -> NewObjectMetadata:
        """Returns the copy's attributes: those that the request replaces, and the source's otherwise."""
        nonlocal version
        version = client_visible_id(source) if source.version_id else version
        new = given
        if not replace_metadata:
            headers = {n: v for n, v in source.headers.items() if n not in _NEVER_COPIED}
            headers |= {n: v for n, v in given.headers.items() if n in _NEVER_COPIED}
            new = replace(new, headers=headers, metadata=dict(source.metadata))
        if not replace_tags:
            await origin.authorize_copied_tags(source)
            new = replace(new, tags=dict(source.tags))
        await origin.check_found(source)
        return new

    try:
        record = await request.store.copy(
            bucket,
            key,
            request.bucket,
            request.key,
            describe,
            encryption=encryption.parse_encryption_headers(request.headers),
            source_version=asked_version,
            source_customer_key=encryption.parse_copy_source_customer_key(request.headers),
            source_conditions=wire.parse_conditional_headers(request.headers, _SOURCE),
            conditions=wire.parse_write_conditions(request.headers),
            deadline=request.deadline,
        )
    except NoSuchKey, NoSuchVersion:
        await request.services.authorizer.authorize_missing_key(request, bucket, key)
        raise
    except IsDeleteMarker as error:
        raise _source_is_delete_marker_error() from error
    await queue_event_notification(request, "ObjectCreated:Copy", record)
    content = elements(LastModified=codec.format_iso_date(record.mtime_ns), ETag=f'"{record.etag}"')
    reply = xml_reply("CopyObjectResult", content, render_checksum_values(record.checksums))
    reply.headers += [*version_and_encryption_headers(record), *_source_version_header(version)]
    reply.headers += await build_object_status_headers(request, record)
    if request.services.minio_compatible:
        reply.headers.append(etag_header(record.etag))
    return reply


async def copy_part(request: Request) -> Reply:
    query = request.query
    number = codec.parse_integer(query["partNumber"], "partNumber", 1, limits.MAX_PARTS)
    origin = CopySource(request)
    await origin.authorize()
    bucket, key, version = origin.bucket, origin.key, origin.version
    info = await request.load_bucket_info()
    encryption.reject_blocked_customer_key(request.headers, info.settings)
    text = request.headers.get("x-amz-copy-source-range")
    conditions = wire.parse_conditional_headers(request.headers, _SOURCE)
    try:
        part = await request.store.copy_part(
            bucket,
            key,
            wire.parse_copy_range(text) if text else None,
            request.bucket,
            request.key,
            query["uploadId"],
            number,
            customer_key=encryption.parse_customer_key(request.headers),
            source_version=version,
            source_customer_key=encryption.parse_copy_source_customer_key(request.headers),
            source_conditions=conditions,
            check_source=origin.check_found,
            deadline=request.deadline,
        )
    except NoSuchKey, NoSuchVersion:
        await request.services.authorizer.authorize_missing_key(request, bucket, key)
        raise
    except IsDeleteMarker as error:
        raise _source_is_delete_marker_error() from error
    content = elements(LastModified=codec.format_iso_date(part.mtime_ns), ETag=f'"{part.etag}"')
    checksums = render_checksum_values(part.checksums, with_type=False)
    reply = xml_reply("CopyPartResult", content, checksums)
    reply.headers += encryption.encryption_headers(part.encryption)
    reply.headers += _source_version_header(part.source_version or version)
    return reply
