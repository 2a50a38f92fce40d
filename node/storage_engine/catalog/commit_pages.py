"""Accepts the plain commits of a batch together, which moves and bulk deletes consist of.

A commit is plain if it adds an object with an embedded shard to a key without a row, or a tombstone to a key whose
only entry is committed and live. The result is exactly that of `KeyOps.commit`, which gets all other commits and
therefore makes every refusal (tests/property/test_commit_pages.py).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from node.base.protocol import drive_ops
from node.base.protocol import record as rec
from node.base.protocol.bucket_labels import CATALOG_PREFIX as BUCKET_KEY_PREFIX
from node.base.protocol.register import EntryRow, KeyRegister, RegisterEntry
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import MAX_KEY_BYTES, Catalog
from node.storage_engine.catalog.key_ops import ROW_BYTES
from node.storage_engine.catalog.row_format import REGISTER, RegisterRow
from node.storage_engine.errors import DriveError
from node.storage_engine.folder_files import FreeSpace

_TOMBSTONE = int(rec.RecordKind.TOMBSTONE)


def accept_plain_commits(
    catalog: Catalog, space: FreeSpace, commits: Sequence[drive_ops.Commit]
) -> dict[bytes, bytes]:
    """Returns the accepted epochs by key. The keys must be distinct, and the votes must wait for a flush."""
    if catalog.rebuilding:
        return {}
    try:
        registers, usage, size_bytes = _plan_rows(catalog, commits)
        if size_bytes:
            space.reserve_space(size_bytes, catalog.is_move)
    except DriveError, rec.RecordError:
        return {}  # only the commits concerned must fail
    if not registers:
        return {}
    catalog.store_in_doubt_writes(registers)
    _prepare_for_notifications(catalog, registers, usage)
    catalog.index_new_tombstones([key for key in registers if key not in usage])
    return {key: register.highest for key, register in registers.items()}


def _plan_rows(
    catalog: Catalog, commits: Sequence[drive_ops.Commit]
) -> tuple[dict[bytes, RegisterRow], dict[bytes, rec.UsageDelta], int]:
    """Returns the new rows of the plain commits, and the usage and space of the objects among them."""
    commits = [
        op
        for op in commits
        if op.view >= catalog.view
        and 0 < len(op.key) <= MAX_KEY_BYTES
        and op.key not in catalog.in_doubt
        and not op.key.startswith(BUCKET_KEY_PREFIX)
    ]
    buckets = {op.key.partition(b"\0")[0] for op in commits}
    fence = max(map(catalog.load_bucket_fence, buckets), default=0)
    # Consecutive lookups are much faster than those with other work in between.
    values = [catalog.get(REGISTER + op.key) for op in commits]
    registers, usage, size_bytes = {}, {}, 0
    for op, value in zip(commits, values, strict=True):
        record = rec.decode_head_if_no_shard_files(op.record)
        field = row_format.encode_inline_shard_field(op.shard)
        if record.bucket_generation <= fence or field == row_format.SHARD_APART:
            continue
        entry = EntryRow(record.epoch, record.base, op.record, field)
        if record.kind != _TOMBSTONE:
            if value is None and record.inline and catalog.floor <= entry.base < entry.epoch:
                registers[op.key] = RegisterRow(entry.epoch, (entry,))
                usage[op.key] = rec.usage_contribution(record)
                size_bytes += len(op.shard) + ROW_BYTES
        elif value is not None:
            old = row_format.decode_register(REGISTER + op.key, value)
            is_live = len(old.entries) == 1 and not rec.is_tombstone(old.entries[0].record)
            if is_live and old.highest <= entry.base < entry.epoch:
                registers[op.key] = RegisterRow(entry.epoch, (old.entries[0], entry))
    return registers, usage, size_bytes


def _prepare_for_notifications(
    catalog: Catalog, registers: Mapping[bytes, RegisterRow], usage: Mapping[bytes, rec.UsageDelta]
) -> None:
    for key, register in registers.items():
        if key in usage:
            catalog.alone[key] = (register.highest, usage[key])
        else:
            old, new = register.entries
            entries = RegisterEntry(old.epoch, True, old), RegisterEntry(new.epoch, False, new)
            catalog.cache_key_state(key, KeyRegister(new.epoch, entries))
