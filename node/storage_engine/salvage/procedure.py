"""Salvages a drive that cannot be rebuilt: builds a new catalog beside the damaged one, and then switches to it."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
from collections.abc import Iterator
from dataclasses import replace
from itertools import chain
from pathlib import Path

import msgspec

from node.base import file_lookup
from node.base.limits import MIB
from node.base.protocol.drive_ops import FinishRebuild
from node.storage_engine import folder_files, format_copy
from node.storage_engine.catalog import ballast, row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.compaction_plan import CatalogSizes
from node.storage_engine.catalog.integrity import verify_catalog
from node.storage_engine.catalog.rebuild_ops import RebuildOps
from node.storage_engine.catalog.rocksdb import SHARDS, RocksDatabase
from node.storage_engine.catalog.synced_sequence import read_synced_sequence
from node.storage_engine.catalog.watermarks import mark_rolled_back, mark_salvaged
from node.storage_engine.errors import DriveError
from node.storage_engine.salvage import inventory, switch
from node.storage_engine.salvage.catalog_remains import list_catalog_files, open_view
from node.storage_engine.salvage.journal_files import JournalDirectory
from node.storage_engine.salvage.recovered_rows import (
    JournalSurvey,
    Progress,
    RowRecovery,
    scan_kind,
    survey_journal,
)
from node.storage_engine.salvage.reindex import reindex_catalog
from node.storage_engine.salvage.retired_shards import give_to_owner_of, restore_retired_shards
from node.storage_engine.salvage.slot_merge import SlotMerge, open_catalog
from node.storage_engine.slot_list import parse_slot_list
from node.storage_engine.slot_record import find_predecessor, read_slot_record
from node.storage_engine.superseded_slot import find_superseded_folder

LOSSES_NAME = "lost.jsonl"
_SUMMARY_NAME = "summary.json"
_DRIVE_PROCESS = b"node.runtime.drive_process"


class SalvageError(Exception):
    """A salvage that was refused or has failed. The message is for the operator."""


class Summary(msgspec.Struct, kw_only=True):
    is_exact: bool  # the new catalog has every acknowledged write
    versions: int = 0  # of objects, with their data
    losses: int = 0
    unnamed_bytes: int = 0
    is_emptied: bool = False  # instead, because the rest of its erasure set can rebuild it


class Restoration(msgspec.Struct, kw_only=True):
    restored: int = 0
    missing: int = 0  # shards whose records the drive has
    is_rebuilding: bool = False  # so it lacks an unknown number of records too
    has_ended_rebuild: bool = False


def list_slots(drive: Path) -> dict[bytes, Path]:
    """Returns the folders of the slots that must be intact for the drive to open. Raises SalvageError."""
    with _explain_errors(drive):
        drive_id, path = _identify(drive), str(drive)
        if (listed := parse_slot_list(folder_files.read_format(path))) is None:
            return {drive_id: drive}
        record = read_slot_record(path, drive_id).apply(
            listed, folder_files.list_slot_folders(path)
        )
    ids = (each for each in listed.serving or (drive_id,) if each in record.slots)
    return {each: Path(folder_files.slot_path(path, drive_id, each)) for each in ids}


def salvage_drive(
    drive: Path, progress: Progress, *, last_copy: bool = False, slot_id: bytes = b""
) -> tuple[Summary, Path] | None:
    """Salvages one slot, by default the top one. Raises SalvageError.

    Returns the result and the folder with the originals, or None if the catalog is intact.
    """
    with _explain_errors(drive):
        drive_id = _identify(drive)
        if has_parity(drive) and not last_copy:
            raise SalvageError(
                f"{drive} belongs to an erasure set with parity: start the node, and rebuild the "
                "drive from the others with `holdfast drive rebuild`. If too many of them are "
                "lost for good, add --last-copy"
            )
        slot_id = slot_id or drive_id
        slot = Path(folder_files.slot_path(str(drive), drive_id, slot_id))
        # While the code changes, a slot without parity keeps the whole drive from being rebuilt.
        empty = not (
            last_copy or folder_files.has_no_parity(folder_files.read_format(str(drive)), slot_id)
        )
        with _lock(drive):
            if not file_lookup.exists(slot):
                if not empty:
                    raise SalvageError(f"{slot} is missing: restore it from a backup")
                folder_files.create_slot_folder(str(drive), slot_id)
                for each in (slot.parent, slot):
                    give_to_owner_of(drive / folder_files.FORMAT_NAME, each)
            folder = switch.find_interrupted_switch(slot)
            if (folder := folder or _prepare(slot, slot_id, progress, empty=empty)) is None:
                return None
            switch.switch_to_new_catalog(slot, folder)
            return msgspec.json.decode((folder / _SUMMARY_NAME).read_bytes(), type=Summary), folder


def salvage_from_predecessor(
    drive: Path, old: Path, progress: Progress, *, last_copy: bool = False
) -> Restoration:
    """Gives a drive what only `old` has. With `last_copy`, that completes its rebuild. Raises SalvageError."""
    result = Restoration()
    with _explain_errors(drive):
        slots = list_slots(drive)
        sources = {each: at for each in slots if (at := _find_source(drive, old, each))}
        if not sources:
            raise SalvageError(f"{old} is not the drive that {drive} replaced")
        with _lock(drive):
            for each, at in sources.items():
                _restore_slot(slots[each], each, at, progress, result, last_copy=last_copy)
    return result


def _find_source(drive: Path, old: Path, slot_id: bytes) -> Path | None:
    own, former = (folder_files.read_format(str(each)) for each in (drive, old))
    if old.samefile(drive):
        superseded = find_superseded_folder(str(drive), own, slot_id)
        return Path(superseded) if superseded else None
    if not former or folder_files.parse_drive_id(former) == folder_files.parse_drive_id(own):
        return None
    if parse_slot_list(former) is None:
        is_top = slot_id == folder_files.parse_drive_id(own)
        return (
            old
            if is_top and folder_files.parse_slot(former) == folder_files.parse_slot(own)
            else None
        )
    found = find_predecessor(str(old), own, slot_id)
    return Path(found) if found else None


def _restore_slot(
    slot: Path,
    slot_id: bytes,
    old: Path,
    progress: Progress,
    result: Restoration,
    *,
    last_copy: bool,
) -> None:
    synced = read_synced_sequence(str(slot / folder_files.CATALOG))
    work = switch.create_work_folder(slot)
    try:
        if not (has_parity(slot, slot_id) and _is_intact(slot, slot_id, work, synced, progress)):
            raise SalvageError(f"{slot} is not an intact, rebuilt drive: omit --from")
        with open_catalog(slot, slot_id) as catalog:
            merge, is_rebuilding = SlotMerge(catalog, slot, old), catalog.rebuilding
            # A rebuild has no floor yet that would keep deleted keys out, so the owner must decide.
            has_all_keys = (last_copy or not is_rebuilding) and merge.copy_records(work, progress)
        restored, missing = restore_retired_shards(slot, old, work, progress)
        result.restored += merge.inline_shards + restored
        result.missing += missing
        if is_rebuilding and has_all_keys:
            with open_catalog(slot, slot_id) as catalog:
                RebuildOps(catalog).finish_rebuild(FinishRebuild(merge.floor))
            result.has_ended_rebuild = True
        elif is_rebuilding:
            result.is_rebuilding = True
    finally:
        switch.remove_work_folder(slot)


@contextlib.contextmanager
def _explain_errors(drive: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, DriveError) as error:
        raise SalvageError(
            f"cannot salvage {drive}: {error}. No data was deleted. Correct that, or copy the "
            "folder to another disk with `cp -a`, and run the command again"
        ) from error


def has_parity(folder: Path, slot_id: bytes = b"") -> bool:
    """Returns whether this slot, or by default every slot of the drive, can be rebuilt."""
    data = folder_files.read_format(folder_files.find_drive_path(str(folder)))
    return not folder_files.has_no_parity(data, slot_id)


def _identify(drive: Path) -> bytes:
    if format_copy.restore_format(str(drive)) and os.geteuid() == 0:
        owner = next(file_lookup.glob(drive, f"*/{format_copy.NAME}")).stat()
        os.chown(drive / folder_files.FORMAT_NAME, owner.st_uid, owner.st_gid)
    if not file_lookup.is_file(drive / folder_files.FORMAT_NAME):
        raise SalvageError(
            f"{drive} has no {folder_files.FORMAT_NAME}: give the folder of a mounted drive"
        )
    data = folder_files.read_format(str(drive))
    drive_id = folder_files.parse_drive_id(data)
    folder_files.check_format_version(data)
    return drive_id


@contextlib.contextmanager
def _lock(drive: Path) -> Iterator[None]:
    in_use = SalvageError(f"{drive} is in use: stop the node, or wait for the other salvage")
    descriptor = os.open(drive, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise in_use from None
        if _has_drive_process(drive):
            raise in_use
        yield
    finally:
        os.close(descriptor)


def _has_drive_process(drive: Path) -> bool:
    """The process of an offline drive holds no lock, so that the drive can be unmounted."""
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError, ValueError, IndexError):
            words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
            path = os.fsdecode(words[words.index(_DRIVE_PROCESS) + 1])
            if drive.samefile(f"/proc/{pid}/root/{path}"):
                return True
    return False


def _prepare(drive: Path, drive_id: bytes, progress: Progress, *, empty: bool) -> Path | None:
    """Returns a folder with the new catalog, or None if none is needed."""
    journal = JournalDirectory(str(drive), drive_id)
    synced = read_synced_sequence(str(drive / folder_files.CATALOG))
    survey = survey_journal(journal, synced, progress)
    is_all_lost = not (survey.last.chain or list_catalog_files(drive / folder_files.CATALOG))
    if is_all_lost and (earlier := switch.find_latest_journal(drive)):
        # The journal that the last salvage set aside lacks whatever was written since.
        journal = JournalDirectory(str(earlier), drive_id)
        survey = replace(survey_journal(journal, 0, progress), has_end_mark=False)
    _check_space(drive, 0)
    work = switch.create_work_folder(drive)
    try:
        if _is_intact(drive, drive_id, work, max(synced, survey.last.sequence), progress):
            return None
        needed_bytes = sum(map(journal.measure_file, journal.list_numbers()))
        if not (survey.is_complete and survey.has_end_mark):
            files = list_catalog_files(drive / folder_files.CATALOG)
            needed_bytes += 2 * sum(file.stat().st_size for file in files)
        sizes = CatalogSizes.fit_into(_check_space(drive, needed_bytes))
        engine = RocksDatabase(str(work / switch.NEW_CATALOG), sizes=sizes)
        try:
            if empty:
                summary = _start_rebuild(engine, drive, drive_id, work, progress)
            else:
                summary = _fill_catalog(engine, drive, work, journal, survey, progress)
            engine.sync_wal()
            engine.row_files.flush()
            engine.shard_files.flush()
        finally:
            with contextlib.suppress(Exception):  # it would hide the reason for a failure
                engine.close()
        (work / _SUMMARY_NAME).write_bytes(msgspec.json.encode(summary))
        return switch.seal_work_folder(drive, work)
    finally:
        switch.remove_work_folder(drive)


def _check_space(drive: Path, needed_bytes: int) -> int:
    """Returns the free space beyond what is needed, which includes the ballast file's."""
    top = Path(folder_files.find_drive_path(str(drive)))
    for file in file_lookup.glob(top / folder_files.CATALOG, f"{ballast.NAME}*"):
        file.unlink()
    free_bytes = shutil.disk_usage(drive).free
    if free_bytes < needed_bytes + MIB:
        raise SalvageError(
            f"the salvage needs {needed_bytes // MIB + 2} MiB on {drive}, which has "
            f"{free_bytes // MIB} MiB free: delete other programs' files, or copy the folder to "
            "a larger disk with `cp -a` and salvage the copy"
        )
    return free_bytes - needed_bytes


