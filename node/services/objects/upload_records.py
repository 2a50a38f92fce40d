"""Finds, lists and deletes the records of multipart uploads and their parts.

    multipart/<bucket>/<key> NUL <upload id>      the upload: headers, metadata, checksum algorithm
    part/<upload id>/<number, five digits>        a part; uploading it again replaces it

Both are system records in the key's erasure set.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from node.base.errors import HoldfastError, NoSuchUpload
from node.base.limits import MAX_PARTS
from node.base.model.checksums import client_chosen_checksum
from node.base.model.conditions import build_unchanged_condition
from node.base.model.listings import (
    ListRequest,
    PartInfo,
    PartListing,
    UploadInfo,
    UploadListing,
)
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster, SetView
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.group_commit import GroupCommitter
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.quorum.placement import (
    follows_placement,
    retry_on_new_placement,
)
from node.services.buckets.listing import KeyLister, common_prefix, decode_entry_record
from node.services.encryption import get_data_key_metadata

SWEEP_CONCURRENCY = 8  # concurrent cleanup writes
SWEEP_DEADLINE_S = 30.0

UPLOAD_PREFIX, PART_PREFIX = records.UPLOAD_PREFIX, "part/"
ID_BYTES = 24


class UploadRecords:
    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        writer: WriteCoordinator,
        lister: KeyLister,
        group_committer: GroupCommitter,
    ) -> None:
        self._group_committer = group_committer
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._writer = writer
        self._lister = lister

    async def find_upload(self, bucket: str, key: str, upload_id: str, deadline: float) -> Record:
        """Returns the upload's record, or raises NoSuchUpload."""
        if not _is_valid_upload_id(upload_id):
            raise NoSuchUpload(upload=upload_id)
        name = records.catalog_key(SYSTEM_BUCKET, upload_record_name(bucket, key, upload_id))

        def find() -> Awaitable[LookupResult]:
            view = self._cluster.set_for_key(bucket, key)
            former = view.previous_set_for_key(bucket, key)
            return self._lookup.find_in_current_or_previous_set(
                view, name, former, deadline=deadline
            )

        found = await retry_on_new_placement(self._cluster, find, deadline)
        if found.record is None or found.record.kind != RecordKind.OBJECT:
            raise NoSuchUpload(upload=upload_id)
        return found.record

    @follows_placement
    async def update_upload(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        change: Callable[[Record], Record],
        *,
        deadline: float,
    ) -> None:
        """Rewrites the record of an open upload. Raises ConcurrentWrite if it was completed or aborted meanwhile."""
        read = await self.find_upload(bucket, key, upload_id, deadline)
        view = self._cluster.set_for_key(bucket, key)
        revised = records.replace(change(read), k=view.system_geometry.k, n=view.system_geometry.n)
        await self._writer.write(
            view,
            (SYSTEM_BUCKET, upload_record_name(bucket, key, upload_id)),
            lambda epoch, base: records.replace(revised, epoch=epoch, base=base),
            shards=dict.fromkeys(range(view.n), b""),
            condition=build_unchanged_condition(read),
            former=view.previous_set_for_key(bucket, key),
            deadline=deadline,
        )

    async def read_part_records(
        self,
        upload_id: str,
        deadline: float,
        *,
        after: int = 0,
        limit: int = MAX_PARTS,
        placed_by: tuple[str, str] | None = None,
    ) -> dict[int, Record]:
        """Returns the part records with numbers above `after`, keyed by number."""
        found: dict[int, Record] = {}
        prefix = f"part/{upload_id}/".encode()
        cursor = part_record_name(upload_id, after).encode() if after else b""
        while len(found) < limit:
            live, end = await self._lister.list_entries(
                SYSTEM_BUCKET,
                prefix=prefix,
                after=cursor,
                limit=min(1000, limit - len(found) + 1),
                with_records=True,
                placed_by=placed_by,
                deadline=deadline,
            )
            for entry in live:
                found[int(entry.key[len(prefix) :])] = decode_entry_record(entry)
            if end is None:
                break
            cursor = end
        return found

    # ---- cleanup --------------------------------------------------------------------------------
    async def delete_upload_deferring_parts(
        self, bucket: str, key: str, upload_id: str, deadline: float
    ) -> None:
        async with self.deleting_upload(bucket, key, upload_id, deadline):
            pass

    @asynccontextmanager
    async def deleting_upload(
        self, bucket: str, key: str, upload_id: str, deadline: float
    ) -> AsyncIterator[None]:
        """Deletes the upload's record before the block, and its part records in the background after it."""
        view = self._cluster.set_for_key(bucket, key)
        name = upload_record_name(bucket, key, upload_id)

        async def delete() -> None:
            nonlocal view
            view = self._cluster.set_for_key(bucket, key)
            await self._delete_record(view, view.previous_set_for_key(bucket, key), name, deadline)

        try:
            await retry_on_new_placement(self._cluster, delete, deadline)
        except BaseException:
            self._cluster.spawn_task(self.delete_parts_then_upload(view, bucket, key, upload_id))
            raise
        try:
            yield
        finally:
            previous_set = view.previous_set_for_key(bucket, key)
            self._cluster.spawn_task(self.delete_parts(view, previous_set, upload_id))

    async def delete_parts_then_upload(
        self, view: SetView, bucket: str, key: str, upload_id: str
    ) -> None:
        """Deletes the part records, then the upload's. `upload_cleanup` finishes an interrupted cleanup."""
        previous_set = view.previous_set_for_key(bucket, key)
        if await self.delete_parts(view, previous_set, upload_id):
            name = upload_record_name(bucket, key, upload_id)
            deadline = self._clock.monotonic() + SWEEP_DEADLINE_S
            await self._delete_record(view, previous_set, name, deadline)

    async def delete_parts(
        self, view: SetView, previous_set: SetView | None, upload_id: str
    ) -> bool:
        """Returns whether all part records were deleted."""
        limit = asyncio.Semaphore(SWEEP_CONCURRENCY)

        async def delete(name: str) -> None:
            async with limit:
                deadline = self._clock.monotonic() + SWEEP_DEADLINE_S
                await self._delete_record(view, previous_set, name, deadline)

        deadline = self._clock.monotonic() + SWEEP_DEADLINE_S
        existing = await self.read_part_records(upload_id, deadline)
        names = [part_record_name(upload_id, number) for number in existing]
        if previous_set is None and len(names) > SWEEP_CONCURRENCY:
            left = await self._group_committer.delete_without_locks(
                view,
                [(SYSTEM_BUCKET, name) for name in names],
                deadline=self._clock.monotonic() + SWEEP_DEADLINE_S,
            )
            names = [name for _, name in left]
        outcomes = await asyncio.gather(*map(delete, names), return_exceptions=True)
        for outcome in outcomes:
            if isinstance(outcome, BaseException) and not isinstance(outcome, HoldfastError):
                raise outcome
        return not any(isinstance(outcome, BaseException) for outcome in outcomes)

    async def _delete_record(
        self, view: SetView, previous_set: SetView | None, name: str, deadline: float
    ) -> None:
        now_ns = int(self._clock.now() * 1e9)
        await self._writer.write(
            view,
            (SYSTEM_BUCKET, name),
            lambda epoch, base: records.new_tombstone(epoch, base, now_ns, 0),
            skip_absent=True,
            former=previous_set,
            deadline=deadline,
        )

    async def abort_bucket_uploads(self, bucket: str, generation: int) -> None:
        """Aborts the uploads of a deleted bucket, but not those of a newer bucket with the same name."""
        cursor = b""
        prefix = f"multipart/{bucket}/".encode()
        while True:
            deadline = self._clock.monotonic() + SWEEP_DEADLINE_S
            live, end = await self._lister.list_entries(
                SYSTEM_BUCKET,
                prefix=prefix,
                after=cursor,
                limit=1000,
                with_records=True,
                deadline=deadline,
            )
            for entry in live:
                if int(decode_entry_record(entry).system.get("generation", 0)) <= generation:
                    key, upload_id = parse_upload_record_name(bucket, entry.key)
                    await self.delete_upload_deferring_parts(bucket, key, upload_id, deadline)
            if end is None:
                return
            cursor = end

    # ---- lists ----------------------------------------------------------------------------------
    async def list_parts(
        self, bucket: str, key: str, upload_id: str, *, after: int, limit: int, deadline: float
    ) -> PartListing:
        upload = await self.find_upload(bucket, key, upload_id, deadline)
        existing = await self.read_part_records(
            upload_id, deadline, after=after, limit=limit + 1, placed_by=(bucket, key)
        )
        numbers = sorted(existing)
        shown = numbers[:limit]
        return PartListing(
            upload=to_upload_info(key, upload_id, upload),
            parts=tuple(
                PartInfo(
                    number=number,
                    size=existing[number].size,
                    etag=existing[number].etag,
                    mtime_ns=existing[number].mtime_ns,
                    checksums=client_chosen_checksum(existing[number].checksums),
                )
                for number in shown
            ),
            next_number=shown[-1] if len(numbers) > limit and shown else None,
        )

    async def list_uploads(
        self, bucket: str, request: ListRequest, *, deadline: float
    ) -> UploadListing:
        """Returns a page of uploads. If time runs out among finished ones, it is truncated and may be empty."""
        prefix, delimiter, limit = request.prefix, request.delimiter, request.limit
        root = f"multipart/{bucket}/"

        def to_cursor(key: str, upload_id: str | None) -> bytes:
            """Without an upload id, the scan continues after all uploads of the key or common prefix."""
            if upload_id:
                return f"{root}{key}\0{upload_id}".encode()
            is_prefix = common_prefix(key, prefix, delimiter) == key
            return (root + key).encode() + (b"\xff" if is_prefix else b"\0\xff")

        scan = self._lister.open_scan(
            SYSTEM_BUCKET,
            self._lister.start_page_timer(deadline),
            prefix=(root + prefix).encode(),
            after=to_cursor(request.after, request.after_id) if request.after else b"",
            with_records=True,
        )
        uploads: list[UploadInfo] = []
        prefixes: list[str] = []
        marker: tuple[str | None, str | None] = (None, None)

        def build_page() -> UploadListing:
            return UploadListing(
                uploads=tuple(uploads),
                common_prefixes=tuple(prefixes),
                next_key=marker[0],
                next_upload_id=marker[1],
            )

        while (live := await scan.read_round(limit + 1 - len(uploads) - len(prefixes))) is not None:
            for entry in live:
                key, upload_id = parse_upload_record_name(bucket, entry.key)
                rolled = common_prefix(key, prefix, delimiter)
                if prefixes[-1:] == [rolled]:
                    continue
                if len(uploads) + len(prefixes) == limit:
                    return build_page()
                if rolled is not None:
                    prefixes.append(rolled)
                    marker = (rolled, None)
                else:
                    uploads.append(to_upload_info(key, upload_id, decode_entry_record(entry)))
                    marker = (key, upload_id)
            if scan.cursor is None:
                marker = (None, None)
                break
            key, upload_id = parse_upload_record_name(bucket, scan.cursor)
            if prefixes[-1:] == [common_prefix(key, prefix, delimiter)]:
                scan.cursor = to_cursor(prefixes[-1], None)
            else:
                marker = (key, upload_id)
        return build_page()


def upload_record_name(bucket: str, key: str, upload_id: str) -> str:
    return f"multipart/{bucket}/{key}\0{upload_id}"


def parse_upload_record_name(bucket: str, name: bytes) -> tuple[str, str]:
    """Returns (key, upload id)."""
    key, _, upload_id = name.decode().removeprefix(f"multipart/{bucket}/").rpartition("\0")
    return key, upload_id


def part_record_name(upload_id: str, number: int) -> str:
    return f"part/{upload_id}/{number:05d}"


def _is_valid_upload_id(upload_id: str) -> bool:
    try:
        return len(bytes.fromhex(upload_id)) == ID_BYTES
    except ValueError:
        return False


def to_upload_info(key: str, upload_id: str, record: Record) -> UploadInfo:
    return UploadInfo(
        key=key,
        upload_id=upload_id,
        initiated_s=record.mtime_ns / 1e9,
        owner=record.owner,
        checksum_algorithm=record.system.get("checksum_algorithm", ""),
        checksum_type=record.system.get("checksum_type", ""),
        encryption=get_data_key_metadata(record),
    )
