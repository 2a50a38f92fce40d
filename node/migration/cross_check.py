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

from node.errors import ClientError, TargetFailed
from node.limits import MAX_MIGRATION_REPORT_LINES, MIB, MIGRATION_DEADLINE_S
from node.migration.importer import read_copy_origin
from node.migration.job import CrossCheckResult, Job, Totals
from node.migration.job_store import JobStore
from node.migration.key_diff import version_suffixes
from node.migration.source_versions import SourceVersion, with_sort_keys
from node.model.listings import ListedVersion
from node.model.versions import NULL
from node.objects.store import ObjectStore
from node.remote_s3.client import RemoteBucket
from node.runtime.interfaces import Clock
from node.s3.imported_settings import parse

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


class _Entry(NamedTuple):
    key: str
    version: str
    size: int


class _LocalKey(NamedTuple):
    """A key's local versions, newest first, and the id suffixes of those that clients deleted."""

    versions: Sequence[ListedVersion] = ()
    deleted: frozenset[str] = frozenset()


@dataclass(slots=True)
class CrossCheckScan:
    """The progress of one cross-check. A node that restarts begins a new one."""

    routes: list[_ListingMethod]
    markers: dict[str, str] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=dict)  # by the fields of Totals
    findings: dict[str, str] = field(default_factory=dict)  # by key
    unnamed: int = 0
    last: tuple[str, _LocalKey] = ("", _LocalKey())  # a key's versions may fill many pages

    @classmethod
    def of(cls, job: Job) -> CrossCheckScan:
        return cls([_VERSIONS, _OBJECTS_V2] if job.versioned else [_OBJECTS])

    @property
    def result(self) -> CrossCheckResult | None:
        if self.routes:
            return None
        return CrossCheckResult(msgspec.convert(self.counts, Totals), self.findings, self.unnamed)

    def count(self, name: str, entries: Sequence[_Entry]) -> None:
        for total, more in ((name, len(entries)), (f"{name}_bytes", sum(e.size for e in entries))):
            self.counts[total] = self.counts.get(total, 0) + more


class _Classification(NamedTuple):
    copied: list[_Entry]
    superseded: list[_Entry]
    missing: list[_Entry]


class CrossCheck:
    def __init__(self, objects: ObjectStore, job_store: JobStore, clock: Clock) -> None:
        self._objects = objects
        self._job_store = job_store
        self._clock = clock

    def _deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    async def advance(self, job: Job, there: RemoteBucket, scan: CrossCheckScan) -> None:
        """Checks the next page. After an error the scan is unchanged, so the call can be repeated."""
        route = scan.routes[0]
        by_key, markers = await _page(there, route, scan.markers)
        classify = _classify_versions if route is not _OBJECTS_V2 else _classify_current
        here = await self._keys_here(job.bucket, sorted(by_key, key=str.encode), scan.last)
        verdicts = {key: classify(by_key[key], here[key]) for key in by_key}
        for key in [key for key, verdict in verdicts.items() if verdict.missing]:
            # A listing is not a snapshot: a client may have changed the key in the middle of it.
            verdicts[key] = classify(by_key[key], await self._key_here(job.bucket, key))
        for key, verdict in verdicts.items():
            _record(scan, route, key, verdict)
        if here:
            scan.last = next(reversed(here.items()))
        scan.markers = markers
        if not markers:
            del scan.routes[0]

    async def _keys_here(
        self, bucket: str, keys: Sequence[str], known: tuple[str, _LocalKey]
    ) -> dict[str, _LocalKey]:
        if not keys:
            return {}
        first, last = keys[0], keys[-1]
        found = {first: known[1] if known[0] == first else await self._key_here(bucket, first)}
        if first != last:
            versions = await self._versions(bucket, "", first, last)
            deleted = await self._job_store.deleted(bucket, first, last, deadline=self._deadline())
            for key in keys[1:]:
                found[key] = _LocalKey(versions.get(key, ()), frozenset(deleted.get(key, ())))
        return found

    async def _key_here(self, bucket: str, key: str) -> _LocalKey:
        """Reads the notes last, because a client's delete writes its note first."""
        versions = await self._versions(bucket, key, "", key)
        deleted = await self._job_store.deleted_of(bucket, key, deadline=self._deadline())
        return _LocalKey(versions.get(key, ()), frozenset(deleted))

    async def _versions(
        self, bucket: str, prefix: str, after: str, until: str
    ) -> dict[str, list[ListedVersion]]:
        found: dict[str, list[ListedVersion]] = {}
        version = ""
        while True:
            page = await self._objects.list_versions(
                bucket, prefix=prefix, after=after, after_version=version, deadline=self._deadline()
            )
            for one in page.versions:
                found.setdefault(one.key, []).append(one)
            after, version = page.next_key, page.next_version
            if not after or after.encode() > until.encode():
                return found


