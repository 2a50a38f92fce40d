"""Checks that a catalog still has every synced write, before RocksDB's recovery changes it.

Recovery takes damage in a log or at the end of the manifest for a power failure. It drops what follows, and then
deletes the logs and the tables that it no longer knows. It also replays a log whose predecessor is gone, so the last
sequence number is not enough: the tables and the logs must also follow each other without a gap.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from pathlib import Path

from node.base import file_lookup
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.catalog.rocksdb import preview_recovery
from node.storage_engine.catalog.watermarks import rolled_back_error
from node.storage_engine.errors import DriveError, from_os_error

# RocksDB's log format: blocks of fragments, which form batches. RocksDB verifies the checksums.
_BLOCK_BYTES = 32 * 1024
_FRAGMENT = struct.Struct("<4xHB")  # length, type
_WHOLE, _MIDDLE, _LAST = 1, 3, 4  # 2 begins a batch
_BATCH = struct.Struct("<QI")  # first sequence number, count


def verify_catalog(path: str, synced: int) -> None:
    """Raises DriveError (ROLLED_BACK, CORRUPT or IO) unless recovery would keep all writes up to `synced`."""
    if not synced:
        return
    recovered, _ = preview_recovery(path, with_logs=True)
    if recovered < synced:
        raise rolled_back_error(f"{synced - recovered} catalog changes")
    if log := _find_log_after_gap(Path(path), synced):
        raise DriveError(
            DriveFault.CORRUPT,
            f"its catalog has lost acknowledged writes: the MANIFEST, or the log before {log.name}, is damaged",
        )


def _find_log_after_gap(folder: Path, synced: int) -> Path | None:
    flushed, first_needed = preview_recovery(str(folder), with_logs=False)
    logs = sorted(each for each in _list_numbers(folder, r"(\d+)\.log") if each >= first_needed)
    # `flushed` is that of the most advanced column family, so it can hide the loss of the oldest log. That log has
    # the number `first_needed`, unless it was created together with the manifest.
    oldest = max([first_needed, *(each + 1 for each in _list_numbers(folder, r"MANIFEST-(\d+)"))])
    reached = None
    for number in logs:
        log = folder / f"{number:06}.log"
        for first, count in _read_batches(log):
            if reached is None:
                if number > oldest and first <= synced:
                    return log
                reached = min(flushed, first - 1)
            if reached >= synced:
                return None
            if first > reached + 1:
                return log
            if number == logs[-1]:
                return None  # RocksDB has read this one as far as necessary
            reached = max(reached, first + count - 1)
    return None


def _list_numbers(folder: Path, pattern: str) -> list[int]:
    return [
        int(found[1])
        for file in file_lookup.glob(folder, "*")
        if (found := re.fullmatch(pattern, file.name))
    ]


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
