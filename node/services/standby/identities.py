"""Copies the primary's identities and master keys to the standby.

The standby keeps the primary's rows (`iam.rows`) of one version in memory, and asks for the changes since then. If
either side no longer has that version, it compares digests of ranges and fetches those that differ. It then stores the
result in one change, so no request is ever decided by a mixture of two versions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import msgspec

from iam import row_sync
from iam.errors import IamError
from iam.model import Directory
from iam.row_map import RowMap
from iam.row_sync import Range
from node.base import limits
from node.base.errors import CodedError, Unavailable
from node.base.model.standby import Role
from node.runtime.guard.policy import ADMIN
from node.runtime.interfaces import Clock
from node.services.backup.contents import FORMAT
from node.services.identity.directory_committer import Revision
from node.services.identity.directory_store import DirectorySnapshot
from node.services.identity.service import IdentityService
from node.services.identity.steps import run_in_steps
from node.services.identity.stored_link import StoredLink
from node.services.standby.interfaces import LinkRefused

PAGE_BYTES = 2 * limits.MIB
RANGE_BYTES = 64 * limits.KIB
MAX_RANGES = 512  # so that a request stays small
VERSIONS_KEPT = 8  # they share all rows that did not change

Call = Callable[[bytes], Awaitable[bytes]]


class _ReadChanges(msgspec.Struct, frozen=True, tag="changes"):
    since: int


class _CompareRanges(msgspec.Struct, frozen=True, tag="compare"):
    ranges: list[Range]
    digests: list[bytes]


class _ReadRanges(msgspec.Struct, frozen=True, tag="ranges"):
    version: int
    ranges: list[Range]


_Request = _ReadChanges | _CompareRanges | _ReadRanges


class _Page(msgspec.Struct, frozen=True):
    """Each request has its own use for `ranges`: those that differ, or those that `rows` fills."""

    version: int
    format: int = FORMAT
    changes: dict[bytes, bytes | None] | None = None  # None if they are unknown or too large
    ranges: list[Range] = []
    rows: dict[bytes, bytes] = {}


class IdentitySource:
    """Responds to the standby at the primary."""

    def __init__(self, identity: IdentityService) -> None:
        self._replica = identity.replica
        self._recent: dict[int, RowMap] = {}  # by version, the one that was used last at the end

    async def read_version(self, *, deadline: float) -> int:
        """Returns the version that a read quorum confirms now."""
        snapshot = await self._replica.read_fresh_snapshot(deadline=deadline)
        self._remember(snapshot.version, snapshot.directory.rows)
        return snapshot.version

    def _remember(self, version: int, rows: RowMap) -> None:
        self._recent.pop(version, None)
        self._recent[version] = rows
        if len(self._recent) > VERSIONS_KEPT:
            del self._recent[next(iter(self._recent))]

    async def handle(self, request: bytes, *, deadline: float) -> bytes:
        asked: _Request = _decode(request, _Request)  # type: ignore[arg-type]
        if isinstance(asked, _ReadRanges):
            return msgspec.msgpack.encode(await self._read_ranges(asked, deadline))
        version = await self.read_version(deadline=deadline)
        rows, page = self._recent[version], _Page(version)
        if isinstance(asked, _CompareRanges):
            own = await run_in_steps(row_sync.digest_ranges(rows, asked.ranges))
            triples = zip(asked.ranges, asked.digests, own, strict=False)
            page = _Page(version, ranges=[span for span, theirs, ours in triples if theirs != ours])
        elif (old := self._recent.get(asked.since)) is not None:
            changes = await run_in_steps(rows.changes_since_in_steps(old))
            if await run_in_steps(row_sync.measure_changes(changes)) <= PAGE_BYTES:
                page = _Page(version, changes=changes)
        return msgspec.msgpack.encode(page)

    async def _read_ranges(self, asked: _ReadRanges, deadline: float) -> _Page:
        if asked.version not in self._recent:  # another node has served the earlier pages
            await self.read_version(deadline=deadline)
        if (rows := self._recent.get(asked.version)) is None:
            raise Unavailable("the identities changed while they were being copied")
        self._remember(asked.version, rows)
        found, ranges = await run_in_steps(row_sync.read_ranges(rows, asked.ranges, PAGE_BYTES))
        return _Page(asked.version, ranges=ranges, rows=found)


@dataclass(slots=True)
class _Mirror:
    """The primary's rows. `version` is None while they are incomplete, and the next attempt continues from them."""

    secret: bytes
    term: int
    rows: RowMap
    version: int | None = None


