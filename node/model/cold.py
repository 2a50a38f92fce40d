"""Storage classes beside STANDARD: objects whose data lies at another S3 endpoint. Values and rules only.

A record keeps all that clients see of its object. Its parts, which name shard files, stand in an annotation together
with the place of the data: so nothing looks for shards that are not here, and who needs the parts gets them by `with_original_parts`.
A restored object has parts of its own again, until they are let go; its place is still known.
"""

from __future__ import annotations

import base64
from email.utils import formatdate

import msgspec

from node.protocol import record as records
from node.protocol.record import CLASS_HEADER, Part, Record

STANDARD = "STANDARD"
RESTORE_HEADER = "x-amz-restore"  # among an object's headers, as CLASS_HEADER is
_LOCATION, _UNTIL = "cold", "restored"


class ColdLocation(msgspec.Struct, frozen=True, array_like=True):
    """`target`: TARGET/BUCKET. `name`: of the object there. `sums`: XXH3-64 of each COLD_BLOCK_BYTES of its data."""

    target: str
    name: str
    sums: bytes
    parts: tuple[Part, ...]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(ColdLocation).decode


def location_of(record: Record) -> ColdLocation | None:
    """Where its data is kept beside, or instead of, this cluster."""
    text = record.system.get(_LOCATION)
    return None if text is None else _decode(base64.b64decode(text))


def storage_class(record: Record) -> str:
    return record.headers.get(CLASS_HEADER, STANDARD)


def is_remote_only(record: Record) -> bool:
    """Whether its data is nowhere in this cluster."""
    return not record.parts and _LOCATION in record.system


def with_original_parts(record: Record) -> Record:
    """With the parts that clients know."""
    if not is_remote_only(record):
        return record
    place = location_of(record)
    assert place is not None
    return records.replace(record, parts=place.parts)


def own_headers(record: Record) -> dict[str, str]:
    """What the object was given: a copy of it has no storage class and no restoration."""
    return {n: v for n, v in record.headers.items() if n not in (CLASS_HEADER, RESTORE_HEADER)}


# ---- changes of a record --------------------------------------------------------------------------------
def transitioned(record: Record, name: str, place: ColdLocation) -> Record:
    """Its data is at `place` alone from now on. `name`: the storage class."""
    system = {**record.system, _LOCATION: base64.b64encode(_encode(place)).decode()}
    headers = {**own_headers(record), CLASS_HEADER: name}
    return records.replace(record, parts=(), headers=headers, system=system)


def with_restore(record: Record, until_s: float) -> Record:
    """A copy of the data is to be here until then. Where there is one, that has a new end."""
    if is_remote_only(record):
        header = 'ongoing-request="true"'
    else:
        header = f'ongoing-request="false", expiry-date="{formatdate(until_s, usegmt=True)}"'
    return records.replace(
        record,
        headers={**record.headers, RESTORE_HEADER: header},
        system={**record.system, _UNTIL: str(until_s)},
    )


def without_restore(record: Record) -> Record:
    """The copy here ends; the data is at its place."""
    headers = {name: text for name, text in record.headers.items() if name != RESTORE_HEADER}
    system = {name: text for name, text in record.system.items() if name != _UNTIL}
    return records.replace(record, parts=(), headers=headers, system=system)


def restore_expiry(record: Record) -> float | None:
    """Until when a copy is to be here; None: nobody has asked for one."""
    return float(record.system[_UNTIL]) if _UNTIL in record.system else None
