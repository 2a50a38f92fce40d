"""Formats the CSV rows of an S3 Inventory report, with the columns in AWS's order.

Values are quoted, and keys are percent-encoded except for slashes. The id of a null version is empty, as is every
optional field of a delete marker except its date.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from urllib.parse import quote

import msgspec

from iam.model import canonical_id
from node.base.model.cold_storage import storage_class
from node.base.model.encryption import METHOD, SseMethod
from node.base.model.grants import ACL, parse_grants
from node.base.model.lifecycle_rules import LifecycleRule, earliest_expiration
from node.base.model.listings import ListedVersion
from node.base.model.object_lock_rules import UNPROTECTED, ObjectLockState
from node.base.model.replication import replication_status
from node.base.model.versions import NULL, client_visible_id
from node.base.protocol.record import Record

_ENCRYPTIONS = {SseMethod.S3: "SSE-S3", SseMethod.KMS: "SSE-KMS", SseMethod.CUSTOMER: "SSE-C"}
EXPIRATION = "LifecycleExpirationDate"
_BASE = ("Bucket", "Key")
_OF_VERSIONS = ("VersionId", "IsLatest", "IsDeleteMarker")


@dataclass(frozen=True, slots=True)
class InventoryEntry:
    """A version to report, with its bucket's `owner` and lifecycle `rules`."""

    version: ListedVersion
    owner: str
    protection: ObjectLockState = UNPROTECTED
    rules: tuple[LifecycleRule, ...] = ()
    day_ns: int = 0

    @property
    def record(self) -> Record:
        return self.version.record


def _format_timestamp(time_ns: int) -> str:
    """Formats a time as 2009-10-12T17:50:30.000Z."""
    when = datetime.fromtimestamp(time_ns // 1_000_000 / 1000, UTC)
    return when.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _format_retain_until(entry: InventoryEntry) -> str:
    return _format_timestamp(entry.protection.until_ns) if entry.protection.mode is not None else ""


def _format_encryption(entry: InventoryEntry) -> str:
    method = entry.record.system.get(METHOD)
    return "NOT-SSE" if method is None else _ENCRYPTIONS[SseMethod(method)]


def _format_bucket_key_status(entry: InventoryEntry) -> str:
    return "DISABLED" if entry.record.system.get(METHOD) == SseMethod.KMS else ""


def _format_acl(entry: InventoryEntry) -> str:
    """Returns the ACL as base64-encoded JSON, in AWS's 2022-11-10 format."""
    owner_id = canonical_id(entry.record.owner or entry.owner)
    grants = [
        {"uri": grant.grantee, "permission": grant.permission, "type": "Group"}
        if "/" in grant.grantee
        else {"canonicalId": grant.grantee, "type": "CanonicalUser", "permission": grant.permission}
        for grant in parse_grants(entry.record.system.get(ACL, ""), owner_id)
    ]
    document = {"version": "2022-11-10", "status": "AVAILABLE", "grants": grants}
    return base64.b64encode(msgspec.json.encode(document)).decode()


def _format_expiration(entry: InventoryEntry) -> str:
    """Returns the expiration date of a current version, or ""."""
    record, version = entry.record, entry.version
    if not entry.rules or not version.is_latest:
        return ""
    end = earliest_expiration(
        entry.rules, version.key, record.size, record.tags, record.mtime_ns, entry.day_ns
    )
    return "" if end is None else _format_timestamp(end[0])


OPTIONAL: dict[str, Callable[[InventoryEntry], str]] = {
    "Size": lambda entry: str(entry.record.size),
    "LastModifiedDate": lambda entry: _format_timestamp(entry.record.mtime_ns),
    "ETag": lambda entry: entry.record.etag,
    "StorageClass": lambda entry: storage_class(entry.record),
    "IsMultipartUploaded": lambda entry: _format_bool("-" in entry.record.etag),
    "ReplicationStatus": lambda entry: replication_status(entry.record),
    "EncryptionStatus": _format_encryption,
    "ObjectLockRetainUntilDate": _format_retain_until,
    "ObjectLockMode": lambda entry: entry.protection.mode or "",
    "ObjectLockLegalHoldStatus": lambda entry: "ON" if entry.protection.legal_hold else "OFF",
    "IntelligentTieringAccessTier": lambda entry: "",
    "BucketKeyStatus": _format_bucket_key_status,
    "ChecksumAlgorithm": lambda entry: ",".join(entry.record.checksums),
    "ObjectAccessControlList": _format_acl,
    "ObjectOwner": lambda entry: canonical_id(entry.record.owner or entry.owner),
    EXPIRATION: _format_expiration,
}
DELETE_MARKER_FIELDS = frozenset({"LastModifiedDate"})
OBJECT_LOCK_FIELDS = frozenset(
    {"ObjectLockRetainUntilDate", "ObjectLockMode", "ObjectLockLegalHoldStatus"}
)


def format_schema(fields: tuple[str, ...], *, all_versions: bool) -> str:
    return ", ".join((*_BASE, *(_OF_VERSIONS if all_versions else ()), *fields))


def format_row(
    bucket: str, entry: InventoryEntry, fields: tuple[str, ...], *, all_versions: bool
) -> str:
    version = entry.version
    values = [bucket, quote(version.key, safe="/")]
    if all_versions:
        version_id = "" if version.version_id == NULL else client_visible_id(version.record)
        values += (
            version_id,
            _format_bool(version.is_latest),
            _format_bool(version.is_delete_marker),
        )
    if version.is_delete_marker:
        values += (OPTIONAL[name](entry) if name in DELETE_MARKER_FIELDS else "" for name in fields)
    else:
        values += (OPTIONAL[name](entry) for name in fields)
    return '"' + '","'.join(values) + '"\n'


def _format_bool(value: bool) -> str:
    return "true" if value else "false"
