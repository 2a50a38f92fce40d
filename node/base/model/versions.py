"""Version ids, and the sort keys that order the versions of an object, newest first."""

from __future__ import annotations

import hashlib
import re
from typing import TypeGuard
from uuid import UUID

from node.base.model.encryption import SEALS
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind

VERSION_PREFIX = records.VERSION_PREFIX

NULL = "null"  # the id of the null version for clients

VERSIONING = "versioning"  # bucket setting: ENABLED, SUSPENDED or absent

ENABLED, SUSPENDED = "Enabled", "Suspended"

NULL_SUFFIX = "n"  # ends the sort key of a null version

NULL_SORT_KEY = "place"  # annotation of a null version written after other versions

# Annotations of a migrated version: its ETag at the source, its id there, and a flag that clients see that id.
# Versions migrated by release 0.1.0 have only the first.
ORIGIN, SOURCE_ID, SHOWS_SOURCE_ID = "origin", "source-id", "source-id-shown"
# Annotates a placeholder: a migrating version whose data is still at the source (node.migration.stand_ins).
AT_SOURCE = "at-source"

_OWN_ID = re.compile(r"[0-9a-f]{48}")
# The ids of other servers: MinIO's UUIDs, and the 31 or more characters of SeaweedFS, Ceph and AWS.
_SOURCE_ID = re.compile(r"[A-Za-z0-9._+/=-]{31,1024}")


LAST = (1 << 64) - 1


def sort_key_timestamp_us(sort_key: str) -> int:
    return LAST - int(sort_key[:16], 16)


def version_id_or_null(record: Record) -> str:
    """Returns the id by which every node finds a version. Responses to clients carry `client_visible_id`."""
    return record.version_id or NULL


def client_visible_id(record: Record) -> str:
    """Returns the id that clients see, which for a migrated version is the one it had at the source."""
    if SHOWS_SOURCE_ID in record.system:
        return record.system[SOURCE_ID]
    return record.version_id or NULL


def is_holdfast_version_id(version_id: str) -> bool:
    return _OWN_ID.fullmatch(version_id) is not None


def is_foreign_version_id(version_id: str) -> bool:
    return not is_holdfast_version_id(version_id) and _SOURCE_ID.fullmatch(version_id) is not None


def foreign_id_to_sort_suffix(source_id: str) -> str:
    """Returns the 32 hex digits that represent a source's version id in the sort key of the copy."""
    try:
        return UUID(source_id).hex
    except ValueError:
        return hashlib.blake2b(source_id.encode(), digest_size=16).hexdigest()


def sort_key_suffix(sort_key: str) -> str:
    """Returns the part of a sort key that distinguishes a version from the others of its key."""
    return sort_key[16:48]


def matches_version_id(record: Record, version_id: str) -> bool:
    """Returns whether `version_id` names this version, either here or at the source that it was migrated from."""
    if version_id_or_null(record) == version_id:
        return True
    if source_id := record.system.get(SOURCE_ID):
        return source_id == version_id
    is_copy = ORIGIN in record.system or SOURCE_ID in record.system
    return is_copy and sort_key_suffix(record.version_id) == foreign_id_to_sort_suffix(version_id)


def is_object_or_delete_marker(record: Record | None) -> TypeGuard[Record]:
    return record is not None and record.kind in (RecordKind.OBJECT, RecordKind.MARKER)


def next_version_id(epoch: bytes, mtime_ns: int, latest: Record | None) -> str:
    """Returns a version id of 48 hex digits, made unique by the epoch. Later versions sort first."""
    moment = mtime_ns // 1000
    if latest is not None:
        moment = max(moment, sort_key_timestamp_us(sort_key_of(latest)) + 1)
    return f"{LAST - moment:016x}{epoch[8:].hex()}"


def sort_key_of(record: Record) -> str:
    """Returns the string that orders a version among those of its key, newest first."""
    if record.version_id:
        return record.version_id
    by_time = f"{LAST - record.mtime_ns // 1000:016x}{'0' * 32}"
    return record.system.get(NULL_SORT_KEY, by_time) + NULL_SUFFIX


def oldest_first_sort_key(record: Record) -> str:
    return f"{sort_key_timestamp_us(sort_key_of(record)):016x}{sort_key_of(record)[16:]}"


def identify_data(record: Record) -> object:
    """Returns the fields that neither a move nor a change of metadata alters."""
    parts = [(part.number, part.size, part.etag) for part in record.parts]
    return record.version_id, record.mtime_ns, record.etag, parts, record.system.get(SEALS)
