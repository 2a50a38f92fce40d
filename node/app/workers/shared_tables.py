"""Groups the tables that a node's main process creates in shared memory and passes to each worker."""

from __future__ import annotations

from dataclasses import dataclass

from node.app.workers.lock_slots import SLOTS_PER_WORKER, LockSlots
from node.app.workers.shared_writes import SharedRecentWrites
from node.base.limits import EPOCH_CACHE_KEYS
from node.runtime.system.shared_memory import SharedMemory


@dataclass(frozen=True, slots=True)
class SharedTables:
    locks: LockSlots
    writes: SharedRecentWrites

    @classmethod
    def create(cls, workers: int) -> SharedTables:
        return cls(
            LockSlots.create(workers * SLOTS_PER_WORKER),
            SharedRecentWrites.create(workers * EPOCH_CACHE_KEYS),
        )

    @classmethod
    def from_descriptors(cls, locks: int, writes: int) -> SharedTables:
        return cls(LockSlots(SharedMemory(locks)), SharedRecentWrites(SharedMemory(writes)))

    @property
    def descriptors(self) -> tuple[int, int]:
        return self.locks.memory.descriptor, self.writes.memory.descriptor
