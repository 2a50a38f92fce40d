"""Writes committed objects, tombstones, versions and repair queue entries into the catalogs of a stopped cluster.

The rows are those that the real requests would leave, and are ingested as SST files. Objects are small enough for
their shards to be embedded in the rows. Keys must be new, and the cluster must have one pool.
"""

from __future__ import annotations

import functools
import hashlib
import itertools
import os
import random
import time
import zlib
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import rocksdict

from erasure.frame import encode_all_inline
from erasure.placement import compute_rotation, set_index_for_key, shard_of_slot
from erasure.stripe import CHECKSUM_BYTES
from node.base.limits import DRIVE_EMBEDDED_SHARD_BYTES, STRIPE_DATA_BYTES
from node.base.model.versions import next_version_id
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.bucket_labels import DOCUMENT_PREFIX, encode_annotations
from node.base.protocol.record import SYSTEM_BUCKET, Part, Record, RecordKind
from node.base.protocol.register import KeyRegister, RegisterEntry
from node.cluster.drives.format_file import decode_format
from node.cluster.shards.stripes import encode_inline_shards
from node.services.buckets.bucket_documents import (
    StoredBucket,
    compute_labels,
    encode_stored_bucket,
)
from node.services.objects.version_names import noncurrent_record_name
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.rocksdb import RocksDatabase, rocksdb_options
from node.storage_engine.segment_files import SegmentDirectory

BATCH_KEYS = 200_000  # keys per SST file of empty objects; larger objects get smaller batches
BODIES = 256  # distinct bodies of each size, so that the catalog's compression gains nothing
HEADERS = {"content-type": "binary/octet-stream"}

Rows = Iterable[tuple[bytes, bytes]]


def generate_keys(count: int, prefix: str = "") -> Iterator[str]:
    """Yields random names of 16 hex digits in ascending order, which are the same in every run."""
    generator, step = random.Random(count), (1 << 64) // max(count, 1)
    for number in range(count):
        yield f"{prefix}{number * step + generator.randrange(step):016x}"


def make_body(key: str, size: int) -> bytes:
    """Returns the content of a filled object."""
    return _generate_body(_choose_body(key), size)


def _choose_body(key: str) -> int:
    return zlib.crc32(key.encode()) % BODIES


def _generate_body(number: int, size: int) -> bytes:
    return random.Random(number).randbytes(size)


@functools.cache
def _encode_body(number: int, size: int, k: int, n: int) -> tuple[str, list[bytes]]:
    """Returns a body's ETag and its shards without their checksums."""
    body = _generate_body(number, size)
    frames = encode_inline_shards(body, bytes(16), k, n)
    if len(frames[0]) > DRIVE_EMBEDDED_SHARD_BYTES:
        raise ValueError(f"the shards of a {size}-byte object are too large to embed")
    etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
    return etag, [frame[CHECKSUM_BYTES:] for frame in frames]


class _Write(NamedTuple):
    """One committed write. `shards` is indexed by slot, and empty if the record has no data."""

    key: bytes
    set_index: int
    epoch: bytes
    record: bytes
    shards: list[bytes]


@dataclass(frozen=True, slots=True)
class _Drive:
    set_index: int
    slot: int
    catalog: Catalog


