"""Verifies a drive's data on disk after a failed sync, before the drive serves requests again.

After a failed sync, unwritten pages may appear clean in the page cache. Files are therefore synced again and
evicted before they are read. Catalog rows are verified by their checksums, and the AckRecord shows whether any
acknowledged row is missing. Shard files completed shortly before the failure are read in full; corrupt ones are
quarantined, and the redundancy scan queues their repair. A new scrub pass covers older data.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable

from node.storage_engine import folder_files
from node.storage_engine.catalog import wal_truncation
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.shards.verify import verify_all_blocks


def evict_page_cache(directory: str) -> None:
    """Syncs the files in `directory` and evicts them from the page cache. Raises DriveError if the device fails."""
    try:
        for entry in os.scandir(directory):
            if entry.is_file(follow_symlinks=False):
                _sync_and_evict(entry.path)
                if entry.name.endswith(".log") or entry.name.startswith("MANIFEST-"):
                    wal_truncation.truncate_unwritten_tail(entry.path)
    except FileNotFoundError:
        return  # opening the catalog reports this
    except OSError as error:
        raise from_os_error(error, "syncing the catalog again", writing=True) from error


def _sync_and_evict(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    finally:
        os.close(descriptor)


def quarantine_corrupt_files(
    path: str, data_ids: Iterable[bytes], path_of: Callable[[bytes], str]
) -> int:
    """Verifies shard files against the device, quarantines corrupt ones and returns their number."""
    failed = 0
    for data_id in data_ids:
        file = path_of(data_id)
        try:
            _sync_and_evict(file)
            with open(file, "rb") as opened:
                verify_all_blocks(opened.fileno(), data_id)
        except FileNotFoundError:
            continue  # deleted, or lost, which the redundancy scan detects
        except OSError, DriveError:
            try:
                os.rename(file, os.path.join(path, folder_files.QUARANTINE, os.path.basename(file)))
            except OSError as error:
                raise from_os_error(error, "quarantining a shard file", writing=True) from error
            failed += 1
    return failed
