"""Changes the register entry that owns a shard, when the shard has moved or is lost.

None of these changes needs a sync: if a power failure undoes one, the entry refers to the old place again, and that
is removed only after the change is durable.
"""

from __future__ import annotations

from typing import NamedTuple

from node.base.protocol import register as reg
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.register import KeyRegister
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.segment_table import IndexedShard
from node.storage_engine.errors import DriveError


class StoredShard(NamedTuple):
    """A shard and the version that it belongs to. `field` is the entry's shard field when it was found."""

    key: bytes
    epoch: bytes
    field: bytes

    @classmethod
    def from_index(cls, shard: IndexedShard) -> StoredShard:
        return cls(shard.key, shard.epoch, row_format.encode_shard_location(shard.location))


def replace_shard(catalog: Catalog, shard: StoredShard, field: bytes) -> bool:
    """Gives the shard's entry a new shard field, and releases the old place.

    Returns False, and changes no entry, if the entry no longer refers to the shard.
    """
    register = _load_owner(catalog, shard)
    if register is None:
        return False
    catalog.store_key_state(shard.key, row_format.replace_shard_field(register, shard.epoch, field))
    _release_old_place(catalog, shard)
    return True


def mark_shard_lost(catalog: Catalog, shard: StoredShard) -> None:
    """Records that an entry has no shard, and queues its repair. Without parity it keeps the damaged one."""
    if catalog.no_parity:
        queue_shard_repair(catalog, shard)
    elif replace_shard(catalog, shard, row_format.SHARD_LOST):
        catalog.enqueue_own_repair(shard.key, shard.epoch)


def queue_shard_repair(catalog: Catalog, shard: StoredShard) -> None:
    if _load_owner(catalog, shard) is not None:
        catalog.enqueue_own_repair(shard.key, shard.epoch)


def drop_unsynced_shard(catalog: Catalog, shard: StoredShard) -> None:
    """Handles a shard that a power failure lost before the drive could acknowledge it.

    An in-doubt entry is dropped, because readers would count this drive as one of its holders. The promise stays. The
    epoch is not remembered as superseded, since a repeated commit must not be accepted without being stored.
    """
    if shard.epoch not in catalog.in_doubt.get(shard.key, ()):
        mark_shard_lost(catalog, shard)
    elif (register := _load_owner(catalog, shard)) is not None:
        catalog.clear_in_doubt_marker(shard.key, shard.epoch)
        catalog.store_key_state(shard.key, reg.discard_entry(register, shard.epoch)[0])
        _release_old_place(catalog, shard)


def _load_owner(catalog: Catalog, shard: StoredShard) -> KeyRegister | None:
    """Returns the register if it still refers to the shard. Otherwise releases an index row that was left behind.

    Repair leaves such rows when it replaces a corrupt register, whose entries it cannot read.
    """
    try:
        register = catalog.load_key_state(shard.key)
    except DriveError as error:
        if error.fault is not DriveFault.CORRUPT or catalog.engine.damage or catalog.no_parity:
            raise
        catalog.enqueue_own_repair(shard.key, shard.epoch)
        register = KeyRegister()
    entry = register.find_entry(shard.epoch)
    if entry is not None and entry.payload.shard == shard.field:
        return register
    location = row_format.decode_shard_location(shard.field)
    if location is not None and catalog.segments.table.is_indexed(location):
        catalog.segments.table.release_shard(location)
    return None


def _release_old_place(catalog: Catalog, shard: StoredShard) -> None:
    location = row_format.decode_shard_location(shard.field)
    if location is None:
        catalog.release_inline_shard(shard.key, shard.epoch, shard.field)
    else:  # bypasses the store, which would count it as a client's write
        catalog.segments.table.release_shard(location)
