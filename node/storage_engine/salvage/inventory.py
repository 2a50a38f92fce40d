"""Lists the objects of a recovered catalog that have no data, and keeps the data that has no object."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from functools import lru_cache
from pathlib import Path

import msgspec

from erasure.frame import DATA_ID_LENGTHS
from node.base import file_lookup
from node.base.limits import MIB
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.base.protocol.bucket_labels import CATALOG_PREFIX as BUCKET_KEY_PREFIX
from node.storage_engine import folder_files
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog, shard_file_ids
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.salvage.catalog_remains import is_valid_row
from node.storage_engine.salvage.recovered_rows import Progress, scan_kind

DATA_LOST = "its data is missing or damaged"
RECORD_LOST = "the record of its latest write is lost"
BUCKET_LOST = "the bucket's settings are lost; create it again to see its objects"
_INDEX_LENGTH_BYTES = 4  # a row of the segment index holds the shard's length, epoch and key


class Loss(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Something that a salvage could not recover."""

    bucket: str
    key: str = ""
    version_id: str = ""
    problem: str


def _describe(name: bytes, problem: str, version_id: str = "") -> Loss:
    bucket, key = rec.split_catalog_key(name)
    if bucket == rec.SYSTEM_BUCKET and key.startswith(rec.VERSION_PREFIX):
        bucket, _, key = key.removeprefix(rec.VERSION_PREFIX).rpartition("\0")[0].partition("/")
    return Loss(bucket=bucket, key=key, version_id=version_id, problem=problem)


class Inventory:
    """Passes each loss to `report`. It puts back the files that a damaged catalog had sent to quarantine."""

    def __init__(self, engine: RocksDatabase, drive: Path, report: Callable[[Loss], None]) -> None:
        self._engine = engine
        self._drive = drive
        self._report = report
        data = folder_files.read_format(folder_files.find_drive_path(str(drive)))
        self._has_several_sets = folder_files.has_several_sets(data)
        self._measure_segment = lru_cache(4096)(self._restore_segment)
        self._check_bucket_once = lru_cache(4096)(self._check_bucket)

    def check_objects(self, progress: Progress, *, read_segments: bool) -> int:
        """Returns the number of object versions whose data is present."""
        versions = 0
        for done, (row, value) in enumerate(scan_kind(self._engine, row_format.REGISTER), 1):
            progress("Checking keys", done, 0)
            name, entries = row[1:], row_format.decode_register(row, value).entries
            if (
                not entries
                or (record := rec.decode(entries[-1].record)).kind != rec.RecordKind.OBJECT
            ):
                continue
            counter = row_format.find_usage_counter(name)
            if not self._has_data(name, entries[-1], record, read_segments):
                self._report(_describe(name, DATA_LOST, record.version_id))
            elif counter is not None and counter[1] != row_format.UPLOAD_CHECKSUM:
                versions += 1
                self._check_bucket_once(counter[0])
        return versions

    def find_lost_records(self) -> None:
        """Reports the writes that only the segment index still names."""
        for row, value in scan_kind(self._engine, row_format.SEGMENT_INDEX):
            owner = row_format.verify_checksum(row, value)[_INDEX_LENGTH_BYTES:]
            epoch, name = owner[: ep.EPOCH_BYTES], owner[ep.EPOCH_BYTES :]
            known = self._engine.get(register := row_format.REGISTER + name)
            if known is None or row_format.decode_newest_epoch(register, known) < epoch:
                self._report(_describe(name, RECORD_LOST))

    def _check_bucket(self, bucket: bytes) -> None:
        if self._has_several_sets:
            return  # the bucket's record may belong to another one
        value = self._engine.get(row := row_format.REGISTER + BUCKET_KEY_PREFIX + bucket)
        entries = row_format.decode_register(row, value).entries if value else ()
        if not entries or rec.is_tombstone(entries[-1].record):
            self._report(Loss(bucket=bucket.decode(), problem=BUCKET_LOST))

    def _has_data(
        self, name: bytes, entry: row_format.EntryRow, record: rec.Record, read_segments: bool
    ) -> bool:
        if entry.shard == row_format.SHARD_APART:
            return self._engine.get_inline_shard(name + entry.epoch) is not None
        if (location := row_format.decode_shard_location(entry.shard)) is not None:
            if self._measure_segment(location.segment) < location.offset + location.length:
                return False
            if not read_segments:
                return True
            return is_valid_row(name + entry.epoch, read_segment_shard(self._drive, location))
        found = [self._has_shard_file(data_id) for data_id in shard_file_ids(record)]
        return all(found) and entry.shard != row_format.SHARD_LOST

    def _has_shard_file(self, data_id: bytes) -> bool:
        size = self._restore(
            Path(folder_files.shard_file_path(str(self._drive), data_id)), data_id.hex()
        )
        value = self._engine.get(row := row_format.DATA + data_id)
        return size >= max(1, row_format.decode_data(row, value).size if value else 0)

    def _restore_segment(self, number: int) -> int:
        return self._restore(_segment_path(self._drive, number), f"segment-{number:010d}")

    def _restore(self, file: Path, quarantined_as: str) -> int:
        """Returns the size of a file, or 0 if it is not in quarantine either."""
        try:
            if not file_lookup.exists(file):
                (self._drive / folder_files.QUARANTINE / quarantined_as).rename(file)
                folder_files.sync_directory(str(file.parent))
            return file.stat().st_size
        except FileNotFoundError:
            return 0


def read_segment_shard(drive: Path, location: row_format.ShardLocation) -> bytes:
    return _read(_segment_path(drive, location.segment), location.offset, location.length)


def _segment_path(drive: Path, number: int) -> Path:
    return drive / folder_files.SEGMENTS / f"{number:010d}"


def _read(path: Path, offset: int, length: int) -> bytes:
    with contextlib.suppress(OSError), path.open("rb", buffering=0) as file:
        return os.pread(file.fileno(), length, offset)
    return b""


def find_unnamed_files(catalog: Catalog, drive: Path) -> Iterator[Path]:
    """Yields the files that no recovered record refers to, which the drive would delete."""
    for number in catalog.segments.directory.list_numbers():
        if number not in catalog.segments.table:
            yield _segment_path(drive, number)
    for folder in file_lookup.glob(drive, f"{folder_files.SHARDS}/??"):
        for file in (
            f for size in DATA_ID_LENGTHS for f in file_lookup.glob(folder, "[0-9a-f]" * 2 * size)
        ):
            if not catalog.is_file_referenced(bytes.fromhex(file.name)):
                yield file
    yield from file_lookup.glob(drive, f"{folder_files.QUARANTINE}/*")


def copy_unnamed_ranges(catalog: Catalog, drive: Path, target: Path) -> int:
    """Copies the bytes between known shards to sparse files, before compaction frees them. Returns their size."""
    table, copied = catalog.segments.table, 0
    for number in filter(table.__contains__, catalog.segments.directory.list_numbers()):
        source = _segment_path(drive, number)
        size, start, before = source.stat().st_size, 0, copied
        table.set(number, table.get(number)._replace(size=max(size, table.get(number).size)))
        shards = [shard.location[1:] for shard in table.scan_shards(number)]
        with (target / source.name).open("wb") as copy:
            for end, length in (*shards, (size, 0)):
                for offset in range(start, end, MIB):
                    data = _read(source, offset, min(MIB, end - offset))
                    if data.strip(b"\0"):
                        copy.seek(offset)
                        copied += copy.write(data)
                start = end + length
            copy.flush()
            os.fsync(copy.fileno())
        if copied == before:
            (target / source.name).unlink()
    catalog.write_pending_batch()
    return copied
