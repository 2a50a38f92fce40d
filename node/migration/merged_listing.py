"""Lists a partly migrated bucket by merging the local listing with the source's."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial

from node.base.limits import MAX_LIST_KEYS
from node.base.model.listings import (
    ListedObject,
    ListedVersion,
    ListRequest,
    ObjectListing,
    VersionListing,
)
from node.base.model.versions import NULL, NULL_SORT_KEY, NULL_SUFFIX, sort_key_of
from node.base.protocol import epoch as ep
from node.base.protocol.record import CLASS_HEADER, Record, RecordKind, storage_class_of
from node.migration.importer import VersionImporter
from node.migration.job import MigrationJob
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff, VersionCopyState
from node.migration.key_scanner import list_local_versions
from node.migration.minio_drives.key_walk import LAST_CHARACTER
from node.migration.on_demand_copy import OnDemandCopier
from node.migration.source import SourcePage, Versions
from node.migration.source_metadata import REDUCED
from node.migration.source_versions import SourceVersion
from node.migration.stand_ins import is_blocking_marker
from node.services.buckets.listing import common_prefix
from node.services.buckets.paged_scan import PageTimer
from node.services.buckets.version_listing import versions_after_marker
from node.services.objects.store import ObjectStore

Row = str | tuple[ListedVersion, ...]  # a common prefix, or a key's merged versions


@dataclass(frozen=True, slots=True)
class _MergedPage:
    """One sorted page of the merged source and local listings. `after` is None on the last page.

    Every key under a common prefix in `doubtful` may have been deleted.
    """

    rows: tuple[Row, ...]
    after: str | None
    doubtful: frozenset[str] = frozenset()


class MergedListing:
    """Implements the listing operations of `ObjectStore` for migrating buckets."""

    def __init__(
        self,
        objects: ObjectStore,
        job_store: JobStore,
        importer: VersionImporter,
        fetcher: OnDemandCopier,
    ) -> None:
        self._objects = objects
        self._job_store = job_store
        self._importer = importer
        self._fetcher = fetcher

    async def list_objects(
        self, job: MigrationJob, request: ListRequest, deadline: float
    ) -> ObjectListing:
        if job.whole:
            return await self._objects.list_objects(job.bucket, request, deadline=deadline)
        info = await self._objects.get_cached_bucket(job.bucket, deadline=deadline)
        rows: list[str | ListedObject] = []

        def select_shown(row: Row) -> Sequence[str | ListedObject]:
            if isinstance(row, str):
                return (row,)
            return () if row[0].is_delete_marker else (_to_listed_object(row[0], info.owner),)

        timer = self._objects.lister.start_page_timer(deadline)
        last = await self._fill_page(job, request, timer, rows, select_shown, hides_markers=True)
        shown = rows[: request.limit]
        end = shown[-1] if len(rows) > request.limit else last
        return ObjectListing(
            objects=tuple(row for row in shown if not isinstance(row, str)),
            common_prefixes=tuple(row for row in shown if isinstance(row, str)),
            next_after=end.key if isinstance(end, ListedObject) else end,
        )

    async def list_versions(
        self, job: MigrationJob, request: ListRequest, deadline: float
    ) -> VersionListing:
        if job.whole:
            page = await self._objects.list_versions(job.bucket, request, deadline=deadline)
            # Blocking markers must be left out, and a common prefix may consist of them.
            is_doubtful = bool(page.common_prefixes) and not job.versioned
            if not (is_doubtful or any(is_blocking_marker(one.record) for one in page.versions)):
                return page
        rows: list[str | ListedVersion] = []
        if request.after_id:
            rows += await self._list_key_versions_after(job, request, deadline)

        def select_shown(row: Row) -> Sequence[str | ListedVersion]:
            return (row,) if isinstance(row, str) else row

        timer = self._objects.lister.start_page_timer(deadline)
        last = await self._fill_page(job, request, timer, rows, select_shown, hides_markers=False)
        return _to_version_listing(rows, request.limit, last)

    async def _fill_page[T](
        self,
        job: MigrationJob,
        request: ListRequest,
        timer: PageTimer,
        rows: list[T],
        select_shown: Callable[[Row], Sequence[T]],
        *,
        hides_markers: bool,
    ) -> str | None:
        """Adds to `rows` until they exceed the limit or time runs out. Returns the key reached, or None at the end."""

        async def is_empty(prefix: str) -> bool:
            """When time runs out, the prefix is shown."""
            below: list[T] = []
            first = ListRequest(prefix=prefix, limit=1)
            if timer.is_over():
                return False
            end = await self._fill_page(
                job, first, timer, below, select_shown, hides_markers=hides_markers
            )
            return not below and end is None

        last: str | None = request.after
        while last is not None and len(rows) <= request.limit:
            if last == request.after:
                limit = request.limit
            elif timer.is_over():
                break
            else:  # deleted keys took up the first page, and more may follow
                limit = MAX_LIST_KEYS
            following = replace(request, after=last, after_id="", limit=limit)
            page = await self._merge_page(job, following, hides_markers, timer.deadline)
            for row in page.rows:
                if not (isinstance(row, str) and row in page.doubtful and await is_empty(row)):
                    rows += select_shown(row)
                if len(rows) > request.limit:
                    break
            last = page.after
        return last

    async def _list_key_versions_after(
        self, job: MigrationJob, request: ListRequest, deadline: float
    ) -> tuple[ListedVersion, ...]:
        prefix, key = request.prefix, request.after
        if common_prefix(key, prefix, request.delimiter) or not key.startswith(prefix):
            return ()
        source: Versions = ()
        if not job.whole:
            source = await self._fetcher.source_bucket_for(job).lister.list_key_versions(key)
        local = await list_local_versions(self._objects, job.bucket, key, deadline)
        deleted = await self._job_store.list_deletions_of_key(job.bucket, key, deadline=deadline)
        diff = KeyDiff(key=key, source=source, local=local, deleted=frozenset(deleted))
        return tuple(versions_after_marker(self._merge_versions(diff), request.after_id))

    async def _merge_page(
        self, job: MigrationJob, request: ListRequest, hides_markers: bool, deadline: float
    ) -> _MergedPage:
        """Merges one page of each side, up to the last key that both cover."""
        source_page, doubtful = SourcePage({}, (), None), set[str]()
        if not job.whole:
            lister = self._fetcher.source_bucket_for(job).lister
            source_page = await lister.list_page(request)
            if source_page.prefixes and hides_markers and job.versioned:
                doubtful = {*source_page.prefixes} - {*await lister.find_live_prefixes(request)}
        local_page = await self._list_local_page(job, request, deadline)
        ends = [end for end in (source_page.after, local_page.next_key or None) if end is not None]
        until = min(ends, key=str.encode, default=None)
        local: dict[str, list[ListedVersion]] = {}
        for version in local_page.versions:
            local.setdefault(version.key, []).append(version)
        if local_page.next_version and until == local_page.next_key:  # it ends within this key
            every = await list_local_versions(self._objects, job.bucket, until, deadline)
            local[until] = list(every)
        group = common_prefix(until or "", request.prefix, request.delimiter)
        last_key = group + LAST_CHARACTER if group else until or ""
        deleted = await self._job_store.list_client_deletions(
            job.bucket, request.after, last_key, deadline=deadline
        )
        rows: dict[str, Row] = {}
        for name in (*source_page.prefixes, *local_page.common_prefixes):
            if _is_at_or_before(name, until) and name != request.after:
                rows[name] = name
        for key in {*source_page.keys, *local}:
            if _is_at_or_before(key, until):
                diff = KeyDiff(
                    key=key,
                    source=source_page.keys.get(key, ()),
                    local=tuple(local.get(key, ())),
                    deleted=frozenset(deleted.get(key, ())),
                )
                if versions := self._merge_versions(diff):
                    rows[key] = versions
        if group is not None and group in rows:  # one side ended within it, among deleted keys
            until = group
        doubtful.update(local_page.common_prefixes)
        doubtful.update(
            common_prefix(key, request.prefix, request.delimiter) or "" for key in deleted
        )
        if local_page.common_prefixes:
            current = await self._objects.list_objects(
                job.bucket, replace(request, limit=MAX_LIST_KEYS), deadline=deadline
            )
            doubtful -= {*current.common_prefixes}
        ordered = tuple(rows[name] for name in sorted(rows, key=str.encode))
        return _MergedPage(ordered, until, frozenset(doubtful))

    async def _list_local_page(
        self, job: MigrationJob, request: ListRequest, deadline: float
    ) -> VersionListing:
        list_versions = partial(self._objects.list_versions, job.bucket, deadline=deadline)
        request = replace(request, limit=MAX_LIST_KEYS, may_truncate=True)
        page = await list_versions(request)
        group = common_prefix(page.next_key, request.prefix, request.delimiter)
        if page.next_version and group == page.next_key:
            # As a marker without its version, this deleted key would skip the common prefix that it equals.
            return await list_versions(replace(request, may_truncate=False))
        return page

    def _merge_versions(self, diff: KeyDiff) -> tuple[ListedVersion, ...]:
        """Returns a key's versions from both sides, newest first."""
        missing = [
            _source_version_to_record(version, self._importer.build_copy_origin_metadata(version))
            for version, state, _ in diff.classify_versions()
            if state is VersionCopyState.MISSING
        ]
        local = [one.record for one in diff.local if not is_blocking_marker(one.record)]
        every = sorted([*missing, *local], key=sort_key_of)
        return tuple(
            ListedVersion(
                key=diff.key,
                version_id=record.version_id or NULL,
                is_latest=number == 0,
                record=record,
            )
            for number, record in enumerate(every)
        )


