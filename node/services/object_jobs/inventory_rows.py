"""Builds the rows of an inventory report in key ranges on all nodes, and puts them back into key order."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field

import msgspec

from node.base.limits import MIB
from node.base.model.buckets import BucketInfo
from node.base.model.inventory_columns import (
    EXPIRATION,
    OBJECT_LOCK_FIELDS,
    InventoryEntry,
    format_row,
)
from node.base.model.inventory_rules import InventoryConfig, parse_stored_inventory
from node.base.model.lifecycle_rules import LIFECYCLE, parse_stored_rules
from node.base.model.listings import ListedVersion
from node.base.model.object_lock_rules import OBJECT_LOCK, ObjectLockState, initial_lock_state
from node.cluster.quorum.cluster import Cluster
from node.services.jobs.job import JobHandle
from node.services.object_jobs.bucket_ranges import (
    LIST_DEADLINE_S,
    REQUEST_PAGES,
    BucketRange,
    list_range_page,
    plan_bucket_range,
)
from node.services.objects.store import ObjectStore

ROUND_RANGES = 16  # whose rows the coordinator holds until all have arrived
MAX_ROUND_BYTES = 32 * MIB  # ranges are cut short beyond this
MAX_RESULT_BYTES = MIB // 2  # a result ends with the page that exceeds this
LOCK_READ_CONCURRENCY = 8


class _RowsRequest(msgspec.Struct, frozen=True):
    configuration: str  # the XML
    keys: BucketRange


class RowBatch(msgspec.Struct):
    """Consecutive CSV rows. `rest` has the keys that follow them in their range."""

    text: bytearray
    rows: int
    rest: BucketRange | None


_encode = msgspec.msgpack.Encoder().encode
_decode_request = msgspec.msgpack.Decoder(_RowsRequest).decode
_decode_batch = msgspec.msgpack.Decoder(RowBatch).decode


@dataclass(slots=True)
class _RowRanges:
    """Plans one round of ranges. `batches` has the rows of each, by the range's end and in order."""

    cluster: Cluster
    configuration: str
    batches: dict[str, RowBatch] = field(default_factory=dict)
    size_bytes: int = 0

    async def plan_range(self, cursor: BucketRange) -> tuple[bytes, BucketRange | None]:
        keys = await plan_bucket_range(self.cluster, cursor)
        self.batches[keys.until] = RowBatch(bytearray(), 0, keys)
        is_last = not keys.until or len(self.batches) >= ROUND_RANGES
        following = None if is_last else BucketRange(keys.bucket, keys.prefix, keys.until)
        return _encode(_RowsRequest(self.configuration, keys)), following

    async def record_result(self, request: bytes, result: bytes) -> bytes | None:
        batch, more = self.batches[_decode_request(request).keys.until], _decode_batch(result)
        batch.text += more.text
        batch.rows += more.rows
        batch.rest = more.rest
        self.size_bytes += len(more.text)
        if more.rest is None or self.size_bytes >= MAX_ROUND_BYTES:
            return None
        return _encode(_RowsRequest(self.configuration, more.rest))

    async def save_cursor(self, cursor: BucketRange) -> None:
        """Stores nothing: the report's cursor moves only when a data file is written."""


class InventoryRowBuilder:
    """Coordinates and handles the ranges of the inventory job."""

    def __init__(self, objects: ObjectStore, job: JobHandle, day_s: float) -> None:
        self._clock = objects.cluster.clock
        self._objects = objects
        self._job = job
        self._day_ns = int(day_s * 1e9)
        job.handle_ranges(self._run_range)

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + LIST_DEADLINE_S

    async def build_next_rows(self, configuration: str, start: BucketRange) -> RowBatch:
        """Returns the rows of one round of ranges from `start`. Its `rest` is None at the end of the bucket."""
        ranges = _RowRanges(self._objects.cluster, configuration)
        await self._job.run_ranges(ranges, start)
        joined = RowBatch(bytearray(), 0, start)
        for until, batch in ranges.batches.items():
            joined.text += batch.text
            joined.rows += batch.rows
            if batch.rest is not None:  # the next round repeats the later ranges
                joined.rest = batch.rest
                break
            joined.rest = BucketRange(start.bucket, start.prefix, until) if until else None
        return joined

    async def _run_range(self, data: bytes) -> bytes:
        request = _decode_request(data)
        inventory = parse_stored_inventory(request.configuration)
        info = await self._objects.buckets.get(request.keys.bucket, deadline=self._new_deadline())
        batch = RowBatch(bytearray(), 0, request.keys)
        for _ in range(REQUEST_PAGES):
            if batch.rest is None or len(batch.text) >= MAX_RESULT_BYTES:
                break
            async with self._job.step():
                versions, batch.rest = await list_range_page(
                    self._objects, batch.rest, noncurrent=inventory.all_versions
                )
                if not inventory.all_versions:
                    versions = [one for one in versions if not one.is_delete_marker]
                rows = await self._format_rows(info, inventory, versions)
            batch.text += "".join(rows).encode()
            batch.rows += len(rows)
        return _encode(batch)

    async def _format_rows(
        self, info: BucketInfo, inventory: InventoryConfig, versions: Sequence[ListedVersion]
    ) -> list[str]:
        fields = inventory.fields
        later: dict[tuple[str, str], ObjectLockState] = {}
        if OBJECT_LOCK in info.settings and not OBJECT_LOCK_FIELDS.isdisjoint(fields):
            later = await self._read_updated_object_locks(info.name, versions)
        text = info.settings.get(LIFECYCLE) if EXPIRATION in fields else None
        rules = parse_stored_rules(text) if text else ()
        rows = []
        for one in versions:
            protection = later.get((one.key, one.version_id), initial_lock_state(one.record))
            entry = InventoryEntry(one, info.owner, protection, rules, self._day_ns)
            rows.append(format_row(info.name, entry, fields, all_versions=inventory.all_versions))
        return rows

    async def _read_updated_object_locks(
        self, bucket: str, versions: Sequence[ListedVersion]
    ) -> dict[tuple[str, str], ObjectLockState]:
        """Returns the Object Lock state, by key and version id, of versions where it changed after the write."""
        objects = self._objects

        async def read(one: ListedVersion) -> tuple[tuple[str, str], ObjectLockState]:
            protection = await objects.get_object_lock_state(
                bucket, one.key, one.record, deadline=self._new_deadline()
            )
            return (one.key, one.version_id), protection

        changed = await objects.object_lock.find_with_updated_lock_state(
            objects.lister, bucket, versions, deadline=self._new_deadline()
        )
        found: dict[tuple[str, str], ObjectLockState] = {}
        for first in range(0, len(changed), LOCK_READ_CONCURRENCY):
            some = changed[first : first + LOCK_READ_CONCURRENCY]
            found.update(await asyncio.gather(*map(read, some)))
        return found
