"""Handlers that create, upload, complete, abort and list multipart uploads."""

from __future__ import annotations

from dataclasses import replace
from functools import lru_cache

from node.api.s3.authorization.inherited_keys import annotate_upload
from node.api.s3.handlers.listing import parse_list_query
from node.api.s3.handlers.object_status_headers import build_object_status_headers
from node.api.s3.handlers.objects import parse_new_object_attributes
from node.api.s3.handlers.steps.events import queue_event_notification
from node.api.s3.messages import codec, encryption, xml_bodies
from node.api.s3.messages import headers as wire
from node.api.s3.messages.body import open_body
from node.api.s3.response_fields import (
    checksum_headers,
    etag_header,
    object_url,
    render_checksum_values,
    render_owner,
    version_and_encryption_headers,
)
from node.api.s3.types import Reply, Request, xml_reply
from node.base import limits
from node.base.errors import CodedError, NoSuchUpload
from node.base.model.listings import UploadListing
from node.base.model.storage_classes import parse_storage_class
from node.base.xml_writer import EMPTY, Xml, elements, join, render_rows


async def create_upload(request: Request) -> Reply:
    algorithm, kind = wire.parse_multipart_checksum(request.headers)
    given = await parse_new_object_attributes(request)
    system = {**given.system, **annotate_upload(request.headers)}
    new = replace(given, checksum_algorithm=algorithm, checksum_type=kind, system=system)
    upload = await request.store.create_upload(
        request.bucket, request.key, new, deadline=request.deadline
    )
    content = elements(Bucket=request.bucket, Key=request.key, UploadId=upload.upload_id)
    reply = xml_reply("InitiateMultipartUploadResult", content)
    if algorithm:
        reply.headers.append((b"x-amz-checksum-algorithm", algorithm.encode()))
        reply.headers.append((b"x-amz-checksum-type", kind.encode()))
    reply.headers += encryption.encryption_headers(upload.encryption)
    return reply


async def upload_part(request: Request) -> Reply:
    assert request.auth is not None
    headers, query = request.headers, request.query
    number = codec.parse_integer(query["partNumber"], "partNumber", 1, limits.MAX_PARTS)
    parse_storage_class(headers, request.services.storage_classes)
    encryption.reject_blocked_customer_key(headers, (await request.load_bucket_info()).settings)
    wanted = wire.parse_checksum_algorithm(headers, "x-amz-sdk-checksum-algorithm")
    body = open_body(
        request.receive,
        headers,
        request.auth.auth,
        request.auth.verification,
        max_bytes=limits.MAX_PART_BYTES,
        wanted_algorithm=wanted,
        into=request.receive_into,
    )
    part = await request.store.upload_part(
        request.bucket,
        request.key,
        query["uploadId"],
        number,
        body,
        customer_key=encryption.parse_customer_key(headers),
        deadline=request.deadline,
    )
    found = [header for header in checksum_headers(part.checksums) if header[0][-5:] != b"-type"]
    found += encryption.encryption_headers(part.encryption)
    return Reply(headers=[etag_header(part.etag), *found])


async def complete_upload(request: Request) -> Reply:
    parts = xml_bodies.parse_completed_parts(request.document)
    headers = request.headers
    expected = _parse_object_checksums(headers)
    record = await request.store.complete_upload(
        request.bucket,
        request.key,
        request.query["uploadId"],
        parts,
        checksums=expected,
        kind=wire.parse_checksum_type(headers),
        size=_parse_expected_object_size(headers),
        customer_key=encryption.parse_customer_key(headers),
        conditions=wire.parse_write_conditions(headers),
        deadline=request.deadline,
    )
    await queue_event_notification(request, "ObjectCreated:CompleteMultipartUpload", record)
    # minio-java 8 discards a result with a checksum, and so loses the ETag. It never sends a checksum itself.
    uses_checksums = expected or any(part.checksums for part in parts)
    omits_checksums = request.services.minio_compatible and not uses_checksums
    reply = xml_reply(
        "CompleteMultipartUploadResult",
        elements(Location=object_url(request), Bucket=request.bucket, Key=request.key),
        elements(ETag=f'"{record.etag}"'),
        EMPTY if omits_checksums else render_checksum_values(record.checksums),
    )
    reply.headers += version_and_encryption_headers(record)
    if request.services.minio_compatible:
        reply.headers.append(etag_header(record.etag))
    reply.headers += await build_object_status_headers(request, record)
    return reply


