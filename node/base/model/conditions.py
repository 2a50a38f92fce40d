"""Evaluates the preconditions of reads and writes: HTTP conditional headers (RFC 9110) and internal checks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from email.utils import formatdate

from node.base.errors import NoSuchKey, NotModified, PreconditionFailed
from node.base.model.objects import Conditions
from node.base.protocol.record import Record, RecordKind

# Raises ClientError. Receives None if the key is absent or permanently deleted; a delete marker is a record.
Condition = Callable[[Record | None], None]
# Reads other records and raises ClientError. The write then commits only if its key was not written or fenced since.
Confirm = Callable[[], Awaitable[object]]


class RelocationTargetOccupied(PreconditionFailed):
    """The erasure set that a key is relocated to already has a record or a tombstone for it."""


class ConcurrentWrite(PreconditionFailed):
    """Another request wrote the key after it was read."""


def build_unchanged_condition(read: Record | None) -> Condition:
    """Returns the condition that the record is still `read`. A tombstone counts as absent."""
    epoch = read.epoch if read is not None and read.kind != RecordKind.TOMBSTONE else b""

    def condition(there: Record | None) -> None:
        if (there.epoch if there is not None else b"") != epoch:
            raise ConcurrentWrite()

    return condition


def never_written_condition(_record: Record | None) -> None:
    """The condition for relocating a key: the destination has no record of it, not even a tombstone."""


def check_read_preconditions(record: Record, conditions: Conditions) -> None:
    """Raises PreconditionFailed or NotModified. ETag conditions take precedence over dates, as at AWS."""
    if not conditions:
        return
    modified_s = record.mtime_ns // 1_000_000_000
    unmodified_s, since_s = conditions.if_unmodified_since_s, conditions.if_modified_since_s
    if conditions.if_match:
        if not _matches_etag(record, conditions.if_match):
            raise PreconditionFailed()
    elif unmodified_s is not None and modified_s > unmodified_s:
        raise PreconditionFailed()
    if conditions.if_none_match:
        if _matches_etag(record, conditions.if_none_match):
            raise _not_modified_error(record)
    elif since_s is not None and modified_s <= since_s:
        raise _not_modified_error(record)


def check_write_preconditions(record: Record | None, conditions: Conditions) -> None:
    """Evaluates a conditional write: If-None-Match (* means create only) and If-Match."""
    if record is not None and _matches_etag(record, conditions.if_none_match):
        raise PreconditionFailed()
    if conditions.if_match:
        if record is None:
            raise NoSuchKey()
        if not _matches_etag(record, conditions.if_match):
            raise PreconditionFailed()
        same = conditions.if_same_version_as
        if same is not None and identify_version(record) != identify_version(same):
            raise PreconditionFailed()


def identify_version(record: Record) -> tuple[object, ...]:
    """Returns a value that changes when a client writes the object or its tags, but not when it is repaired."""
    return record.version_id, record.mtime_ns, record.etag, sorted(record.tags.items())


def check_copy_preconditions(record: Record, conditions: Conditions) -> None:
    """Evaluates x-amz-copy-source-if-*, for which every failure is a 412."""
    try:
        check_read_preconditions(record, conditions)
    except NotModified as error:
        raise PreconditionFailed() from error


def _not_modified_error(record: Record) -> NotModified:
    """Returns the error with the headers that a 304 must carry for caches."""
    modified = formatdate(record.mtime_ns // 1_000_000_000, usegmt=True)
    kept = {
        name: record.headers[name.lower()]
        for name in ("Cache-Control", "Expires")
        if name.lower() in record.headers
    }
    return NotModified(**{"ETag": f'"{record.etag}"', "Last-Modified": modified, **kept})


def _matches_etag(record: Record, etags: tuple[str, ...]) -> bool:
    return "*" in etags or record.etag in etags


def build_write_condition(conditions: Conditions) -> Condition | None:
    """Returns the condition of a conditional write, or None. A delete marker counts as absent."""
    if not conditions:
        return None

    def condition(record: Record | None) -> None:
        there = record if record is not None and record.kind == RecordKind.OBJECT else None
        check_write_preconditions(there, conditions)

    return condition
