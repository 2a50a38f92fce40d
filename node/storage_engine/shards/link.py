"""Gives a slot a shard file of another slot on the same drive, as a hard link (decision 0058).

The link has a name of its own and is staged like a written file. Each slot deletes only its own name, and no existing
file is ever written to, so neither slot can harm the other.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Callable

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import folder_files
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.shards.verify import read_header

LINK_BYTES = 4096  # for the directory entry and the rows


def require_linkable(source: Catalog, op: drive_ops.StageLink) -> None:
    """Raises DriveError unless the source's file is complete, and not known to be damaged."""
    if source.shard_file_size(op.source_id) != op.size:
        raise DriveError(DriveFault.NOT_FOUND, f"{op.source_id.hex()} is not stored here")
    queued = source.get_repair_entry(op.key)
    if queued is not None and op.source_position in queued.missed:
        raise DriveError(DriveFault.NOT_FOUND, f"{op.source_id.hex()} awaits repair")


def link_file(
    source: str,
    target: str,
    op: drive_ops.StageLink,
    on_durable: Callable[[], None],
    *,
    relaxed: bool,
) -> drive_ops.Reply:
    """Links and syncs the file. It is safe to repeat, and never replaces another file."""
    try:
        with open(source, "rb", buffering=0) as file:
            found = read_header(file.fileno(), op.data_id).shard, os.fstat(file.fileno()).st_size
    except OSError as error:
        raise from_os_error(error, f"shard file {op.source_id.hex()}", writing=False) from error
    if found != (op.shard, op.size):
        raise DriveError(DriveFault.CORRUPT, f"{op.source_id.hex()}: wrong shard or size {found}")
    try:
        os.link(source, target)
    except FileExistsError:
        check_link(source, target)
    except OSError as error:
        if error.errno in (errno.EIO, errno.EROFS):
            raise from_os_error(error, "linking a shard file", writing=True) from error
        # File systems without hard links report many different errors. The drive is fine, and gets a copy.
        raise DriveError(DriveFault.NOT_FOUND, f"no hard link: {error.strerror}") from error
    if not relaxed:
        _sync_link(target)
    on_durable()
    return drive_ops.Done()


def check_link(source: str, target: str) -> drive_ops.Reply:
    with contextlib.suppress(OSError):
        if os.path.samefile(source, target):
            return drive_ops.Done()
    raise DriveError(DriveFault.NOT_FOUND, f"{os.path.basename(target)} is not that link")


def _sync_link(target: str) -> None:
    try:
        with open(target, "rb", buffering=0) as file:
            os.fsync(file.fileno())  # the link count belongs to the file, not to its folder
        folder_files.sync_directory(os.path.dirname(target))
    except OSError as error:
        raise from_os_error(error, "syncing a shard file", writing=True) from error
