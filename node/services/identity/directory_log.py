"""Stores a large IAM directory as a log: a small head document, which is the commit point, and numbered segments.

- A change appends the rows that it changed (`iam.rows`) to the head. When the head is full, the next change first
  copies the head's changes into a segment, and then commits a head without them.
- Each segment also carries a copy of the next range of the directory's rows, COPY_FACTOR times as large as its
  changes. Once a pass has copied every range, the segments before that pass are obsolete. Compaction is thus spread
  evenly over the changes, and needs no background job.
- The head specifies the next segment's changes and range. Competing and interrupted writers therefore write
  equivalent segments under the same name, and leave no garbage. Their copies of the range may come from different
  committed versions, which is harmless because a reader replays all later changes over the copy.
- A change's id is a hash of its rows and the previous id, and every segment and head names the change before its
  first. A reader applies only the changes after its own last one, and detects a segment from another history.

See docs/decisions/0034-identities-are-rows-in-a-log.md.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Iterator, Sequence

import msgspec

from iam.errors import CorruptDirectory
from iam.row_map import RowChanges, RowMap
from node.base import limits
from node.services.identity.steps import run_in_steps

CHANGE_ID_BYTES = 16
COPY_FACTOR = 8
# Nodes that convert the same document must write the same segments, so this is part of the format.
MAX_COPY_BYTES = 512 * limits.KIB
DELETIONS_PER_SEGMENT = 4  # more than one, so that deletion catches up after a pass

_decode_rows = msgspec.msgpack.Decoder(dict[bytes, bytes | None]).decode


class Change(msgspec.Struct, frozen=True, array_like=True):
    id: bytes
    rows: bytes  # encoded RowChanges


class Segment(msgspec.Struct, frozen=True, kw_only=True):
    parent: bytes  # the id of the last change before `changes`
    changes: tuple[Change, ...]
    copied_rows: bytes  # encoded RowChanges


class Head(msgspec.Struct, frozen=True, kw_only=True):
    """The directory is the result of replaying the segments from `first` up to `end`, and then `changes`."""

    # Part of the segments' names: the version of the single document that this log replaced, or a random number.
    origin: int
    deleted: int = 0  # the segments before this one are deleted
    first: int = 0
    pass_start: int = 0  # the first segment of the current pass
    end: int = 0  # the number of the next segment
    cursor: bytes = b""  # the current pass has copied the rows before this key
    parent: bytes = b""  # the id of the last change before `changes`
    changes: tuple[Change, ...] = ()
    # Set once the head is full: the next segment gets this many changes, and the rows from `cursor` up to
    # `next_cursor`, or up to the last if that is empty.
    next_changes: int = 0
    next_cursor: bytes = b""

    @property
    def change_bytes(self) -> int:
        return sum(len(change.rows) for change in self.changes)


# Returns an authenticated segment by its log's origin and its number.
SegmentReader = Callable[[int, int], Awaitable[Segment]]


def segment_name(origin: int, number: int) -> str:
    return f"{origin}-{number}"


def decode_log_record[Stored: (Head, Segment)](plain: bytes, kind: type[Stored]) -> Stored:
    try:
        return msgspec.msgpack.decode(plain, type=kind)
    except msgspec.DecodeError as error:
        raise CorruptDirectory(f"the identity log cannot be read: {error}") from None


# ---- writing --------------------------------------------------------------------------------------
def iter_initial_segments(rows: RowMap) -> Iterator[Segment]:
    """Yields the segments of a new log's first pass, which copy all rows."""
    cursor = b""
    while True:
        end = _find_range_end(rows, cursor, MAX_COPY_BYTES)
        yield Segment(parent=b"", changes=(), copied_rows=_copy_range(rows, cursor, end))
        if not (cursor := end):
            return


def build_initial_head(origin: int, segments: int) -> Head:
    return Head(origin=origin, pass_start=segments, end=segments)


