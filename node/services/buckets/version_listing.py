"""Lists object versions by merging a bucket's keys with their noncurrent versions in key order.

Each key's current version comes first, then the noncurrent ones, newest first. A version that is briefly in both
places is listed once. A version id is also the version's place in that order, so a page starts with a seek, and its
markers stay valid if the version is deleted or a node fails between pages.

A position is a key for its current version, and key NUL sort key for a noncurrent one. Keys contain no NUL.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from node.base.limits import MAX_LIST_KEYS
from node.base.model.listings import ListedVersion, ListRequest, VersionListing
from node.base.model.versions import (
    NULL,
    NULL_SUFFIX,
    VERSION_PREFIX,
    is_foreign_version_id,
    is_holdfast_version_id,
    matches_version_id,
    sort_key_of,
    version_id_or_null,
)
from node.base.protocol import drive_ops
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import SYSTEM_BUCKET
from node.services.buckets.listing import KeyLister, common_prefix, decode_entry_record
from node.services.buckets.paged_scan import PageTimer

_BEHIND = b"\xff"  # above every byte of a key: keys are UTF-8
_END = _BEHIND * 2  # above every position
_BEFORE_ALL_VERSIONS = "0" * 48  # a valid version id that sorts first


class _ScanCursor:
    """Buffers the entries of one scan. Every entry up to the position `_scanned` is buffered or consumed."""

    def __init__(
        self, lister: KeyLister, timer: PageTimer, bucket: str, root: bytes, prefix: str
    ) -> None:
        """`root` is the prefix before each position in `bucket`."""
        self._scan = lister.open_scan(
            bucket, timer, prefix=root + prefix.encode(), with_records=True, markers=True
        )
        self._root = root
        self._scanned = self._sought = b""
        self.entries: deque[tuple[bytes, drive_ops.ListingEntry]] = deque()

    @property
    def frontier(self) -> tuple[bytes, bool]:
        """The position of the next entry and False or, with an empty buffer, that of the next round and True."""
        return (self.entries[0][0], False) if self.entries else (self._scanned, True)

    def seek(self, after: bytes) -> None:
        while self.entries and self.entries[0][0] <= after:
            self.entries.popleft()
        self._scanned, self._sought = max(self._scanned, after), max(self._sought, after)

    def rewind(self, after: bytes) -> None:
        """Discards what was scanned after a position, so that it is read again. No seek is undone."""
        after = max(after, self._sought)
        while self.entries and self.entries[-1][0] > after:
            self.entries.pop()
        self._scanned = min(self._scanned, after)

    async def read_round(self, wanted: int, *, may_stop: bool) -> bool:
        scan, skip = self._scan, len(self._root)
        scan.cursor = self._root + self._scanned
        found = await scan.read_round(wanted, may_stop=may_stop)
        if found is None:
            return False
        self.entries += [(entry.key[skip:], entry) for entry in found]
        self._scanned = _END if scan.cursor is None else scan.cursor[skip:]
        return True


class _VersionScan:
    """Merges the current and the noncurrent versions under a prefix."""

    def __init__(self, lister: KeyLister, timer: PageTimer, bucket: str, prefix: str) -> None:
        root = f"{VERSION_PREFIX}{bucket}/".encode()
        self._current = _ScanCursor(lister, timer, bucket, b"", prefix)
        self._noncurrent = _ScanCursor(lister, timer, SYSTEM_BUCKET, root, prefix)
        self._latest = ("", "")  # the key and id of the last current version
        self._marker = ("", "")  # the key and sort key that the scan started after

    def seek(self, after: bytes) -> None:
        self._current.seek(after)
        self._noncurrent.seek(after)

    def seek_within_key(self, key: str, sort_key: str) -> None:
        """Skips the versions up to `sort_key`. The current version is still read, because it may be an older one."""
        self._marker = key, sort_key
        self._current.seek(_cursor_before(key.encode()))
        self._noncurrent.seek(_position_of(key, sort_key))

    @property
    def position(self) -> bytes:
        """Where the scan continues after `pop_version` returned None. _END if it is complete."""
        return self._choose_next_cursor().frontier[0]

    def pop_version(self) -> ListedVersion | None:
        """Returns the next version, or None if it has not been fetched."""
        while (cursor := self._choose_next_cursor()).entries:
            position, entry = cursor.entries.popleft()
            record, is_latest = decode_entry_record(entry), cursor is self._current
            version = to_listed_version(position.partition(b"\0")[0], record, latest=is_latest)
            if is_latest:
                self._latest = version.key, version.version_id
                if version.key != self._marker[0] or sort_key_of(record) > self._marker[1]:
                    return version
            elif self._latest != (version.key, version.version_id):
                return version
        return None

    async def read_round(self, wanted: int, *, may_stop: bool) -> bool:
        """Fetches more versions. With `may_stop`, returns False instead if the page must end."""
        cursor = self._choose_next_cursor()
        has_read = await cursor.read_round(wanted, may_stop=may_stop)
        if cursor is self._current and cursor.entries:
            # An earlier scan of the noncurrent versions lacks those that these entries have replaced since.
            self._noncurrent.rewind(cursor.frontier[0])
        return has_read

    def _choose_next_cursor(self) -> _ScanCursor:
        """Prefers the current versions, because a write saves the old version before it replaces it."""
        current, noncurrent = self._current, self._noncurrent
        return current if current.frontier <= noncurrent.frontier else noncurrent


class VersionLister:
    def __init__(self, lister: KeyLister) -> None:
        self._lister = lister

    async def list_page(
        self, bucket: str, request: ListRequest, *, last_key: str = "", deadline: float
    ) -> VersionListing:
        """Returns a page of versions and common prefixes.

        With `may_truncate`, a page that runs out of time among deleted versions is shorter, or even empty. With
        `last_key`, the listing ends after that key.
        """
        prefix, delimiter, limit = request.prefix, request.delimiter, request.limit
        after, after_version, may_truncate = request.after, request.after_id, request.may_truncate
        if limit <= 0:
            return VersionListing()
        timer = self._lister.start_page_timer(deadline)
        scan, start = _VersionScan(self._lister, timer, bucket, prefix), b""
        if after and not after_version and common_prefix(after, prefix, delimiter) == after:
            scan.seek(start := after.encode() + _BEHIND)
        elif (
            after
            and after_version
            and (sort_key := await self._find_marker_sort_key(timer, bucket, after, after_version))
        ):
            scan.seek_within_key(after, sort_key)
            start = _position_of(after, sort_key)
        elif after:
            scan.seek(start := _position_of(after, "") + _BEHIND)
        versions: list[ListedVersion] = []
        prefixes: list[str] = []
        last = ("", "")
        end = _position_of(last_key, "") + _BEHIND if last_key else _END
        while True:
            version = scan.pop_version()
            if version is not None and last_key and version.key > last_key:
                return VersionListing(tuple(versions), tuple(prefixes))
            if version is None:
                if scan.position >= end:
                    return VersionListing(tuple(versions), tuple(prefixes))
                markers = _build_markers(scan.position, start, versions) or last
                # One more entry shows that the page is truncated, and another may be a duplicate.
                if not await scan.read_round(limit + 2, may_stop=may_truncate and bool(markers[0])):
                    return VersionListing(tuple(versions), tuple(prefixes), *markers)
            elif len(versions) + len(prefixes) == limit:
                return VersionListing(tuple(versions), tuple(prefixes), *last)
            elif (group := common_prefix(version.key, prefix, delimiter)) is not None:
                scan.seek(group.encode() + _BEHIND)
                prefixes.append(group)
                last = (group, "")
            else:
                versions.append(version)
                last = (version.key, version.version_id)

    async def _find_marker_sort_key(
        self, timer: PageTimer, bucket: str, key: str, version_id: str
    ) -> str | None:
        """Returns the sort key that a listing continues after, or None to continue with the next key.

        "null" and the ids of other servers do not tell their place, so the key's versions are searched for them.
        """
        if is_holdfast_version_id(version_id):
            return version_id
        scan = _VersionScan(self._lister, timer, bucket, key)
        behind = _position_of(key, "") + _BEHIND
        while scan.position < behind:
            version = scan.pop_version()
            if version is None:
                if scan.position < behind:
                    await scan.read_round(MAX_LIST_KEYS, may_stop=False)
            elif version.key == key and matches_version_id(version.record, version_id):
                return sort_key_of(version.record)
        return _BEFORE_ALL_VERSIONS if is_foreign_version_id(version_id) else None


def _build_markers(
    position: bytes, start: bytes, listed: Sequence[ListedVersion]
) -> tuple[str, str] | None:
    """Returns the markers of a scan that stopped among deleted versions, or None if they would not advance."""
    if not position or position.endswith(_BEHIND):  # it is the target of a seek
        return None
    key, _, sort_key = position.decode().partition("\0")
    sort_key = sort_key.removesuffix(NULL_SUFFIX) or _BEFORE_ALL_VERSIONS
    if listed and listed[-1].key == key:  # deleted versions may be newer than the current one
        sort_key = max(sort_key, sort_key_of(listed[-1].record))
    if _position_of(key, sort_key) <= start:
        return None
    return key, NULL if sort_key.endswith(NULL_SUFFIX) else sort_key


def _position_of(key: str, sort_key: str) -> bytes:
    return f"{key}\0{sort_key}".encode()


def _cursor_before(key: bytes) -> bytes:
    """Returns a cursor just below `key`, so that a listing after it starts at `key`."""
    return key[:-1] + bytes((key[-1] - 1,)) + _BEHIND if key[-1] else key[:-1]


def versions_after_marker(versions: Sequence[ListedVersion], marker: str) -> list[ListedVersion]:
    for number, version in enumerate(versions):
        if matches_version_id(version.record, marker):
            return list(versions[number + 1 :])
    # The version was deleted between pages. Only an id issued by this cluster encodes its position.
    if is_foreign_version_id(marker):
        return list(versions)
    return [one for one in versions if sort_key_of(one.record) > marker]


def to_listed_version(key: bytes, record: Record, *, latest: bool) -> ListedVersion:
    return ListedVersion(
        key=key.decode(), version_id=version_id_or_null(record), is_latest=latest, record=record
    )
