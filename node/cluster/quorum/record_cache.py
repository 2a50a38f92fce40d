"""Keeps the large records that clients have read, so that the next lookup need not transfer and decode them.

An entry can never be stale, because it says nothing about which version is current. Every lookup still queries a
quorum, and uses the entry only in place of a record that a drive reports to have the same id (`record.identify`).
"""

from __future__ import annotations

from dataclasses import dataclass

from node.base.limits import KIB
from node.base.protocol import record as records
from node.base.protocol.parts import PackedParts
from node.base.protocol.record import Record

_ENTRY_BYTES = 4 * KIB  # the Python objects of an entry
_FIELD_BYTES = 160  # and of each header, tag or annotation


@dataclass(frozen=True, slots=True)
class CachedRecord:
    id: bytes
    encoded: bytes
    record: Record
    memory_bytes: int


class RecordCache:
    """The last large record of each key, up to a total size. The least recently used ones are dropped."""

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self.used_bytes = 0
        self.entries: dict[bytes, CachedRecord] = {}  # by key, least recently used first

    def update(self, key: bytes, encoded: bytes, record: Record) -> None:
        """Takes the version that a lookup has found. It replaces the key's entry if its parts are packed."""
        entry = self.entries.get(key)
        self._discard(key)
        if entry is None or entry.record is not record:
            if record.inline or not isinstance(record.parts, PackedParts):
                return
            size = (
                len(key) + len(encoded) + record.parts.index_bytes + _estimate_other_fields(record)
            )
            entry = CachedRecord(records.identify(record.epoch, encoded), encoded, record, size)
        if entry.memory_bytes <= self._limit_bytes:
            while self.used_bytes + entry.memory_bytes > self._limit_bytes:
                self._discard(next(iter(self.entries)))
            self.entries[key] = entry
            self.used_bytes += entry.memory_bytes

    def _discard(self, key: bytes) -> None:
        if (entry := self.entries.pop(key, None)) is not None:
            self.used_bytes -= entry.memory_bytes


def _estimate_other_fields(record: Record) -> int:
    size = _ENTRY_BYTES
    for fields in (record.headers, record.metadata, record.tags, record.system):
        size += sum(_FIELD_BYTES + len(name) + len(text) for name, text in fields.items())
    return size
