"""Computes sort keys that order object versions from the migration source among local versions. No I/O.

A sort key has the form of a version id (decision 0022): a timestamp and a unique suffix. The id from a Holdfast
source is used as it is. Otherwise the suffix is derived from the source's id, so every copy of a version gets the
same sort key. Versions with equal timestamps are set one microsecond apart, in listing order.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable
from dataclasses import dataclass, replace

from node.base.model.versions import (
    LAST,
    NULL,
    NULL_SUFFIX,
    foreign_id_to_sort_suffix,
    is_holdfast_version_id,
    sort_key_of,
    sort_key_suffix,
    sort_key_timestamp_us,
)
from node.base.protocol.record import Record

NULL_ID_SUFFIX = "0" * 32  # of the source's null version


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceVersion:
    """A version or delete marker at the source. `version` is "" if the bucket was never versioned."""

    key: str
    version: str
    etag: str
    size: int
    mtime_ns: int
    is_marker: bool = False
    is_latest: bool = False
    storage_class: str = ""
    sort_key: str = ""

    @property
    def id_suffix(self) -> str:
        """The part of the sort key that distinguishes the version from the others of its key."""
        return sort_key_suffix(self.sort_key)

    @property
    def is_null_version(self) -> bool:
        return self.version in ("", NULL)


def version_id_suffix(record: Record) -> str:
    return sort_key_suffix(sort_key_of(record))


def assign_sort_keys(versions: Iterable[SourceVersion]) -> tuple[SourceVersion, ...]:
    """Returns one key's versions newest first, each with its sort key. The input is in listing order."""
    known = list(versions)
    if all(is_holdfast_version_id(one.version) for one in known):
        found = [replace(one, sort_key=one.version) for one in known]
        return tuple(sorted(found, key=lambda one: one.sort_key))
    result: list[SourceVersion] = []
    moment = 0
    for one in reversed(_sort_newest_first(known)):
        moment = max(one.mtime_ns // 1000, moment + 1)
        # It may be mixed with a null version or with migrated versions.
        if is_holdfast_version_id(one.version):
            moment = max(moment, sort_key_timestamp_us(one.version))
            sort_key = one.version
        else:
            suffix = (
                NULL_ID_SUFFIX if one.is_null_version else foreign_id_to_sort_suffix(one.version)
            )
            sort_key = f"{LAST - moment:016x}{suffix}"
        if one.is_null_version:
            sort_key += NULL_SUFFIX
        result.append(replace(one, sort_key=sort_key))
    return tuple(reversed(result))


def _sort_newest_first(listed: list[SourceVersion]) -> list[SourceVersion]:
    """Keeps the listing's order, which holds even where times are equal or a clock went back.

    Some sources list delete markers or the null version apart from the others, so these are merged in by time.
    """
    if len(listed) == 1:
        return listed
    runs: dict[tuple[bool, bool], list[tuple[int, SourceVersion]]] = {}
    for position, one in enumerate(listed):
        runs.setdefault((one.is_marker, one.is_null_version), []).append((position, one))
    for run in runs.values():
        if run[-1][1].is_latest and not run[0][1].is_latest:  # the source lists the oldest first
            run[:] = [(-position, one) for position, one in reversed(run)]
    merged = heapq.merge(*runs.values(), key=lambda each: (-each[1].mtime_ns, each[0]))
    return sorted((one for _, one in merged), key=lambda one: not one.is_latest)
