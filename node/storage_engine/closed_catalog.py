"""Lists the live records of a slot that is not open, without changing its data."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Callable

from node.base.limits import MIB
from node.base.protocol import record as records
from node.base.protocol.unverified_slots import LiveRecord, UnverifiedPage
from node.storage_engine import folder_files
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.integrity import verify_catalog
from node.storage_engine.catalog.rocksdb import Cursor, open_for_reading
from node.storage_engine.catalog.synced_sequence import read_synced_sequence
from node.storage_engine.errors import CATALOG_DAMAGE, DriveError

PAGE_ROWS = 50_000  # a fraction of a second, for which a change of the layout waits
PAGE_BYTES = MIB
# The record of an open upload stands for its parts. Those of an ended upload are garbage, which no move takes along.
_PARTS = row_format.REGISTER + records.catalog_key(records.SYSTEM_BUCKET, "part/")
_DATA_FILE_NAME = re.compile(r"[0-9a-f]{6}")  # shard files, segments, tables, logs and journals


def list_live_records(folder: str, after: bytes) -> UnverifiedPage:
    """Returns one page. Raises DriveError or OSError if the drive fails."""
    found: list[LiveRecord] = []
    try:
        open_cursor = _open_catalog(os.path.join(folder, folder_files.CATALOG))
        next_after = _read_page(open_cursor, after, found)
    except DriveError as error:
        if error.fault not in CATALOG_DAMAGE:
            raise
        return UnverifiedPage(tuple(found), is_damaged=_has_data_files(folder))
    except records.RecordError:
        return UnverifiedPage(tuple(found), is_damaged=True)
    return UnverifiedPage(tuple(found), next_after)


def _open_catalog(path: str) -> Callable[[bytes], Cursor]:
    verify_catalog(path, read_synced_sequence(path))  # without its log, a catalog may look empty
    return open_for_reading(path)


def _has_data_files(folder: str) -> bool:
    """A slot whose creation was interrupted has no readable catalog either."""
    with os.scandir(folder) as entries:
        for entry in entries:
            status = entry.stat(follow_symlinks=False)
            if stat.S_ISDIR(status.st_mode):
                if _has_data_files(entry.path):
                    return True
            elif status.st_size and _DATA_FILE_NAME.match(entry.name):
                return True
    return False


def _read_page(
    open_cursor: Callable[[bytes], Cursor], after: bytes, found: list[LiveRecord]
) -> bytes | None:
    """Appends to `found`, and returns the cursor of the next page."""
    registers = open_cursor(row_format.prefix_upper_bound(row_format.REGISTER))
    in_doubt = open_cursor(row_format.prefix_upper_bound(row_format.IN_DOUBT))
    registers.seek(row_format.REGISTER + after + b"\0")
    size = 0
    for _ in range(PAGE_ROWS):
        if (current := registers.current_row()) is None:
            return None
        row, value = current
        after, entries = row[1:], row_format.decode_register(row, value).entries
        # Even a tombstone that is in doubt shows that a client or a verified move has deleted the key.
        if entries and not records.is_tombstone(entries[-1].record) and not row.startswith(_PARTS):
            for entry in entries:
                if records.decode_head(entry.record).kind == records.RecordKind.OBJECT:
                    mark = row_format.make_in_doubt_row_key(after, entry.epoch)
                    found.append(LiveRecord(after, entry.record, in_doubt.find_row(mark) != mark))
                    size += len(row) + len(entry.record)
        if size >= PAGE_BYTES:
            break
        registers.next()
    return after
