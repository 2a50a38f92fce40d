"""Compares a key's versions at the source and in this cluster to find missing, changed and deleted ones. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum, auto

from node.migration.importer import RETURNED, CopyOrigin, read_copy_origin
from node.migration.source_versions import SourceVersion, version_id_suffix
from node.model.listings import ListedVersion
from node.model.versions import NULL
from node.protocol.record import Record


class VersionState(Enum):
    """Whether a source version has been copied to this cluster."""

    PRESENT = auto()
    MISSING = auto()
    CHANGED = auto()  # the null version, which was overwritten there
    SUPERSEDED = auto()  # a client here has overwritten or deleted it


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyDiff:
    """A key's source and local versions, newest first. `deleted` has the id suffixes of those that clients deleted."""

    key: str
    source: tuple[SourceVersion, ...] = ()
    local: tuple[ListedVersion, ...] = ()
    deleted: frozenset[str] = frozenset()

    def classify_versions(self) -> Iterator[tuple[SourceVersion, VersionState, Record | None]]:
        by_suffix = {
            suffix: one.record
            for one in self.local[::-1]
            for suffix in version_id_suffixes(one.record)
        }
        null = next((one.record for one in self.local if one.version_id == NULL), None)
        for one in self.source:
            record = by_suffix.get(one.id_suffix) or (null if one.is_null else None)
            yield one, self._classify_version(one, record), record

    def _classify_version(self, one: SourceVersion, record: Record | None) -> VersionState:
        if record is None:
            return (
                VersionState.SUPERSEDED if one.id_suffix in self.deleted else VersionState.MISSING
            )
        origin = read_copy_origin(record)
        if origin is None:
            return VersionState.SUPERSEDED
        if one.is_null and (origin.etag, origin.mtime_ns) != (one.etag, one.mtime_ns):
            return VersionState.CHANGED
        return VersionState.PRESENT

    def find_deleted_at_source(self) -> tuple[ListedVersion, ...]:
        suffixes = {one.id_suffix for one in self.source}
        has_null = any(one.is_null for one in self.source)

        def is_gone(one: ListedVersion, origin: CopyOrigin | None) -> bool:
            if origin is None or origin.mark in suffixes:
                return False
            return one.version_id != NULL or not has_null

        return tuple(one for one in self.local if is_gone(one, read_copy_origin(one.record)))


def version_id_suffixes(record: Record) -> tuple[str, ...]:
    """Returns the id suffixes of a local version: its own and, after a copy back, that of its copy at the source."""
    own, there = version_id_suffix(record), record.system.get(RETURNED, "").partition(" ")[0]
    return (own,) if there in ("", own) else (own, there)
