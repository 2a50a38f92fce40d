"""Lists a key range at the source and in this cluster, and pairs the versions of each key."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace
from itertools import groupby

from node.base.limits import MIGRATION_BATCH, MIGRATION_DEADLINE_S
from node.base.model.listings import ListedVersion, ListRequest
from node.migration.copy_annotations import read_copy_origin
from node.migration.job import MigrationJob
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff
from node.migration.source import Source
from node.migration.source_versions import SourceVersion
from node.runtime.interfaces import Clock
from node.services.objects.store import ObjectStore

_PAGE = 1000
_LOCAL_READS = 5  # of one key, while clients keep deleting its versions


@dataclass(frozen=True, slots=True)
class KeyDiffBatch:
    """The source and local versions of consecutive keys, up to and including `until` ("": the end of the bucket)."""

    diffs: tuple[KeyDiff, ...]
    until: str


class KeyScanner:
    """Lists a migrating bucket at the source and in this cluster, and returns the differences by key."""

    def __init__(self, objects: ObjectStore, job_store: JobStore, clock: Clock) -> None:
        self._objects = objects
        self._job_store = job_store
        self._clock = clock

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    async def scan_range(
        self, source: Source, job: MigrationJob, after: str, until: str
    ) -> AsyncIterator[KeyDiffBatch]:
        """Yields the keys of either side after `after`, up to `until` ("" for no limit)."""
        at_source = await self._list_source_keys(source, after, until)
        deleted = await self._job_store.list_client_deletions(
            job.bucket, after, until, deadline=self._new_deadline()
        )
        more = True
        while more:
            local, end = await self._list_local_keys(job.bucket, after)
            if end is None or (until and end.encode() >= until.encode()):
                end, more = until, False
            keys = {key for key in (*at_source, *local) if _is_in_range(key, after, end)}
            for key in () if job.deletes_originals else keys - at_source.keys():
                # One listing is not enough to treat a copy as deleted at the source.
                if any(read_copy_origin(one.record) for one in local[key]):
                    at_source[key] = await source.lister.list_key_versions(key)
            diffs = tuple(
                KeyDiff(
                    key=key,
                    source=at_source.get(key, ()),
                    local=local.get(key, ()),
                    deleted=frozenset(deleted.get(key, ())),
                )
                for key in sorted(keys, key=str.encode)
            )
            yield KeyDiffBatch(diffs, end)
            after = end

    async def diff_key(self, source: Source, job: MigrationJob, key: str) -> KeyDiff:
        diff = await read_local_side(
            self._objects, self._job_store, job.bucket, KeyDiff(key=key), self._new_deadline
        )
        return replace(diff, source=await source.lister.list_key_versions(key))

    async def _list_source_keys(
        self, source: Source, after: str, until: str
    ) -> dict[str, tuple[SourceVersion, ...]]:
        found: dict[str, tuple[SourceVersion, ...]] = {}
        cursor: str | None = after
        # A range with an end was cut from a page of this size.
        limit = MIGRATION_BATCH if until else _PAGE
        while cursor is not None and (not until or cursor.encode() < until.encode()):
            page = await source.lister.list_page(ListRequest(after=cursor, limit=limit))
            found |= {k: v for k, v in page.keys.items() if _is_in_range(k, after, until)}
            cursor = page.after
        return found

    async def _list_local_keys(
        self, bucket: str, after: str
    ) -> tuple[dict[str, tuple[ListedVersion, ...]], str | None]:
        """Returns keys after `after` with all their versions, and the last such key, or None at the end."""
        versions: list[ListedVersion] = []
        key, version = after, ""
        while True:
            page = await self._objects.list_versions(
                bucket,
                ListRequest(after=key, after_id=version, limit=_PAGE),
                deadline=self._new_deadline(),
            )
            versions += page.versions
            found = {k: tuple(each) for k, each in groupby(versions, key=lambda one: one.key)}
            if not page.next_key:
                return found, None
            if len(found) > 1:  # the last key may continue on the next page
                found.popitem()
                return found, next(reversed(found))
            key, version = page.next_key, page.next_version


async def read_local_side(
    objects: ObjectStore,
    job_store: JobStore,
    bucket: str,
    diff: KeyDiff,
    new_deadline: Callable[[], float],
) -> KeyDiff:
    """Returns `diff` with the key's current local versions, and with deletions that were recorded before those.

    A client records a deletion first, so one that the versions show needs another reading. A later one must not count:
    if the delete was refused, its placeholder would seem to be deleted, and its original to be of no use.
    """
    deleted = diff.deleted
    for _attempt in range(_LOCAL_READS):
        local = await list_local_versions(objects, bucket, diff.key, new_deadline())
        diff = replace(diff, local=local, deleted=deleted)
        found = await job_store.list_deletions_of_key(bucket, diff.key, deadline=new_deadline())
        if found == deleted:
            break
        deleted = frozenset(found)
    return diff


async def list_local_versions(
    objects: ObjectStore, bucket: str, key: str, deadline: float
) -> tuple[ListedVersion, ...]:
    """Returns all versions that one key has here, the newest first."""
    found: list[ListedVersion] = []
    after, version = "", ""
    while True:
        page = await objects.list_versions(
            bucket,
            ListRequest(prefix=key, after=after, after_id=version, limit=_PAGE),
            deadline=deadline,
        )
        found += [one for one in page.versions if one.key == key]
        if page.next_key != key:
            return tuple(found)
        after, version = key, page.next_version


def _is_in_range(key: str, after: str, until: str) -> bool:
    """Compares in listing order. An empty `until` means no limit."""
    return key.encode() > after.encode() and (not until or key.encode() <= until.encode())
