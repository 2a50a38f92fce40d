"""What a drive has acknowledged, in memory of the node: it outlives the drive's process, not the power.

Theory of operation. After a failed sync the kernel may call pages clean that no device has. The process that met
it ends, and its successor may trust only what it reads back from the device. Whether that is all that was
acknowledged only a witness beside the drive can tell: the number of the last write that was synced, and the
shard files that became whole lately. After a power-off there is no witness, and none is needed: then the device
is all there is, and the page cache cannot pretend.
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
    """One drive's. Written by one process at a time, from any of its threads."""

    def __init__(self, memory: mmap.mmap | None = None) -> None:
        """`memory`: BYTES that other processes of this drive had, or will have; its own if there is none."""
        self._memory = memory if memory is not None else mmap.mmap(-1, BYTES)
        self.acknowledged = 0  # number of the last write that an answer of this process waited for
        self._lock = threading.Lock()

    def meet(self, drive_id: bytes, *, empty: bool) -> None:
        """Forgets what it knows of another drive, or of one that is `empty` by right."""
        if empty or _DRIVE.unpack_from(self._memory)[0] != drive_id:
            self._memory[:] = bytes(BYTES)
            _DRIVE.pack_into(self._memory, 0, drive_id)

    @property
    def durable(self) -> int:
        """Number of the last write to the catalog that a sync has covered."""
        return int(_NUMBER.unpack_from(self._memory, _DURABLE_AT)[0])

    def synced(self, number: int) -> None:
        """A sync that began after this write has succeeded."""
        with self._lock:
            if number > _NUMBER.unpack_from(self._memory, _DURABLE_AT)[0]:
                _NUMBER.pack_into(self._memory, _DURABLE_AT, number)

    @property
    def rollback_checked(self) -> bool:
        """Whether the node has heard of the others that this drive knows all it should."""
        return bool(self._memory[_CHECKED_AT])

    def pass_rollback_check(self) -> None:
        self._memory[_CHECKED_AT] = 1

    def file_synced(self, data_id: bytes) -> None:
        """A shard file became whole. The last 168 are remembered."""
        with self._lock:
            count = _NUMBER.unpack_from(self._memory, _COUNT_AT)[0]
            at = _FILES_AT + count % _FILES * _FILE.size
            _FILE.pack_into(self._memory, at, data_id, time.monotonic())
            _NUMBER.pack_into(self._memory, _COUNT_AT, count + 1)

    # ---- doubt -------------------------------------------------------------------------------------
    @property
    def doubted(self) -> bool:
        """Whether a sync or a write has failed since the drive was last verified."""
        return self._doubted_at > 0

    @property
    def _doubted_at(self) -> float:
        return float(_TIME.unpack_from(self._memory, _DOUBTED_AT)[0])

    def doubt(self) -> None:
        """A sync or a write has failed."""
        if not self.doubted:
            _TIME.pack_into(self._memory, _DOUBTED_AT, time.monotonic())

    def trust(self) -> None:
        """The drive was verified."""
        _TIME.pack_into(self._memory, _DOUBTED_AT, 0.0)

    def files_in_doubt(self, before_s: float) -> list[bytes]:
        """Files that became whole within `before_s` before the failure, or after it."""
        since = self._doubted_at - before_s
        count = min(_NUMBER.unpack_from(self._memory, _COUNT_AT)[0], _FILES)
        found = (_FILE.unpack_from(self._memory, _FILES_AT + n * _FILE.size) for n in range(count))
        return [data_id for data_id, at in found if at >= since]
