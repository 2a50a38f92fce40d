"""Versions of objects: the current one is the key's own record, each older one a record beside it in the same set.

    version/<bucket>/<key> NUL <place>      an older version; places sort the newest first

Theory of operation. A key has one register, so its current version is as linearizable as that of any key. A write to a
versioned bucket first keeps what is there as a record of its own over the same data, then commits on the condition
that this is still the current version; who is overtaken begins again. So a version lies in both places for a moment,
or after a power-off in between, and never in none: readers look at the key, then beside it, then at the key again,
and listings name it once. To delete the current version makes the newest kept one current, by the same condition. That
one is claimed first: who changes or deletes a claimed version writes the current one anew before, which ends the claim.

A version's id says where it stands among the others: it begins with the time it was written at, in microseconds, or
with the next number above the version before it where a clock is behind. So versions that come from another cluster,
with the ids they have there, find their place: one that is older than the current version is kept beside it at once,
and two clusters that replicate to each other end with the same order (decision 0022). The null version, of a bucket
whose versioning is not or no longer on, has no id; there is at most one of a key.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from node.buckets.listing import Lister, decoded
from node.errors import LockContended, PreconditionFailed
from node.limits import COMMIT_ATTEMPTS
from node.model.buckets import BucketInfo
from node.model.conditions import ConcurrentWrite, Condition, unchanged
from node.model.protection import with_default
from node.model.replication import Replica, as_replica, mark_pending, replica_of
from node.model.versions import (
    ENABLED,
    NULL,
    NULL_SORT_KEY,
    NULL_SUFFIX,
    VERSION_PREFIX,
    VERSIONING,
    has_id,
    is_source_id,
    is_version,
    next_id,
    public_id,
    sort_key_of,
)
from node.objects.same_data import SameData, Shards
from node.objects.source_ids import SourceIds
from node.protocol import epoch as ep
from node.protocol import record as records
from node.protocol.record import Kind, Record
from node.quorum.coordinator import Coordinator, RecordFactory
from node.quorum.lookup import Lookup, LookupResult
from node.quorum.sets import SYSTEM_BUCKET, Cluster, SetView
from node.repair.relocate import Relocator

CLAIMED = "claimed"  # in a kept version's annotations: somebody is making it the current one
# (the version, whether it is the current one): raises ClientError where it must not be deleted.
Judge = Callable[[Record, bool], Awaitable[None]]


def is_null_place(place: str) -> bool:
    return place.endswith(NULL_SUFFIX)


def successor(
    make: RecordFactory,
    info: BucketInfo,
    key: str,
    there: Record | None,
    replica: Replica | None = None,
) -> RecordFactory:
    """What `make` gives as the version behind `there`, the current one; a tombstone becomes a delete marker."""
    enabled = info.settings.get(VERSIONING) == ENABLED

    def made(epoch: bytes, base: bytes) -> Record:
        record = make(epoch, base)
        if replica is None or not replica.exact:
            record = with_default(record, info.settings)
        place = next_id(epoch, record.mtime_ns, there)
        record = records.replace(
            record,
            kind=Kind.MARKER if record.kind == Kind.TOMBSTONE else record.kind,
            version_id=place if enabled else "",
            system=record.system if enabled else {**record.system, NULL_SORT_KEY: place},
            bucket_generation=info.generation,
        )
        if replica is not None:
            return as_replica(record, replica)
        return mark_pending(record, info.settings, key) if enabled else record

    return made


def kept_name(bucket: str, key: str, place: str) -> str:
    return f"{VERSION_PREFIX}{bucket}/{key}\0{place}"


def split_kept(name: str) -> tuple[str, str, str]:
    """(bucket, key, place) of a kept version's name."""
    path, _, place = name.removeprefix(VERSION_PREFIX).rpartition("\0")
    bucket, _, key = path.partition("/")
    return bucket, key, place


@dataclass(frozen=True, slots=True)
class Home:
    """A key and its set."""

    view: SetView
    bucket: str
    key: str

    @property
    def catalog_key(self) -> bytes:
        return records.catalog_key(self.bucket, self.key)

    @property
    def former(self) -> SetView | None:
        return self.view.previous_placement(self.bucket, self.key)


