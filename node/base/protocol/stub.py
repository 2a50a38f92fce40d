"""Defines the record that a request writes to a key's new erasure set instead of copying its data (decision 0076).

A stub has the version's metadata and parts, and inline shards that fail their checksums. Code that does not know
of stubs therefore takes it for a damaged copy, and keeps the data in the previous set.
"""

from __future__ import annotations

from typing import TypeGuard

from node.base.protocol import record as records
from node.base.protocol.record import Record

STUB_SHARD = b"the data has not moved yet"
# The id of the first part, which changes when the data is copied, and the k and n of the data.
_AWAITED = "awaits-data"


def is_stub(record: Record | None) -> TypeGuard[Record]:
    if record is None or not record.inline or _AWAITED not in record.system:
        return False
    return record.system[_AWAITED].split()[0] == record.parts[0].data_id.hex()


def mark_as_stub(record: Record) -> Record:
    system = {**record.system, _AWAITED: f"{record.parts[0].data_id.hex()} {record.k} {record.n}"}
    return records.replace(record, inline=True, system=system)


def with_awaited_code(stub: Record) -> Record:
    """Returns a record that describes the shard files in the previous set, except for their places."""
    _, k, n = stub.system[_AWAITED].split()
    return records.replace(stub, inline=False, k=int(k), n=int(n))


def without_stub_mark(record: Record) -> Record:
    return records.replace(record, system={n: t for n, t in record.system.items() if n != _AWAITED})


def is_stub_of(record: Record | None, original: Record) -> TypeGuard[Record]:
    return is_stub(record) and record.parts == original.parts
