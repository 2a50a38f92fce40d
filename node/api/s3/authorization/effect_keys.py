"""The condition keys that describe what an S3 operation reads, stores or deletes (decision 0073).

A header or parameter that the operation ignores sets no key. A value that can be written in several ways has all of
its spellings, so that a condition on one covers the others.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from contextlib import suppress
from copy import copy
from typing import Any
from uuid import UUID

from iam.minio.requests import STORED_TAG_KEYS
from iam.model import canonical_id
from node.api.s3.authorization import acl_keys
from node.api.s3.messages import codec
from node.api.s3.messages import headers as wire
from node.api.s3.types import Request
from node.base.errors import CodedError
from node.base.model.encryption import master_key_name
from node.base.model.versions import SOURCE_ID, version_id_or_null
from node.base.protocol.record import Record

COPY_SOURCE = "x-amz-copy-source"
TAGGING = "x-amz-tagging"
VERSION_ID = "s3:VersionId"
TAG_NAMES, TAG_PREFIX = "s3:RequestObjectTagKeys", "s3:RequestObjectTag/"

_SSE = "x-amz-server-side-encryption"
_KMS_KEY, _CUSTOMER_KEY = f"{_SSE}-aws-kms-key-id", f"{_SSE}-customer-algorithm"
_DIRECTIVE = "x-amz-metadata-directive"
_OWNERSHIP = "x-amz-object-ownership"
_LOCK = tuple(f"x-amz-object-lock-{name}" for name in ("mode", "retain-until-date", "legal-hold"))
_STORAGE = ("x-amz-storage-class", wire.REDIRECT_LOCATION, _SSE, _KMS_KEY, _CUSTOMER_KEY)
_CONDITIONS = ("if-match", "if-none-match")
_KEY_ARN = re.compile(r"arn:[\w-]+:kms:([\w-]*:\d*:key/)?[^:]+")
_DAY_S = 86_400

# The headers that describe a new object, apart from its tags, and the keys that they can set.
OBJECT_HEADERS = (*acl_keys.HEADERS, *_STORAGE, *_LOCK)
OBJECT_KEYS = (
    *(f"s3:{name}" for name in (*acl_keys.HEADERS, *_STORAGE)),
    *(f"s3:{name.removeprefix('x-amz-')}" for name in _LOCK),
    "s3:object-lock-remaining-retention-days",
)
_NEW_OBJECT = (*OBJECT_HEADERS, TAGGING, *_CONDITIONS)
# The headers with a condition key that each operation applies. The steps of a multipart upload may all state the
# conditions, so that a policy which requires one can be met; only the completion writes the key.
APPLIED_HEADERS: Mapping[str, tuple[str, ...]] = {
    **dict.fromkeys(("PutObject", "PostObject", "CreateMultipartUpload"), _NEW_OBJECT),
    "CopyObject": (*_NEW_OBJECT, COPY_SOURCE, _DIRECTIVE),
    **dict.fromkeys(("UploadPart", "CompleteMultipartUpload"), _CONDITIONS),
    "UploadPartCopy": (*_CONDITIONS, COPY_SOURCE),
    **dict.fromkeys(("GetObject", "HeadObject"), (*_CONDITIONS, _CUSTOMER_KEY)),
    "GetObjectAttributes": (_CUSTOMER_KEY,),
    "DeleteObject": ("if-match",),
    **dict.fromkeys(("PutObjectAcl", "PutBucketAcl"), acl_keys.HEADERS),
    "CreateBucket": (*acl_keys.HEADERS, _OWNERSHIP),
}
_ALL_HEADERS = frozenset().union(*APPLIED_HEADERS.values())


def build_effect_keys(request: Request, now_s: float) -> dict[str, Any]:
    """Returns the keys of the headers that the request's operation applies."""
    assert request.operation is not None
    operation, given = request.operation, request.headers
    headers = {
        name: given[name] for name in APPLIED_HEADERS.get(operation.name, ()) if given.get(name)
    }
    if not headers:
        return {}
    conditions = wire.parse_conditional_headers(headers)
    if not conditions.if_match:
        headers.pop("if-match", None)
    # Policies require this key to prevent overwriting, which an ETag does not.
    is_write = operation.action == "s3:PutObject"
    if not conditions.if_none_match or (is_write and "*" not in conditions.if_none_match):
        headers.pop("if-none-match", None)
    creates = is_write or operation.name == "CreateBucket"
    owner = request.owner if creates else ""
    return describe_headers(request, headers, owner, now_s)


def with_effect(request: Request, keys: Mapping[str, Any]) -> Request:
    """Returns a copy of the request for authorizing another of its effects, such as one key of a bulk deletion."""
    other = copy(request)
    other.effect_keys, other.unread_keys, other.decided_by_record = dict(keys), (), ()
    return other


