"""Creates, configures, lists and deletes buckets, and lists their contents."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from node.base.errors import NoSuchBucket
from node.base.limits import LIST_PAGE_S
from node.base.model.buckets import NO_SETTINGS, BucketInfo, BucketPage, BucketUsage
from node.base.model.encryption import DEFAULT_ENCRYPTION
from node.base.model.listings import FIRST_PAGE, ListRequest, ObjectListing, VersionListing
from node.cluster.quorum.cluster import Cluster
from node.services.buckets.emptiness import EmptinessChecker
from node.services.buckets.listing import KeyLister
from node.services.buckets.registry import BucketRegistry
from node.services.buckets.usage import UsageReader
from node.services.buckets.version_listing import VersionLister
from node.services.encryption import require_vault_feature_level, uses_vault_by_default
from node.services.objects.upload_records import UploadRecords
from node.services.objects.use_cases.base import StoreOperations


@dataclass(kw_only=True, eq=False, repr=False)
class BucketOperations(StoreOperations):
    cluster: Cluster
    buckets: BucketRegistry
    lister: KeyLister
    emptiness: EmptinessChecker
    version_lister: VersionLister
    usage_reader: UsageReader
    uploads: UploadRecords

    def get_cached_bucket(self, bucket: str, *, deadline: float) -> Awaitable[BucketInfo]:
        """Returns the bucket from this node's cache, at most BUCKET_CACHE_S old."""
        return self.buckets.get(bucket, deadline=deadline)

    async def head_bucket(self, bucket: str, *, deadline: float) -> BucketInfo:
        return await self.buckets.get(bucket, fresh=True, deadline=deadline)

    async def create_bucket(
        self,
        bucket: str,
        owner: str,
        *,
        settings: Mapping[str, str] = NO_SETTINGS,
        created_s: float | None = None,
        deadline: float,
    ) -> BucketInfo:
        await self._abort_orphaned_uploads(bucket, deadline)
        return await self.buckets.create(
            bucket, owner, settings, created_s=created_s, deadline=deadline
        )

    async def _abort_orphaned_uploads(self, bucket: str, deadline: float) -> None:
        """Finishes what an interrupted `delete_bucket` has left, so that a new bucket does not get those uploads."""
        page = FIRST_PAGE
        while await self.emptiness.may_have_uploads(bucket, deadline=deadline):
            listed = await self.uploads.list_uploads(bucket, page, deadline=deadline)
            with suppress(NoSuchBucket):  # after the listing, so that none of them is a successor's
                await self.head_bucket(bucket, deadline=deadline)
                return
            for each in listed.uploads:
                await self.uploads.delete_upload_deferring_parts(
                    bucket, each.key, each.upload_id, deadline
                )
            if listed.next_key is None:
                return
            page = ListRequest(after=listed.next_key, after_id=listed.next_upload_id or "")

    async def restore_bucket(
        self,
        bucket: str,
        created_s: float,
        owner: str,
        settings: Mapping[str, str],
        *,
        deadline: float,
    ) -> None:
        await self.buckets.restore(bucket, created_s, owner, settings, deadline=deadline)

    async def get_usage(self, buckets: Sequence[str], *, deadline: float) -> dict[str, BucketUsage]:
        """Returns the usage of the named buckets, existing or not. Raises QuorumLost if too few drives report it."""
        return await self.usage_reader.read_bucket_usage(buckets, deadline=deadline)

    async def get_total_usage(self, *, deadline: float) -> BucketUsage:
        return await self.usage_reader.read_total_usage(deadline=deadline)

    async def count_buckets(self, *, deadline: float) -> int:
        return await self.buckets.lister.count_buckets(deadline=deadline)

    async def list_bucket_names(self, *, deadline: float) -> list[str]:
        page = await self.buckets.lister.list_summaries("", sys.maxsize, deadline=deadline)
        return [each.name for each in page.buckets]

    async def list_bucket_page(
        self, after: str, limit: int, *, setting: str = "", deadline: float
    ) -> BucketPage[BucketInfo]:
        """Returns up to `limit` buckets after the name `after`, optionally only those with a `setting`."""
        return await self.buckets.list_page(after, limit, setting=setting, deadline=deadline)

    async def configure_bucket(
        self,
        bucket: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool = False,
        deadline: float,
    ) -> BucketInfo:
        """Applies `change` to a copy of the bucket's settings, repeating it after a concurrent update.

        With `at_once`, no write under the old settings is acknowledged after this returns.
        """

        def checked(settings: dict[str, str]) -> None:
            before = settings.get(DEFAULT_ENCRYPTION)
            change(settings)
            if settings.get(DEFAULT_ENCRYPTION) != before and uses_vault_by_default(settings):
                require_vault_feature_level(self.cluster.supports_feature_level)

        return await self.buckets.configure(bucket, checked, at_once=at_once, deadline=deadline)

    async def delete_bucket(self, bucket: str, *, deadline: float) -> None:
        is_empty = partial(self.emptiness.is_empty, bucket, deadline=deadline)
        generation = await self.buckets.delete(bucket, is_empty, deadline=deadline)
        # Aborting many uploads continues after the response, and node.services.objects.upload_cleanup does what fails.
        aborting = self.cluster.spawn_task(self._abort_uploads(bucket, generation, deadline))
        left_s = deadline - self.cluster.clock.monotonic()
        await asyncio.wait([aborting], timeout=min(LIST_PAGE_S, left_s / 2))

    async def _abort_uploads(self, bucket: str, generation: int, deadline: float) -> None:
        if await self.emptiness.may_have_uploads(bucket, deadline=deadline):
            await self.uploads.abort_bucket_uploads(bucket, generation)

    async def list_objects(
        self, bucket: str, request: ListRequest = FIRST_PAGE, *, deadline: float
    ) -> ObjectListing:
        await self.buckets.get(bucket, deadline=deadline)
        return await self.lister.list_page(bucket, request, deadline=deadline)

    async def list_versions(
        self, bucket: str, request: ListRequest = FIRST_PAGE, *, deadline: float
    ) -> VersionListing:
        await self.buckets.get(bucket, deadline=deadline)
        return await self.version_lister.list_page(bucket, request, deadline=deadline)
