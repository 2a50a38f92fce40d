"""Re-encrypts the data keys of objects with the newest version of a Vault key, and counts the versions in use.

Only records change. Data, ETags, version ids and modification times stay, so locked versions and cold objects are
rewrapped too, and no event or replication follows. The caller drives a pass over all buckets step by step. The
cluster stores no progress, and repeating a step is harmless.
"""

from __future__ import annotations

import asyncio
import base64
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from node.base.errors import (
    ClientError,
    LockContended,
    NoSuchBucket,
    NoSuchUpload,
    NoSuchVersion,
    PreconditionFailed,
)
from node.base.model.conditions import ConcurrentWrite
from node.base.model.encryption import KEY_ID, WRAPPED
from node.base.model.listings import ListRequest
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import SYSTEM_BUCKET
from node.services.objects.store import ObjectStore

REWRAP_STEP_S = 1.0  # a request starts no new work after this
REWRAP_CONCURRENCY = 16
REWRAP_FAILURES = 100  # a step ends early after this many, which bounds its response
_BUCKETS = b"buckets/"
# A client changed or deleted the version after the listing. The next pass sees the result.
_CHANGED = (NoSuchBucket, NoSuchUpload, NoSuchVersion, PreconditionFailed, LockContended)


class MasterKeyVersions(Protocol):
    """Looks up the versions of master keys in Vault. node.services.identity.kms.keys.VaultKeys implements it."""

    async def newest_key_version(self, key_id: str) -> int: ...

    def get_wrapping_key_version(self, wrapped: bytes) -> int: ...


@dataclass(frozen=True, slots=True)
class RewrapCursor:
    """The cursor of a rewrap: a version or an open upload. An empty `key` is the start of the bucket.

    A bucket's uploads come before its versions, because an upload may become a version during the pass.
    """

    bucket: str
    is_upload: bool = True
    key: str = ""
    id: str = ""


@dataclass(slots=True)
class RewrapBatchResult:
    """The result of one rewrap step. `in_use` counts records by master key version; `next` is None at the end."""

    newest_version: int
    next: RewrapCursor | None
    in_use: Counter[int] = field(default_factory=Counter)
    rewrapped: int = 0
    failures: list[tuple[RewrapCursor, str]] = field(default_factory=list)


_Entry = tuple[RewrapCursor, Mapping[str, str]]  # with the annotations of its record


class DataKeyRewrapper:
    def __init__(self, objects: ObjectStore, keys: MasterKeyVersions) -> None:
        self._uploads = objects.uploads
        self._objects = objects
        self._keys = keys
        self._clock = objects.cluster.clock

    async def run_batch(
        self, key_id: str, after: RewrapCursor | None, *, rewrap: bool, deadline: float
    ) -> RewrapBatchResult:
        """Continues a pass after `after` for about REWRAP_STEP_S. Without `rewrap` it only counts."""
        until = self._clock.monotonic() + REWRAP_STEP_S
        newest = await self._keys.newest_key_version(key_id)
        step = RewrapBatchResult(newest, after or await self._find_next_bucket("", deadline))

        def is_over() -> bool:
            return self._clock.monotonic() >= until or len(step.failures) >= REWRAP_FAILURES

        while step.next is not None:
            entries, behind = await self._list_versions_or_uploads(step.next, deadline)
            wanted = [entry for entry in entries if entry[1].get(KEY_ID) == key_id]
            for first in range(0, len(wanted), REWRAP_CONCURRENCY):
                batch = wanted[first : first + REWRAP_CONCURRENCY]
                visits = (
                    self._count_key_use_and_rewrap(step, *entry, rewrap, deadline)
                    for entry in batch
                )
                for outcome in await asyncio.gather(*visits, return_exceptions=True):
                    if outcome is not None:
                        raise outcome
                if is_over():
                    step.next = batch[-1][0]
                    return step
            step.next = behind
            if is_over():
                break
        return step

    async def _count_key_use_and_rewrap(
        self,
        step: RewrapBatchResult,
        at: RewrapCursor,
        system: Mapping[str, str],
        rewrap: bool,
        deadline: float,
    ) -> None:
        try:
            version = self._keys.get_wrapping_key_version(base64.b64decode(system[WRAPPED]))
            step.in_use[version] += 1
            if rewrap and version != step.newest_version:
                await self._rewrap_record(at, system, deadline)
                step.rewrapped += 1
        except _CHANGED:
            pass
        except ClientError as error:
            step.failures.append((at, str(error)))

    async def _rewrap_record(
        self, at: RewrapCursor, listed: Mapping[str, str], deadline: float
    ) -> None:
        wrapped = (await self._objects.encrypter.rewrap_data_key(listed))[WRAPPED]

        def change(record: Record) -> Record:
            if record.system.get(WRAPPED) != listed[WRAPPED]:
                raise ConcurrentWrite()
            return records.replace(record, system={**record.system, WRAPPED: wrapped})

        revise = (
            self._uploads.update_upload if at.is_upload else self._objects.update_version_record
        )
        await revise(at.bucket, at.key, at.id, change, deadline=deadline)

    async def _list_versions_or_uploads(
        self, after: RewrapCursor, deadline: float
    ) -> tuple[list[_Entry], RewrapCursor | None]:
        bucket = after.bucket
        entries: list[_Entry]
        if after.is_upload:
            uploads = await self._uploads.list_uploads(
                bucket, ListRequest(after=after.key, after_id=after.id), deadline=deadline
            )
            entries = [
                (RewrapCursor(bucket, True, each.key, each.upload_id), each.encryption)
                for each in uploads.uploads
            ]
            if uploads.next_key:
                upload_id = uploads.next_upload_id or ""
                return entries, RewrapCursor(bucket, True, uploads.next_key, upload_id)
            return entries, RewrapCursor(bucket, False)
        page = await self._objects.version_lister.list_page(
            bucket, ListRequest(after=after.key, after_id=after.id), deadline=deadline
        )
        entries = [
            (RewrapCursor(bucket, False, each.key, each.version_id), each.record.system)
            for each in page.versions
        ]
        if page.next_key:
            return entries, entries[-1][0]
        return entries, await self._find_next_bucket(bucket, deadline)

    async def _find_next_bucket(self, after: str, deadline: float) -> RewrapCursor | None:
        cursor: bytes | None = _BUCKETS + after.encode()
        while cursor is not None:
            found, cursor = await self._objects.lister.list_entries(
                SYSTEM_BUCKET, prefix=_BUCKETS, after=cursor, limit=2, deadline=deadline
            )
            if found:
                return RewrapCursor(found[0].key.removeprefix(_BUCKETS).decode())
        return None