def as_source_read(request: Request) -> Request:
    """Returns a copy of the request with the keys that a GetObject of its source would have."""
    headers = {
        name: value
        for name in (*_CONDITIONS, _CUSTOMER_KEY)
        if (value := request.headers.get(f"{COPY_SOURCE}-{name.removeprefix('x-amz-')}"))
    }
    return with_effect(request, describe_headers(request, headers, "", 0.0))


def describe_headers(
    request: Request, headers: Mapping[str, str], owner: str, now_s: float
) -> dict[str, Any]:
    """Returns the keys of headers that take effect, in all spellings. `owner` is "" if it is not known."""
    keys = literal_keys(headers, now_s)
    keys |= acl_keys.describe_acl_headers(headers, canonical_id(owner) if owner else "")
    if _KMS_KEY in headers:
        keys[f"s3:{_KMS_KEY}"] = _spell_master_key(request, headers[_KMS_KEY])
    for name in _CONDITIONS:
        if name in headers:
            keys[f"s3:{name}"] = spell_etag(headers[name])
    if _DIRECTIVE in headers:
        keys[f"s3:{_DIRECTIVE}"] = (headers[_DIRECTIVE], headers[_DIRECTIVE].upper())
    return keys


def literal_keys(headers: Mapping[str, str], now_s: float) -> dict[str, Any]:
    """Returns the keys of all headers that have one, as they are written. Handlers report invalid values."""
    keys: dict[str, Any] = {
        f"s3:{name}": headers[name]
        for name in _ALL_HEADERS.intersection(headers)
        if name != TAGGING and name not in _LOCK
    }
    mode, until, hold = (headers.get(name, "") for name in _LOCK)
    if mode or until or hold:
        keys |= object_lock_keys(mode, until, hold, now_s)
    if COPY_SOURCE in headers:
        with suppress(CodedError):  # without the version, so that a condition covers all versions
            keys[f"s3:{COPY_SOURCE}"] = "/".join(wire.parse_copy_source(headers[COPY_SOURCE])[:2])
    if TAGGING in headers:
        with suppress(CodedError):
            keys |= tag_keys(wire.parse_tagging_header(headers[TAGGING]))
    return keys


def object_lock_keys(mode: str, until: str, hold: str, now_s: float) -> dict[str, str]:
    """Returns the keys for the retention and legal hold that a request sets. "" means not set."""
    keys = {"s3:object-lock-mode": mode, "s3:object-lock-legal-hold": hold}
    with suppress(ValueError, OverflowError):  # the handler reports the error
        until_ns = codec.parse_iso_date(until)
        keys["s3:object-lock-retain-until-date"] = codec.format_iso_date(until_ns)
        # Round up, so that a period does not lose a day while the request is in transit.
        days = math.ceil((until_ns / 1e9 - now_s) / _DAY_S)
        keys["s3:object-lock-remaining-retention-days"] = str(days)
    return {name: value for name, value in keys.items() if value}


def tag_keys(tags: Mapping[str, str]) -> dict[str, Any]:
    return {TAG_NAMES: list(tags), **{TAG_PREFIX + name: value for name, value in tags.items()}}


def existing_tag_keys(record: Record | None) -> dict[str, Any]:
    tags = {} if record is None else record.tags
    named = {f"s3:ExistingObjectTag/{name}": value for name, value in tags.items()}
    return {STORED_TAG_KEYS: list(tags), **named}


def spell_etag(text: str) -> tuple[str, ...]:
    etag = codec.unquote_etag(text)
    return (etag,) if etag == "*" else tuple(dict.fromkeys((text, etag, f'"{etag}"')))


def spell_version(version: str, record: Record | None) -> tuple[str, ...]:
    """Returns all ids of the requested version. A migrated one has its source's id and one of ours."""
    ids = [version]
    with suppress(ValueError):  # MinIO also finds a UUID in upper case or without hyphens
        ids.append(str(UUID(version)))
    if record is not None:
        ids += version_id_or_null(record), record.system.get(SOURCE_ID) or version
    return tuple(dict.fromkeys(ids))


def _spell_master_key(request: Request, key_id: str) -> tuple[str, ...]:
    name, services = master_key_name(key_id), request.services
    account = services.identity.get_account_id(request.owner)
    spellings = [name, f"arn:aws:kms:{name}", f"arn:aws:kms:{services.region}:{account}:key/{name}"]
    # A malformed ARN could begin like the keys that a policy allows, and end with another key.
    return tuple(dict.fromkeys([key_id, *spellings] if _KEY_ARN.fullmatch(key_id) else spellings))
