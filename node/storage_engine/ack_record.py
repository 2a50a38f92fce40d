"""An in-memory record of a drive's acknowledged writes, which survives a restart of the drive process.

After a failed sync, the kernel may treat unwritten pages as clean, so the next process trusts only what it reads
from the device. This record, owned by the node, shows whether anything acknowledged is missing: it holds the last
synced sequence number and the recently completed shard files. A power failure erases it, but also the page cache.
"""

from __future__ import annotations

import mmap
import struct
import threading
import time
from collections.abc import Container, Iterator

_PAGE_BYTES = 4096
BYTES = 256 * _PAGE_BYTES  # a page for each slot; unused ones take no memory
_UNUSED, _RELEASED = bytes(16), b"\xff" * 16  # in place of a slot's id

_DRIVE = struct.Struct("=16s")
_NUMBER = struct.Struct("=Q")
_TIME = struct.Struct("=d")
_FILE = struct.Struct("=16sd")
_DURABLE_AT, _DOUBTED_AT, _COUNT_AT, _CHECKED_AT, _INCARNATION_AT, _FILES_AT = (
    16,
    24,
    32,
    40,
    48,
    64,
)
_FILES = (_PAGE_BYTES - _FILES_AT) // _FILE.size


class AckRecord:
    """The acknowledgement record of one slot. Used by one process at a time, from any thread."""

    def __init__(self, memory: mmap.mmap | memoryview | None = None) -> None:
        """`memory` is shared with this drive's other processes. The top slot's has the other slots' pages too."""
        self._memory = memoryview(memory if memory is not None else mmap.mmap(-1, BYTES))
        self.acknowledged = 0  # sequence number of the last write that this process acknowledged
        self._synced = self._memory[_DURABLE_AT:_DOUBTED_AT].cast("Q")
        self._lock = threading.Lock()

    def bind_to_drive(self, drive_id: bytes, *, empty: bool) -> None:
        """Clears the record if it belongs to another drive, or if this drive is legitimately `empty`."""
        if empty or _DRIVE.unpack_from(self._memory)[0] != drive_id:
            self._memory[_DRIVE.size : _PAGE_BYTES] = bytes(_PAGE_BYTES - _DRIVE.size)
            self.acknowledged = 0
            _DRIVE.pack_into(self._memory, 0, drive_id)

    def for_slot(self, slot_id: bytes) -> AckRecord:
        """Returns another slot's record. If no page is free, the slot repeats its rollback check in each process."""
        pages = dict(self._list_pages())
        record = AckRecord(pages.get(slot_id) or pages.get(_RELEASED) or pages.get(_UNUSED))
        record.bind_to_drive(slot_id, empty=False)
        return record

    def keep_slots(self, slot_ids: Container[bytes]) -> None:
        """Releases the pages of all others."""
        for owner, page in self._list_pages():
            if owner != _UNUSED and owner not in slot_ids:
                _DRIVE.pack_into(page, 0, _RELEASED)

    def _list_pages(self) -> Iterator[tuple[bytes, memoryview]]:
        for at in range(_PAGE_BYTES, len(self._memory), _PAGE_BYTES):
            owner = _DRIVE.unpack_from(self._memory, at)[0]
            yield owner, self._memory[at : at + _PAGE_BYTES]
            if owner == _UNUSED:
                return

    @property
    def synced_sequence_number(self) -> int:
        return self._synced[0]

    def record_catalog_sync(self, number: int) -> None:
        with self._lock:
            if number > self._synced[0]:
                self._synced[0] = number

    @property
    def has_passed_rollback_check(self) -> bool:
        """Returns whether the drive has passed the rollback check since the node started."""
        return bool(self._memory[_CHECKED_AT])

    def mark_rollback_check_passed(self) -> None:
        self._memory[_CHECKED_AT] = 1

    def record_incarnation(self, incarnation: int) -> None:
        _NUMBER.pack_into(self._memory, _INCARNATION_AT, incarnation)

    def detect_other_copy(self, incarnation: int) -> bool:
        """Returns whether the catalog is not the one that passed the rollback check, which it must then repeat."""
        known = _NUMBER.unpack_from(self._memory, _INCARNATION_AT)[0]
        if is_other := self.has_passed_rollback_check and known not in (0, incarnation):
            self._memory[_CHECKED_AT] = 0
        return is_other

    def record_file_sync(self, data_id: bytes) -> None:
        """Records a completed shard file. The last 168 are kept."""
        with self._lock:
            count = _NUMBER.unpack_from(self._memory, _COUNT_AT)[0]
            at = _FILES_AT + count % _FILES * _FILE.size
            _FILE.pack_into(self._memory, at, data_id, time.monotonic())
            _NUMBER.pack_into(self._memory, _COUNT_AT, count + 1)

    # ---- failed syncs ----
    @property
    def has_sync_failure(self) -> bool:
        """Returns whether a sync or write has failed since the drive was last verified."""
        return self._sync_failed_at > 0

    @property
    def _sync_failed_at(self) -> float:
        return float(_TIME.unpack_from(self._memory, _DOUBTED_AT)[0])

    def record_sync_failure(self) -> None:
        if not self.has_sync_failure:
            _TIME.pack_into(self._memory, _DOUBTED_AT, time.monotonic())
        for _, page in self._list_pages():  # they share the device
            AckRecord(page).record_sync_failure()

    def clear_sync_failure(self) -> None:
        _TIME.pack_into(self._memory, _DOUBTED_AT, 0.0)

    def files_synced_near_failure(self, before_s: float) -> list[bytes]:
        """Returns the files completed from `before_s` before the failure onward."""
        since = self._sync_failed_at - before_s
        count = min(_NUMBER.unpack_from(self._memory, _COUNT_AT)[0], _FILES)
        found = (_FILE.unpack_from(self._memory, _FILES_AT + n * _FILE.size) for n in range(count))
        return [data_id for data_id, at in found if at >= since]