class CatalogFiller:
    """Fills all drives of the stopped `BenchCluster` in `folder`. Use it in a `with` statement.

    In every method, `age_s` backdates the writes. The slots in `missed` do not get them, and the other drives queue
    their repair unless `queued` is false. The slots of a node are consecutive: 12 to 15 are node 4 of a 4x4 cluster.
    """

    def __init__(self, folder: Path) -> None:
        self._scratch = str(folder / "rows.sst")
        self._drives: list[_Drive] = []
        opened_s, nodes_in_set = time.time(), set()
        for path in sorted(folder.glob("data/node*/disk*/format.json")):
            found = decode_format(path.read_bytes())
            self._pool, self._cluster_id = found.first_pool, bytes.fromhex(found.cluster_id)
            if len(found.pools) > 1 or found.ranges not in ((), found.key_points.original_ranges):
                raise ValueError("only a cluster with one pool and its original sets can be filled")
            sets = [[slot.id for slot in each.slots] for each in found.sets] or self._pool.sets
            places = {
                name: (row, at) for row, ids in enumerate(sets) for at, name in enumerate(ids)
            }
            if found.drive_id not in places:
                continue  # a spare
            set_index, slot = places[found.drive_id]
            if set_index == 0:
                nodes_in_set.add(found.node)
            catalog = Catalog(
                RocksDatabase(str(path.parent / "catalog")),
                bytes.fromhex(found.drive_id),
                lambda: opened_s,  # the same on all drives, so that they can share index files
                SegmentDirectory(str(path.parent)),
                slot=slot,
                fresh=False,
            )
            self._drives.append(_Drive(set_index, slot, catalog))
        if not self._drives:
            raise FileNotFoundError(f"there are no drives in {folder}")
        self._n = len(self._pool.sets[0])
        self._k = self._n - self._pool.parity
        self._nodes_in_set = len(nodes_in_set)
        self._base = max(drive.catalog.floor for drive in self._drives)
        self._epoch_number = ep.epoch_number(self._base) + 1
        self._attempts = ep.AttemptIdGenerator("filler", time.time_ns() // 10**6)

    def __enter__(self) -> CatalogFiller:
        return self

    def __exit__(self, *_error: object) -> None:
        for drive in self._drives:
            drive.catalog.close(clean=drive.catalog.was_clean)

    def add_objects(
        self,
        bucket: str,
        keys: Iterable[str],
        *,
        size: int = 0,
        age_s: float = 0.0,
        missed: Collection[int] = (),
        queued: bool = True,
    ) -> None:
        """Adds unversioned objects with the content `make_body(key, size)`."""
        generation, mtime_ns = self._read_generation(bucket), _backdate_ns(age_s)
        writes = (
            self._build_object(bucket, key, size, self._next_epoch(), mtime_ns, generation)
            for key in keys
        )
        self._store(writes, mtime_ns, size, missed, queued=queued)

    def add_tombstones(
        self,
        bucket: str,
        keys: Iterable[str],
        *,
        age_s: float = 0.0,
        missed: Collection[int] = (),
        queued: bool = True,
    ) -> None:
        """Adds the tombstones that deleting the keys from an unversioned bucket would leave."""
        generation, mtime_ns = self._read_generation(bucket), _backdate_ns(age_s)

        def build_tombstone(key: str) -> _Write:
            epoch = self._next_epoch()
            record = records.encode(records.new_tombstone(epoch, self._base, mtime_ns, generation))
            name = records.catalog_key(bucket, key)
            return _Write(name, self._find_set(bucket, key), epoch, record, [])

        self._store(map(build_tombstone, keys), mtime_ns, None, missed, queued=queued)

    def add_versions(
        self, bucket: str, key: str, count: int, *, size: int = 0, age_s: float = 0.0
    ) -> list[str]:
        """Adds versions of one key to a versioned bucket, and returns their ids, oldest first."""
        generation, newest_ns = self._read_generation(bucket), _backdate_ns(age_s)
        writes, ids = [], []
        for remaining in reversed(range(count)):
            epoch, mtime_ns = self._next_epoch(), newest_ns - 1000 * remaining
            ids.append(next_version_id(epoch, mtime_ns, None))
            write = self._build_object(
                bucket, key, size, epoch, mtime_ns, 0 if remaining else generation, ids[-1]
            )
            if remaining:
                name = noncurrent_record_name(bucket, key, ids[-1])
                write = write._replace(key=records.catalog_key(SYSTEM_BUCKET, name))
            writes.append(write)
        self._store(writes[:-1], newest_ns, size)
        self._store(writes[-1:], newest_ns, size)
        return ids

    def edit_record(self, bucket: str, key: str, edit: Callable[[Record], Record]) -> None:
        """Changes the record of an existing object, which must keep its shard files. Usage is not updated."""
        name = records.catalog_key(bucket, key)
        for catalog in (drive.catalog for drive in self._drives):
            register = catalog.load_key_state(name)
            if register.entries:
                (entry,) = register.entries
                edited = records.encode(edit(records.decode(entry.payload.record)))
                row = row_format.EntryRow(
                    entry.epoch, entry.payload.base, edited, entry.payload.shard
                )
                entries = (RegisterEntry(entry.epoch, entry.decided, row),)
                catalog.store_key_state(name, KeyRegister(register.highest, entries))

    def add_buckets(self, owners: Iterable[tuple[str, str]], *, deleted: bool = False) -> None:
        """Adds a bucket for each (name, account), or what creating and deleting it would leave."""
        system_k = self._n - self._n // 2
        for name, owner in owners:
            stored, path = StoredBucket(name, time.time(), owner), DOCUMENT_PREFIX + name
            data, data_id, epoch = encode_stored_bucket(stored), os.urandom(16), self._next_epoch()
            labels = compute_labels(stored, in_default_account=False)
            rotation = compute_rotation(self._cluster_id, SYSTEM_BUCKET, path, self._nodes_in_set)
            tombstone = records.new_tombstone(epoch, self._base, time.time_ns(), 0)
            record = records.replace(
                tombstone,
                kind=RecordKind.OBJECT,
                k=system_k,
                n=self._n,
                rotation=rotation,
                size=len(data),
                inline=True,
                parts=(Part(1, len(data), data_id, len(data)),),
                owner=owner,
                system=encode_annotations(labels, stored.created_s),
            )
            frames = encode_inline_shards(data, data_id, system_k, self._n)
            key, set_index = (
                records.catalog_key(SYSTEM_BUCKET, path),
                self._find_set(SYSTEM_BUCKET, path),
            )
            for drive in (each for each in self._drives if each.set_index == set_index):
                shard = shard_of_slot(drive.slot, rotation, self._n // self._nodes_in_set, self._n)
                _store_register(drive.catalog, key, record, frames[shard])
                if deleted:
                    _store_register(drive.catalog, key, tombstone, b"")
                    drive.catalog.advance_bucket_fence(name.encode(), self._epoch_number)
                else:  # as if it held an object, so that it has a usage counter
                    drive.catalog.usage.record_change(
                        records.catalog_key(name, ""), records.NOTHING, (1, 0, 1)
                    )

    def compact(self) -> None:
        """Merges the files of keys that were added in random order, as a running drive would have done."""
        with ThreadPoolExecutor() as pool:
            files = (drive.catalog.engine.row_files for drive in self._drives)
            list(pool.map(lambda each: each.compact(None, None), files))

    # ---- records ----
    def _next_epoch(self) -> bytes:
        return ep.make_epoch(self._epoch_number, self._attempts.next_id())

    def _find_set(self, bucket: str, key: str) -> int:
        sets = len(self._pool.sets)
        return set_index_for_key(self._cluster_id, bucket, key, sets) if sets > 1 else 0

    def _read_generation(self, bucket: str) -> int:
        """Returns a bucket's generation, which is the epoch number of its document."""
        key = records.catalog_key(SYSTEM_BUCKET, f"buckets/{bucket}")
        epochs = [e.epoch for d in self._drives for e in d.catalog.load_key_state(key).entries]
        if not epochs:
            raise LookupError(f"create the bucket {bucket} before filling it")
        return ep.epoch_number(max(epochs))

    def _build_object(
        self,
        bucket: str,
        key: str,
        size: int,
        epoch: bytes,
        mtime_ns: int,
        generation: int,
        version_id: str = "",
    ) -> _Write:
        k, n, data_id = self._k, self._n, os.urandom(16)
        etag, payloads = _encode_body(_choose_body(key), size, k, n)
        rotation = compute_rotation(self._cluster_id, bucket, key, self._nodes_in_set)
        record = Record(
            epoch=epoch,
            base=self._base,
            kind=RecordKind.OBJECT,
            mtime_ns=mtime_ns,
            bucket_generation=generation,
            version_id=version_id,
            k=k,
            n=n,
            rotation=rotation,
            size=size,
            etag=etag,
            inline=True,
            parts=(Part(1, size, data_id, STRIPE_DATA_BYTES, etag),),
            headers=HEADERS,
        )
        shards = []
        if size:
            frames = encode_all_inline(payloads, data_id=data_id)
            first = shard_of_slot(0, rotation, n // self._nodes_in_set, n)
            shards = frames[first:] + frames[:first]
        name = records.catalog_key(bucket, key)
        return _Write(name, self._find_set(bucket, key), epoch, records.encode(record), shards)

    # ---- rows ----
    def _store(
        self,
        writes: Iterable[_Write],
        mtime_ns: int,
        size: int | None,
        missed: Collection[int] = (),
        *,
        queued: bool = False,
    ) -> None:
        """Stores writes that share one usage counter: objects of `size` bytes, or tombstones if it is None."""
        remaining, batch_keys = iter(writes), BATCH_KEYS // (1 + (size or 0) // 1024)
        while batch := list(itertools.islice(remaining, batch_keys)):
            by_set: dict[int, list[_Write]] = {}
            for write in batch:
                by_set.setdefault(write.set_index, []).append(write)
            for set_index, arrivals in by_set.items():
                some = sorted(arrivals)
                drives = [
                    d for d in self._drives if d.set_index == set_index and d.slot not in missed
                ]
                self._store_registers(some, drives, size)
                if size is None:
                    self._index_tombstones(some, drives, mtime_ns / 1e9)
                if missed and queued:
                    self._queue_repairs(arrivals, drives, mtime_ns / 1e9, tuple(sorted(missed)))

    def _store_registers(
        self, writes: list[_Write], drives: list[_Drive], size: int | None
    ) -> None:
        if size:
            for drive in drives:
                self._ingest(self._encode_registers(writes, drive.slot), [drive])
        else:  # without shards, all drives have the same rows
            self._ingest(self._encode_registers(writes, None), drives)
        if size is not None:
            checksum = sum(records.decode_usage_contribution(w.record)[2] for w in writes)
            usage = (len(writes), len(writes) * size, checksum)
            for drive in drives:
                drive.catalog.usage.record_change(writes[0].key, records.NOTHING, usage)

    def _encode_registers(self, writes: list[_Write], slot: int | None) -> Rows:
        for key, _, epoch, record, shards in writes:
            field = row_format.encode_inline_shard_field(b"" if slot is None else shards[slot])
            entry = row_format.EntryRow(epoch, self._base, record, field)
            row = row_format.REGISTER + key
            yield row, row_format.encode(row, row_format.RegisterRow(epoch, (entry,)))

    def _index_tombstones(self, writes: list[_Write], drives: list[_Drive], since_s: float) -> None:
        rows = (row_format.TOMBSTONE + write.key for write in writes)
        self._ingest(((row, row_format.encode_timestamp(row, since_s)) for row in rows), drives)
        for drive in drives:
            drive.catalog.backlog.record_tombstone_change(row_format.TOMBSTONE, len(writes))

    def _queue_repairs(
        self, writes: list[_Write], drives: list[_Drive], since_s: float, missed: tuple[int, ...]
    ) -> None:
        def encode_index(first: int) -> Rows:
            for position, write in enumerate(writes, first):
                row = row_format.make_repair_index_row_key(missed, position)
                indexed = row_format.RepairIndexRow(write.key, write.epoch, since_s)
                yield row, row_format.encode(row, indexed)

        def encode_entries(first: int) -> Rows:
            for position, write in sorted(enumerate(writes, first), key=lambda each: each[1].key):
                row = row_format.QUEUE + write.key
                entry = row_format.IndexedQueueRow(write.epoch, since_s, missed, position)
                yield row, row_format.encode(row, entry)

        by_first_position: dict[int, list[_Drive]] = {}
        for drive in drives:
            first = drive.catalog.backlog.extend_group(missed, since_s, len(writes))
            by_first_position.setdefault(first, []).append(drive)
        for first, alike in by_first_position.items():
            self._ingest(encode_index(first), alike)
            self._ingest(encode_entries(first), alike)

    def _ingest(self, sorted_rows: Rows, drives: list[_Drive]) -> None:
        writer = rocksdict.SstFileWriter(rocksdb_options(rocksdict.Cache(0), blobs=False))
        writer.open(self._scratch)
        for row, value in sorted_rows:
            writer[row] = value
        writer.finish()
        for drive in drives:
            drive.catalog.engine._db.ingest_external_file([self._scratch])
        os.unlink(self._scratch)


def _store_register(catalog: Catalog, key: bytes, record: Record, shard: bytes) -> None:
    field = row_format.encode_inline_shard_field(shard)
    row = row_format.EntryRow(record.epoch, record.base, records.encode(record), field)
    catalog.store_key_state(
        key, KeyRegister(record.epoch, (RegisterEntry(record.epoch, True, row),))
    )
    catalog.write_pending_batch()


def _backdate_ns(age_s: float) -> int:
    return time.time_ns() - int(age_s * 1e9)
