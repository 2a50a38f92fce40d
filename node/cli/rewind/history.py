"""Finds the version that each key had at a given moment, and holds only one page of the listing at a time."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from itertools import chain, groupby
from urllib.parse import unquote_plus

from node.cli.admin_requests import Query
from node.cli.rewind.session import BucketSession

PAGE_VERSIONS = 1000


@dataclass(frozen=True, slots=True)
class Version:
    key: str
    id: str
    modified: datetime
    etag: str
    is_marker: bool

    @property
    def query(self) -> Query:
        return (("versionId", self.id),)


@dataclass(frozen=True, slots=True)
class KeyHistory:
    current: Version
    earlier: Version | None  # the version at the moment, if one that old exists
    has_later_null: bool  # a null version replaces its predecessor without a trace
    first_modified: datetime  # of the oldest version, if `earlier` is None


def list_histories(session: BucketSession, prefix: str, moment: datetime) -> Iterator[KeyHistory]:
    """Relies on the listing's order, newest first, because timestamps can be equal or come from different clocks."""
    for _, versions in groupby(_list_versions(session, prefix, moment), lambda each: each.key):
        yield _read_history(versions, moment)


def _read_history(versions: Iterator[Version], moment: datetime) -> KeyHistory:
    current, has_later_null = next(versions), False
    for version in chain([current], versions):
        if version.modified <= moment:
            return KeyHistory(current, version, has_later_null, version.modified)
        has_later_null |= version.id == "null"
    return KeyHistory(current, None, has_later_null, version.modified)


def _list_versions(session: BucketSession, prefix: str, moment: datetime) -> Iterator[Version]:
    query = {
        "versions": "",
        "prefix": prefix,
        "encoding-type": "url",
        "max-keys": str(PAGE_VERSIONS),
    }
    while True:
        page, finished_key = session.request("GET", "", tuple(query.items())), None
        for entry in page:
            kind = entry.tag.rpartition("}")[2]
            if kind in ("Version", "DeleteMarker"):
                version = Version(
                    unquote_plus(entry.findtext("{*}Key", "")),
                    entry.findtext("{*}VersionId", ""),
                    datetime.fromisoformat(entry.findtext("{*}LastModified", "")),
                    entry.findtext("{*}ETag", ""),
                    is_marker=kind == "DeleteMarker",
                )
                if version.modified <= moment:
                    finished_key = version.key
                yield version
        if page.findtext("{*}IsTruncated") != "true":
            return
        query["key-marker"] = unquote_plus(page.findtext("{*}NextKeyMarker", ""))
        query["version-id-marker"] = page.findtext("{*}NextVersionIdMarker", "")
        if query["key-marker"] == finished_key or not query["version-id-marker"]:
            del query["version-id-marker"]  # skips the key's older versions


def find_shortest_expiration_days(session: BucketSession, prefix: str) -> int | None:
    """Returns after how many days a lifecycle rule may delete noncurrent versions under the prefix, if any does."""
    days = []
    for rule in session.get_setting("lifecycle").iterfind("{*}Rule"):
        expiration = rule.find("{*}NoncurrentVersionExpiration")
        covered = rule.findtext(".//{*}Prefix", "")
        overlaps = covered.startswith(prefix) or prefix.startswith(covered)
        if expiration is not None and overlaps and rule.findtext("{*}Status") == "Enabled":
            days.append(int(expiration.findtext("{*}NoncurrentDays") or 0))
    return min(days, default=None)
