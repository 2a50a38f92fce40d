"""Deletes objects and versions of a migrating bucket for clients, so that the source does not bring them back.

Without versioning, a blocking marker takes the place of the key. With it, the id suffix of a deleted version is
recorded before the delete (node.migration.job_store).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial

from node.base.errors import HoldfastError
from node.base.limits import MIGRATION_CONCURRENCY
from node.base.model.buckets import NO_SETTINGS
from node.base.model.conditions import check_write_preconditions
from node.base.model.objects import DeleteRequest, DeleteResult
from node.base.model.versions import NULL, VERSIONING
from node.base.protocol.record import Record
from node.migration.importer import VersionImporter
from node.migration.job_store import JobStore
from node.migration.key_diff import KeyDiff, local_and_source_id_suffixes
from node.migration.on_demand_copy import OnDemandCopier
from node.migration.source_versions import NULL_ID_SUFFIX
from node.migration.stand_ins import is_blocking_marker
from node.services.objects.store import ObjectStore


class ClientDeleter:
    """Implements the deletes of `ObjectStore` for migrating buckets."""

    def __init__(
        self,
        local: ObjectStore,
        job_store: JobStore,
        importer: VersionImporter,
        fetcher: OnDemandCopier,
    ) -> None:
        self._local = local
        self._job_store = job_store
        self._importer = importer
        self._fetcher = fetcher

    async def delete(
        self,
        bucket: str,
        one: DeleteRequest,
        system: Mapping[str, str] = NO_SETTINGS,
        *,
        deadline: float,
    ) -> Record | None:
        key, version = one.key, one.version
        delete = partial(
            self._local.delete,
            bucket,
            key,
            version=version,
            conditions=one.conditions,
            bypass_governance=one.bypass_governance,
            system=system,
            deadline=deadline,
        )
        info = await self._local.buckets.get(bucket, deadline=deadline)
        if not version or VERSIONING not in info.settings:
            if one.conditions:
                await self._fetcher.ensure_record(bucket, key, "", deadline=deadline)
            if VERSIONING in info.settings or version not in ("", NULL):
                return await delete()  # it adds a marker, or names a version that cannot exist
            return await self._importer.delete_and_block_recopy(
                bucket, key, conditions=one.conditions, deadline=deadline
            )
        diff = await self._fetcher.prepare_delete(bucket, key, version, deadline=deadline)
        existing = await self._local.find_version(bucket, key, version, deadline=deadline)
        if existing is None or is_blocking_marker(existing):
            check_write_preconditions(None, one.conditions)
            return None
        for suffix in _list_suffixes_to_block(existing, diff):
            await self._job_store.record_client_deletion(bucket, key, suffix, deadline=deadline)
        return await delete()

    async def delete_batch(
        self, bucket: str, deletions: Sequence[DeleteRequest], *, deadline: float
    ) -> list[DeleteResult]:
        """Deletes different keys concurrently, and the entries of one key in order."""
        by_key: dict[str, list[int]] = {}
        for number, one in enumerate(deletions):
            by_key.setdefault(one.key, []).append(number)
        results: list[DeleteResult] = [None] * len(deletions)
        permits = asyncio.Semaphore(MIGRATION_CONCURRENCY)

        async def delete_in_order(numbers: list[int]) -> None:
            async with permits:
                for at in numbers:
                    try:
                        results[at] = await self.delete(bucket, deletions[at], deadline=deadline)
                    except HoldfastError as error:
                        results[at] = error

        await asyncio.gather(*map(delete_in_order, by_key.values()))
        return results


def _list_suffixes_to_block(deleted: Record, diff: KeyDiff | None) -> list[str]:
    """A client's null version has replaced the source's, whose suffix differs. `diff` is None if that is unknown."""
    if deleted.version_id:
        return list(local_and_source_id_suffixes(deleted))
    has_null = diff is None or any(version.is_null_version for version in diff.source)
    return [NULL_ID_SUFFIX] if has_null else []
