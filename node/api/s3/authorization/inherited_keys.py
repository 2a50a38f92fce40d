"""The condition keys that a write inherits: a copy from its source, and a part from its multipart upload.

They cost a lookup, so they are read only if a policy tests them.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from node.api.s3.authorization import effect_keys
from node.api.s3.messages import headers as wire
from node.api.s3.response_fields import parse_version_id
from node.api.s3.types import Request
from node.base.errors import ClientError, NoSuchUpload
from node.base.model import names
from node.base.protocol.record import Record

# Annotation of an upload, and of its object, with the headers of its creation that have condition keys.
_CREATED_WITH = "created-with"
_TAGS = (effect_keys.TAG_NAMES, effect_keys.TAG_PREFIX)
_STEPS = ("UploadPart", "UploadPartCopy", "CompleteMultipartUpload")


def mark_unread(request: Request) -> None:
    """Drops the request's own values of the keys that it inherits, such as the tags that a copy ignores."""
    unread = _list_inherited_keys(request)
    if unread:
        set_inherited_keys(request, {})
    request.unread_keys = unread


def _list_inherited_keys(request: Request) -> tuple[str, ...]:
    """Returns the names of the keys that the request inherits. One that ends with a slash stands for all tags."""
    assert request.operation is not None
    if request.operation.name in _STEPS:
        return (*effect_keys.OBJECT_KEYS, *_TAGS)
    if request.operation.name != "CopyObject":
        return ()
    replaces = request.headers.get("x-amz-tagging-directive", "").upper() == "REPLACE"
    return () if replaces else _TAGS


def annotate_upload(headers: Mapping[str, str]) -> dict[str, str]:
    kept = {name: headers[name] for name in effect_keys.OBJECT_HEADERS if headers.get(name)}
    return {_CREATED_WITH: json.dumps(kept)} if kept else {}


async def read_inherited_keys(request: Request) -> None:
    """Adds the keys to the request. A missing source or upload has none, and the handler reports it."""
    assert request.operation is not None
    keys: dict[str, Any] = {}
    with suppress(ClientError):
        if request.operation.name in _STEPS:
            upload = await _find_upload(request)
            headers = json.loads(upload.system.get(_CREATED_WITH, "{}"))
            keys = effect_keys.describe_headers(
                request, headers, upload.owner, upload.mtime_ns / 1e9
            )
            keys |= effect_keys.tag_keys(upload.tags)
        else:
            keys = effect_keys.tag_keys(await _read_source_tags(request))
    set_inherited_keys(request, keys)


def set_inherited_keys(request: Request, keys: Mapping[str, Any]) -> None:
    replaced = _list_inherited_keys(request)
    own = {
        name: value for name, value in request.effect_keys.items() if not name.startswith(replaced)
    }
    request.effect_keys, request.unread_keys = {**own, **keys}, ()


async def _find_upload(request: Request) -> Record:
    """Returns the upload, or the object that it became, so that a completion can be repeated."""
    store, bucket, key, deadline = request.store, request.bucket, request.key, request.deadline
    upload_id = request.query["uploadId"]
    try:
        return await store.uploads.find_upload(bucket, key, upload_id, deadline)
    except NoSuchUpload:
        current = await store.find_version(bucket, key, "", deadline=deadline)
        if current is None or current.system.get("upload_id") != upload_id:
            raise
        return current


async def _read_source_tags(request: Request) -> Mapping[str, str]:
    """Returns no tags to a caller who may not read them, whose own policy could otherwise test for them."""
    bucket, key, text = wire.parse_copy_source(request.headers.get(effect_keys.COPY_SOURCE, ""))
    names.check_bucket_name(bucket)
    names.check_object_key(key)
    version = parse_version_id(text or None)
    action = "s3:GetObjectVersionTagging" if version else "s3:GetObjectTagging"
    reading, authorizer = effect_keys.as_source_read(request), request.services.authorizer
    if not await authorizer.may_read_object(reading, action, bucket, key, version, None):
        return {}
    return (await request.store.head(bucket, key, version=version, deadline=request.deadline)).tags