def _parse_object_checksums(headers: dict[str, str]) -> dict[str, str]:
    """Returns the object checksums that the client expects. A composite one may end with the part count."""
    found: dict[str, str] = {}
    for header, algorithm in wire.CHECKSUM_HEADERS.items():
        value = headers.get(header)
        if value is None:
            continue
        digest, dash, count = value.partition("-")
        if not wire.is_valid_checksum(algorithm, digest) or (dash and not count.isdigit()):
            raise CodedError("InvalidRequest", f"Value for {header} header is invalid.")
        found[algorithm] = value
    return found


def _parse_expected_object_size(headers: dict[str, str]) -> int | None:
    name = "x-amz-mp-object-size"
    text = headers.get(name)
    return None if text is None else codec.parse_integer(text, name, 0, limits.MAX_OBJECT_BYTES)


async def abort_upload(request: Request) -> Reply:
    try:
        await request.store.abort_upload(
            request.bucket, request.key, request.query["uploadId"], deadline=request.deadline
        )
    except NoSuchUpload:
        if not request.services.minio_compatible:  # clean-up code for MinIO expects no error
            raise
    return Reply(status=204)


async def list_parts(request: Request) -> Reply:
    query = request.query
    limit, after = codec.parse_max_parts_and_marker(
        query.get("max-parts") or "1000", query.get("part-number-marker") or "0"
    )
    found = await request.store.list_parts(
        request.bucket,
        request.key,
        query["uploadId"],
        after=after,
        limit=max(1, limit),
        deadline=request.deadline,
    )
    parts = found.parts[:limit]
    more = found.next_number is not None and limit > 0
    upload = found.upload
    return xml_reply(
        "ListPartsResult",
        elements(Bucket=request.bucket, Key=request.key, UploadId=upload.upload_id),
        elements(PartNumberMarker=after, NextPartNumberMarker=parts[-1].number if parts else after),
        elements(MaxParts=limit, IsTruncated=more),
        render_rows(
            "<Part><PartNumber>%s</PartNumber><LastModified>%s</LastModified>"
            "<ETag>&quot;%s&quot;</ETag><Size>%s</Size>%s</Part>",
            [f"{part.number}" for part in parts],
            [codec.format_iso_date(part.mtime_ns) for part in parts],
            [part.etag for part in parts],
            [f"{part.size}" for part in parts],
            [render_checksum_values(part.checksums, with_type=False) for part in parts],
        ),
        _render_owner(upload.owner),
        _render_checksum_type(upload.checksum_algorithm, upload.checksum_type),
    )


@lru_cache(maxsize=1024)
def _render_owner(owner: str) -> Xml:
    initiator = render_owner(owner, "Initiator")
    return join(initiator, render_owner(owner), elements(StorageClass="STANDARD"))


@lru_cache(maxsize=64)
def _render_checksum_type(algorithm: str, kind: str) -> Xml:
    return elements(ChecksumAlgorithm=algorithm, ChecksumType=kind) if algorithm else EMPTY


async def list_uploads(request: Request) -> Reply:
    params = parse_list_query(request, "max-uploads")
    query = request.query
    key_marker = query.get("key-marker", "")
    upload_marker = query.get("upload-id-marker", "") if key_marker else ""
    if params.limit == 0:
        await request.store.head_bucket(request.bucket, deadline=request.deadline)
        page = UploadListing(uploads=(), common_prefixes=(), next_key=None, next_upload_id=None)
    else:
        page = await request.store.list_uploads(
            request.bucket, params.page_after(key_marker, upload_marker), deadline=request.deadline
        )
    more = page.next_key is not None
    summary = elements(
        Bucket=request.bucket,
        Prefix=params.encode(params.prefix),
        KeyMarker=params.encode(key_marker),
        Delimiter=params.encode(params.delimiter) or None,
        EncodingType=params.encoding_type,
        NextKeyMarker=params.encode(page.next_key or "") if more else None,
        NextUploadIdMarker=(page.next_upload_id or "") if more else None,
        UploadIdMarker=upload_marker,
        MaxUploads=params.limit,
        IsTruncated=more,
    )
    uploads = page.uploads
    rows = render_rows(
        "<Upload><Key>%s</Key><UploadId>%s</UploadId>%s<Initiated>%s</Initiated>%s</Upload>",
        [*map(params.encode, [one.key for one in uploads])],
        [one.upload_id for one in uploads],
        [_render_owner(one.owner) for one in uploads],
        [codec.format_iso_date(round(one.initiated_s * 1e9)) for one in uploads],
        [_render_checksum_type(one.checksum_algorithm, one.checksum_type) for one in uploads],
    )
    prefixes = params.render_prefixes(page.common_prefixes)
    return xml_reply("ListMultipartUploadsResult", summary, rows, prefixes)