def _is_intact(drive: Path, drive_id: bytes, work: Path, synced: int, progress: Progress) -> bool:
    # Older releases record no synced number. Writes behind damage in their log may have been acknowledged.
    with open_view(drive / folder_files.CATALOG, work / "lenient") as view:
        synced = max(synced, view.sequence if view else 0)
    with open_view(drive / folder_files.CATALOG, work / "strict", is_strict=True) as view:
        if view is None or view.sequence < synced:
            return False
        if not (has_parity(drive) or view.lacks(row_format.ROW_ROLLED_BACK)):
            return False
        try:
            verify_catalog(str(work / "strict"), synced)
        except DriveError:
            return False
        is_own = False
        for done, (row, value) in enumerate(chain(view.scan(), view.scan(SHARDS)), 1):
            is_own |= row == row_format.ROW_DRIVE and value.startswith(drive_id)
            progress("Verifying rows of the catalog", done, 0)
            if view.is_damaged:
                break
        return is_own and not view.is_damaged


def _fill_catalog(
    engine: RocksDatabase,
    drive: Path,
    work: Path,
    journal: JournalDirectory,
    survey: JournalSurvey,
    progress: Progress,
) -> Summary:
    recovery = RowRecovery(engine, journal, survey, progress)
    if survey.is_complete:
        recovery.replay_journal()
        if not survey.has_end_mark:
            recovery.add_later_writes(drive / folder_files.CATALOG, work)
    else:
        recovery.merge_all_sources(drive / folder_files.CATALOG, work)
        if not any(scan_kind(engine, row_format.REGISTER)):
            raise SalvageError(
                f"{drive} has no readable catalog and no journal, and its other files hold no "
                "names. It was left as it is: restore it from a backup"
            )
    has_gaps = recovery.has_skipped_rows or engine.get(row_format.ROW_ROLLED_BACK) is not None
    summary = Summary(is_exact=survey.is_complete and survey.has_end_mark and not has_gaps)
    with (work / LOSSES_NAME).open("wb") as losses:

        def report(loss: inventory.Loss) -> None:
            summary.losses += 1
            losses.write(msgspec.json.encode(loss) + b"\n")

        checker = inventory.Inventory(engine, drive, report)
        summary.versions = checker.check_objects(progress, read_segments=not summary.is_exact)
        if not summary.is_exact:
            checker.find_lost_records()
    if not summary.is_exact:
        catalog = reindex_catalog(engine, str(drive), journal.drive_id, progress)
        summary.unnamed_bytes = _keep_unnamed_data(catalog, drive, work)
    engine.write({row_format.ROW_CLEAN: None}, {})
    if has_parity(drive):
        mark_rolled_back(engine)  # it may have lost promises, so a rebuild is preferred
    else:
        mark_salvaged(engine)
    return summary


def _start_rebuild(
    engine: RocksDatabase, slot: Path, slot_id: bytes, work: Path, progress: Progress
) -> Summary:
    """Keeps no row, because an outdated one could hide a newer write."""
    catalog = reindex_catalog(engine, str(slot), slot_id, progress)
    catalog.enable_segments()
    catalog.put_with_checksum(row_format.ROW_REBUILDING, b"")
    catalog.write_pending_batch()
    mark_salvaged(engine)
    kept_bytes = _keep_unnamed_data(catalog, slot, work)
    return Summary(is_exact=False, is_emptied=True, unnamed_bytes=kept_bytes)


def _keep_unnamed_data(catalog: Catalog, drive: Path, work: Path) -> int:
    (work / switch.UNNAMED).mkdir()
    size_bytes = inventory.copy_unnamed_ranges(catalog, drive, work / switch.UNNAMED)
    with (work / switch.UNNAMED_LIST).open("wb") as listed:
        for file in inventory.find_unnamed_files(catalog, drive):
            size_bytes += file.stat().st_size
            listed.write(bytes(file.relative_to(drive)) + b"\n")
    return size_bytes
