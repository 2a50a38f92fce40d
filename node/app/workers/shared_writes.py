"""Keeps the recent writes of the epoch cache in shared memory, because only one worker is notified of each.

A key hashes to one entry and replaces what was there. Entries have no mutex. Their checksum covers the key, so an
entry of another key, or one that two processes wrote at once, is a cache miss.
"""

from __future__ import annotations

import struct
import zlib
from hashlib import blake2b

from node.base.protocol.epoch import EPOCH_BYTES
from node.cluster.quorum.epoch_cache import LastWrite, SetKey
from node.runtime.system.shared_memory import SharedMemory

_VALUE = struct.Struct(f"<{EPOCH_BYTES}s??")
_CHECKSUM_BYTES = 14
_ENTRY_BYTES = _VALUE.size + _CHECKSUM_BYTES


class SharedRecentWrites:
    """Implements `RecentWrites` for all processes of a node."""

    def __init__(self, memory: SharedMemory) -> None:
        self.memory = memory
        self._data = memory.data
        self._count = len(memory.data) // _ENTRY_BYTES

    @classmethod
    def create(cls, count: int) -> SharedRecentWrites:
        return cls(SharedMemory.create("holdfast-epochs", count * _ENTRY_BYTES))

    def get(self, key: SetKey, /) -> LastWrite | None:
        entry = self._data[self._locate(key)]
        value = entry[: _VALUE.size]
        return LastWrite(*_VALUE.unpack(value)) if entry == _add_checksum(key, value) else None

    def put(self, key: SetKey, write: LastWrite) -> None:
        value = _VALUE.pack(write.epoch, write.is_object, write.here)
        self._data[self._locate(key)] = _add_checksum(key, value)

    def discard(self, key: SetKey) -> None:
        self._data[self._locate(key)] = bytes(_ENTRY_BYTES)

    def _locate(self, key: SetKey) -> slice:
        begin = zlib.crc32(key[1], key[0]) % self._count * _ENTRY_BYTES
        return slice(begin, begin + _ENTRY_BYTES)


def _add_checksum(key: SetKey, value: bytes) -> bytes:
    return value + blake2b(b"%b%d %b" % (value, *key)).digest()[:_CHECKSUM_BYTES]
