"""Copies an object onto itself, so that the console can edit its metadata or restore an older version.

CopyObject drops the encryption, ACL, retention and website redirect of its source unless the request repeats them,
and HeadObject does not return all of them. They are therefore taken from the stored record and passed as CopyObject
headers, so that policies and their conditions apply. A caller who may not set one of them is denied; nothing is
dropped.
"""

from __future__ import annotations

import re
from dataclasses import replace

from iam.model import canonical_id
from node.api.s3.handlers import object_lock
from node.api.s3.handlers.objects import parse_new_object_attributes
from node.api.s3.handlers.steps.copy_sources import CopySource
from node.api.s3.handlers.steps.events import queue_event_notification
from node.api.s3.messages import codec
from node.api.s3.types import Request
from node.base.errors import CodedError, PreconditionFailed
from node.base.model import cold_storage
from node.base.model.encryption import CONTEXT, KEY_ID, METHOD, SseMethod
from node.base.model.grants import ACL, parse_grants
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.objects import NO_CONDITIONS, Conditions, MetadataEdit, NewObjectMetadata
from node.base.protocol.record import CLASS_HEADER, Record
from node.services.encryption import check_customer_key

_SSE = "x-amz-server-side-encryption"
_HEADER_NAME = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+")
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")


async def build_copy_headers(
    request: Request, source: Record, version: str, edit: MetadataEdit
) -> dict[str, str]:
    """Returns the headers of a CopyObject request that reproduces `source`, with `edit` applied."""
    check_customer_key(source, b"")
    path = codec.percent_encode(f"/{request.bucket}/{request.key}")
    metadata = _apply_metadata_edit(source, edit)
    headers = {
        **cold_storage.headers_without_class_and_restore(source),
        **{f"x-amz-meta-{name}": value for name, value in metadata.items()},
        **build_encryption_headers(source),
        **await _object_lock_headers(request, source),
        **await build_acl_grant_headers(request, source),
        "x-amz-copy-source": f"{path}?versionId={version}" if version else path,
        "x-amz-metadata-directive": "REPLACE",
    }
    if edit.content_type is not None:
        headers["content-type"] = _encode_header_value("Content-Type", edit.content_type)
    return headers


async def copy_onto_itself(request: Request, source: Record, version: str) -> Record:
    """Copies `source` onto its own key. The request has the headers built above and is authorized.

    Raises PreconditionFailed if another client has replaced the object since `source` was read.
    """
    bucket, key = request.bucket, request.key
    given = await parse_new_object_attributes(request)
    headers = given.headers
    if CLASS_HEADER in source.headers and cold_storage.cold_location_of(source) is None:
        headers = {**headers, CLASS_HEADER: source.headers[CLASS_HEADER]}

    async def describe(found: Record) -> NewObjectMetadata:
        if (found.mtime_ns, found.etag) != (source.mtime_ns, source.etag):
            raise PreconditionFailed()
        await CopySource(request).authorize_copied_tags(found)
        return replace(with_owner_and_acl(given, source), headers=headers, tags=dict(found.tags))

    record = await request.store.copy(
        bucket,
        key,
        bucket,
        key,
        describe,
        encryption=given.encryption,
        source_version=version,
        conditions=NO_CONDITIONS if version else Conditions(if_match=(source.etag,)),
        deadline=request.deadline,
    )
    await queue_event_notification(request, "ObjectCreated:Copy", record)
    return record


def with_owner_and_acl(new: NewObjectMetadata, source: Record) -> NewObjectMetadata:
    """The stored ACL is kept even while ACLs are disabled, because enabling them brings it back into force."""
    system = {name: value for name, value in new.system.items() if name != ACL}
    system |= {ACL: source.system[ACL]} if ACL in source.system else {}
    return replace(new, owner=source.owner, system=system)


def reject_transitioned_object(source: Record) -> None:
    """Raises StorageClassNotKept for an object that a lifecycle rule has transitioned: no write can keep its class."""
    if cold_storage.cold_location_of(source) is not None:
        raise CodedError(
            "StorageClassNotKept",
            f"The object is in the storage class {cold_storage.storage_class(source)}. "
            f"Its copy will be in {cold_storage.STANDARD} until a lifecycle rule transitions it again.",
        )


def _apply_metadata_edit(source: Record, edit: MetadataEdit) -> dict[str, str]:
    metadata = {name: value for name, value in source.metadata.items() if name not in edit.removed}
    for name, value in edit.metadata.items():
        if not _HEADER_NAME.fullmatch(name.lower()):
            raise CodedError(
                "InvalidArgument", f"The metadata key {name[:100]!r} is not a valid header name."
            )
        metadata[name.lower()] = _encode_header_value(name, value)
    return metadata


def _encode_header_value(name: str, text: str) -> str:
    """Returns `text` as a client's header arrives: UTF-8 bytes, read as Latin-1."""
    if _CONTROL.search(text):
        raise CodedError("InvalidArgument", f"The value of {name[:100]} has a control character.")
    return text.encode().decode("latin-1")


def build_encryption_headers(source: Record) -> dict[str, str]:
    system = source.system
    headers = {_SSE: system[METHOD]} if METHOD in system else {}
    if system.get(METHOD) == SseMethod.KMS:
        headers[f"{_SSE}-aws-kms-key-id"] = system[KEY_ID]
        if CONTEXT in system:
            headers[f"{_SSE}-context"] = system[CONTEXT]
    return headers


async def _object_lock_headers(request: Request, source: Record) -> dict[str, str]:
    """Returns the headers for a legal hold and for a retention that has not expired."""
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    if OBJECT_LOCK not in info.settings:
        return {}
    protection = await request.store.get_object_lock_state(
        request.bucket, request.key, source, deadline=request.deadline
    )
    if not protection.is_retained(request.store.trusted_clock.earliest_ns()):
        protection = replace(protection, mode=None)
    groups = object_lock.lock_headers_by_permission(protection).values()
    return {name.decode(): value.decode() for group in groups for name, value in group}


async def build_acl_grant_headers(request: Request, source: Record) -> dict[str, str]:
    rules = await request.services.authorizer.load_access_rules(request)
    if not rules.acls_enabled or ACL not in source.system:
        return {}
    grantees: dict[str, list[str]] = {}
    for grant in parse_grants(source.system[ACL], canonical_id(source.owner)):
        header = f"x-amz-grant-{grant.permission.lower().replace('_', '-')}"
        kind = "uri" if "/" in grant.grantee else "id"
        grantees.setdefault(header, []).append(f'{kind}="{grant.grantee}"')
    return {header: ",".join(names) for header, names in grantees.items()}
