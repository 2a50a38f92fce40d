"""Reads the bucket and server settings that MinIO stores as objects of its system bucket."""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

import msgspec

from node.api.s3.messages.xml_parser import parse_untrusted_xml
from node.base.config.brokers import KINDS
from node.base.config.minio_brokers import UNNAMED_TARGET
from node.base.config.minio_names import MINIO_SYSTEM
from node.base.errors import CodedError
from node.base.limits import ARCHIVE_UNPACKED_BYTES
from node.base.model.notifications import parse_target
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
SERVER_SETTING = "the server setting"  # begins the note about one
# A subsystem is in use as a whole if its `enable` is on or, without that, if it has one of these.
_ADDRESSES = ("config_url", "server_addr", "url")
_OFF = ("off", "false", "0", "disabled")
_UNSET = ("", "0s", "0ms", *_OFF)
# MinIO also stores its defaults. Release 2025-01-20 writes these, and otherwise one of _UNSET. Where another release
# differs, a setting is named needlessly, which is better than hiding one.
_DEFAULTS = {
    "api": {
        "cluster_deadline": "10s", "cors_allow_origin": "*", "remote_transport_deadline": "2h",
        "list_quorum": "strict", "replication_priority": "auto", "replication_max_workers": "500",
        "replication_max_lrg_workers": "10", "transition_workers": "100", "stale_uploads_cleanup_interval": "6h",
        "stale_uploads_expiry": "24h", "delete_cleanup_interval": "5m", "odirect": "on", "root_access": "on",
        "object_max_versions": str(2**63 - 1),
    },
    "browser": {
        "csp_policy": "default-src 'self' 'unsafe-eval' 'unsafe-inline'; script-src 'self' https://unpkg.com;  "
        "connect-src 'self' https://unpkg.com;",
        "referrer_policy": "strict-origin-when-cross-origin",
    },
    "drive": {"max_timeout": "30s"},
    "etcd": {"coredns_path": "/skydns"},
    "heal": {"max_sleep": "250ms", "max_io": "100"},
    "ilm": {"transition_workers": "100", "expiration_workers": "100"},
    "scanner": {"speed": "default", "alert_excess_versions": "100", "alert_excess_folders": "50000"},
    "storage_class": {"rrs": "EC:1", "optimize": "availability"},
}  # fmt: skip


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
    except UnreadableSetting, ValueError, LookupError, TypeError:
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
    except AttributeError, KeyError, TypeError:
        raise UnreadableSetting("config/config.json has an unknown format") from None


def list_changed_settings(settings: Mapping[str, Mapping[str, str]]) -> dict[str, str]:
    """Returns the values that are not MinIO's defaults, by "SUBSYSTEM KEY". A service in use has one, "SUBSYSTEM"."""
    found = {}
    for name, values in sorted(settings.items()):
        if "enable" in values or not values.keys().isdisjoint(_ADDRESSES):
            enable = values.get("enable")
            if enable.lower() not in _OFF if enable else any(map(values.get, _ADDRESSES)):
                found[name] = "on"
            continue
        defaults = _DEFAULTS.get(name, {})
        for key, value in values.items():
            if (
                value not in (("", defaults[key]) if key in defaults else _UNSET)
                and key != "comment"
            ):
                found[f"{name} {key}"] = value
    return found


def list_variables(setting: str, values: Mapping[str, str]) -> list[str]:
    """Returns the assignments that replace a stored identity provider, with … for what may be secret."""
    subsystem, _, target = setting.partition(":")
    found = []
    for key, value in values.items():
        if value not in _UNSET and key not in ("enable", "comment"):
            is_secret = key.endswith(("password", "secret")) or ("://" in value and "@" in value)
            name = f"MINIO_{subsystem}_{key}".upper() + (target and f"_{target}")
            found.append(f"{name}={'…' if is_secret else shlex.quote(value)}")
    return found


def name_event_target(setting: str) -> str:
    """Returns the name that rules have for a setting such as notify_kafka:NAME, or "" if it is no supported target."""
    subsystem, _, name = setting.partition(":")
    kind, name = subsystem.removeprefix("notify_"), name or UNNAMED_TARGET
    if subsystem == "notify_webhook":
        return name
    return f"{name}:{kind}" if kind in KINDS else ""


def list_event_targets(bucket: StoredBucket) -> set[str]:
    """Returns the webhooks and supported brokers that the bucket's rules name."""
    found = set()
    with suppress(ValueError):  # applying the document reports it
        for queue in parse_untrusted_xml(bucket.documents.get("notification", b"")).iterfind(
            "{*}QueueConfiguration/{*}Queue"
        ):
            with suppress(CodedError):
                found.add(parse_target((queue.text or "").strip()))
    return found


def read_json(installation: Installation, key: str) -> Any:
    data = _read_system_object(installation, key)
    try:
        return None if data is None else json.loads(data)
    except ValueError, RecursionError:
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
