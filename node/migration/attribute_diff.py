"""Compares the attributes of a source object version with those of its migrated copy, without doing I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from node.base.model.cold_storage import STANDARD, headers_without_class_and_restore
from node.base.model.encryption import KEY_ID, METHOD, SseMethod
from node.base.model.object_lock_rules import ObjectLockState, initial_lock_state, parse_lock_state
from node.base.protocol import record as records
from node.base.protocol.record import CLASS_HEADER, Record

# In a record's annotations: the protection that both sides had when they were last brought into agreement.
_AGREED = "origin-protection"
_REDUCED = "REDUCED_REDUNDANCY"
# What servers report for an object that was uploaded without a content type.
_UNTYPED = ("binary/octet-stream", "application/octet-stream")

TAGS, PROTECTION = "tags", "retention or legal hold"


def diff_immutable_attributes(source: Record, local: Record) -> list[str]:
    """Names what differs among the attributes that only writing the object again can change."""
    pairs = {
        "headers": (_comparable_headers(source), _comparable_headers(local)),
        "metadata": (source.metadata, local.metadata),
    }
    return [name for name, (theirs, ours) in pairs.items() if theirs != ours]


def diff_upload_layout(source: Record, local: Record) -> list[str]:
    same = {
        "ETag": source.etag == local.etag,
        "parts": not (source.parts and local.parts) or _has_same_parts(source, local),
        "checksum": source.checksums.items() <= local.checksums.items(),
        "storage class": _storage_class_matches(source, local),
    }
    return [name for name, is_same in same.items() if not is_same]


def is_encryption_preserved(source: Record, local: Record) -> bool:
    """A plaintext object may be encrypted here, by the bucket's default. The reverse is never acceptable."""
    method, key = source.system.get(METHOD), source.system.get(KEY_ID)
    if method is None:
        return True
    if method != local.system.get(METHOD):
        return False
    return method != SseMethod.KMS or not key or key == local.system.get(KEY_ID)


def _comparable_headers(record: Record) -> Mapping[str, str]:
    headers = headers_without_class_and_restore(record)
    if headers.get("content-type") in _UNTYPED:
        del headers["content-type"]
    return headers


def _has_same_parts(source: Record, local: Record) -> bool:
    """During a restore, the source also gets replicas of new versions, and replication closes gaps in part numbers."""
    return [(part.number, part.size) for part in source.parts] in (
        [(part.number, part.size) for part in local.parts],
        [(number, part.size) for number, part in enumerate(local.parts, start=1)],
    )


def _storage_class_matches(source: Record, local: Record) -> bool:
    """A lifecycle rule here may have moved the copy to a class of this cluster."""
    theirs, ours = (one.headers.get(CLASS_HEADER, STANDARD) for one in (source, local))
    return theirs == ours or ours not in (STANDARD, _REDUCED)


def is_same_lock_state(first: ObjectLockState, second: ObjectLockState, now_s: float) -> bool:
    """Servers differ in the precision of dates, and in whether they report a retention that has ended."""

    def effective(one: ObjectLockState) -> tuple[object, ...]:
        retention = (one.mode, one.until_ns // 10**9) if one.is_retained(int(now_s * 1e9)) else ()
        return (*retention, bool(one.legal_hold))

    return effective(first) == effective(second)


def last_synced_lock_state(record: Record) -> ObjectLockState:
    """Returns the last protection that both sides had. The side that differs from it is the one that changed."""
    if _AGREED in record.system:
        return parse_lock_state(record.system[_AGREED])
    return initial_lock_state(record)


def synced_lock_state_updater(protection: ObjectLockState) -> Callable[[Record], Record]:
    def note(record: Record) -> Record:
        if protection == last_synced_lock_state(record):
            return record
        return records.replace(record, system={**record.system, _AGREED: str(protection)})

    return note
