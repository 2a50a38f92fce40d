"""Keeps checksummed copies of format.json beside the catalog and the journal, and repairs format.json from them.

format.json has no checksum, and older releases rewrite it without the copy. A difference counts as damage only
if no release can have made it: the file is missing, is not JSON, or differs in a single bit.
"""

from __future__ import annotations

import contextlib
import json
import os
from pathlib import Path

from xxhash import xxh3_64_digest

from node.storage_engine import folder_files
from node.storage_engine.errors import DriveError

NAME = "format.copy"
_CHECKSUM_BYTES = 8
_FOLDERS = (folder_files.CATALOG, folder_files.JOURNAL)


def save_format_copy(path: str, data: bytes) -> None:
    """Copies the format.json with which the drive has opened. The drive also works without the copy."""
    for name in _FOLDERS:
        if folder_files.is_cluster_bootstrapped(data) and _read_copy(path, name) != data:
            with contextlib.suppress(DriveError):  # a drive with parity has no journal
                folder_files.write_atomically(
                    os.path.join(path, name), NAME, xxh3_64_digest(data) + data
                )


def remove_format_copy(path: str) -> None:
    """Call it before format.json changes, so that an outdated copy cannot undo the change."""
    for name in _FOLDERS:
        with contextlib.suppress(OSError):
            Path(path, name, NAME).unlink()
            folder_files.sync_directory(os.path.join(path, name))


def restore_format(path: str) -> bool:
    """Repairs a damaged format.json, and returns whether it did. Raises DriveError."""
    if copy := find_replacement(path):
        folder_files.write_format(path, copy)
    return bool(copy)


def find_replacement(path: str) -> bytes:
    """Returns the copy if it should replace format.json, and b"" otherwise."""
    if not (
        copy := _read_copy(path, folder_files.CATALOG) or _read_copy(path, folder_files.JOURNAL)
    ):
        return b""
    try:
        found = _read_file(f"{path}/{folder_files.FORMAT_NAME}")
        if found == copy:
            return b""
        if (int.from_bytes(found) ^ int.from_bytes(copy)).bit_count() == 1:
            return copy
        json.loads(found)
    except OSError, ValueError:
        # With parity the drive is rebuilt instead, and its operator may be emptying it for that right now.
        return copy if folder_files.has_no_parity(copy) else b""
    return b""


def _read_file(name: str) -> bytes:
    """Every health check reads two files, and pathlib would double the cost."""
    with open(name, "rb", buffering=0) as file:
        return file.readall()


def _read_copy(path: str, folder: str) -> bytes:
    try:
        stored = _read_file(f"{path}/{folder}/{NAME}")
    except OSError:
        return b""
    data = stored[_CHECKSUM_BYTES:]
    return data if stored[:_CHECKSUM_BYTES] == xxh3_64_digest(data) else b""
