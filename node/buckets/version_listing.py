"""Lists object versions by merging a bucket's keys with their noncurrent versions in key order.

Each key's current version comes first, then the noncurrent ones, newest first. A version that is briefly in both
places is listed once. The cursor identifies a version, so it survives a node failure between pages.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from node.buckets.listing import KeyLister, common_prefix, decode_entry_record
from node.model.listings import ListedVersion, VersionListing
from node.model.versions import (
    VERSION_PREFIX,
    is_foreign_version_id,
    matches_version_id,
    sort_key_of,
    version_id_or_null,
)
from node.protocol.record import Record
from node.quorum.erasure_sets import SYSTEM_BUCKET

_BEHIND = b"\xff"  # above every byte of a key: keys are UTF-8


@dataclass(frozen=True, slots=True)
class _KeyRecord:
    key: bytes
    record: Record


class _ScanCursor:
    """Iterates over the entries of one scan in order, a page at a time."""

    def __init__(
        self, lister: KeyLister, bucket: str, root: bytes, prefix: bytes, page: int, deadline: float
    ) -> None:
        """`root` is the prefix before each key in `bucket`. A version's position may follow the key."""
        self._lister = lister
        self._bucket = bucket
        self._root = root
        self._prefix = prefix
        self._page = page
        self._deadline = deadline
        self._entries: deque[_KeyRecord] = deque()
        self._cursor: bytes | None = b""

    def seek(self, after: bytes) -> None:
        """Skips to the entries after `after`, which must be above those already consumed."""
        while self._entries and self._entries[0].key <= after:
            self._entries.popleft()
        if not self._entries and self._cursor is not None:
            self._cursor = max(self._cursor, self._root + after)

    async def peek(self) -> _KeyRecord | None:
        while not self._entries and self._cursor is not None:
            found, self._cursor = await self._lister.list_entries(
                self._bucket,
                prefix=self._root + self._prefix,
                after=self._cursor,
                limit=self._page,
                with_records=True,
                markers=True,
                deadline=self._deadline,
            )
            for entry in found:
                key = entry.key[len(self._root) :].partition(b"\0")[0]
                self._entries.append(_KeyRecord(key, decode_entry_record(entry)))
        return self._entries[0] if self._entries else None

    async def pop_next_record_of_key(self, key: bytes) -> Record | None:
        entry = await self.peek()
        if entry is None or entry.key != key:
            return None
        return self._entries.popleft().record


class VersionLister:
    def __init__(self, lister: KeyLister) -> None:
        self._lister = lister

    async def list_page(
        self,
        bucket: str,
        *,
        prefix: str,
        delimiter: str,
        after: str,
        after_version: str,
        limit: int,
        deadline: float,
    ) -> VersionListing:
        """Returns up to `limit` versions and common prefixes after `after`, or after `after_version` of that key."""
        if limit <= 0:
            return VersionListing()
        size = min(limit + 1, 1000)
        root = f"{VERSION_PREFIX}{bucket}/".encode()
        current = _ScanCursor(self._lister, bucket, b"", prefix.encode(), size, deadline)
        noncurrent = _ScanCursor(self._lister, SYSTEM_BUCKET, root, prefix.encode(), size, deadline)
        if after:
            # With a version marker the key itself is scanned again. Nothing sorts between a key and key + NUL.
            behind = after.encode() + (b"" if after_version else b"\0" + _BEHIND)
            for source in (current, noncurrent):
                source.seek(_cursor_before(behind) if after_version else behind)
        versions: list[ListedVersion] = []
        prefixes: list[str] = []
        last = ("", "")
        while (key := await _peek_next_key(current, noncurrent)) is not None:
            group = common_prefix(key.decode(), prefix, delimiter)
            if group is not None:
                for source in (current, noncurrent):
                    source.seek(group.encode() + _BEHIND)
                if group == after or group in prefixes[-1:]:
                    continue
                if len(versions) + len(prefixes) == limit:
                    return VersionListing(tuple(versions), tuple(prefixes), *last)
                prefixes.append(group)
                last = (group, "")
                continue
            skip = after_version if key.decode() == after else ""
            for version in await _pop_key_versions(key, current, noncurrent, skip):
                if len(versions) + len(prefixes) == limit:
                    return VersionListing(tuple(versions), tuple(prefixes), *last)
                versions.append(version)
                last = (version.key, version.version_id)
        return VersionListing(tuple(versions), tuple(prefixes))


def _cursor_before(key: bytes) -> bytes:
    """Returns a cursor just below `key`, so that a listing after it starts at `key`."""
    return key[:-1] + bytes((key[-1] - 1,)) + _BEHIND if key[-1] else key[:-1]


async def _peek_next_key(*sources: _ScanCursor) -> bytes | None:
    found = [entry.key for source in sources if (entry := await source.peek()) is not None]
    return min(found, default=None)


async def _pop_key_versions(
    key: bytes, current: _ScanCursor, noncurrent: _ScanCursor, skip: str
) -> list[ListedVersion]:
    """Returns the versions of a key that follow the one with the id `skip`."""
    found: list[ListedVersion] = []
    newest = await current.pop_next_record_of_key(key)
    if newest is not None:
        found.append(to_listed_version(key, newest, latest=True))
    while (record := await noncurrent.pop_next_record_of_key(key)) is not None:
        if newest is None or version_id_or_null(record) != version_id_or_null(newest):
            found.append(to_listed_version(key, record, latest=False))
    return versions_after_marker(found, skip) if skip else found


def versions_after_marker(versions: Sequence[ListedVersion], marker: str) -> list[ListedVersion]:
    for number, version in enumerate(versions):
        if matches_version_id(version.record, marker):
            return list(versions[number + 1 :])
    # The version was deleted between pages. Only an id issued by this cluster encodes its position.
    if is_foreign_version_id(marker):
        return list(versions)
    return [one for one in versions if sort_key_of(one.record) > marker and not one.is_latest]


def to_listed_version(key: bytes, record: Record, *, latest: bool) -> ListedVersion:
    return ListedVersion(
        key=key.decode(), version_id=version_id_or_null(record), is_latest=latest, record=record
    )
