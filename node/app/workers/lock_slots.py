"""Holds a node's uncontended key locks in shared memory, so that any worker can grant and release them.

Each resource hashes to one slot, which is in one of three states:

    FREE --a worker grants--> GRANTED --a worker releases--> FREE
    FREE or GRANTED --the main process reserves--> RESERVED --the main process frees--> FREE

The main process reserves a slot while its lock table has an entry for one of the slot's resources, and moves the
slot's grant into that table. A worker sends it every request that a slot cannot serve. No step waits for another
process, and the state is written last, so a worker may freeze or die at any point.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator
from typing import NamedTuple

from locks.messages import Owner, Release, decode, encode
from node.runtime.system.shared_memory import SharedMemory

SLOTS_PER_WORKER = 8192  # so that about one lock in a hundred collides with another
_RECORD_BYTES = 512  # locks of longer names are left to the main process
_HEAD = struct.Struct("<dH")  # when it was granted, and the length of the Release that ends it
_REVISION = struct.Struct("<I")
_TAIL_BYTES = _REVISION.size + 1
_FREE, _GRANTED, _RESERVED = range(3)
_RESERVE_ATTEMPTS = 32  # enough to outlast a worker that is running


class SlotGrant(NamedTuple):
    resources: tuple[str, ...]
    owner: Owner
    granted_s: float


class SlotBusy(Exception):
    """A worker was interrupted while it changed the slot."""


class LockSlots:
    """One process's view of the slots. The memory has their records and states, `oldest_revision` and `is_open`."""

    def __init__(self, memory: SharedMemory) -> None:
        self.memory = memory
        self._data = memory.data
        self._count = (len(memory.data) - _TAIL_BYTES) // (_RECORD_BYTES + 1)
        self._states = self._count * _RECORD_BYTES

    @classmethod
    def create(cls, count: int) -> LockSlots:
        return cls(SharedMemory.create("holdfast-locks", count * (_RECORD_BYTES + 1) + _TAIL_BYTES))

    def find_slot(self, resource: str) -> int:
        return zlib.crc32(resource.encode()) % self._count

    @property
    def is_open(self) -> bool:
        """Whether workers may grant, which they must not until the lock server has recovered."""
        return bool(self._data[-1])

    @property
    def oldest_revision(self) -> int:
        """The oldest revision of the lock servers under which workers may grant."""
        revision: int = _REVISION.unpack_from(self._data, -_TAIL_BYTES)[0]
        return revision

    # ---- workers --------------------------------------------------------------------------------
    def try_grant(self, resource: str, owner: Owner, now_s: float) -> bool:
        data, slot = self._data, self.find_slot(resource)
        release = encode(Release((resource,), owner))
        if not self.is_open or _HEAD.size + len(release) > _RECORD_BYTES:
            return False
        if not self._try_lock_in_state(slot, _FREE):
            return False
        record = _HEAD.pack(now_s, len(release)) + release
        data[slot * _RECORD_BYTES : slot * _RECORD_BYTES + len(record)] = record
        data[self._states + slot] = _GRANTED
        self.memory.unlock(slot)
        return True

    def try_release(self, resource: str, release: bytes) -> bool:
        """Frees the slot if it has the grant that the encoded Release names."""
        slot = self.find_slot(resource)
        if not self._try_lock_in_state(slot, _GRANTED):
            return False
        is_match = self._read_record(slot)[1] == release
        if is_match:
            self._data[self._states + slot] = _FREE
        self.memory.unlock(slot)
        return is_match

    def _try_lock_in_state(self, slot: int, state: int) -> bool:
        # The first check keeps the writers of a contended key away from the mutex, which the main process needs.
        if self._data[self._states + slot] != state or not self.memory.try_lock(slot):
            return False
        if self._data[self._states + slot] == state:
            return True
        self.memory.unlock(slot)
        return False

    def _read_record(self, slot: int) -> tuple[float, bytes]:
        granted_s, length = _HEAD.unpack_from(self._data, slot * _RECORD_BYTES)
        begin = slot * _RECORD_BYTES + _HEAD.size
        return granted_s, self._data[begin : begin + length]

    # ---- the main process -----------------------------------------------------------------------
    def open(self) -> None:
        self._data[-1] = 1

    def set_oldest_revision(self, revision: int) -> None:
        self._data[-_TAIL_BYTES:-1] = _REVISION.pack(revision)  # pack_into would clear it first

    def reserve(self, slot: int) -> SlotGrant | None:
        """Closes a slot to the workers and returns the grant that it had. Raises SlotBusy."""
        if not any(self.memory.try_lock(slot) for _ in range(_RESERVE_ATTEMPTS)):
            raise SlotBusy
        state, self._data[self._states + slot] = self._data[self._states + slot], _RESERVED
        self.memory.unlock(slot)
        if state != _GRANTED:
            return None
        granted_s, encoded = self._read_record(slot)
        release = decode(encoded)
        assert isinstance(release, Release)
        return SlotGrant(release.resources, release.owner, granted_s)

    def free(self, slot: int) -> None:
        """Ends a reservation. It needs no mutex, because workers never change a reserved slot."""
        self._data[self._states + slot] = _FREE

    def count_granted(self) -> int:
        return self._data[self._states : -_TAIL_BYTES].count(_GRANTED)

    def list_granted(self) -> Iterator[tuple[int, float]]:
        """Yields the slots that have a grant, and its time. Workers keep changing them meanwhile."""
        at, end = self._states - 1, self._states + self._count
        while (at := self._data.find(bytes([_GRANTED]), at + 1, end)) >= 0:
            slot = at - self._states
            yield slot, _HEAD.unpack_from(self._data, slot * _RECORD_BYTES)[0]
