"""Lists, configures and deletes buckets."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from node.buckets.encryption import defaults_to_vault, require_vault_feature_level
from node.buckets.listing import Lister, Slots
from node.buckets.registry import BucketRegistry
from node.buckets.usage import UsageReader
from node.errors import HoldfastError, NoSuchBucket
from node.model.buckets import BucketInfo
from node.model.encryption import DEFAULT_ENCRYPTION
from node.objects.upload_records import UploadRecords
from node.quorum.erasure_sets import SYSTEM_BUCKET, Cluster


@dataclass(frozen=True, slots=True)
class BucketOperations:
    cluster: Cluster
    lister: Lister
    buckets: BucketRegistry
    uploads: UploadRecords
    usages: UsageReader

    async def list_buckets(self, *, deadline: float) -> tuple[BucketInfo, ...]:
        names = []
        cursor = b""
        while True:
            entries, end = await self.lister.entries(
                SYSTEM_BUCKET, prefix=b"buckets/", after=cursor, limit=1000, deadline=deadline
            )
            names += [entry.key.decode().removeprefix("buckets/") for entry in entries]
            if end is None:
                break
            cursor = end
        found = []
        for name in names:
            try:
                found.append(await self.buckets.get(name, deadline=deadline))
            except NoSuchBucket:
                continue  # deleted since it was listed
        return tuple(found)

    async def configure_bucket(
        self,
        bucket: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool = False,
        deadline: float,
    ) -> BucketInfo:
        def checked(settings: dict[str, str]) -> None:
            before = settings.get(DEFAULT_ENCRYPTION)
            change(settings)
            if settings.get(DEFAULT_ENCRYPTION) != before and defaults_to_vault(settings):
                require_vault_feature_level(self.cluster.supports)

        return await self.buckets.configure(bucket, checked, at_once=at_once, deadline=deadline)

    async def delete_bucket(self, bucket: str, *, deadline: float) -> None:
        async def is_empty(only: Slots | None) -> bool:
            return not await self.lister.any_key(bucket, markers=True, only=only, deadline=deadline)

        generation = await self.buckets.delete(bucket, is_empty, deadline=deadline)
        with suppress(HoldfastError):  # node.objects.upload_sweep cleans up the rest
            await self.uploads.sweep_bucket(bucket, generation)
