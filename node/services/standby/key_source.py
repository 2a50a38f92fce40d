"""Reads this store's buckets, keys and stored bytes, for a standby or for a comparison with a primary."""

from __future__ import annotations

from contextlib import suppress

import msgspec
import xxhash

from node.base.errors import CodedError, HoldfastError
from node.base.limits import KIB, MIB
from node.base.model.buckets import MIGRATION, RESTORING, BucketInfo
from node.base.model.listings import ListRequest
from node.base.model.names import is_valid_bucket_name
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.standby import UNSENT_BUCKET
from node.base.model.versions import NULL, VERSIONING, sort_key_of
from node.base.protocol.record import Record
from node.cluster.quorum.lookup import LookupResult
from node.services.backup.contents import BucketRecord
from node.services.objects.store import ObjectStore
from node.services.objects.version_names import is_null_version_sort_key
from node.services.standby.key_messages import (
    MAX_RANGE_BYTES,
    BucketPage,
    BucketState,
    DescribeBucket,
    DescribeKey,
    KeyPage,
    KeyState,
    ListBuckets,
    ListKeys,
    ReadData,
    VersionState,
)
from node.services.standby.version_ranges import (
    find_bucket,
    find_current,
    is_in_range,
    list_range,
    locate_key,
    new_deadline,
    read_locks,
    version_in,
)
from node.services.standby.version_state import (
    append_range_digest,
    combine_fingerprints,
    digest_data,
    fingerprint_version,
    is_stand_in,
)

_ATTACHED_BYTES = 64 * KIB  # of data in one KeyState
_STATE_BYTES = MIB  # a KeyState ends with the version that exceeds it
_PAGE_BUCKETS = 32


def is_copied_bucket(name: str) -> bool:
    return name != UNSENT_BUCKET and is_valid_bucket_name(name)


