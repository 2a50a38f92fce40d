"""Opens the best available copy of a slot's catalog for `holdfast recover`. It writes only to a scratch folder."""

from __future__ import annotations

import contextlib
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import rocksdict

from node.base import file_lookup
from node.base.limits import KIB, MIB
from node.storage_engine import folder_files
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.integrity import verify_catalog
from node.storage_engine.catalog.rocksdb import SHARDS, RocksDatabase, rocksdb_options
from node.storage_engine.catalog.synced_sequence import read_synced_sequence
from node.storage_engine.errors import DriveError
from node.storage_engine.salvage.catalog_remains import (
    CatalogView,
    is_valid_row,
    list_catalog_files,
    open_view,
)
from node.storage_engine.salvage.journal_files import JournalDirectory
from node.storage_engine.salvage.recovered_rows import Progress, RowRecovery, survey_journal

MAX_LOG_BYTES_IN_MEMORY = 512 * KIB  # for each catalog
_ID_IN_JOURNAL = re.compile(re.escape(row_format.ROW_DRIVE) + rb"\xc4\x18(.{24})", re.DOTALL)


@contextlib.contextmanager
def open_offline_catalog(
    slot: Path, likely_id: bytes, scratch: Path, progress: Progress, *, only_journal: bool = False
) -> Iterator[tuple[CatalogView | None, bool]]:
    """Yields a view, and whether it has every acknowledged write. Raises OSError or DriveError.

    `scratch` is an empty folder. `likely_id` is used if neither the catalog nor the journal names the slot.
    """
    catalog = scratch / "absent" if only_journal else slot / folder_files.CATALOG
    with open_view(catalog, scratch / "lenient") as view:
        stored_id = view.get(row_format.ROW_DRIVE) if view else None
        reached = view.sequence if view else 0
    slot_id = stored_id[:-8] if stored_id else _find_id_in_journal(slot) or likely_id
    journal = JournalDirectory(str(slot), slot_id)
    if stored_id and _is_intact(catalog, journal, reached, scratch):
        source, is_exact = _flush_large_logs(catalog, scratch / "flushed"), True
    else:
        source = scratch / "rebuilt"
        is_exact = _rebuild(catalog, journal, source, progress)
    with open_view(source, scratch / "view") as view:
        yield view, is_exact


def _find_id_in_journal(slot: Path) -> bytes:
    """The id seeds the checksums of the journal's frames, but its row has a checksum of its own."""
    for file in file_lookup.glob(slot, f"{folder_files.JOURNAL}/0*"):
        with contextlib.suppress(OSError):
            for value in _ID_IN_JOURNAL.findall(file.read_bytes()):
                if is_valid_row(row_format.ROW_DRIVE, value):
                    return bytes(value[:-8])
    return b""


def _is_intact(catalog: Path, journal: JournalDirectory, reached: int, scratch: Path) -> bool:
    synced, last = read_synced_sequence(str(catalog)), None
    with contextlib.suppress(OSError):  # an intact catalog needs no journal
        last = journal.find_last_frame()
    with open_view(catalog, scratch / "strict", is_strict=True) as view:
        # Older releases record no synced number, so only the tables reveal a truncated manifest.
        if view is None or not (synced or view.has_all_tables(catalog)):
            return False
        try:
            verify_catalog(
                str(scratch / "strict"), max(synced, reached, last[1].sequence if last else 0)
            )
        except DriveError:
            return False
        if last:  # without a journal, nothing could replace a damaged block
            for family in ("default", SHARDS):
                any(view.is_damaged for _ in view.scan(family))
        return not view.is_damaged


def _flush_large_logs(catalog: Path, copy: Path) -> Path:
    """Returns a catalog with the same rows and small logs, because a view holds the rows of its logs in memory."""
    files = list_catalog_files(catalog)
    log_bytes = sum(file.stat().st_size for file in files if file.suffix == ".log")
    if log_bytes <= MAX_LOG_BYTES_IN_MEMORY:
        return catalog
    cache = rocksdict.Cache(MIB)
    rows, shards = (rocksdb_options(cache, blobs=blobs) for blobs in (False, True))
    for options in (rows, shards):
        options.set_disable_auto_compactions(True)
        options.set_write_buffer_size(8 * (log_bytes + MIB))  # no flush before the last log
    try:
        copy.mkdir()
        for file in files:
            if file.suffix in (".sst", ".blob"):
                (copy / file.name).symlink_to(file.absolute())
            else:  # RocksDB may truncate a log
                shutil.copyfile(file, copy / file.name)
        # New files are numbered above the newest log. None may get the name of a link, and be written through it.
        highest = max(int(file.stem) for file in files if file.stem.isdecimal())
        (copy / f"{highest + 1:06}.log").touch()
        rocksdict.Rdict(str(copy), rows, {SHARDS: shards}).close()
    except Exception:  # rocksdict has no exception types, and the original only costs more memory
        return catalog
    return copy


def _rebuild(catalog: Path, journal: JournalDirectory, target: Path, progress: Progress) -> bool:
    """Builds a catalog as a salvage does. Returns whether it has every acknowledged write."""
    survey = survey_journal(journal, read_synced_sequence(str(catalog)), progress)
    with contextlib.closing(RocksDatabase(str(target))) as engine:
        recovery = RowRecovery(engine, journal, survey, progress)
        if not survey.is_complete:
            recovery.merge_all_sources(catalog, target.parent)
        else:
            recovery.replay_journal()
            if not survey.has_end_mark:
                recovery.add_later_writes(catalog, target.parent)
        engine.flush_memtables()
    return survey.is_complete and survey.has_end_mark and not recovery.has_skipped_rows