def append_change(head: Head, old: RowMap, new: RowMap) -> Head:
    """Returns the head with the change from `old` to `new`. If it is then full, it specifies the next segment."""
    if changed := new.changes_since(old):
        rows = msgspec.msgpack.encode(changed)
        change = Change(hashlib.sha256(_list_ids(head)[-1] + rows).digest()[:CHANGE_ID_BYTES], rows)
        head = msgspec.structs.replace(head, changes=(*head.changes, change))
    if head.next_changes or head.change_bytes <= limits.IDENTITY_HEAD_BYTES:
        return head
    end = _find_range_end(new, head.cursor, min(COPY_FACTOR * head.change_bytes, MAX_COPY_BYTES))
    return msgspec.structs.replace(head, next_changes=len(head.changes), next_cursor=end)


def build_next_segment(head: Head, rows: RowMap) -> Segment:
    """Returns the segment that a full head specifies. `rows` must be the committed directory of that head."""
    return Segment(
        parent=head.parent,
        changes=head.changes[: head.next_changes],
        copied_rows=_copy_range(rows, head.cursor, head.next_cursor),
    )


def advance_head(head: Head) -> Head:
    """Returns the head that follows a full one once its segment is stored."""
    is_pass_complete = not head.next_cursor
    return Head(
        origin=head.origin,
        deleted=head.deleted,
        first=head.pass_start if is_pass_complete else head.first,
        pass_start=head.end + 1 if is_pass_complete else head.pass_start,
        end=head.end + 1,
        cursor=head.next_cursor,
        parent=head.changes[head.next_changes - 1].id,
        changes=head.changes[head.next_changes :],
    )


def list_segments_to_delete(committed: Head) -> range:
    return range(committed.deleted, min(committed.first, committed.deleted + DELETIONS_PER_SEGMENT))


def _find_range_end(rows: RowMap, start: bytes, size_bytes: int) -> bytes:
    for key, value in rows.scan(start):
        if size_bytes <= 0:
            return key
        size_bytes -= len(key) + len(value)
    return b""


def _copy_range(rows: RowMap, start: bytes, end: bytes) -> bytes:
    copied = {}
    for key, value in rows.scan(start):
        if end and key >= end:
            break
        copied[key] = value
    return msgspec.msgpack.encode(copied)


# ---- reading --------------------------------------------------------------------------------------
async def load_rows(head: Head, read_segment: SegmentReader) -> RowMap:
    """Replays the whole log. Raises CorruptDirectory if its parts do not fit together."""
    rows, last_id = RowMap(), None
    for number in range(head.first, head.end):
        segment = await read_segment(head.origin, number)
        if last_id not in (None, segment.parent):
            raise _broken_log_error(head, number)
        last_id = _list_ids(segment)[-1]
        changes: RowChanges = _merge_changes(segment.changes) | _decode_rows(segment.copied_rows)
        # The current pass has a newer copy of the rows before its cursor.
        if number < head.pass_start:
            changes = {key: value for key, value in changes.items() if key >= head.cursor}
        rows = await run_in_steps(rows.update_in_steps(changes))
    if last_id not in (None, head.parent):
        raise _broken_log_error(head, head.end - 1)
    return await run_in_steps(rows.update_in_steps(_merge_changes(head.changes)))


async def catch_up(
    rows: RowMap, old: Head, head: Head, read_segment: SegmentReader
) -> RowMap | None:
    """Applies the changes after `old` to its `rows`. Returns None if the log no longer reaches back to `old`."""
    if old.origin != head.origin:
        return None
    last_id = _list_ids(old)[-1]
    needs_segments = last_id not in _list_ids(head)
    if needs_segments and old.end < head.first:
        return None
    for number in range(old.end if needs_segments else head.end, head.end + 1):
        part: Head | Segment = (
            head if number == head.end else await read_segment(head.origin, number)
        )
        if last_id in (ids := _list_ids(part)):
            changes = _merge_changes(part.changes[ids.index(last_id) :])
            rows, last_id = await run_in_steps(rows.update_in_steps(changes)), ids[-1]
    return rows if last_id == _list_ids(head)[-1] else None


def _list_ids(part: Head | Segment) -> list[bytes]:
    return [part.parent, *(change.id for change in part.changes)]


def _merge_changes(changes: Sequence[Change]) -> dict[bytes, bytes | None]:
    merged: dict[bytes, bytes | None] = {}
    for change in changes:
        merged |= _decode_rows(change.rows)
    return merged


def _broken_log_error(head: Head, number: int) -> CorruptDirectory:
    name = segment_name(head.origin, number)
    return CorruptDirectory(f"segment {name} of the identity log belongs to another history")
