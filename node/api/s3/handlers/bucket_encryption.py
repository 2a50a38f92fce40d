"""Handlers for a bucket's encryption configuration: its default encryption, and whether SSE-C is blocked."""

from __future__ import annotations

from xml.etree.ElementTree import Element

from node.api.s3.handlers.bucket_configuration import BucketSubresource
from node.api.s3.messages import xml_schema
from node.api.s3.messages.xml_bodies import malformed_xml_error
from node.api.s3.types import Reply, Request
from node.base.config.feature_levels import LAYOUT
from node.base.model.encryption import (
    CUSTOMER_KEYS_BLOCKED,
    DEFAULT_ENCRYPTION,
    SseMethod,
    master_key_name,
)


def _parse_default_encryption(document: Element) -> dict[str, str]:
    default = document.find("{*}Rule/{*}ApplyServerSideEncryptionByDefault")
    if default is None:
        if not _list_blocked_types(document):
            raise malformed_xml_error()
        return {}
    method = xml_schema.first_child_text(default, "SSEAlgorithm")
    key = default.findtext("{*}KMSMasterKeyID", "").strip()
    if method not in (SseMethod.S3, SseMethod.KMS) or (key and method != SseMethod.KMS):
        raise malformed_xml_error()
    return {DEFAULT_ENCRYPTION: f"{method} {master_key_name(key)}".strip()}


def _list_blocked_types(document: Element) -> set[str | None]:
    path = "{*}Rule/{*}BlockedEncryptionTypes/{*}EncryptionType"
    found = {each.text for each in document.iterfind(path)}
    if found not in (set(), {"NONE"}, {"SSE-C"}):
        raise malformed_xml_error("EncryptionType must be either NONE or SSE-C")
    return found


def _derive_settings(document: Element) -> dict[str, str]:
    blocked = {CUSTOMER_KEYS_BLOCKED: "true"} if "SSE-C" in _list_blocked_types(document) else {}
    return _parse_default_encryption(document) | blocked


ENCRYPTION = BucketSubresource(
    setting="encryption",
    root="ServerSideEncryptionConfiguration",
    grammar={
        "ServerSideEncryptionConfiguration": "Rule",
        "Rule": "ApplyServerSideEncryptionByDefault? BlockedEncryptionTypes? BucketKeyEnabled?",
        "BlockedEncryptionTypes": "EncryptionType*",
        "ApplyServerSideEncryptionByDefault": "SSEAlgorithm KMSMasterKeyID?",
    },
    check=_derive_settings,
    derived=_derive_settings,
    missing=(
        "ServerSideEncryptionConfigurationNotFoundError",
        "The server side encryption configuration was not found",
    ),
)


async def put_encryption(request: Request) -> Reply:
    document = xml_schema.parse_and_validate(request.document, ENCRYPTION.root, ENCRYPTION.grammar)
    if CUSTOMER_KEYS_BLOCKED in _derive_settings(document):  # an older node would accept SSE-C
        await request.store.require_feature_level(LAYOUT, deadline=request.deadline)
    return await ENCRYPTION.put(request)