def _is_at_or_before(name: str, until: str | None) -> bool:
    return until is None or name.encode() <= until.encode()


def _source_version_to_record(version: SourceVersion, system: dict[str, str]) -> Record:
    if version.is_null_version:
        system = system | {NULL_SORT_KEY: version.sort_key.removesuffix(NULL_SUFFIX)}
    return Record(
        epoch=ep.ZERO,
        base=ep.ZERO,
        kind=RecordKind.MARKER if version.is_marker else RecordKind.OBJECT,
        mtime_ns=version.mtime_ns,
        version_id="" if version.is_null_version else version.sort_key,
        size=version.size,
        etag=version.etag,
        headers={CLASS_HEADER: REDUCED} if version.storage_class == REDUCED else {},
        system=system,
    )


def _to_version_listing(
    rows: Sequence[str | ListedVersion], limit: int, reached: str | None
) -> VersionListing:
    page = rows[:limit]
    following = (reached or "", "")
    if len(rows) > limit:
        last = page[-1]
        following = (last, "") if isinstance(last, str) else (last.key, last.version_id)
    return VersionListing(
        tuple(row for row in page if not isinstance(row, str)),
        tuple(row for row in page if isinstance(row, str)),
        *following,
    )


def _to_listed_object(version: ListedVersion, owner: str) -> ListedObject:
    return ListedObject(
        key=version.key,
        size=version.size,
        etag=version.etag,
        mtime_ns=version.mtime_ns,
        owner=version.owner or owner,
        checksums=version.record.checksums,
        storage_class=storage_class_of(version.record),
        record=version.record,
    )
