"""Describes a version independently of the store that has it, so that two stores can compare and copy it. No I/O.

Replication's annotations are part of the description: clients see the status, and after a promotion the pending
versions are still pending.
"""

from __future__ import annotations

import hashlib

import msgspec
import xxhash

from node.base.errors import TargetFailed
from node.base.model import cold_storage
from node.base.model.object_lock_rules import initial_lock_state
from node.base.model.versions import AT_SOURCE, NULL_SORT_KEY, identify_data, sort_key_of
from node.base.protocol import record as records
from node.base.protocol.record import Part, Record, RecordKind
from node.base.protocol.stub import without_stub_mark
from node.services.documents.store import SystemDocument
from node.services.objects.version_records import CLAIMED
from node.services.standby.key_messages import VersionState

DIGEST_BYTES = 16
COPIED_IN_TERM = "copied-in-term"  # annotates what a former primary copies while it rejoins
_LOCAL = frozenset({CLAIMED, COPIED_IN_TERM})
_encode = msgspec.msgpack.Encoder(order="deterministic").encode


def to_portable(record: Record) -> Record:
    """Returns the record without its epoch, its shards and its place in cold storage."""
    record = without_stub_mark(record)
    if cold_storage.cold_location_of(record) is not None:
        record = cold_storage.without_cold_location(cold_storage.with_pre_transition_parts(record))
    return records.replace(
        record,
        epoch=b"",
        base=b"",
        bucket_generation=0,
        pool=0,
        k=0,
        n=0,
        rotation=0,
        inline=False,
        parts=tuple(Part(p.number, p.size, b"", 1, p.etag, p.checksums) for p in record.parts),
        system={name: text for name, text in record.system.items() if name not in _LOCAL},
    )


def describe_version(record: Record, lock: SystemDocument | None) -> VersionState:
    if lock is None:
        return VersionState(to_portable(record), str(initial_lock_state(record)))
    return VersionState(to_portable(record), lock.data.decode(), dict(lock.annotations))


def with_metadata_of(wanted: Record, stored: Record) -> Record:
    """Returns the stored record with the metadata of a portable one that has the same data."""
    shared = to_portable(stored).system.keys() - {NULL_SORT_KEY}
    plain = cold_storage.headers_without_class_and_restore(stored)
    return records.replace(
        stored,
        headers=cold_storage.headers_without_class_and_restore(wanted)
        | {name: text for name, text in stored.headers.items() if name not in plain},
        metadata=wanted.metadata,
        checksums=wanted.checksums,
        owner=wanted.owner,
        tags=wanted.tags,
        system=wanted.system | {n: text for n, text in stored.system.items() if n not in shared},
    )


def is_stand_in(record: Record, *, is_versioned: bool) -> bool:
    """Returns whether a record exists only for an unfinished migration. Such records are not copied."""
    return AT_SOURCE in record.system or (record.kind == RecordKind.MARKER and not is_versioned)


def digest_data(record: Record) -> bytes:
    """Identifies a version and its stored bytes, whatever its metadata. `record` may be stored or portable."""
    record = cold_storage.with_pre_transition_parts(record)
    checksums = [part.checksums for part in record.parts]
    is_placeholder = AT_SOURCE in record.system
    return _digest(
        sort_key_of(record), int(record.kind), identify_data(record), checksums, is_placeholder
    )


def digest_record(record: Record) -> bytes:
    """Identifies a portable record. The storage class is left out, because only a transition changes it."""
    return _digest(
        digest_data(record),
        cold_storage.headers_without_class_and_restore(record),
        record.metadata,
        record.checksums,
        record.owner,
        record.tags,
        {name: text for name, text in record.system.items() if name != NULL_SORT_KEY},
    )


def fingerprint_version(state: VersionState) -> bytes:
    return _digest(digest_record(state.record), state.lock, state.lock_annotations)


def combine_fingerprints(one: bytes, other: bytes) -> bytes:
    """Is independent of order, so two stores may divide a key into pages differently. b"" is neutral."""
    return (int.from_bytes(one) ^ int.from_bytes(other)).to_bytes(DIGEST_BYTES)


def append_range_digest(data: bytes) -> bytes:
    return data + xxhash.xxh3_128_digest(data)


def verify_range(response: bytes, size: int) -> memoryview:
    """Returns the data in a response to ReadData. Raises TargetFailed if it is not what the source has read."""
    data = memoryview(response)[:-DIGEST_BYTES]
    if len(data) != size or xxhash.xxh3_128_digest(data) != response[-DIGEST_BYTES:]:
        raise TargetFailed("the primary's data was damaged in transit")
    return data


def _digest(*values: object) -> bytes:
    return hashlib.blake2b(_encode(values), digest_size=DIGEST_BYTES).digest()
