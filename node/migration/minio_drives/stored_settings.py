"""Reads the bucket and server settings that MinIO stores as objects of its system bucket."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

import msgspec

from node.base.config.minio_names import MINIO_SYSTEM
from node.base.limits import ARCHIVE_UNPACKED_BYTES
from node.migration.minio_drives.installation import Installation
from node.migration.minio_drives.key_walk import KeyWalker
from node.migration.minio_drives.object_data import UnreadableData, read_data
from node.migration.minio_drives.versions import has_history

QUOTA = "quota"
_SAMPLED_KEYS = 100
_HEADER = b"\1\0\1\0"
_BUCKET_FIELDS = {  # by the subresource in S3
    "versioning": "VersioningConfigXML",
    "object-lock": "ObjectLockConfigXML",
    "lifecycle": "LifecycleConfigXML",
    "tagging": "TaggingConfigXML",
    "encryption": "EncryptionConfigXML",
    "notification": "NotificationConfigXML",
    "policy": "PolicyConfigJSON",
    "replication": "ReplicationConfigXML",
    QUOTA: "QuotaConfigJSON",
}
_VERSIONED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
_LOCKED = (
    b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>"
    b"</ObjectLockConfiguration>"
)
# A subsystem is in use if its `enable` is on or, without that, if it has one of these.
_ADDRESSES = ("config_url", "server_addr", "url")
_IRRELEVANT_SUBSYSTEMS = ("compression", "callhome")


class UnreadableSetting(Exception):
    pass


@dataclass(frozen=True, slots=True)
class StoredBucket:
    """`documents` are by subresource. With a `problem`, they are the settings that destroy and expose nothing."""

    documents: Mapping[str, bytes] = field(default_factory=dict)
    created_s: float = 0.0
    problem: str = ""


def read_bucket(installation: Installation, bucket: str) -> StoredBucket:
    try:
        data = _read_system_object(installation, f"buckets/{bucket}/.metadata.bin")
        if data is None:  # made with mkdir, or lost
            if _seems_versioned(installation, bucket):
                raise UnreadableSetting("it has versions, but no stored settings")
            return StoredBucket()
        fields = msgspec.msgpack.decode(data.removeprefix(_HEADER), type=dict[str, Any])
    except (UnreadableSetting, ValueError) as error:
        return StoredBucket({"versioning": _VERSIONED, "object-lock": _LOCKED}, problem=str(error))
    documents = {query: fields[name] for query, name in _BUCKET_FIELDS.items() if fields.get(name)}
    if fields.get("LockEnabled"):
        documents = {"versioning": _VERSIONED, "object-lock": _LOCKED, **documents}
    created = fields.get("Created")
    is_time = isinstance(created, msgspec.msgpack.Ext)
    seconds = int.from_bytes(created.data[:8], "big", signed=True) if created and is_time else 0
    return StoredBucket(documents, max(seconds, 0))


def _seems_versioned(installation: Installation, bucket: str) -> bool:
    keys = islice(KeyWalker().iter_candidates(installation, bucket), _SAMPLED_KEYS)
    return any(has_history(installation.read_key(bucket, key)) for key in keys)


def list_pools(installation: Installation) -> list[str]:
    """Returns the arguments with which MinIO last ran, one for each pool, or [] if it kept none."""
    try:
        data = _read_system_object(installation, "pool.bin") or b""
        return [pool["cl"] for pool in msgspec.msgpack.decode(data[len(_HEADER) :])["pls"]]
    except (UnreadableSetting, ValueError, LookupError, TypeError):
        return []


def read_server_settings(installation: Installation) -> dict[str, dict[str, str]]:
    """Returns what `mc admin config set` stored, by subsystem. Raises UnreadableSetting."""
    stored = read_json(installation, "config/config.json") or {}
    try:
        return {
            f"{subsystem}:{target}".removesuffix(":_"): {one["key"]: one["value"] for one in pairs}
            for subsystem, targets in stored.items()
            for target, pairs in targets.items()
            if pairs
        }
    except (AttributeError, KeyError, TypeError):
        raise UnreadableSetting("config/config.json has an unknown format") from None


def list_used_subsystems(settings: Mapping[str, Mapping[str, str]]) -> list[str]:
    def is_used(values: Mapping[str, str]) -> bool:
        if values.get("root_access") == "off":
            return True
        enable = values.get("enable")
        return enable == "on" if enable else any(map(values.get, _ADDRESSES))

    return [
        name
        for name, values in sorted(settings.items())
        if is_used(values) and name not in _IRRELEVANT_SUBSYSTEMS
    ]


def read_json(installation: Installation, key: str) -> Any:
    data = _read_system_object(installation, key)
    try:
        return None if data is None else json.loads(data)
    except (ValueError, RecursionError):
        raise UnreadableSetting(f"{MINIO_SYSTEM}/{key} is encrypted") from None


def _read_system_object(installation: Installation, key: str) -> bytes | None:
    versions = installation.read_key(MINIO_SYSTEM, key)
    if not versions or (versions[0].metadata.is_marker and not versions[0].problem):
        return None
    try:
        if versions[0].metadata.size > ARCHIVE_UNPACKED_BYTES:
            raise UnreadableData("is too large")
        return read_data(versions[0], 0, versions[0].metadata.size)
    except UnreadableData as error:
        raise UnreadableSetting(f"{MINIO_SYSTEM}/{key} {error}") from None
