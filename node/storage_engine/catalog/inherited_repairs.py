"""Keeps a version's queued repair when the version gets a new record.

Repairs are queued by key and epoch. Both can change while the shard files stay: when a version is tagged, becomes
noncurrent or becomes current again. Known damage would otherwise be neither repaired nor listed until the next scrub.
"""

from __future__ import annotations

import contextlib

from node.base.model.versions import sort_key_of
from node.base.protocol import record as rec
from node.storage_engine.catalog.catalog import Catalog, shard_file_ids
from node.storage_engine.errors import DriveError

_NONCURRENT_PREFIX = rec.catalog_key(rec.SYSTEM_BUCKET, rec.VERSION_PREFIX)


def find_inherited_repair(catalog: Catalog, key: bytes, record: rec.Record) -> tuple[int, ...]:
    """Returns the slots that are queued for repair under an earlier record with the same shard files."""
    slots: set[int] = set()
    for source in (key, _derive_other_key(key, record)):
        with contextlib.suppress(DriveError):  # a corrupt row must not fail another key's write
            if (queued := catalog.get_repair_entry(source)) is not None and any(
                entry.epoch <= queued.epoch
                and shard_file_ids(rec.decode(entry.payload.record)) == shard_file_ids(record)
                for entry in catalog.load_key_state(source).entries
            ):
                slots.update(queued.missed)
    return tuple(sorted(slots))


def _derive_other_key(key: bytes, record: rec.Record) -> bytes:
    """Converts between a version's current and noncurrent keys (node.services.objects.version_names)."""
    if key.startswith(_NONCURRENT_PREFIX):
        return key.removeprefix(_NONCURRENT_PREFIX).rpartition(b"\0")[0].replace(b"/", b"\0", 1)
    return _NONCURRENT_PREFIX + key.replace(b"\0", b"/", 1) + b"\0" + sort_key_of(record).encode()
