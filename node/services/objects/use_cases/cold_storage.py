"""Rewrites a version's record when its data moves to cold storage, and restores the data."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from node.base.errors import (
    ClientError,
    CodedError,
    HoldfastError,
    LockContended,
    NoSuchVersion,
    PreconditionFailed,
    QuorumLost,
    Unavailable,
    Undecided,
)
from node.base.limits import DRIVE_STAGED_KEEP_S, SYNC_BUDGET_S
from node.base.model import cold_storage
from node.base.model.cold_storage import ColdLocation
from node.base.model.objects import ObjectReader
from node.base.protocol import record as records
from node.base.protocol.drive_ops import ShardPin
from node.base.protocol.record import Part, Record
from node.cluster.quorum.cluster import SetView
from node.cluster.quorum.lookup import LookupResult
from node.cluster.shards.active_reads import KEEP_BATCH_SIZE
from node.cluster.shards.body_writer import BodyWriter, StagedBody
from node.cluster.shards.upload_bodies import CopySourceBody
from node.services.objects.use_cases.metadata import MetadataOperations
from node.services.objects.version_finder import VersionFinder
from node.services.objects.version_names import KeyLocation

_LOCK_WAIT_S = 5.0
_PART_RETRY_S = 60.0
_PIN_INTERVAL_S = DRIVE_STAGED_KEEP_S / 24


@dataclass(kw_only=True, eq=False, repr=False)
class ColdStorageOperations(MetadataOperations):
    """Cold storage operations on one version. `version` is a version id or "null"."""

    body_writer: BodyWriter
    version_finder: VersionFinder

    async def _find_version(
        self, bucket: str, key: str, version: str, deadline: float
    ) -> LookupResult:
        placed = KeyLocation(self.cluster.set_for_key(bucket, key), bucket, key)
        found = await self.version_finder.find(placed, version, inline=True, deadline=deadline)
        if found is None or found.record is None:
            raise NoSuchVersion(key=key, VersionId=version)
        return found

    async def open_without_decrypting(
        self, bucket: str, key: str, version: str, start: int, end: int, *, deadline: float
    ) -> ObjectReader:
        """Opens bytes [start, end) without decrypting them, so that encrypted data leaves the cluster encrypted."""
        found = await self._find_version(bucket, key, version, deadline)
        assert found.record is not None
        if end > found.record.size:
            raise PreconditionFailed()  # overwritten
        return await self.reader.open_without_decrypting(found, start, end, deadline=deadline)

    async def update_version_record(
        self,
        bucket: str,
        key: str,
        version: str,
        change: Callable[[Record], Record],
        *,
        deadline: float,
        staged: frozenset[int] | None = None,
    ) -> Record:
        """Replaces the version's record with `change(record)`. Errors of `change` reach the caller."""
        find = partial(self._find_version, bucket, key, version, deadline)
        return await self.update_without_replicating(
            bucket, key, find, change, staged=staged, deadline=deadline
        )

    async def request_restore(
        self, bucket: str, key: str, version: str, until_s: float, *, deadline: float
    ) -> bool:
        """Requests a local copy until `until_s` and returns whether it exists. Raises CodedError for local data."""
        found = await self._find_version(bucket, key, version, deadline)
        assert found.record is not None
        if cold_storage.cold_location_of(found.record) is None:
            raise CodedError(
                "InvalidObjectState",
                "Restore is not allowed for the object's current storage class",
            )
        restore = partial(cold_storage.with_restore_expiry, until_s=until_s)
        record = await self.update_version_record(bucket, key, version, restore, deadline=deadline)
        # If this node fails, node.services.object_jobs.cold_storage finishes the restore.
        if cold_storage.is_remote_only(record):
            self.cluster.spawn_task(self._restore_in_background(bucket, key, version))
        return not cold_storage.is_remote_only(record)

    async def _restore_in_background(self, bucket: str, key: str, version: str) -> None:
        deadline = self.cluster.clock.monotonic() + SYNC_BUDGET_S
        with suppress(HoldfastError):
            await self.restore_data(bucket, key, version, deadline=deadline)

    async def restore_data(self, bucket: str, key: str, version: str, *, deadline: float) -> None:
        """Copies the data from cold storage. Raises PreconditionFailed unless a restore is pending."""
        found, location = await self._find_pending_restore(bucket, key, version, deadline)
        if not location.has_pages:
            await self._copy_to_drives(bucket, key, version, found, location, deadline)
            return
        # The restore of a large object may still be running elsewhere. Losing the lock only repeats work.
        resource, until = f"restore/{location.name}", self.cluster.clock.monotonic() + _LOCK_WAIT_S
        try:
            held = await self.writer.locks.wait_for_lock(resource, "object", deadline=until)
        except LockContended:
            return
        async with held:
            found, location = await self._find_pending_restore(bucket, key, version, deadline)
            await self._copy_to_drives(bucket, key, version, found, location, deadline)

    async def _find_pending_restore(
        self, bucket: str, key: str, version: str, deadline: float
    ) -> tuple[LookupResult, ColdLocation]:
        found = await self._find_version(bucket, key, version, deadline)
        assert found.record is not None
        location = cold_storage.cold_location_of(found.record)
        until_s = cold_storage.restore_expiry(found.record)
        if location is None or until_s is None or not cold_storage.is_remote_only(found.record):
            raise PreconditionFailed()
        return found, location

    async def _copy_to_drives(
        self,
        bucket: str,
        key: str,
        version: str,
        found: LookupResult,
        location: ColdLocation,
        deadline: float,
    ) -> None:
        view = self.cluster.set_for_key(bucket, key)
        geometry = view.geometry_for(bucket)
        rotation = self.cluster.shard_rotation(view, bucket, key)
        stored: list[StagedBody] = []
        parts: list[Part] = []
        begin, pinned_at = 0, self.cluster.clock.monotonic()

        async def store(part: Part, start: int) -> StagedBody:
            reading = await self.reader.open_without_decrypting(
                found, start, start + part.size, deadline=deadline
            )
            return await self.body_writer.store(
                view,
                geometry,
                rotation,
                CopySourceBody(reading),
                number=part.number,
                may_inline=False,
                budget_s=SYNC_BUDGET_S,
            )

        try:
            for part in location.parts:
                if not part.size:
                    parts.append(part)
                    continue
                try:
                    one = await store(part, begin)
                except Unavailable:
                    if not (stored and location.has_pages):
                        raise
                    await asyncio.sleep(_PART_RETRY_S)  # the earlier parts may be days of work
                    one = await store(part, begin)
                stored.append(one)
                parts.append(records.replace(one.part, etag=part.etag, checksums=part.checksums))
                begin += part.size
                if self.cluster.clock.monotonic() >= pinned_at + _PIN_INTERVAL_S:
                    pinned_at = self.cluster.clock.monotonic()
                    self.pin_staged_shards(view, parts)
        except HoldfastError:
            self._discard_staged_shards(view, stored)
            raise

        def here(now: Record) -> Record:
            until_s = cold_storage.restore_expiry(now)
            if (
                until_s is None
                or not cold_storage.is_remote_only(now)
                or cold_storage.cold_location_of(now) != location
            ):
                raise PreconditionFailed()
            here = records.replace(
                now, parts=tuple(parts), k=geometry.k, n=geometry.n, rotation=rotation
            )
            return cold_storage.with_restore_expiry(here, until_s)

        slots = [one.staged for one in stored if one.staged is not None]
        staged = frozenset.intersection(*slots) if slots else None
        deadline = self.cluster.clock.monotonic() + SYNC_BUDGET_S
        try:
            await self.update_version_record(
                bucket, key, version, here, staged=staged, deadline=deadline
            )
        except ClientError, LockContended, QuorumLost, Undecided:  # no record references them
            self._discard_staged_shards(view, stored)
            raise

    def pin_staged_shards(self, view: SetView, parts: Sequence[Part]) -> None:
        """Drives delete a shard file that has had neither a record nor a pin for DRIVE_STAGED_KEEP_S."""
        deadline = self.cluster.clock.monotonic() + SYNC_BUDGET_S
        data_ids = tuple(part.data_id for part in parts if part.size)
        for at in range(0, len(data_ids), KEEP_BATCH_SIZE):
            pin = ShardPin(data_ids[at : at + KEEP_BATCH_SIZE])
            self.cluster.send_one_way_ops(view, range(view.n), pin, deadline=deadline)

    def _discard_staged_shards(self, view: SetView, stored: Sequence[StagedBody]) -> None:
        for one in stored:
            self.body_writer.discard_staged(view, one)