class Versions:
    """What is different in buckets whose versioning is, or was, on."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: Lookup,
        writer: Coordinator,
        lister: Lister,
        same_data: SameData,
        relocator: Relocator,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._writer = writer
        self._lister = lister
        self._same_data = same_data
        self._relocator = relocator
        self._source_ids = SourceIds(lister)

    # ---- writing --------------------------------------------------------------------------------
    async def replace(
        self,
        home: Home,
        info: BucketInfo,
        make: RecordFactory,
        *,
        shards: Mapping[int, bytes] | None = None,
        staged: Collection[int] | None = None,
        condition: Condition | None = None,
        deadline: float,
    ) -> Record:
        """Commits a new current version and keeps the one before; a tombstone becomes a delete marker.

        See Writer.write.
        """
        replica = replica_of(make(ep.ZERO, ep.ZERO))
        # What moves in has its own place, also where versioning is suspended by now.
        enabled = info.settings.get(VERSIONING) == ENABLED or replica is not None
        async with self._in_queue(home, deadline):
            if replica is not None:
                known = await self.find(home, replica.public_id, inline=False, deadline=deadline)
                if known is not None and known.record is not None:
                    return known.record
            for _attempt in range(COMMIT_ATTEMPTS):
                found = await self._at_home(home, deadline)
                there = found.record
                if there is not None and not is_version(there):
                    there = None
                if condition is not None:
                    condition(there)
                made = successor(make, info, home.key, there, replica)
                if replica is not None and there and sort_key_of(there) < replica.version_id:
                    return await self._keep_older(home, made, replica, shards, staged, deadline)
                if there is not None and (enabled or there.version_id):
                    await self._keep(home, found, deadline)
                try:
                    written = await self._writer.write(
                        home.view,
                        (home.bucket, home.key),
                        made,
                        shards=shards,
                        staged=staged,
                        condition=unchanged(there),
                        former=home.former,
                        deadline=deadline,
                    )
                except ConcurrentWrite:
                    continue
                if not enabled and there is not None and there.version_id:
                    await self._forget_null(home, deadline)
                assert written is not None
                return written
        raise LockContended("the key is written by others too fast")

    async def _keep_older(
        self,
        home: Home,
        made: RecordFactory,
        replica: Replica,
        shards: Mapping[int, bytes] | None,
        staged: Collection[int] | None,
        deadline: float,
    ) -> Record:
        """A replica that is older than the current version takes its place beside it."""
        written = await self._writer.write(
            home.view,
            records.split_catalog_key(_kept_key(home, replica.version_id)),
            lambda epoch, base: records.replace(made(epoch, base), bucket_generation=0),
            shards=shards,
            staged=staged,
            former=home.former,
            deadline=deadline,
        )
        assert written is not None
        return written

    async def rewrite(
        self,
        home: Home,
        old: Record,
        make: Callable[[bytes, bytes, Record], Record],
        *,
        shards: Mapping[int, bytes] | None = None,
        staged: Collection[int] | None = None,
        deadline: float,
    ) -> Record:
        """Stores a version again under the same id. `make(epoch, base, stored)` returns its new record.

        The version exists throughout. Raises PreconditionFailed if it was deleted or overwritten meanwhile.
        """
        async with self._in_queue(home, deadline):
            found = await self._at_home(home, deadline)
            if not is_version(found.record) or public_id(found.record) != public_id(old):
                name = SYSTEM_BUCKET, kept_name(home.bucket, home.key, sort_key_of(old))
                found = await self._at_home(home, deadline, name)
            stored = found.record
            if not is_version(stored) or (stored.mtime_ns, stored.etag) != (old.mtime_ns, old.etag):
                raise PreconditionFailed()
            try:
                if found.key != home.catalog_key:
                    await self.stay(home, stored, deadline=deadline)
                written = await self._writer.write(
                    home.view,
                    records.split_catalog_key(found.key),
                    lambda epoch, base: make(epoch, base, stored),
                    shards=shards,
                    staged=staged,
                    condition=unchanged(stored),
                    former=home.former,
                    deadline=deadline,
                )
            except ConcurrentWrite:
                raise LockContended("another request changed the version") from None
        assert written is not None
        return written

    async def delete(
        self, home: Home, info: BucketInfo, version_id: str, judge: Judge, *, deadline: float
    ) -> Record | None:
        """Deletes one version for good; -> it, or None where there was none.

        Each copy of it goes on the condition that it is still the one that `judge` was asked about.
        """
        looked_again = False
        async with self._in_queue(home, deadline):
            for _attempt in range(COMMIT_ATTEMPTS):
                there = (await self._at_home(home, deadline)).record
                current = is_version(there) and has_id(there, version_id)
                kept = await self._kept(home, version_id, deadline=deadline)
                version = there if current else kept.record if kept is not None else None
                if version is None and looked_again:
                    return None
                if version is None:
                    looked_again = True  # it may have become the current one
                    continue
                await judge(version, current)
                try:
                    if not current:
                        await self.stay(home, version, deadline=deadline)
                    if kept is not None:
                        await self._forget(home, kept.key, deadline, unchanged(kept.record))
                    if current:
                        await self._promote(home, info, version, deadline)
                except ConcurrentWrite:
                    continue
                return version
        raise LockContended("the key is written by others too fast")

    @asynccontextmanager
    async def _in_queue(self, home: Home, deadline: float) -> AsyncIterator[None]:
        """Who changes a key's versions does it in several steps, so one stands behind the other.

        Nothing is lost without the lock; a version that is deleted while others overwrite it may then come back.
        """
        resource = f"versions:{home.bucket}/{home.key}"
        held = await self._writer.locks.wait_in_queue(resource, "object", deadline=deadline)
        try:
            yield
        finally:
            held.release()

    async def _promote(self, home: Home, info: BucketInfo, there: Record, deadline: float) -> None:
        """The newest kept version takes the place of `there`, or nothing does. Overtaken."""
        name = (home.bucket, home.key)
        older = await self._newest_kept(home, deadline)
        if older is None:
            now_ns = int(self._clock.now() * 1e9)
            await self._writer.write(
                home.view,
                name,
                lambda epoch, base: records.tombstone(epoch, base, now_ns, info.generation),
                condition=unchanged(there),
                former=home.former,
                deadline=deadline,
            )
            return
        assert older.record is not None
        claim = {**older.record.system, CLAIMED: ""}
        kept = await self._again(
            home, older, older.key, unchanged(older.record), deadline, system=claim
        )
        system = {name: text for name, text in claim.items() if name != CLAIMED}
        await self._again(
            home,
            older,
            home.catalog_key,
            unchanged(there),
            deadline,
            system=system,
            bucket_generation=info.generation,
        )
        with suppress(ConcurrentWrite):  # a newer write has kept it there again
            await self._forget(home, older.key, deadline, unchanged(kept))

    async def stay(self, home: Home, kept: Record, *, deadline: float) -> None:
        """Before a kept version is changed or deleted: nobody makes it the current one as it was. Overtaken."""
        if CLAIMED not in kept.system:
            return
        found = await self._at_home(home, deadline)
        if not is_version(found.record):
            return
        if public_id(found.record) == public_id(kept):
            raise ConcurrentWrite()
        await self._again(
            home,
            found,
            home.catalog_key,
            unchanged(found.record),
            deadline,
            bucket_generation=found.record.bucket_generation,
        )

    async def _again(
        self,
        home: Home,
        found: LookupResult,
        key: bytes,
        condition: Condition | None,
        deadline: float,
        *,
        bucket_generation: int = 0,
        system: dict[str, str] | None = None,
    ) -> Record:
        """Writes the version that was found under `key`, over the same data."""
        record = found.record
        assert record is not None
        annotations = record.system if system is None else system

        async def commit(shards: Shards | None) -> Record:
            written = await self._writer.write(
                home.view,
                records.split_catalog_key(key),
                lambda epoch, base: records.replace(
                    record,
                    epoch=epoch,
                    base=base,
                    bucket_generation=bucket_generation,
                    system=annotations,
                ),
                shards=shards,
                condition=condition,
                former=home.former,
                deadline=deadline,
            )
            assert written is not None
            return written

        return await self._same_data.commit(found, key, commit, deadline=deadline)

    async def _at_home(
        self, home: Home, deadline: float, name: tuple[str, str] | None = None
    ) -> LookupResult:
        """The current version, or the record of a kept one, with its inline shards, where the key belongs."""
        name = name or (home.bucket, home.key)
        key, former = records.catalog_key(*name), home.former
        found = await self._lookup.locate(home.view, key, former, inline=True, deadline=deadline)
        if former is None or found.view.index == home.view.index or not is_version(found.record):
            return found
        placed_by = (home.bucket, home.key)
        await self._relocator.migrate(name, home.view, former, placed_by, deadline=deadline)
        return await self._lookup.find(home.view, key, inline=True, deadline=deadline)

    async def _keep(self, home: Home, found: LookupResult, deadline: float) -> None:
        """A record of its own for what is current now. Twice is as good as once."""
        assert found.record is not None
        await self._again(home, found, _kept_key(home, sort_key_of(found.record)), None, deadline)

    async def _forget(
        self, home: Home, key: bytes, deadline: float, condition: Condition | None = None
    ) -> None:
        now_ns = int(self._clock.now() * 1e9)
        await self._writer.write(
            home.view,
            records.split_catalog_key(key),
            lambda epoch, base: records.tombstone(epoch, base, now_ns, 0),
            condition=condition,
            skip_absent=True,
            former=home.former,
            deadline=deadline,
        )

    async def _forget_null(self, home: Home, deadline: float) -> None:
        """A new null version takes the place of the one that was kept."""
        key = await self._null_key(home, deadline)
        if key is not None:
            await self._forget(home, key, deadline)

    # ---- reading --------------------------------------------------------------------------------
    async def find(
        self, home: Home, version_id: str, *, inline: bool, deadline: float
    ) -> LookupResult | None:
        """One version, wherever it lies; None: there is none with this id."""
        for _look in range(2):
            found = await self._lookup.locate(
                home.view, home.catalog_key, home.former, inline=inline, deadline=deadline
            )
            there = found.record
            if is_version(there) and has_id(there, version_id):
                return found
            kept = await self._kept(home, version_id, inline=inline, deadline=deadline)
            if kept is not None:
                return kept
        return None  # it was in neither place, and did not go from one to the other meanwhile

    async def _kept(
        self, home: Home, version_id: str, *, inline: bool = False, deadline: float
    ) -> LookupResult | None:
        if is_source_id(version_id):
            return await self._kept_copy(home, version_id, inline, deadline)
        key: bytes | None = _kept_key(home, version_id)
        if version_id == NULL:
            key = await self._null_key(home, deadline)
        if key is None:
            return None
        found = await self._lookup.locate(
            home.view, key, home.former, inline=inline, deadline=deadline
        )
        return found if is_version(found.record) else None

    async def _kept_copy(
        self, home: Home, source_id: str, inline: bool, deadline: float
    ) -> LookupResult | None:
        """Returns the noncurrent version that had this id at the source of a migration."""

        async def at(place: str | None) -> LookupResult | None:
            found = place and await self._kept(home, place, inline=inline, deadline=deadline)
            return found if found and found.record and has_id(found.record, source_id) else None

        prefix = kept_name(home.bucket, home.key, "")
        return await at(self._source_ids.remembered(prefix, source_id)) or await at(
            await self._source_ids.listed(prefix, source_id, deadline=deadline)
        )

    async def _null_key(self, home: Home, deadline: float) -> bytes | None:
        async for name, _record in self.kept(home, deadline=deadline):
            if name.endswith(NULL_SUFFIX):
                return records.catalog_key(SYSTEM_BUCKET, name)
        return None

    async def _newest_kept(self, home: Home, deadline: float) -> LookupResult | None:
        async for name, _record in self.kept(home, deadline=deadline, page=1):
            found = await self._at_home(home, deadline, (SYSTEM_BUCKET, name))
            if is_version(found.record):
                return found
        return None

    async def kept(
        self, home: Home, *, deadline: float, page: int = 1000
    ) -> AsyncIterator[tuple[str, Record]]:
        """(name, record) of the older versions of a key, the newest first."""
        prefix = kept_name(home.bucket, home.key, "").encode()
        cursor: bytes | None = b""
        while cursor is not None:
            entries, cursor = await self._lister.entries(
                SYSTEM_BUCKET,
                prefix=prefix,
                after=cursor,
                limit=page,
                with_records=True,
                markers=True,
                deadline=deadline,
            )
            for entry in entries:
                yield entry.key.decode(), decoded(entry)


def _kept_key(home: Home, place: str) -> bytes:
    return records.catalog_key(SYSTEM_BUCKET, kept_name(home.bucket, home.key, place))
