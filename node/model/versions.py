"""The ids of versions: what clients call them, and where each stands among the others of its key."""

from __future__ import annotations

import hashlib
import re
from typing import TypeGuard
from uuid import UUID

from node.protocol import record as records
from node.protocol.record import Kind, Record


def time_of(place: str) -> int:
    """The number that a version's id or place begins with, the later the higher: microseconds, where it was new."""
    return (1 << 64) - 1 - int(place[:16], 16)


VERSION_PREFIX = records.VERSION_PREFIX

NULL = "null"  # what clients call the null version

VERSIONING = "versioning"  # the bucket's setting: one of these, or absent

ENABLED, SUSPENDED = "Enabled", "Suspended"

NULL_SUFFIX = "n"  # behind the place of a null version

NULL_SORT_KEY = "place"  # of a null version that was written after others, in its annotations

# Annotations of a version that a migration copied: its ETag at the source, its id there, and a flag that clients see
# this id. Commit ebd8a24 wrote only the first.
ORIGIN, SOURCE_ID, SHOWS_SOURCE_ID = "origin", "source-id", "source-id-shown"

_OWN_ID = re.compile(r"[0-9a-f]{48}")
# The ids of other servers: MinIO's UUIDs, and the 31 or more characters of SeaweedFS, Ceph and AWS.
_SOURCE_ID = re.compile(r"[A-Za-z0-9._+/=-]{31,1024}")


def public_id(record: Record) -> str:
    """Returns the id by which every node finds a version. Responses to clients carry `shown_id`."""
    return record.version_id or NULL


def shown_id(record: Record) -> str:
    """Returns the id that clients see, which for a migrated version is the one it had at the source."""
    if SHOWS_SOURCE_ID in record.system:
        return record.system[SOURCE_ID]
    return record.version_id or NULL


def is_own_id(version_id: str) -> bool:
    return _OWN_ID.fullmatch(version_id) is not None


def is_source_id(version_id: str) -> bool:
    """Returns whether the text can be an id that another server gave a version."""
    return not is_own_id(version_id) and _SOURCE_ID.fullmatch(version_id) is not None


def source_mark(source_id: str) -> str:
    """Returns the 32 hex digits that stand for a source's id in the place of the copy."""
    try:
        return UUID(source_id).hex
    except ValueError:
        return hashlib.blake2b(source_id.encode(), digest_size=16).hexdigest()


def mark_in(place: str) -> str:
    """Returns the part of a place that distinguishes a version from the others of its key."""
    return place[16:48]


def has_id(record: Record, version_id: str) -> bool:
    """Returns whether `version_id` names this version, either here or at the source that it was migrated from."""
    if public_id(record) == version_id:
        return True
    if source_id := record.system.get(SOURCE_ID):
        return source_id == version_id
    is_copy = ORIGIN in record.system or SOURCE_ID in record.system
    return is_copy and mark_in(record.version_id) == source_mark(version_id)


def is_version(record: Record | None) -> TypeGuard[Record]:
    """Whether a key has a current version, if only a delete marker."""
    return record is not None and record.kind in (Kind.OBJECT, Kind.MARKER)


LAST = (1 << 64) - 1


def next_id(epoch: bytes, mtime_ns: int, there: Record | None) -> str:
    """48 hex digits, unique by the epoch; later versions come first."""
    moment = mtime_ns // 1000
    if there is not None:
        moment = max(moment, time_of(sort_key_of(there)) + 1)
    return f"{LAST - moment:016x}{epoch[8:].hex()}"


def sort_key_of(record: Record) -> str:
    """Where a version stands among the kept ones of its key."""
    if record.version_id:
        return record.version_id
    by_time = f"{LAST - record.mtime_ns // 1000:016x}{'0' * 32}"
    return record.system.get(NULL_SORT_KEY, by_time) + NULL_SUFFIX


def age_of(record: Record) -> str:
    """Sorts the versions of a key by their age, the oldest first."""
    return f"{time_of(sort_key_of(record)):016x}{sort_key_of(record)[16:]}"
