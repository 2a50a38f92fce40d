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

BYTES = 4096

_DRIVE = struct.Struct("=16s")
_NUMBER = struct.Struct("=Q")
_TIME = struct.Struct("=d")
_FILE = struct.Struct("=16sd")
_DURABLE_AT, _DOUBTED_AT, _COUNT_AT, _CHECKED_AT, _FILES_AT = 16, 24, 32, 40, 64
_FILES = (BYTES - _FILES_AT) // _FILE.size


class AckRecord:
    """The acknowledgement record of one drive. Used by one process at a time, from any thread."""

    def __init__(self, memory: mmap.mmap | None = None) -> None:
        """`memory` is BYTES of memory shared with this drive's other processes; private memory by default."""
        self._memory = memory if memory is not None else mmap.mmap(-1, BYTES)
        self.acknowledged = 0  # sequence number of the last write that this process acknowledged
        self._lock = threading.Lock()

    def bind_to_drive(self, drive_id: bytes, *, empty: bool) -> None:
        """Clears the record if it belongs to another drive, or if this drive is legitimately `empty`."""
        if empty or _DRIVE.unpack_from(self._memory)[0] != drive_id:
            self._memory[:] = bytes(BYTES)
            self.acknowledged = 0
            _DRIVE.pack_into(self._memory, 0, drive_id)

    @property
    def synced_sequence_number(self) -> int:
        return int(_NUMBER.unpack_from(self._memory, _DURABLE_AT)[0])

    def record_catalog_sync(self, number: int) -> None:
        with self._lock:
            if number > _NUMBER.unpack_from(self._memory, _DURABLE_AT)[0]:
                _NUMBER.pack_into(self._memory, _DURABLE_AT, number)

    @property
    def has_passed_rollback_check(self) -> bool:
        """Returns whether the drive has passed the rollback check since the node started."""
        return bool(self._memory[_CHECKED_AT])

    def mark_rollback_check_passed(self) -> None:
        self._memory[_CHECKED_AT] = 1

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

    def clear_sync_failure(self) -> None:
        _TIME.pack_into(self._memory, _DOUBTED_AT, 0.0)

    def files_synced_near_failure(self, before_s: float) -> list[bytes]:
        """Returns the files completed from `before_s` before the failure onward."""
        since = self._sync_failed_at - before_s
        count = min(_NUMBER.unpack_from(self._memory, _COUNT_AT)[0], _FILES)
        found = (_FILE.unpack_from(self._memory, _FILES_AT + n * _FILE.size) for n in range(count))
        return [data_id for data_id, at in found if at >= since]
