"""Locks a drive, opens its catalog, and verifies what a crash or a failed sync may have damaged."""

from __future__ import annotations

import contextlib
import fcntl
import os
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from node.base import limits
from node.base.config.drive_reserve import DEFAULT_RESERVE, DriveReserve
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import folder_files, sync_failure_recovery
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.integrity import verify_catalog
from node.storage_engine.catalog.reclaimer import choose_sizes_for_full_drive
from node.storage_engine.catalog.rocksdb import CatalogLockedError, RocksDatabase
from node.storage_engine.catalog.segment_store import choose_segment_size
from node.storage_engine.catalog.synced_sequence import read_synced_sequence
from node.storage_engine.catalog.watermarks import (
    WatermarkStore,
    mark_rolled_back,
    rolled_back_error,
)
from node.storage_engine.drive_resources import DriveResources
from node.storage_engine.errors import DriveError, from_os_error
from node.storage_engine.salvage.journaled_database import prepare_journaled_database
from node.storage_engine.segment_files import SegmentDirectory
from node.storage_engine.segments.recovery import recover_segments

# Files synced this long before a failed sync (one health check interval) are verified again.
RECHECK_WINDOW_S = 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveOptions:
    """The command-line options of a drive process. A store gets a copy with its slot's path and parity."""

    path: str
    relaxed: bool = False
    direct_io: bool = True
    reserve: DriveReserve = DEFAULT_RESERVE
    unlink_after_s: float = limits.DRIVE_UNLINK_AFTER_S
    cache_bytes: int = limits.DRIVE_CACHE_BYTES
    no_parity: bool = False  # from format.json: no other drive has this drive's data
    starts_with_segments: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenedDrive:
    """A drive that is ready to serve. Its owner must close the catalog and the directory."""

    directory: int  # a descriptor, which holds the lock
    catalog: Catalog
    watermarks: WatermarkStore


def open_drive(
    options: DriveOptions,
    drive_id: bytes,
    shared: DriveResources,
    ack_record: AckRecord,
    log: Callable[[str], None],
    *,
    slot: int | None,
    new_cluster: bool,
    fresh: bool,
) -> OpenedDrive:
    """Raises DriveError if the drive cannot be opened. See Catalog for `slot`, `new_cluster` and `fresh`."""
    path = options.path
    catalog_path = os.path.join(path, folder_files.CATALOG)
    directory = _lock_directory(path)
    try:
        folder_files.make_drive_private(path)
        is_new = not RocksDatabase.exists(catalog_path)
        if is_new and not fresh:
            # A new catalog under the same drive id would have lost every promise.
            raise DriveError(DriveFault.CORRUPT, "its catalog is missing")
        ack_record.bind_to_drive(drive_id, empty=is_new)
        space, ballast = shared.space, shared.ballast
        space.was_refused |= ack_record.has_sync_failure  # a hidden limit may have caused it
        ballast.adjust_size()
        open_database = (
            prepare_journaled_database(path, drive_id, space, log, relaxed=options.relaxed)
            if options.no_parity
            else RocksDatabase
        )
        folder_files.create_shard_directories(path)
        if path == shared.path and not options.relaxed:
            folder_files.run_health_check(path)
        if ack_record.has_sync_failure:
            sync_failure_recovery.evict_page_cache(catalog_path)
        if not is_new:
            synced = read_synced_sequence(catalog_path)
            ballast.shrink_until_done(lambda: verify_catalog(catalog_path, synced))
        sizes = choose_sizes_for_full_drive(space).divide(shared.slot_count)
        engine = ballast.shrink_until_done(lambda: open_database(catalog_path, shared.cache, sizes))
        if is_new:  # a default ACL overrides the umask
            folder_files.make_drive_private(path)
        found = engine.latest_sequence_number()
        try:
            _raise_if_acked_writes_lost(engine, ack_record)
            if engine.get(row_format.ROW_ROLLED_BACK) is not None:
                raise rolled_back_error()
            catalog = Catalog(
                engine,
                drive_id,
                time.time,
                SegmentDirectory(path),
                slot=slot,
                new_cluster=new_cluster,
                fresh=fresh,
                no_parity=options.no_parity,
            )
            catalog.segments.segment_bytes = choose_segment_size(space.total_bytes)
            if lost := recover_segments(catalog, after_sync_failure=ack_record.has_sync_failure):
                log(f"{lost} recently written shards did not reach the disk")
            if ack_record.has_sync_failure:
                failed = _verify_recent_files(path, catalog, ack_record)
                log(f"verified after a failed sync; {failed} shard files quarantined")
            if options.starts_with_segments:
                _start_with_segments(path, catalog)
            # A new drive has acknowledged nothing. A new slot may have, if the drive was restored from a backup.
            if (is_new and path == shared.path) or options.relaxed:
                ack_record.mark_rollback_check_passed()
            watermarks = WatermarkStore(catalog, drive_id, ack_record, found)
        except DriveError:
            with contextlib.suppress(Exception):  # RocksDB repeats the error of a failed write
                engine.close()  # otherwise the next attempt would find it locked
            raise
    except DriveError:
        os.close(directory)
        raise
    return OpenedDrive(directory=directory, catalog=catalog, watermarks=watermarks)


