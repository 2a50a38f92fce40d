"""Finds a version of a key by its id, whether it is current or noncurrent.

An id that Holdfast issued is the version's sort key, so it names the record. "null" and the ids that migrated versions
had at their source do not, so the key's noncurrent versions are listed to find them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

from node.base.limits import COMMIT_ATTEMPTS
from node.base.model.versions import (
    NULL,
    is_foreign_version_id,
    is_object_or_delete_marker,
    matches_version_id,
)
from node.base.protocol import record as records
from node.cluster.quorum.cluster import SYSTEM_BUCKET
from node.cluster.quorum.lookup import InlineShards, LookupResult, QuorumLookup
from node.services.buckets.listing import KeyLister
from node.services.objects.migrated_version_ids import MigratedVersionIndex
from node.services.objects.version_names import (
    KeyLocation,
    is_null_version_sort_key,
    noncurrent_record_name,
)


class VersionFinder:
    """Looks up versions without a lock. node.services.objects.versions describes how they change meanwhile."""

    def __init__(self, lookup: QuorumLookup, lister: KeyLister) -> None:
        self._lookup = lookup
        self._lister = lister
        self._source_ids = MigratedVersionIndex(lister)

    async def find(
        self, placed: KeyLocation, version_id: str, *, inline: InlineShards, deadline: float
    ) -> LookupResult | None:
        """Returns the current or noncurrent version with this id, or None."""
        previous: bytes | None = None
        for _pass in range(COMMIT_ATTEMPTS):
            view, former = placed.view, placed.previous_erasure_set
            found = await self._lookup.find_in_current_or_previous_set(
                view, placed.catalog_key, former, inline=inline, deadline=deadline
            )
            existing = found.record
            if is_object_or_delete_marker(existing) and matches_version_id(existing, version_id):
                return found
            epoch = existing.epoch if is_object_or_delete_marker(existing) else b""
            if epoch == previous:
                return None  # so it was not promoted while its noncurrent record was read
            previous = epoch
            kept = await self.find_noncurrent(placed, version_id, inline=inline, deadline=deadline)
            if kept is not None:
                return kept
        return None  # the key is being overwritten continuously

    async def find_noncurrent(
        self, placed: KeyLocation, version_id: str, *, inline: InlineShards = False, deadline: float
    ) -> LookupResult | None:
        if is_foreign_version_id(version_id):
            return await self._find_by_migration_source_id(placed, version_id, inline, deadline)
        key: bytes | None = placed.noncurrent_catalog_key(version_id)
        if version_id == NULL:
            key = await self._find_null_version_key(placed, deadline)
        if key is None:
            return None
        found = await self._lookup.find_in_current_or_previous_set(
            placed.view, key, placed.previous_erasure_set, inline=inline, deadline=deadline
        )
        return found if is_object_or_delete_marker(found.record) else None

    async def _find_by_migration_source_id(
        self, placed: KeyLocation, source_id: str, inline: InlineShards, deadline: float
    ) -> LookupResult | None:
        async def at(sort_key: str | None) -> LookupResult | None:
            found = sort_key and await self.find_noncurrent(
                placed, sort_key, inline=inline, deadline=deadline
            )
            if found and found.record and matches_version_id(found.record, source_id):
                return found
            return None

        prefix = noncurrent_record_name(placed.bucket, placed.key, "")
        return await at(self._source_ids.get_cached_sort_key(prefix, source_id)) or await at(
            await self._source_ids.find_sort_key(prefix, source_id, deadline=deadline)
        )

    async def list_null_version_keys(self, placed: KeyLocation, deadline: float) -> list[bytes]:
        """Returns the noncurrent null records. Interrupted writes can leave several below a current null version."""
        return [
            records.catalog_key(SYSTEM_BUCKET, name)
            async for name in self.list_noncurrent_names(placed, deadline=deadline)
            if is_null_version_sort_key(name)
        ]

    async def _find_null_version_key(self, placed: KeyLocation, deadline: float) -> bytes | None:
        async for name in self.list_noncurrent_names(placed, deadline=deadline):
            if is_null_version_sort_key(name):
                return records.catalog_key(SYSTEM_BUCKET, name)
        return None

    async def list_noncurrent_names(
        self, placed: KeyLocation, *, deadline: float, page: int = 1000
    ) -> AsyncIterator[str]:
        """Yields the record name of each noncurrent version of a key, newest first."""
        prefix = noncurrent_record_name(placed.bucket, placed.key, "")
        async for entry in self._lister.scan_system_bucket(
            prefix,
            lambda: deadline,
            limit=page,
            markers=True,
            placed_by=(placed.bucket, placed.key),
        ):
            yield entry.key.decode()
