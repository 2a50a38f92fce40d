"""Checks for `migrate verify` that every entry of an independent listing of the source exists in this cluster.

A fault in the listing that drives the copy would hide the same versions from a comparison that used it too. This
module therefore shares no listing code with the copy: it sends other requests, starts at the beginning of the
bucket, and follows only the markers that the source returns.

For a versioned bucket, the copy uses ListObjectVersions; this module uses another page size, then ListObjectsV2.
For an unversioned bucket, the copy uses ListObjectsV2 and this module uses ListObjects.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import unquote_plus

import msgspec

from node.api.s3.imported_settings import parse_xml
from node.base.errors import ClientError, TargetFailed
from node.base.limits import MAX_MIGRATION_REPORT_LINES, MIB, MIGRATION_DEADLINE_S
from node.base.model.listings import ListedVersion, ListRequest
from node.base.model.versions import NULL
from node.migration.copy_annotations import read_copy_origin
from node.migration.job import ListingCheckResult, ListingTotals, MigrationJob
from node.migration.job_store import JobStore
from node.migration.key_diff import local_and_source_id_suffixes
from node.migration.source_versions import SourceVersion, assign_sort_keys
from node.runtime.interfaces import Clock
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import RemoteBucket

_PAGE = "997"  # a prime, so that these pages end at other entries than those of the copy
_PAGE_BYTES = 8 * MIB


class _ListingMethod(NamedTuple):
    """An S3 listing API. `markers` maps the paging elements of a response to the next request's parameters."""

    query: Mapping[str, str]
    markers: Mapping[str, str]


_VERSIONS = _ListingMethod(
    {"versions": ""}, {"NextKeyMarker": "key-marker", "NextVersionIdMarker": "version-id-marker"}
)
_OBJECTS_V2 = _ListingMethod({"list-type": "2"}, {"NextContinuationToken": "continuation-token"})
_OBJECTS = _ListingMethod({}, {"NextMarker": "marker"})


class _SourceEntry(NamedTuple):
    key: str
    version: str
    size: int


class _LocalVersions(NamedTuple):
    """A key's local versions, newest first, and the id suffixes of those that clients deleted."""

    versions: Sequence[ListedVersion] = ()
    deleted: frozenset[str] = frozenset()


@dataclass(slots=True)
class ListingCheckProgress:
    """The progress of checking a second listing of the source. A node that restarts begins again."""

    routes: list[_ListingMethod]
    markers: dict[str, str] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=dict)  # by the fields of ListingTotals
    findings: dict[str, str] = field(default_factory=dict)  # by key
    unnamed: int = 0
    # A key's versions may fill many pages.
    last: tuple[str, _LocalVersions] = ("", _LocalVersions())

    @classmethod
    def for_job(cls, job: MigrationJob) -> ListingCheckProgress:
        return cls([_VERSIONS, _OBJECTS_V2] if job.versioned else [_OBJECTS])

    @property
    def result(self) -> ListingCheckResult | None:
        if self.routes:
            return None
        totals = msgspec.convert(self.counts, ListingTotals)
        return ListingCheckResult(totals, self.findings, self.unnamed)

    def add_to_totals(self, name: str, entries: Sequence[_SourceEntry]) -> None:
        for total, more in ((name, len(entries)), (f"{name}_bytes", sum(e.size for e in entries))):
            self.counts[total] = self.counts.get(total, 0) + more


class _EntriesByCopyState(NamedTuple):
    copied: list[_SourceEntry]
    superseded: list[_SourceEntry]
    missing: list[_SourceEntry]


class ListingChecker:
    def __init__(self, objects: ObjectStore, job_store: JobStore, clock: Clock) -> None:
        self._objects = objects
        self._job_store = job_store
        self._clock = clock

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    async def check_next_page(
        self, job: MigrationJob, remote: RemoteBucket, scan: ListingCheckProgress
    ) -> None:
        """Checks the next page. After an error the scan is unchanged, so the call can be repeated."""
        method = scan.routes[0]
        by_key, markers = await _fetch_source_page(remote, method, scan.markers)
        classify = _classify_versions if method is not _OBJECTS_V2 else _classify_current_objects
        keys = sorted(by_key, key=str.encode)
        local = await self._read_versions_of_keys(job.bucket, keys, scan.last)
        verdicts = {key: classify(by_key[key], local[key]) for key in by_key}
        for key in [key for key, classified in verdicts.items() if classified.missing]:
            # A listing is not a snapshot: a client may have changed the key in the middle of it.
            reread = await self._read_versions_of_one_key(job.bucket, key)
            verdicts[key] = classify(by_key[key], reread)
        for key, classified in verdicts.items():
            _record_totals_and_missing(scan, method, key, classified)
        if local:
            scan.last = next(reversed(local.items()))
        scan.markers = markers
        if not markers:
            del scan.routes[0]

    async def _read_versions_of_keys(
        self, bucket: str, keys: Sequence[str], known: tuple[str, _LocalVersions]
    ) -> dict[str, _LocalVersions]:
        if not keys:
            return {}
        first, last = keys[0], keys[-1]
        if known[0] == first:
            found = {first: known[1]}
        else:
            found = {first: await self._read_versions_of_one_key(bucket, first)}
        if first != last:
            versions = await self._list_local_versions(bucket, "", first, last)
            deleted = await self._job_store.list_client_deletions(
                bucket, first, last, deadline=self._new_deadline()
            )
            for key in keys[1:]:
                found[key] = _LocalVersions(versions.get(key, ()), frozenset(deleted.get(key, ())))
        return found

    async def _read_versions_of_one_key(self, bucket: str, key: str) -> _LocalVersions:
        """Reads the notes last, because a client's delete writes its note first."""
        versions = await self._list_local_versions(bucket, key, "", key)
        deleted = await self._job_store.list_deletions_of_key(
            bucket, key, deadline=self._new_deadline()
        )
        return _LocalVersions(versions.get(key, ()), frozenset(deleted))

    async def _list_local_versions(
        self, bucket: str, prefix: str, after: str, until: str
    ) -> dict[str, list[ListedVersion]]:
        found: dict[str, list[ListedVersion]] = {}
        version = ""
        while True:
            page = await self._objects.list_versions(
                bucket,
                ListRequest(prefix=prefix, after=after, after_id=version),
                deadline=self._new_deadline(),
            )
            for one in page.versions:
                found.setdefault(one.key, []).append(one)
            after, version = page.next_key, page.next_version
            if not after or after.encode() > until.encode():
                return found


