"""Handlers for PutObject, GetObject, HeadObject and DeleteObject."""

from __future__ import annotations

from node.api.http.asgi import Headers
from node.api.s3.authorization.reauthorization import check_found_object
from node.api.s3.handlers import acl, object_lock, sosapi
from node.api.s3.handlers.object_status_headers import build_object_status_headers
from node.api.s3.handlers.steps.events import publish_read_event, queue_event_notification
from node.api.s3.handlers.steps.incoming_replicas import (
    authorize_replica,
    choose_replica_encryption,
)
from node.api.s3.messages import codec, encryption
from node.api.s3.messages import headers as wire
from node.api.s3.messages.body import open_body
from node.api.s3.messages.header_support import are_all_basic
from node.api.s3.response_fields import (
    build_object_headers,
    checksum_headers,
    detect_checksum_type,
    etag_header,
    parse_version_id,
    version_and_encryption_headers,
)
from node.api.s3.types import Reply, Request
from node.base import limits
from node.base.errors import CodedError, InvalidPartNumber
from node.base.model.encryption import ORIGINAL_ENCRYPTION
from node.base.model.notifications import removal_event_name
from node.base.model.objects import NO_CONDITIONS, ByteRange, Conditions, NewObjectMetadata
from node.base.model.replication import REPLICA_HEADER
from node.base.model.storage_classes import parse_storage_class
from node.base.model.versions import client_visible_id
from node.base.protocol.parts import find_part
from node.base.protocol.record import Record, RecordKind
from node.services.encryption import check_customer_key

_AUTO_EXTRACT = "x-amz-meta-snowball-auto-extract"


async def parse_new_object_attributes(request: Request) -> NewObjectMetadata:
    """Returns the attributes of a new object from the request headers, and authorizes those that need it."""
    headers = request.headers
    if are_all_basic(headers) and not (info := await request.load_bucket_info()).settings:
        return NewObjectMetadata(headers=wire.select_headers_to_store(headers), owner=info.owner)
    storage_class = parse_storage_class(headers, request.services.storage_classes)
    if request.services.minio_compatible and headers.get(_AUTO_EXTRACT) == "true":
        # MinIO unpacks such an archive. Storing it as one object would look like success.
        raise CodedError("NotImplemented", "Archives are not extracted.", Header=_AUTO_EXTRACT)
    encryption.reject_blocked_customer_key(headers, (await request.load_bucket_info()).settings)
    tagging = headers.get("x-amz-tagging")
    tags = wire.parse_tagging_header(tagging) if tagging else {}
    if tags:
        await request.authorize("s3:PutObjectTagging", request.bucket, request.key)
    protection = await object_lock.parse_lock_headers(request)
    owner, system = await acl.resolve_owner_and_acl(request)
    system |= protection
    if REPLICA_HEADER in headers:
        system |= await authorize_replica(request, "s3:ReplicateObject")
    sse = encryption.parse_encryption_headers(headers)
    if sse is None and ORIGINAL_ENCRYPTION in system:
        sse = await choose_replica_encryption(request, system[ORIGINAL_ENCRYPTION])
    return NewObjectMetadata(
        headers=wire.select_headers_to_store(headers) | storage_class,
        metadata=wire.parse_user_metadata(headers),
        tags=tags,
        owner=owner,
        system=system,
        encryption=sse,
    )


async def put_object(request: Request) -> Reply:
    assert request.auth is not None
    headers = request.headers
    new = await parse_new_object_attributes(request)
    conditions = wire.parse_write_conditions(headers)
    wanted = wire.parse_checksum_algorithm(headers, "x-amz-sdk-checksum-algorithm")
    body = open_body(
        request.receive,
        headers,
        request.auth.auth,
        request.auth.verification,
        max_bytes=limits.MAX_PUT_BYTES,
        wanted_algorithm=wanted,
        into=request.receive_into,
    )
    if wanted not in ("", body.checksum):
        raise CodedError(
            "BadDigest", f"The request announces a {wanted} checksum but sends another algorithm's."
        )
    record = await request.store.put(
        request.bucket,
        request.key,
        body,
        new,
        known=request.cached_bucket,
        conditions=conditions,
        deadline=request.deadline,
    )
    reply = Reply(headers=[etag_header(record.etag), *checksum_headers(record.checksums)])
    info = request.cached_bucket
    # Events, replication, versions and expiration all depend on the bucket's settings at the time of the write.
    may_have_settings = info is None or info.settings or info.generation != record.bucket_generation
    if may_have_settings or record.system or request.store.listeners.filters:
        await queue_event_notification(request, "ObjectCreated:Put", record)
        reply.headers += version_and_encryption_headers(record)
        reply.headers += await build_object_status_headers(request, record)
    return reply