class IdentityCopier:
    """Makes the standby's identities equal to the primary's."""

    def __init__(self, identity: IdentityService, clock: Clock) -> None:
        self._replica = identity.replica
        self._root_key = identity.directory_writer.root_key
        self._clock = clock
        self._mirror: _Mirror | None = None

    async def is_empty(self, *, deadline: float) -> bool:
        """Returns whether this store has no identities besides master keys."""
        snapshot = await self._replica.read_fresh_snapshot(deadline=deadline)
        return not row_sync.has_identities(snapshot.directory.rows)

    def list_uncovered(self) -> list[str]:
        """Describes the copied identities that do not work at this store."""
        snapshot = self._replica.snapshot
        if snapshot is None or self._root_key not in snapshot.directory.all_access_key_ids:
            return []
        return [
            "The standby's root user is also an access key of the primary, so that key does not work at the "
            "standby. Give the standby another HOLDFAST_ROOT_USER."
        ]

    async def sync(
        self,
        call: Call,
        term: int,
        *,
        before_replacing: Callable[[list[str]], Awaitable[None]] | None = None,
    ) -> None:
        """Copies a version that is at least as new as this call. `call` reaches `IdentitySource.handle`.

        Raises Unavailable, and changes nothing, if this store is no longer the standby of that term, or if another
        node has copied a version meanwhile. `before_replacing` gets the names of what differs.
        """
        base = await self._replica.read_fresh_snapshot(deadline=self._new_deadline())
        begun = _require_standby(base, term)
        # No other call may see the mirror while it changes.
        mirror, self._mirror = self._mirror, None
        if mirror is None or (mirror.secret, mirror.term) != (begun.link.secret, term):
            mirror = _Mirror(begun.link.secret, term, base.directory.rows)
        try:
            version = await _update_mirror(mirror, call)
            await self._store(base, mirror.rows, version, before_replacing)
        except IamError as error:
            raise CodedError("ImportRefused", f"the identities cannot be stored: {error}") from None
        finally:
            self._mirror = mirror

    async def _store(
        self,
        base: DirectorySnapshot,
        source: RowMap,
        version: int,
        before_replacing: Callable[[list[str]], Awaitable[None]] | None,
    ) -> None:
        own, begun = base.directory.rows, base.stored_link
        assert begun is not None
        merged = await run_in_steps(row_sync.merge(own, source))
        changes = await run_in_steps(merged.changes_since_in_steps(own))
        if before_replacing and changes:
            names = await run_in_steps(row_sync.describe_replaced(own, merged, changes))
            # One that was deleted here, and now comes back, looks like one that the primary has added.
            theirs = await run_in_steps(row_sync.describe_replaced(merged, own, changes))
            names += [f"{name} (only at the new primary)" for name in sorted({*theirs} - {*names})]
            if names:
                await before_replacing(names)
        size_bytes = await run_in_steps(row_sync.measure_changes(changes))
        is_large = size_bytes > limits.IDENTITY_DOCUMENT_BYTES // 2

        async def revise(current: DirectorySnapshot) -> Revision:
            stored = _require_standby(current, begun.link.term)
            if (stored.link.secret, stored.copied_version) != (
                begun.link.secret,
                begun.copied_version,
            ):
                raise Unavailable("another node has copied the identities meanwhile")
            rows = merged if changes else current.directory.rows
            if changes and not is_large and current.directory.rows is not own:
                rows = await run_in_steps(row_sync.merge(current.directory.rows, source))
            directory = Directory.from_rows(rows) if changes else current.directory
            # A new version is recorded even if it equals the previous one, or a frozen node could still store
            # a version from in between.
            return directory, msgspec.structs.replace(stored, copied_version=version)

        if is_large:
            await self._replica.revise_as_new_log(revise, base, merged)
        elif changes or version != begun.copied_version:
            await self._replica.revise(revise, is_copy=True, deadline=self._new_deadline())

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + ADMIN["change"].total_s


def _require_standby(snapshot: DirectorySnapshot, term: int) -> StoredLink:
    stored = snapshot.stored_link
    if stored is None or (stored.link.role, stored.link.term) != (Role.STANDBY, term):
        raise Unavailable("this store's role has changed, so it copies no identities")
    return stored


async def _update_mirror(mirror: _Mirror, call: Call) -> int:
    """Returns the version that the mirror then has."""
    if mirror.version is not None:
        page = await _ask(call, _ReadChanges(mirror.version))
        if page.changes is not None:
            mirror.rows = await run_in_steps(mirror.rows.update_in_steps(page.changes))
            mirror.version = page.version
            return page.version
    mirror.version = None
    size_bytes = max(RANGE_BYTES, mirror.rows.size_bytes // MAX_RANGES)
    ranges = await run_in_steps(row_sync.split_into_ranges(mirror.rows, size_bytes))
    digests = await run_in_steps(row_sync.digest_ranges(mirror.rows, ranges))
    compared = await _ask(call, _CompareRanges(ranges, digests))
    unread = compared.ranges
    while unread:
        page = await _ask(call, _ReadRanges(compared.version, unread))
        mirror.rows = await run_in_steps(
            row_sync.replace_ranges(mirror.rows, page.ranges, page.rows)
        )
        unread = row_sync.list_unread(unread, page.ranges)
    mirror.version = compared.version
    return compared.version


async def _ask(call: Call, request: _Request) -> _Page:
    page = _decode(await call(msgspec.msgpack.encode(request)), _Page)
    if page.format > FORMAT:  # ignoring a new field could grant additional rights
        raise LinkRefused("the primary's identities have a newer format: upgrade the standby")
    return page


def _decode[T](data: bytes, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except msgspec.DecodeError as error:
        raise LinkRefused(
            f"the stores' releases differ too much to copy identities: {error}"
        ) from None
