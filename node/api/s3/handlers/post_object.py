"""Handler for PostObject: an upload from an HTML form, with or without a signed policy.

The file's size is unknown until it ends, because more fields may follow it. It is therefore read in chunks of the
minimum part size. A smaller file is stored with one put, and a larger one as an internal multipart upload.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

from iam.post_policy import PostPolicy
from node.api.s3.authorization.condition_keys import set_condition_keys
from node.api.s3.authorization.reauthorization import check_upload
from node.api.s3.handlers.bucket_configuration import TAGGING_GRAMMAR, parse_tags
from node.api.s3.handlers.objects import parse_new_object_attributes
from node.api.s3.handlers.steps.events import queue_event_notification, require_event_room
from node.api.s3.handlers.steps.gated_changes import admit_change
from node.api.s3.key_spellings import resolve_key
from node.api.s3.messages import encryption, header_support, xml_schema
from node.api.s3.messages import headers as wire
from node.api.s3.messages.body import RequestBody, open_body, verify_checksums
from node.api.s3.messages.codec import encode_header
from node.api.s3.messages.forms import FormParser
from node.api.s3.response_fields import (
    checksum_headers,
    etag_header,
    object_url,
    version_and_encryption_headers,
)
from node.api.s3.types import Reply, Request
from node.base import limits, xml_writer
from node.base.errors import CodedError, HoldfastError, Shed
from node.base.model import names
from node.base.model.checksums import Digest, base64_digest, new_digest
from node.base.model.listings import CompletedPart
from node.base.model.objects import Body, NewObjectMetadata
from node.base.protocol.record import Record
from node.base.xml_writer import element
from node.cluster.shards.upload_bodies import BytesBody
from node.services.identity.account_shares import get_caller_share
from node.services.identity.revocation import while_authorized

_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9a-z-]+")
_PART_BYTES = limits.MIN_PART_BYTES


async def post_object(request: Request) -> Reply:
    assert request.auth is not None
    framing = ("content-length", "transfer-encoding")
    length = {name: value for name, value in request.headers.items() if name in framing}
    body = open_body(
        request.receive,
        length,
        request.auth.auth,
        None,
        max_bytes=limits.MAX_PART_BYTES,
        into=request.receive_into,
    )
    form = FormParser(body, request.headers.get("content-type", ""))
    fields = await form.read_fields()
    policy = await _authorize_form(request, form, fields)
    await admit_change(request)
    await require_event_room(request, request.key)
    new = await parse_new_object_attributes(request)
    async with while_authorized(request.services.clock, partial(check_upload, request)):
        record = await _store_uploaded_file(request, form, policy, new)
    await queue_event_notification(request, "ObjectCreated:Post", record)
    return _build_reply(request, fields, record)


async def _authorize_form(
    request: Request, form: FormParser, fields: dict[str, str]
) -> PostPolicy | None:
    """Authenticates and authorizes the form, and turns its fields into request headers. Returns its policy, if any."""
    if not fields.get("key"):
        raise CodedError(
            "InvalidArgument",
            "Bucket POST must contain a field named 'key'.  If it is specified, please check the order "
            "of the fields.",
            ArgumentName="key",
        )
    filename = form.filename.replace("\\", "/").rpartition("/")[2]
    # This many replacements make the key too long, so the others need not be built.
    most = limits.MAX_KEY_BYTES // len(filename) + 1 if filename else -1
    fields["key"] = fields["key"].replace("${filename}", filename, most)
    request.key = fields["key"]
    names.check_object_key(request.key)
    request.auth, policy = await request.services.identity.authenticate_form(
        {**fields, "bucket": request.bucket}, deadline=request.deadline
    )
    request.caller = request.auth.caller
    kept = ("content-length", "referer", "user-agent")
    headers = {name: value for name, value in request.headers.items() if name in kept}
    request.headers = headers | _form_to_put_headers(fields)
    header_support.reject_unsupported_headers(request.headers)
    await resolve_key(request)
    if not request.caller.is_root:
        set_condition_keys(request)
    await request.authorize("s3:PutObject", request.bucket, request.key)
    return policy


def _form_to_put_headers(fields: dict[str, str]) -> dict[str, str]:
    headers = {
        name: value
        for name, value in fields.items()
        if name in wire.STORED_HEADERS or name.startswith(("x-amz-", "x-minio-"))
    }
    for name in headers:
        if not _HEADER_NAME.fullmatch(name):
            raise CodedError(
                "InvalidArgument",
                "The field name is not a valid header name.",
                ArgumentName=name[:100],
            )
    if fields.get("acl"):
        headers["x-amz-acl"] = fields["acl"]
    if fields.get("tagging"):
        document = xml_schema.parse_and_validate(
            fields["tagging"].encode(), "Tagging", TAGGING_GRAMMAR
        )
        headers["x-amz-tagging"] = urlencode(parse_tags(document, limits.MAX_TAGS))
    return headers


async def _store_uploaded_file(
    request: Request, form: FormParser, policy: PostPolicy | None, new: NewObjectMetadata
) -> Record:
    """Reads and stores the file while holding a permit, which limits the number of form buffers."""
    permits = request.services.forms
    assert request.caller is not None
    share = get_caller_share(request.services.identity, request.caller)
    try:
        async with asyncio.timeout(limits.ADMISSION_WAIT_S):
            await permits.acquire(share)
    except TimeoutError:
        raise Shed("timed out waiting for a form upload permit") from None
    try:
        if await form.buffer_file(_PART_BYTES):
            return await _put_in_parts(request, form, policy, new)
        chunk = await form.read_file_chunk(_PART_BYTES)
        await form.finish()
        if policy is not None:
            policy.check_size(len(chunk))
        body = _make_checksum_verifying_body(request, chunk)
        return await request.store.put(
            request.bucket, request.key, body, new, deadline=request.deadline
        )
    finally:
        permits.release(share)


class _PartBody(BytesBody):
    """One part of a form's uploaded file. It also updates the digests of the whole file."""

    def __init__(self, data: bytes, whole: Mapping[str, Digest]) -> None:
        super().__init__(data)
        self._whole = whole.values()

    def update_digests(self, view: memoryview) -> None:
        super().update_digests(view)
        for digest in self._whole:
            digest.update(view)