async def get_object(request: Request) -> Reply:
    version, byte_range, part_number, conditions, customer_key = "", None, None, NO_CONDITIONS, b""
    if not are_all_basic(request.headers):
        encryption.reject_sse_header_on_read(request.headers)
        conditions = wire.parse_conditional_headers(request.headers)
        customer_key = encryption.parse_customer_key(request.headers)
    if "versionId" in request.query:
        version = parse_version_id(request.query["versionId"])
    if "range" in request.headers or "partNumber" in request.query:
        byte_range, part_number = _parse_range_or_part(request)
    if request.key in sosapi.KEYS and request.services.minio_compatible:
        return await sosapi.serve_virtual_object(request, byte_range)
    if byte_range is not None and "if-range" in request.headers:
        byte_range = await _evaluate_if_range_header(request, byte_range)
    reading = await request.store.get(
        request.bucket,
        request.key,
        byte_range=byte_range,
        part_number=part_number,
        version=version,
        customer_key=customer_key,
        conditions=conditions,
        deadline=request.deadline,
    )
    try:
        record = reading.record
        if request.decided_by_record or request.cached_bucket is not None:
            await check_found_object(request, request.key, record)
        length = reading.end - reading.start
        partial = (part_number is not None or byte_range is not None) and length > 0
        headers = build_object_headers(request, record)
        headers += await build_object_status_headers(request, record, read=True)
        headers.append((b"Content-Length", str(length).encode()))
        if partial:
            headers.append(_content_range_header(reading.start, reading.end, record.size))
        headers.extend(_part_and_checksum_headers(request, record, part_number, partial))
        info = request.cached_bucket
        if request.store.listeners.filters or (info is not None and info.settings):
            publish_read_event(request, "ObjectAccessed:Get", record)
    except BaseException:
        await reading.close()
        raise
    return Reply(status=206 if partial else 200, headers=headers, reading=reading)


def _parse_range_or_part(request: Request) -> tuple[ByteRange | None, int | None]:
    text = request.headers.get("range")
    byte_range = wire.parse_range(text) if text else None
    if "partNumber" not in request.query:
        return byte_range, None
    if text:
        raise CodedError(
            "InvalidRequest", "Cannot specify both Range header and partNumber query parameter"
        )
    return None, codec.parse_integer(request.query["partNumber"], "partNumber", 1, limits.MAX_PARTS)


async def _evaluate_if_range_header(request: Request, byte_range: ByteRange) -> ByteRange | None:
    """Returns the range if If-Range matches, or else None for the whole object (RFC 9110, 13.1.5)."""
    text = request.headers["if-range"]
    version = parse_version_id(request.query.get("versionId"))
    record = await request.store.head(
        request.bucket, request.key, version=version, deadline=request.deadline
    )
    if '"' in text:
        same = text.strip() == f'"{record.etag}"'
    else:
        same = codec.parse_http_date(text) == record.mtime_ns // 1_000_000_000
    return byte_range if same else None


def _content_range_header(start: int, end: int, size: int) -> tuple[bytes, bytes]:
    return b"Content-Range", f"bytes {start}-{end - 1}/{size}".encode()


def _part_and_checksum_headers(
    request: Request, record: Record, part_number: int | None, partial: bool
) -> Headers:
    found: Headers = []
    multipart = "-" in record.etag
    if part_number is not None and multipart:
        found.append((b"x-amz-mp-parts-count", str(len(record.parts)).encode()))
    if request.headers.get("x-amz-checksum-mode", "").upper() == "ENABLED":
        if part_number is not None and multipart:
            _, part = find_part(record, part_number) or (0, None)
            kind = detect_checksum_type(record.checksums)
            found.extend(checksum_headers(part.checksums if part is not None else {}, kind))
        elif part_number is not None or not partial:
            found.extend(checksum_headers(record.checksums))
    return found


async def head_object(request: Request) -> Reply:
    encryption.reject_sse_header_on_read(request.headers)
    version = parse_version_id(request.query.get("versionId"))
    byte_range, part_number = _parse_range_or_part(request)
    if request.key in sosapi.KEYS and request.services.minio_compatible:
        return await sosapi.serve_virtual_object(request, byte_range)
    record = await request.store.head(
        request.bucket,
        request.key,
        version=version,
        conditions=wire.parse_conditional_headers(request.headers),
        deadline=request.deadline,
    )
    await check_found_object(request, request.key, record)
    check_customer_key(record, encryption.parse_customer_key(request.headers))
    start, end = 0, record.size
    if part_number is not None:
        start, end = part_byte_range(record, part_number)
    elif byte_range is not None:
        start, end = wire.resolve_range(byte_range, record.size)
    partial = (part_number is not None or byte_range is not None) and end > start
    headers = build_object_headers(request, record)
    headers += await build_object_status_headers(request, record, read=True)
    headers.append((b"Content-Length", str(end - start).encode()))
    if partial:
        headers.append(_content_range_header(start, end, record.size))
    headers.extend(_part_and_checksum_headers(request, record, part_number, partial))
    publish_read_event(request, "ObjectAccessed:Head", record)
    return Reply(status=206 if partial else 200, headers=headers)


def part_byte_range(record: Record, part_number: int) -> tuple[int, int]:
    """Returns a part's start and exclusive end. An object that is not multipart has one part."""
    if "-" not in record.etag:
        if part_number == 1:
            return 0, record.size
    elif (found := find_part(record, part_number)) is not None:
        start, part = found
        return start, start + part.size
    raise InvalidPartNumber(ActualPartCount=str(max(1, len(record.parts))))


async def delete_object(request: Request) -> Reply:
    version = parse_version_id(request.query.get("versionId"))
    found = wire.parse_conditional_headers(request.headers)
    deleted = await request.store.delete(
        request.bucket,
        request.key,
        version=version,
        conditions=Conditions(if_match=found.if_match),
        bypass_governance=await object_lock.bypasses_governance(request, request.key),
        system=await authorize_replica(request, "s3:ReplicateDelete"),
        deadline=request.deadline,
    )
    if deleted is not None:
        await queue_event_notification(request, removal_event_name(deleted, version), deleted)
    headers: Headers = []
    if deleted is not None and deleted.kind == RecordKind.MARKER:
        headers.append((b"x-amz-delete-marker", b"true"))
    if deleted is not None and deleted.kind != RecordKind.TOMBSTONE:
        headers.append((b"x-amz-version-id", client_visible_id(deleted).encode()))
    elif version:
        headers.append((b"x-amz-version-id", version.encode()))
    return Reply(status=204, headers=headers)
