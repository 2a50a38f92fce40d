"""Fills a new catalog with the rows of a drive's journal and, if that is incomplete, those of its damaged catalog."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from node.base.protocol import epoch as ep
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.rocksdb import SHARDS, RocksDatabase
from node.storage_engine.salvage.catalog_remains import (
    CatalogView,
    is_valid_row,
    open_view,
    scan_blob_files,
)
from node.storage_engine.salvage.journal_files import IN_ROWS, Frame, JournalDirectory

Progress = Callable[[str, int, int], None]  # the step, the items done, and their total or 0


@dataclass(frozen=True, slots=True, kw_only=True)
class JournalSurvey:
    """The frames at the end of a journal that have no gap: from `first` to `last`, after `skipped` others."""

    first: Frame
    last: Frame
    skipped: int
    is_current: bool  # no acknowledged write is known to follow them
    has_end_mark: bool  # it is certain that none does

    @property
    def is_complete(self) -> bool:
        return self.is_current and self.last.position.is_full_pass_after(self.first.position)


def _read_journal(journal: JournalDirectory, step: str, progress: Progress) -> Iterator[Frame]:
    numbers = journal.list_numbers()
    for done, number in enumerate(numbers, 1):
        yield from journal.read_frames(number)
        progress(step, done, len(numbers))


def survey_journal(journal: JournalDirectory, synced: int, progress: Progress) -> JournalSurvey:
    """`synced` is a sequence number that the drive is known to have made durable."""
    first = last = Frame(0)
    skipped = 0
    for count, frame in enumerate(_read_journal(journal, "Verifying journal files", progress)):
        if not frame.follows(last):
            first, skipped = frame, count
        last = frame
    is_current = last.chain > 0 and journal.is_current() and last.sequence >= synced
    return JournalSurvey(
        first=first,
        last=last,
        skipped=skipped,
        is_current=is_current,
        has_end_mark=journal.find_end_mark() is not None,
    )


def scan_kind(engine: RocksDatabase, kind: bytes) -> Iterator[tuple[bytes, bytes]]:
    return engine.scan(kind, row_format.prefix_upper_bound(kind))


class RowRecovery:
    """Writes the recovered rows to `engine`, an empty database. Raises DriveError or OSError."""

    def __init__(
        self,
        engine: RocksDatabase,
        journal: JournalDirectory,
        survey: JournalSurvey,
        progress: Progress,
    ) -> None:
        self._engine = engine
        self._journal = journal
        self._survey = survey
        self._progress = progress
        self.has_skipped_rows = False

    def replay_journal(self) -> None:
        """Writes the surveyed frames."""
        previous = None
        for frame in self._read_frames(self._survey.skipped, None):
            if not (frame.follows(previous) if previous else frame == self._survey.first):
                break
            self._write_frame(frame)
            previous = frame
        if previous != self._survey.last:
            raise OSError("the journal read differently the second time, so the device is failing")

    def _write_frame(self, frame: Frame) -> None:
        """Leaves out rows that were corrupt before they were written, and so are corrupt in both copies."""
        rows, shards = (
            {row: value for row, value in each.items() if value is None or is_valid_row(row, value)}
            for each in (frame.rows, frame.shards)
        )
        self.has_skipped_rows |= len(rows) < len(frame.rows)
        self._engine.write(rows, shards)

    def _read_frames(self, start: int, end: int | None) -> Iterator[Frame]:
        frames = _read_journal(self._journal, "Replaying journal files", self._progress)
        return islice(frames, start, end)

    def add_later_writes(self, catalog: Path, work: Path) -> None:
        """After a replay, adds the catalog's registers that are newer than the end of the journal."""
        engine, newest = self._engine, row_format.decode_newest_epoch
        stored = engine.get(row_format.ROW_FLOOR)
        # A key that the journal lacks was deleted, unless it is newer than every purged tombstone.
        floor = row_format.verify_checksum(row_format.ROW_FLOOR, stored) if stored else ep.ZERO
        for name in ("listed", "repaired"):
            with open_view(catalog, work / name, repair=name == "repaired") as view:
                if view is None:
                    continue
                for done, (row, value) in enumerate(view.scan(), 1):
                    if row[:1] == row_format.REGISTER:
                        known = engine.get(row)
                        if newest(row, value) > ((known and newest(row, known)) or floor):
                            engine.write({row: value}, {})
                    self._progress("Reading rows of the damaged catalog", done, 0)
                self._restore_blob_shards(view.scan(SHARDS))

    def merge_all_sources(self, catalog: Path, work: Path) -> None:
        """Writes every source, from the least to the most reliable. Only the registers are merged with care."""
        survey, sequence = self._survey, 0
        for frame in self._read_frames(0, survey.skipped if survey.is_current else None):
            self._write_frame(frame)
            sequence = frame.sequence
        with (
            open_view(catalog, work / "repaired", repair=True) as repaired,
            open_view(catalog, work / "listed") as listed,
        ):
            # A truncated manifest opens as an older catalog, whose absent rows prove nothing.
            if listed and listed.sequence >= sequence and listed.has_all_tables(catalog):
                self._merge_view(repaired)
                self._delete_registers(listed.lacks)
                self._merge_view(listed)
            else:
                self._merge_view(listed)
                self._merge_view(repaired)
        if survey.is_current:
            start, end = survey.first.position, survey.last.position
            self._delete_registers(lambda row: end.has_copied(IN_ROWS + row, start))
            self.replay_journal()
        self._restore_blob_shards(scan_blob_files(catalog))

    def _merge_view(self, view: CatalogView | None) -> None:
        if view is None:
            return
        newest = row_format.decode_newest_epoch
        for done, (row, value) in enumerate(view.scan(), 1):
            known = self._engine.get(row) if row[:1] == row_format.REGISTER else None
            if known is None or (known != value and newest(row, value) >= newest(row, known)):
                self._engine.write({row: value}, {})
            self._progress("Reading rows of the damaged catalog", done, 0)
        self._restore_blob_shards(view.scan(SHARDS))

    def _delete_registers(self, is_outdated: Callable[[bytes], bool]) -> None:
        for done, (row, _) in enumerate(scan_kind(self._engine, row_format.REGISTER), 1):
            if is_outdated(row):
                self._engine.write({row: None}, {})
            self._progress("Comparing keys", done, 0)

    def _restore_blob_shards(self, shards: Iterator[tuple[bytes, bytes]]) -> None:
        for done, (name, shard) in enumerate(shards, 1):
            row, epoch = row_format.REGISTER + name[: -ep.EPOCH_BYTES], name[-ep.EPOCH_BYTES :]
            value = self._engine.get(row)
            entries = row_format.decode_register(row, value).entries if value else ()
            is_used = any((e.epoch, e.shard) == (epoch, row_format.SHARD_APART) for e in entries)
            if is_used and self._engine.get_inline_shard(name) is None:
                self._engine.write({}, {name: shard})
            self._progress("Reading small shards", done, 0)