class LocalData:
    """Implements PrimaryData. A bucket that is not copied appears not to exist."""

    def __init__(self, objects: ObjectStore) -> None:
        self._objects = objects

    async def describe_key(self, request: DescribeKey) -> KeyState:
        objects, key = self._objects, request.key
        if not is_copied_bucket(request.bucket):
            return KeyState()
        found = await find_current(objects, request.bucket, key, inline=True)
        current = version_in(found)
        info = await find_bucket(objects, request.bucket, fresh=False)
        # The standby deletes the keys of a bucket that is gone or replaced, so the cache must not decide that.
        if (
            info is None
            or info.created_s != request.created_s
            or (current is not None and current.bucket_generation > info.generation)
        ):
            info = await find_bucket(objects, request.bucket, fresh=True)
        if info is None:
            return KeyState()
        versions: list[VersionState] = []
        until = request.until
        if info.created_s == request.created_s:
            versions, until = await self._describe_range(info, request, found)
        return KeyState(
            created_s=info.created_s,
            is_versioned=VERSIONING in info.settings,
            has_object_lock=OBJECT_LOCK in info.settings,
            settings_digest=digest_settings(info),
            exists=current is not None,
            versions=versions,
            until=until,
        )

    async def _describe_range(
        self, info: BucketInfo, request: DescribeKey, found: LookupResult
    ) -> tuple[list[VersionState], str]:
        objects, key, is_versioned = self._objects, request.key, VERSIONING in info.settings
        bounds = request.after, request.until
        listed, until = await list_range(objects, info, key, version_in(found), bounds)
        if is_versioned:
            listed += await self._find_promoted(request, found, listed, until)
        kept = [
            (key, record)
            for record in sorted(listed, key=sort_key_of)
            if not is_stand_in(record, is_versioned=is_versioned)
        ]
        states: list[VersionState] = []
        size, room = 0, _ATTACHED_BYTES
        for one in await read_locks(objects, info, kept):
            if size > _STATE_BYTES:
                return states, sort_key_of(states[-1].record)
            state, record = one.state, one.record
            is_known = request.known.get(sort_key_of(record)) == digest_data(record)
            if 0 < record.size <= room and record.parts and not is_known:
                room -= record.size
                data = await self._try_reading_all(request, record, found)
                state = msgspec.structs.replace(state, data=data)
            states.append(state)
            size += len(msgspec.msgpack.encode(state))
        return states, until

    async def _find_promoted(
        self, request: DescribeKey, before: LookupResult, listed: list[Record], until: str
    ) -> list[Record]:
        """Returns the standby's versions that the listing missed because they became current meanwhile."""
        present = set(map(sort_key_of, listed))
        has_null = any(map(is_null_version_sort_key, present))
        missing = [
            sort_key
            for sort_key in request.known.keys() - present
            if is_in_range(sort_key, request.after, until)
            and not (has_null and is_null_version_sort_key(sort_key))
        ]
        if not missing:
            return []
        now = await find_current(self._objects, request.bucket, request.key)
        if now.encoded == before.encoded:
            return []
        promoted = []
        for sort_key in missing:
            found = await self._find(request.bucket, request.key, _to_version_id(sort_key))
            if found and found.record and sort_key_of(found.record) == sort_key:
                promoted.append(found.record)
        return promoted

    async def _try_reading_all(
        self, request: DescribeKey, record: Record, current: LookupResult
    ) -> bytes:
        """An unreadable version must not hide the others. The standby's ReadData then gets the error."""
        with suppress(HoldfastError):
            found: LookupResult | None = current
            if record is not current.record:
                found = await self._find(request.bucket, request.key, record.version_id or NULL)
            return await self._read(found, digest_data(record), 0, record.size)
        return b""

    async def read_data(self, request: ReadData) -> bytes:
        if not 0 <= request.start <= request.end <= request.start + MAX_RANGE_BYTES:
            raise CodedError("InvalidArgument", "The range is invalid or too long.")
        if not is_copied_bucket(request.bucket):
            return b""
        found = await self._find(request.bucket, request.key, request.version)
        return await self._read(found, request.data_digest, request.start, request.end)

    async def _find(self, bucket: str, key: str, version: str) -> LookupResult | None:
        objects = self._objects
        return await objects.version_finder.find(
            locate_key(objects, bucket, key), version, inline=True, deadline=new_deadline(objects)
        )

    async def _read(self, found: LookupResult | None, digest: bytes, start: int, end: int) -> bytes:
        if found is None or found.record is None or digest_data(found.record) != digest:
            return b""
        if end > found.record.size:
            raise CodedError("InvalidArgument", "The range ends after the version.")
        if start == end:
            return append_range_digest(b"")
        reading = await self._objects.reader.open_without_decrypting(
            found, start, end, deadline=new_deadline(self._objects)
        )
        try:
            return append_range_digest(b"".join([bytes(one) async for one in reading.chunks()]))
        finally:
            await reading.close()

    async def list_keys(self, request: ListKeys) -> KeyPage:
        objects, info = self._objects, await self._find_copied_bucket(request.bucket)
        if info is None:
            return KeyPage()
        page = await objects.version_lister.list_page(
            info.name,
            ListRequest(after=request.after, after_id=request.after_version, may_truncate=True),
            deadline=new_deadline(objects),
        )
        is_versioned = VERSIONING in info.settings
        versions = [
            (one.key, one.record)
            for one in page.versions
            if request.with_stand_ins or not is_stand_in(one.record, is_versioned=is_versioned)
        ]
        keys: dict[str, bytes] = {}
        for (key, _), one in zip(versions, await read_locks(objects, info, versions), strict=True):
            keys[key] = combine_fingerprints(keys.get(key, b""), fingerprint_version(one.state))
        return KeyPage(
            keys=list(keys.items()), next_key=page.next_key, next_version=page.next_version
        )

    async def describe_bucket(self, request: DescribeBucket) -> BucketState:
        info = await self._find_copied_bucket(request.name)
        return BucketState(None if info is None else to_bucket_record(info))

    async def list_buckets(self, request: ListBuckets) -> BucketPage:
        deadline = new_deadline(self._objects)
        page = await self._objects.list_bucket_page(request.after, _PAGE_BUCKETS, deadline=deadline)
        buckets = [to_bucket_record(info) for info in page.buckets if is_copied_bucket(info.name)]
        return BucketPage(buckets, page.next_after)

    async def _find_copied_bucket(self, name: str) -> BucketInfo | None:
        if not is_copied_bucket(name):
            return None
        return await find_bucket(self._objects, name, fresh=True)


def to_bucket_record(info: BucketInfo) -> BucketRecord:
    """Without the migration's job, a bucket with its settings would answer 503 for each missing key."""
    kept = {n: text for n, text in info.settings.items() if n not in (MIGRATION, RESTORING)}
    return BucketRecord(info.name, info.created_s, info.owner, kept)


def digest_settings(info: BucketInfo) -> bytes:
    """Leaves out the two that a standby keeps for the versions that it retains."""
    settings = to_bucket_record(info).settings
    rest = sorted(item for item in settings.items() if item[0] not in (VERSIONING, OBJECT_LOCK))
    return xxhash.xxh3_128_digest(msgspec.msgpack.encode(rest))


def _to_version_id(sort_key: str) -> str:
    return NULL if is_null_version_sort_key(sort_key) else sort_key
