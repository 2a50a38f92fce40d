"""A drive on which a sync has failed is read back from its device before it counts again.

Theory of operation. The failed sync's pages may lie in the page cache as if they had been written. So everything
that is about to be read is synced once more (which fails while the device does) and then dropped from the cache.
Catalog rows carry checksums and are verified as they are read; that none which was acknowledged is gone shows by
the witness. Shard files that became whole shortly before the failure are read in full; one that fails goes
to quarantine, where the census finds it missing and queues it for repair, as it does what the drive has missed.
All that is older is for the scrub, which begins a new pass.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable

from node.storage_engine import layout
from node.storage_engine.catalog import log_tail
from node.storage_engine.faults import DriveError, of_os_error
from node.storage_engine.shards.verify import check_blocks


def drop_cached(directory: str) -> None:
    """Makes the next reads of the files in `directory` come from the device. DriveError while it fails."""
    try:
        for entry in os.scandir(directory):
            if entry.is_file(follow_symlinks=False):
                _drop_cached(entry.path)
                if entry.name.endswith(".log") or entry.name.startswith("MANIFEST-"):
                    log_tail.truncate_unwritten(entry.path)
    except FileNotFoundError:
        return  # a catalog that is gone is for whoever opens it to say
    except OSError as error:
        raise of_os_error(error, "syncing the catalog anew", writing=True) from error


def _drop_cached(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    finally:
        os.close(descriptor)


def quarantine_corrupt(
    path: str, data_ids: Iterable[bytes], path_of: Callable[[bytes], str]
) -> int:
    """Reads these shard files from the device; those that fail go to quarantine. -> how many."""
    failed = 0
    for data_id in data_ids:
        file = path_of(data_id)
        try:
            _drop_cached(file)
            with open(file, "rb") as opened:
                check_blocks(opened.fileno(), data_id)
        except FileNotFoundError:
            continue  # dropped since; or lost, which the census finds
        except (OSError, DriveError):
            try:
                os.rename(file, os.path.join(path, layout.QUARANTINE, os.path.basename(file)))
            except OSError as error:
                raise of_os_error(error, "setting a shard file aside", writing=True) from error
            failed += 1
    return failed