async def _page(
    there: RemoteBucket, route: _ListingMethod, markers: Mapping[str, str]
) -> tuple[dict[str, list[_Entry]], dict[str, str]]:
    """Returns the entries by key, and the markers of the next page if there is one. Raises TargetFailed."""
    query = {**route.query, **markers, "encoding-type": "url", "max-keys": _PAGE}
    plain = {"accept-encoding": "identity"}
    answer = await there.call("GET", "", tuple(query.items()), plain, max_bytes=_PAGE_BYTES)
    by_key: dict[str, list[_Entry]] = {}
    key = ""
    try:
        root = parse(answer.body)
        decode = unquote_plus if root.findtext("EncodingType") == "url" else str
        for one in root:
            if one.tag in ("Version", "DeleteMarker", "Contents"):
                key = decode(one.findtext("Key", ""))
                entry = _Entry(
                    key, one.findtext("VersionId") or NULL, int(one.findtext("Size") or 0)
                )
                by_key.setdefault(key, []).append(entry)
        is_truncated = {"true": True, "false": False}[root.findtext("IsTruncated", "").lower()]
    except (ClientError, ValueError, KeyError):
        raise TargetFailed("the source returned a listing that cannot be read") from None
    if not is_truncated:
        return by_key, {}
    following = {
        parameter: decode(text) if parameter in ("key-marker", "marker") else text
        for element, parameter in route.markers.items()
        if (text := root.findtext(element))
    }
    if route is _OBJECTS and key:  # S3 sends NextMarker only for listings with a delimiter
        following.setdefault("marker", key)
    if not following or following == markers:
        raise TargetFailed("the source truncated a listing without a new continuation marker")
    return by_key, following


def _classify_versions(entries: Sequence[_Entry], here: _LocalKey) -> _Classification:
    """Each version must have a copy of the same size, unless a client replaced or deleted it here."""
    by_mark = {
        mark: one for one in reversed(here.versions) for mark in version_suffixes(one.record)
    }
    null = next((one for one in here.versions if one.version_id == NULL), None)
    verdict = _Classification([], [], [])
    for entry in entries:
        mark = _mark(entry)
        copy = by_mark.get(mark) or (null if entry.version == NULL else None)
        if copy is None:
            found = verdict.superseded if mark in here.deleted else verdict.missing
        elif entry.version == NULL and read_copy_origin(copy.record) is None:
            found = verdict.superseded
        else:
            found = verdict.copied if copy.size == entry.size else verdict.missing
        found.append(entry)
    return verdict


def _classify_current(entries: Sequence[_Entry], here: _LocalKey) -> _Classification:
    """The current version here must be a copy of the same size, unless a client changed the key here."""
    newest = here.versions[0] if here.versions else None
    if here.deleted or (newest is not None and read_copy_origin(newest.record) is None):
        return _Classification([], [*entries], [])
    if newest is not None and not newest.is_marker and newest.size == entries[0].size:
        return _Classification([*entries], [], [])
    return _Classification([], [], [*entries])


def _mark(entry: _Entry) -> str:
    one = SourceVersion(key=entry.key, version=entry.version, etag="", size=0, mtime_ns=0)
    return with_sort_keys([one])[0].mark


def _record(
    scan: CrossCheckScan, route: _ListingMethod, key: str, verdict: _Classification
) -> None:
    entries = [*verdict.copied, *verdict.superseded, *verdict.missing]
    if route is not _VERSIONS:
        scan.count("objects", entries)
    if route is not _OBJECTS_V2:
        scan.count("versions", entries)
        scan.count("copied", verdict.copied)
        scan.count("superseded", verdict.superseded)
    if not verdict.missing or key in scan.findings:
        return
    what = f"version {verdict.missing[0].version}" if route is _VERSIONS else "the current object"
    if len(scan.findings) < MAX_MIGRATION_REPORT_LINES:
        scan.findings[key] = f"a second listing of the source shows {what}, which has no copy here"
    else:
        scan.unnamed += 1
