"""Defines how an object's metadata record shows that its data is in cold storage at a remote target.

The record keeps all metadata that clients see. Its parts, which name shard files, move into an annotation together
with the remote location, so that no job searches for shards that are gone. `with_pre_transition_parts` puts them back.
A restored object has local parts again until the restore expires, and keeps its remote location.
"""

from __future__ import annotations

import base64
from email.utils import formatdate

import msgspec

from node.base.protocol import record as records
from node.base.protocol.record import CLASS_HEADER, Part, Record

STANDARD = "STANDARD"
RESTORE_HEADER = "x-amz-restore"  # stored in the object's headers, like CLASS_HEADER
SUM_BYTES = 8
_LOCATION, _UNTIL = "cold", "restored"


class ColdLocation(msgspec.Struct, frozen=True, array_like=True):
    """Where cold data is stored: object `name` in `target` (TARGET/BUCKET). `sums` has each block's XXH3-64.

    Those of a large object would not fit into a record. If `has_pages`, they are in further remote objects of
    COLD_PAGE_BLOCKS checksums each, and `sums` has the XXH3-64 of each of these pages.
    """

    target: str
    name: str
    sums: bytes
    parts: tuple[Part, ...]
    has_pages: bool = False


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(ColdLocation).decode


def cold_location_of(record: Record) -> ColdLocation | None:
    """Returns the remote location of the data, or None if the object was never transitioned."""
    text = record.system.get(_LOCATION)
    return None if text is None else _decode(base64.b64decode(text))


def page_name(name: str, number: int) -> str:
    """Returns the remote name of a page of the block checksums of the remote object `name`."""
    return f"{name}.sums.{number}"


def storage_class(record: Record) -> str:
    return record.headers.get(CLASS_HEADER, STANDARD)


def is_remote_only(record: Record) -> bool:
    """Returns whether the object is in cold storage and has no restored copy."""
    return not record.parts and _LOCATION in record.system


def with_pre_transition_parts(record: Record) -> Record:
    """Returns the record with the part layout that clients see."""
    if not is_remote_only(record):
        return record
    location = cold_location_of(record)
    assert location is not None
    return records.replace(record, parts=location.parts)


def headers_without_class_and_restore(record: Record) -> dict[str, str]:
    """Returns the headers without storage class and restore status, which a copy does not inherit."""
    return {n: v for n, v in record.headers.items() if n not in (CLASS_HEADER, RESTORE_HEADER)}


def with_cold_location(record: Record, name: str, location: ColdLocation) -> Record:
    """Returns the record after its transition to `location`, in the storage class `name`."""
    system = {**record.system, _LOCATION: base64.b64encode(_encode(location)).decode()}
    headers = {**headers_without_class_and_restore(record), CLASS_HEADER: name}
    return records.replace(record, parts=(), headers=headers, system=system)


def without_cold_location(record: Record) -> Record:
    """Returns a restored version as it was before its transition."""
    system = {name: text for name, text in record.system.items() if name not in (_LOCATION, _UNTIL)}
    return records.replace(record, headers=headers_without_class_and_restore(record), system=system)


def with_restore_expiry(record: Record, until_s: float) -> Record:
    """Returns the record with a restore that lasts until `until_s`. An existing restore gets the new expiry."""
    if is_remote_only(record):
        header = 'ongoing-request="true"'
    else:
        header = f'ongoing-request="false", expiry-date="{formatdate(until_s, usegmt=True)}"'
    return records.replace(
        record,
        headers={**record.headers, RESTORE_HEADER: header},
        system={**record.system, _UNTIL: str(until_s)},
    )


def without_restored_copy(record: Record) -> Record:
    headers = {name: text for name, text in record.headers.items() if name != RESTORE_HEADER}
    system = {name: text for name, text in record.system.items() if name != _UNTIL}
    return records.replace(record, parts=(), headers=headers, system=system)


def restore_expiry(record: Record) -> float | None:
    """Returns when the restored copy expires, or None if no restore was requested."""
    return float(record.system[_UNTIL]) if _UNTIL in record.system else None
