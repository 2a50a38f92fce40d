"""Quarantines shard files that the catalog does not reference, after an unclean shutdown.

They are kept for DRIVE_QUARANTINE_KEEP_S, or until space is low. Only unfinished rebuilds (".new") are deleted
immediately. A drive without parity keeps everything that could be the only copy of an object.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Callable

from erasure.errors import ShardHeaderError
from erasure.frame import CHECKSUM_BYTES, HEADER_BYTES, ShardHeader
from node.storage_engine import drive_reset, folder_files
from node.storage_engine.errors import DriveError
from node.storage_engine.shards.files import REBUILD_SUFFIX

DRIVE_QUARANTINE_KEEP_S = 24 * 3600.0


def quarantine_orphans(
    path: str, owned: Callable[[bytes], bool], rebuilding: Callable[[bytes], bool]
) -> int:
    """Quarantines every shard file that is not `owned`, and returns how many were moved."""
    moved = 0
    root = os.path.join(path, folder_files.SHARDS)
    for directory in sorted(os.listdir(root)):
        with (
            contextlib.suppress(NotADirectoryError),
            os.scandir(os.path.join(root, directory)) as entries,
        ):
            names = [entry.name for entry in entries]
            for name in names:
                moved += _quarantine_if_orphan(
                    path, os.path.join(root, directory), name, owned, rebuilding
                )
    return moved


def _quarantine_if_orphan(
    path: str,
    directory: str,
    name: str,
    owned: Callable[[bytes], bool],
    rebuilding: Callable[[bytes], bool],
) -> int:
    stem = name.removesuffix(REBUILD_SUFFIX)
    try:
        data_id = bytes.fromhex(stem)
    except ValueError:
        return 0  # not a shard file name
    file = os.path.join(directory, name)
    with contextlib.suppress(OSError):
        if stem != name:
            if not rebuilding(data_id):
                os.unlink(file)
        elif not owned(data_id):
            os.rename(file, os.path.join(path, folder_files.QUARANTINE, name))
            os.utime(os.path.join(path, folder_files.QUARANTINE, name))
            return 1
    return 0


def purge_interrupted_uploads(path: str) -> None:
    """Deletes the quarantined shard files that were never written to their end, and so never acknowledged."""
    with (
        contextlib.suppress(OSError),
        os.scandir(os.path.join(path, folder_files.QUARANTINE)) as entries,
    ):
        for entry in entries:
            with contextlib.suppress(OSError, ShardHeaderError):
                if _is_unfinished(entry.path, entry.name):
                    os.unlink(entry.path)


def _is_unfinished(file: str, name: str) -> bool:
    descriptor = os.open(file, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if not (start := os.pread(descriptor, HEADER_BYTES, 0)):
            return True
        header = ShardHeader.decode(start)
        shape = header.layout
        if not name.startswith(header.data_id.hex()) or not shape.stripes:
            return False
        # A frame begins with its checksum, and preallocated space reads as zeros.
        last_frame = shape.shard_file_bytes - shape.frame_bytes(shape.stripes - 1)
        is_short = os.fstat(descriptor).st_size < shape.shard_file_bytes
        return is_short or not any(os.pread(descriptor, CHECKSUM_BYTES, last_frame))
    finally:
        os.close(descriptor)


def purge_quarantine(
    path: str,
    before_s: float,
    needs_space: Callable[[], bool] = lambda: False,
) -> int:
    """Deletes quarantined entries, oldest first, while they precede `before_s` or the drive `needs_space`.

    A folder holds whole slots, which go to node.storage_engine.slot_guard instead. Returns how many entries have left.
    """
    found: list[tuple[float, str, bool]] = []
    with (
        contextlib.suppress(OSError),
        os.scandir(os.path.join(path, folder_files.QUARANTINE)) as entries,
    ):
        for entry in entries:
            with contextlib.suppress(OSError):
                status = entry.stat(follow_symlinks=False)
                found.append((status.st_mtime, entry.path, stat.S_ISDIR(status.st_mode)))
    removed = 0
    for since_s, name, is_directory in sorted(found):
        if since_s >= before_s and not needs_space():
            break
        with contextlib.suppress(OSError, DriveError):
            if is_directory:  # the retired contents of a rebuilt drive
                drive_reset.release_quarantined(path, name)
            else:
                os.unlink(name)
            removed += 1
    return removed
