"""Checks that a catalog still has every synced write, before RocksDB's recovery changes it.

Recovery takes damage in a log or at the end of the manifest for a power failure. It drops what follows, and then
deletes the logs and the tables that it no longer knows. It also replays a log whose predecessor is gone, so the last
sequence number is not enough: the tables and the logs must also follow each other without a gap.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path

from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog.rocksdb import preview_recovery
from node.storage_engine.catalog.watermarks import rolled_back_error
from node.storage_engine.errors import DriveError, from_os_error

# RocksDB's log format: blocks of fragments, which form batches. RocksDB verifies the checksums.
_BLOCK_BYTES = 32 * 1024
_FRAGMENT = struct.Struct("<4xHB")  # length, type
_WHOLE, _FIRST, _MIDDLE, _LAST = 1, 2, 3, 4
_BATCH = struct.Struct("<QI")  # first sequence number, count


def verify_catalog(path: str, synced: int) -> None:
    """Raises DriveError (ROLLED_BACK, CORRUPT or IO) unless recovery would keep all writes up to `synced`."""
    if not synced:
        return
    reached, first_log = preview_recovery(path, with_logs=False)
    logs = [log for log in Path(path).glob("*.log") if log.stem.isdecimal()]
    logs = sorted((log for log in logs if int(log.stem) >= first_log), key=lambda f: int(f.stem))
    recovered, _ = preview_recovery(path, with_logs=True)
    if recovered < synced:
        raise rolled_back_error(f"{synced - recovered} catalog changes")
    for log in logs:
        for first, count in _read_batches(log):
            if reached >= synced:
                return
            if first > reached + 1:
                raise DriveError(
                    DriveFault.CORRUPT,
                    f"its catalog has lost changes {reached + 1} to {first - 1}: its MANIFEST, "
                    f"or the log before {log.name}, is damaged",
                )
            if log == logs[-1]:
                return  # RocksDB has read it up to `recovered`
            reached = max(reached, first + count - 1)


def _read_batches(log: Path) -> Iterator[tuple[int, int]]:
    """Yields the first sequence number and the number of changes of each complete batch."""
    head = b""
    try:
        with log.open("rb") as file:
            while block := file.read(_BLOCK_BYTES):
                end = 0
                while (start := end + _FRAGMENT.size) <= len(block):
                    length, kind = _FRAGMENT.unpack_from(block, end)
                    if (end := start + length) > len(block):
                        return
                    head = head if kind in (_MIDDLE, _LAST) else b""
                    head += block[start : min(end, start + _BATCH.size)]
                    if kind in (_WHOLE, _LAST) and len(head) >= _BATCH.size:
                        yield _BATCH.unpack_from(head)
    except OSError as error:
        raise from_os_error(error, f"reading {log.name}", writing=False) from error
