"""The ids of versions: what clients call them, and where each stands among the others of its key."""

from __future__ import annotations

from typing import TypeGuard

from node.protocol import record as records
from node.protocol.record import Kind, Record


def time_of(place: str) -> int:
    """The number that a version's id or place begins with, the later the higher: microseconds, where it was new."""
    return (1 << 64) - 1 - int(place[:16], 16)


VERSION_PREFIX = records.VERSION_PREFIX

NULL = "null"  # what clients call the null version

VERSIONING = "versioning"  # the bucket's setting: one of these, or absent

ENABLED, SUSPENDED = "Enabled", "Suspended"

NULL_PLACE = "n"  # behind the place of a null version

PLACE = "place"  # of a null version that was written after others, in its annotations


def public_id(record: Record) -> str:
    """A version's id as clients know it."""
    return record.version_id or NULL


def is_version(record: Record | None) -> TypeGuard[Record]:
    """Whether a key has a current version, if only a delete marker."""
    return record is not None and record.kind in (Kind.OBJECT, Kind.MARKER)


LAST = (1 << 64) - 1


def next_id(epoch: bytes, mtime_ns: int, there: Record | None) -> str:
    """48 hex digits, unique by the epoch; later versions come first."""
    moment = mtime_ns // 1000
    if there is not None:
        moment = max(moment, time_of(place_of(there)) + 1)
    return f"{LAST - moment:016x}{epoch[8:].hex()}"


def place_of(record: Record) -> str:
    """Where a version stands among the kept ones of its key."""
    if record.version_id:
        return record.version_id
    by_time = f"{LAST - record.mtime_ns // 1000:016x}{'0' * 32}"
    return record.system.get(PLACE, by_time) + NULL_PLACE


def age_of(record: Record) -> str:
    """Sorts the versions of a key by their age, the oldest first."""
    return f"{time_of(place_of(record)):016x}{place_of(record)[16:]}"
