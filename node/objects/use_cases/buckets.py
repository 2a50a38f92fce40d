"""Buckets: make, find, configure, delete, list."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress

from node.buckets.encryption import defaults_to_vault, require_vault_level
from node.buckets.listing import Slots
from node.errors import HoldfastError, NoSuchBucket
from node.model.buckets import NO_SETTINGS, BucketInfo
from node.model.encryption import DEFAULT_ENCRYPTION
from node.objects.use_cases.parts import Parts
from node.quorum.sets import SYSTEM_BUCKET


class BucketCases:
    """Buckets as such; what is in them is the business of others."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self.usage = parts.usages.of

    async def list_buckets(self, *, deadline: float) -> tuple[BucketInfo, ...]:
        names = []
        cursor = b""
        while True:
            entries, end = await self._parts.lister.entries(
                SYSTEM_BUCKET, prefix=b"buckets/", after=cursor, limit=1000, deadline=deadline
            )
            names += [entry.key.decode().removeprefix("buckets/") for entry in entries]
            if end is None:
                break
            cursor = end
        found = []
        for name in names:
            try:
                found.append(await self._parts.buckets.get(name, deadline=deadline))
            except NoSuchBucket:
                continue  # deleted since it was listed
        return tuple(found)

    async def create_bucket(
        self,
        bucket: str,
        owner: str,
        *,
        settings: Mapping[str, str] = NO_SETTINGS,
        deadline: float,
    ) -> BucketInfo:
        return await self._parts.buckets.create(bucket, owner, settings, deadline=deadline)

    async def head_bucket(self, bucket: str, *, deadline: float) -> BucketInfo:
        return await self._parts.buckets.get(bucket, fresh=True, deadline=deadline)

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
                require_vault_level(self._parts.cluster.supports)

        return await self._parts.buckets.configure(
            bucket, checked, at_once=at_once, deadline=deadline
        )

    async def delete_bucket(self, bucket: str, *, deadline: float) -> None:
        async def is_empty(only: Slots | None) -> bool:
            return not await self._parts.lister.any_key(
                bucket, markers=True, only=only, deadline=deadline
            )

        generation = await self._parts.buckets.delete(bucket, is_empty, deadline=deadline)
        with suppress(HoldfastError):  # node.objects.upload_sweep finds what is left
            await self._parts.uploads.sweep_bucket(bucket, generation)