def _parse_form_checksums(request: Request) -> dict[str, str]:
    """Returns the checksum that the form gives for its file. An algorithm without a value is an error."""
    algorithm = wire.parse_checksum_algorithm(request.headers, "x-amz-checksum-algorithm")
    found = wire.parse_checksums(request.headers)
    if algorithm and algorithm not in found:
        raise CodedError(
            "InvalidRequest",
            f"The form specifies the algorithm {algorithm} but contains no such checksum.",
        )
    return found


def _make_checksum_verifying_body(request: Request, data: bytes) -> Body:
    claimed = _parse_form_checksums(request)
    if not claimed:
        return BytesBody(data)

    async def whole() -> dict[str, object]:
        return {"type": "http.request", "body": data, "more_body": False}

    return RequestBody(whole, size=len(data), claimed=claimed)


async def _put_in_parts(
    request: Request,
    form: FormParser,
    policy: PostPolicy | None,
    new: NewObjectMetadata,
) -> Record:
    store, bucket, key, deadline = request.store, request.bucket, request.key, request.deadline
    claimed = _parse_form_checksums(request)
    whole = {algorithm: new_digest(algorithm) for algorithm in claimed}
    upload = await store.create_upload(
        bucket, key, replace(new, checksums=claimed), deadline=deadline
    )
    parts: list[CompletedPart] = []
    size = 0
    try:
        while chunk := await form.read_file_chunk(_PART_BYTES):
            size += len(chunk)
            if policy is not None and policy.max_bytes is not None and size > policy.max_bytes:
                policy.check_size(size)
            number = len(parts) + 1
            part = await store.upload_part(
                bucket,
                key,
                upload.upload_id,
                number,
                _PartBody(chunk, whole),
                customer_key=encryption.parse_customer_key(request.headers),
                deadline=deadline,
            )
            parts.append(CompletedPart(number=number, etag=part.etag))
            del chunk  # free it before the next one is read
        await form.finish()
        if policy is not None:
            policy.check_size(size)
        verify_checksums(claimed, {name: base64_digest(digest) for name, digest in whole.items()})
    except Exception:
        with suppress(HoldfastError):
            await store.abort_upload(bucket, key, upload.upload_id, deadline=deadline)
        raise
    return await store.complete_upload(
        bucket, key, upload.upload_id, tuple(parts), checksums={}, deadline=deadline
    )


def _build_reply(request: Request, fields: dict[str, str], record: Record) -> Reply:
    etag = f'"{record.etag}"'
    location = object_url(request)
    headers = [etag_header(record.etag), *version_and_encryption_headers(record)]
    headers += checksum_headers(record.checksums)
    target = fields.get("success_action_redirect") or fields.get("redirect", "")
    if target and urlsplit(target).scheme in ("http", "https"):
        parts = urlsplit(target)
        result = [("bucket", request.bucket), ("key", request.key), ("etag", etag)]
        given = parse_qsl(parts.query, keep_blank_values=True)
        query = urlencode(given + result, quote_via=quote)
        headers.append(encode_header(b"Location", parts._replace(query=query).geturl()))
        return Reply(status=303, headers=headers)
    headers.append(encode_header(b"Location", location))
    status = fields.get("success_action_status", "")
    if status != "201":
        return Reply(status=200 if status == "200" else 204, headers=headers)
    headers.append((b"Content-Type", b"application/xml"))
    content = xml_writer.elements(
        Location=location, Bucket=request.bucket, Key=request.key, ETag=etag
    )
    return Reply(status=201, headers=headers, body=element("PostResponse", content).encode())
