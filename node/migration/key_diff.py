"""Compares a key's versions at the source and in this cluster to find missing, changed and deleted ones. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto

from node.base.model.listings import ListedVersion
from node.base.model.versions import NULL
from node.base.protocol.record import Record
from node.migration.copy_annotations import RETURNED, CopyOrigin, read_copy_origin
from node.migration.source_versions import SourceVersion, version_id_suffix
from node.migration.stand_ins import is_placeholder


class VersionCopyState(Enum):
    """Whether a source version has been copied to this cluster."""

    PRESENT = auto()
    MISSING = auto()
    PLACEHOLDER = auto()  # its record is here, and its data is not
    CHANGED = auto()  # the null version, which was overwritten there
    SUPERSEDED = auto()  # a client here has overwritten or deleted it


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyDiff:
    """A key's source and local versions, newest first. `deleted` has the id suffixes of those that clients deleted."""

    key: str
    source: tuple[SourceVersion, ...] = ()
    local: tuple[ListedVersion, ...] = ()
    deleted: frozenset[str] = frozenset()

    def classify_versions(self) -> Iterator[tuple[SourceVersion, VersionCopyState, Record | None]]:
        by_suffix = {
            suffix: version.record
            for version in self.local[::-1]
            for suffix in local_and_source_id_suffixes(version.record)
        }
        null = next((version.record for version in self.local if version.version_id == NULL), None)
        for version in self.source:
            record = by_suffix.get(version.id_suffix) or (null if version.is_null_version else None)
            yield version, self._classify_version(version, record), record

    def _classify_version(self, version: SourceVersion, record: Record | None) -> VersionCopyState:
        if record is None:
            is_deleted = version.id_suffix in self.deleted
            return VersionCopyState.SUPERSEDED if is_deleted else VersionCopyState.MISSING
        origin = read_copy_origin(record)
        if origin is None:
            return VersionCopyState.SUPERSEDED
        is_same = origin.etag == version.etag and origin.mtime_ns == version.mtime_ns
        if version.is_null_version and not is_same:
            return VersionCopyState.CHANGED
        return VersionCopyState.PLACEHOLDER if is_placeholder(record) else VersionCopyState.PRESENT

    def find_deleted_at_source(self) -> tuple[ListedVersion, ...]:
        suffixes = {version.id_suffix for version in self.source}
        has_null = any(version.is_null_version for version in self.source)

        def is_gone(version: ListedVersion, origin: CopyOrigin | None) -> bool:
            if origin is None or origin.mark in suffixes:
                return False
            return version.version_id != NULL or not has_null

        return tuple(
            version for version in self.local if is_gone(version, read_copy_origin(version.record))
        )


def local_and_source_id_suffixes(record: Record) -> tuple[str, ...]:
    """Returns the id suffixes of a local version: its own and, after a copy back, that of its copy at the source."""
    own, there = version_id_suffix(record), record.system.get(RETURNED, "").partition(" ")[0]
    return (own,) if there in ("", own) else (own, there)