async def _fetch_source_page(
    remote: RemoteBucket, method: _ListingMethod, markers: Mapping[str, str]
) -> tuple[dict[str, list[_SourceEntry]], dict[str, str]]:
    """Returns the entries by key, and the markers of the next page if there is one. Raises TargetFailed."""
    query = {**method.query, **markers, "encoding-type": "url", "max-keys": _PAGE}
    plain = {"accept-encoding": "identity"}
    response = await remote.send_or_raise(
        "GET", "", tuple(query.items()), plain, max_bytes=_PAGE_BYTES
    )
    by_key: dict[str, list[_SourceEntry]] = {}
    key = ""
    try:
        root = parse_xml(response.body)
        decode = unquote_plus if root.findtext("EncodingType") == "url" else str
        for one in root:
            if one.tag in ("Version", "DeleteMarker", "Contents"):
                key = decode(one.findtext("Key", ""))
                version, size = one.findtext("VersionId") or NULL, int(one.findtext("Size") or 0)
                by_key.setdefault(key, []).append(_SourceEntry(key, version, size))
        is_truncated = {"true": True, "false": False}[root.findtext("IsTruncated", "").lower()]
    except ClientError, ValueError, KeyError:
        raise TargetFailed("the source returned a listing that cannot be read") from None
    if not is_truncated:
        return by_key, {}
    following = {
        parameter: decode(text) if parameter in ("key-marker", "marker") else text
        for element, parameter in method.markers.items()
        if (text := root.findtext(element))
    }
    if method is _OBJECTS and key:  # S3 sends NextMarker only for listings with a delimiter
        following.setdefault("marker", key)
    if not following or following == markers:
        raise TargetFailed("the source truncated a listing without a new continuation marker")
    return by_key, following


def _classify_versions(
    entries: Sequence[_SourceEntry], local: _LocalVersions
) -> _EntriesByCopyState:
    """Each version must have a copy of the same size, unless a client replaced or deleted it here."""
    by_mark = {
        mark: one
        for one in reversed(local.versions)
        for mark in local_and_source_id_suffixes(one.record)
    }
    null = next((one for one in local.versions if one.version_id == NULL), None)
    classified = _EntriesByCopyState([], [], [])
    for entry in entries:
        mark = _entry_version_id_suffix(entry)
        copy = by_mark.get(mark) or (null if entry.version == NULL else None)
        if copy is None:
            found = classified.superseded if mark in local.deleted else classified.missing
        elif entry.version == NULL and read_copy_origin(copy.record) is None:
            found = classified.superseded
        else:
            found = classified.copied if copy.size == entry.size else classified.missing
        found.append(entry)
    return classified


def _classify_current_objects(
    entries: Sequence[_SourceEntry], local: _LocalVersions
) -> _EntriesByCopyState:
    """The current version here must be a copy of the same size, unless a client changed the key here."""
    newest = local.versions[0] if local.versions else None
    if local.deleted or (newest is not None and read_copy_origin(newest.record) is None):
        return _EntriesByCopyState([], [*entries], [])
    if newest is not None and not newest.is_delete_marker and newest.size == entries[0].size:
        return _EntriesByCopyState([*entries], [], [])
    return _EntriesByCopyState([], [], [*entries])


def _entry_version_id_suffix(entry: _SourceEntry) -> str:
    one = SourceVersion(key=entry.key, version=entry.version, etag="", size=0, mtime_ns=0)
    return assign_sort_keys([one])[0].id_suffix


def _record_totals_and_missing(
    scan: ListingCheckProgress, method: _ListingMethod, key: str, classified: _EntriesByCopyState
) -> None:
    entries = [*classified.copied, *classified.superseded, *classified.missing]
    if method is not _VERSIONS:
        scan.add_to_totals("objects", entries)
    if method is not _OBJECTS_V2:
        scan.add_to_totals("versions", entries)
        scan.add_to_totals("copied", classified.copied)
        scan.add_to_totals("superseded", classified.superseded)
    if not classified.missing or key in scan.findings:
        return
    what = (
        f"version {classified.missing[0].version}" if method is _VERSIONS else "the current object"
    )
    if len(scan.findings) < MAX_MIGRATION_REPORT_LINES:
        scan.findings[key] = f"a second listing of the source shows {what}, which has no copy here"
    else:
        scan.unnamed += 1