def _start_with_segments(path: str, catalog: Catalog) -> None:
    catalog.enable_segments()
    catalog.is_converting = False
    catalog.delete(row_format.ROW_CONVERSION)
    catalog.write_pending_batch()
    catalog.engine.sync_wal()
    try:
        folder_files.sync_directory(path)  # RocksDB does not sync the entry of its own folder
    except OSError as error:
        raise from_os_error(error, "creating the catalog", writing=True) from error


def _verify_recent_files(path: str, catalog: Catalog, ack_record: AckRecord) -> int:
    """Verifies recent files after a failed sync (see `sync_failure_recovery`), and returns how many are corrupt."""
    # Without parity a corrupt file stays in place, where its intact blocks can still be read.
    recent = [] if catalog.no_parity else ack_record.files_synced_near_failure(RECHECK_WINDOW_S)
    ids = {data_id for prefix in recent for data_id in _list_file_ids(catalog, prefix)}
    files = filter(catalog.is_file_referenced, ids)
    path_of = partial(folder_files.shard_file_path, path)
    failed = sync_failure_recovery.quarantine_corrupt_files(path, files, path_of)
    catalog.restart_scrub()
    ack_record.clear_sync_failure()
    return failed


def _list_file_ids(catalog: Catalog, prefix: bytes) -> list[bytes]:
    """Returns the full ids that begin with one from the AckRecord, which omits the suffix of a move."""
    starts = row_format.STAGED + prefix, row_format.DATA + prefix
    scans = (catalog.engine.scan(start, row_format.prefix_upper_bound(start)) for start in starts)
    return [row[1:] for scan in scans for row, _ in scan]


def _raise_if_acked_writes_lost(engine: RocksDatabase, ack_record: AckRecord) -> None:
    """Raises DriveError(ROLLED_BACK) if the catalog lacks writes that an earlier process acknowledged."""
    if engine.latest_sequence_number() >= ack_record.synced_sequence_number:
        return
    with contextlib.suppress(DriveError):  # if it can be written, the flag survives a node restart
        mark_rolled_back(engine)
    raise rolled_back_error()


@contextlib.contextmanager
def hold_directory_lock(path: str) -> Iterator[None]:
    directory = _lock_directory(path)
    try:
        yield
    finally:
        os.close(directory)


def _lock_directory(path: str) -> int:
    try:
        directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError as error:
        raise DriveError(DriveFault.IO, f"{path}: {error.strerror}") from error
    try:
        fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(directory)
        raise CatalogLockedError(DriveFault.IO, "another process has this drive open") from error
    return directory
