"""Reads and changes the annotations that tie a local version to its original at the source. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from uuid import UUID

from node.base.model.versions import (
    AT_SOURCE,
    ORIGIN,
    SOURCE_ID,
)
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.migration.source_versions import SourceVersion, version_id_suffix

# Record annotations, in addition to those in node.base.model.versions.
RETURNED = "returned"  # id suffix and time at the source, after a copy back
RETURNED_ID = "returned-id"  # the id of that version
LOST = "lost"  # attributes that could not be kept, one per line
ETAG = "source-etag"  # until the commit: the ETag to store instead of the computed one
_MODIFIED = "modified"  # the value of AT_SOURCE once a client has changed the placeholder


@dataclass(frozen=True, slots=True)
class CopyOrigin:
    """The source version that a local version is a copy of."""

    mark: str
    etag: str
    mtime_ns: int


def read_copy_origin(record: Record) -> CopyOrigin | None:
    """Returns None for a version that a client wrote, or whose metadata a client changed."""
    if ORIGIN not in record.system:
        return None
    mark, _, mtime_ns = record.system.get(RETURNED, "").partition(" ")
    if not mark:
        return CopyOrigin(version_id_suffix(record), record.system[ORIGIN], record.mtime_ns)
    return CopyOrigin(mark, record.system[ORIGIN], int(mtime_ns))


def mark_copied_back(record: Record, there: SourceVersion) -> Record:
    """Annotates a version that was copied back, so that it follows changes at the source from now on."""
    note = {
        ORIGIN: there.etag,
        RETURNED: f"{there.id_suffix} {there.mtime_ns}",
        RETURNED_ID: "" if there.is_null_version else there.version,
    }
    return records.replace(record, system={**record.system, **note})


def mark_client_modified(system: Mapping[str, str]) -> dict[str, str]:
    """Returns the annotations after a client's metadata change, which changes at the source must not overwrite."""
    if AT_SOURCE in system:  # its origin is needed until the data is copied
        return {**system, AT_SOURCE: _MODIFIED}
    kept = {name: text for name, text in system.items() if name != ORIGIN}
    return {SOURCE_ID: "", **kept} if ORIGIN in system else kept  # the source's id keeps working


def annotations_after_copy(system: Mapping[str, str]) -> dict[str, str]:
    """Returns a placeholder's annotations once it has its data. Those of any other record are unchanged."""
    kept = {name: text for name, text in system.items() if name != AT_SOURCE}
    return mark_client_modified(kept) if system.get(AT_SOURCE) == _MODIFIED else kept


def source_version_id(record: Record) -> str:
    """Returns the id that a copy has at the source, or "" for the null version.

    A copy made by release 0.1.0 has only its id suffix, which gives the id if that was a UUID.
    """
    if RETURNED_ID in record.system:
        return record.system[RETURNED_ID]
    mark = record.system.get(RETURNED, "").partition(" ")[0]
    if not mark and (source_id := record.system.get(SOURCE_ID)):
        return source_id
    uuid = UUID(mark or version_id_suffix(record))
    return str(uuid) if uuid.int and record.version_id else ""


def is_copy_by_older_release(record: Record) -> bool:
    """Returns whether a copy was made without encryption, exact parts and checksums. The repair task corrects it."""
    system = record.system
    is_copy = record.kind == RecordKind.OBJECT and ORIGIN in system and RETURNED not in system
    return is_copy and SOURCE_ID not in system


def mark_old_copy_as_checked(record: Record, one: SourceVersion) -> Record:
    """Returns an outdated copy that was found to lack nothing, so that it is not examined again."""
    if not is_copy_by_older_release(record) or record.mtime_ns != one.mtime_ns:
        return record
    source_id = "" if one.is_null_version else one.version
    return records.replace(record, system={**record.system, SOURCE_ID: source_id})


def attributes_lost_in_copy(record: Record) -> tuple[str, ...]:
    return tuple(record.system.get(LOST, "").splitlines())
