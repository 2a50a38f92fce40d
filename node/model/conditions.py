"""What a request may demand of the record that is there: conditions of RFC 9110, as S3 applies them, and our own."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from email.utils import format_datetime

from node.errors import NoSuchKey, NotModified, PreconditionFailed
from node.model.objects import Conditions
from node.protocol.record import Kind, Record

# Raises ClientError. None: absent or deleted for good; a delete marker is a record.
Condition = Callable[[Record | None], None]


class DestinationOccupied(PreconditionFailed):
    """The key's new home has something already, if only a delete."""


class ConcurrentWrite(PreconditionFailed):
    """The key was written by somebody else since it was read."""


def unchanged(read: Record | None) -> Condition:
    """What is there is still what was read; a tombstone is as good as nothing."""
    epoch = read.epoch if read is not None and read.kind != Kind.TOMBSTONE else b""

    def condition(there: Record | None) -> None:
        if (there.epoch if there is not None else b"") != epoch:
            raise ConcurrentWrite()

    return condition


def vacant(_record: Record | None) -> None:
    """The condition of a key that is carried home: nothing was ever written there, not even a tombstone."""


def check_read(record: Record, conditions: Conditions) -> None:
    """PreconditionFailed or NotModified (If-Match wins over the dates, as in AWS's table)."""
    if not conditions:
        return
    modified_s = record.mtime_ns // 1_000_000_000
    matched = _matches(record, conditions.if_match)
    if conditions.if_match:
        if not matched:
            raise PreconditionFailed()
    elif (
        conditions.if_unmodified_since_s is not None
        and modified_s > conditions.if_unmodified_since_s
    ):
        raise PreconditionFailed()
    if conditions.if_none_match:
        if _matches(record, conditions.if_none_match):
            raise _not_modified(record)
    elif (
        conditions.if_modified_since_s is not None and modified_s <= conditions.if_modified_since_s
    ):
        raise _not_modified(record)


def check_write(record: Record | None, conditions: Conditions) -> None:
    """Conditional writes: If-None-Match (with *, create only) and If-Match (replace only this)."""
    if (
        conditions.if_none_match
        and record is not None
        and _matches(record, conditions.if_none_match)
    ):
        raise PreconditionFailed()
    if conditions.if_match:
        if record is None:
            raise NoSuchKey()
        if not _matches(record, conditions.if_match):
            raise PreconditionFailed()


def check_source(record: Record, conditions: Conditions) -> None:
    """x-amz-copy-source-if-*: every failure is a 412."""
    try:
        check_read(record, conditions)
    except NotModified as error:
        raise PreconditionFailed() from error


def _not_modified(record: Record) -> NotModified:
    """With the headers that a 304 carries: caches go by them from now on."""
    modified = format_datetime(
        datetime.fromtimestamp(record.mtime_ns // 1_000_000_000, UTC), usegmt=True
    )
    kept = {
        name: record.headers[name.lower()]
        for name in ("Cache-Control", "Expires")
        if name.lower() in record.headers
    }
    return NotModified(**{"ETag": f'"{record.etag}"', "Last-Modified": modified, **kept})


def _matches(record: Record, etags: tuple[str, ...]) -> bool:
    return "*" in etags or record.etag in etags


def write_condition(conditions: Conditions) -> Condition | None:
    """The condition of a conditional write, None when there is none. A delete marker is as good as nothing."""
    if not conditions:
        return None

    def condition(record: Record | None) -> None:
        there = record if record is not None and record.kind == Kind.OBJECT else None
        check_write(there, conditions)

    return condition
