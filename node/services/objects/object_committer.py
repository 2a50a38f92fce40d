"""Commits the metadata record of a written or deleted object, with or without versioning."""

from __future__ import annotations

from collections.abc import Mapping

from node.base.errors import NoSuchBucket
from node.base.model.buckets import BucketInfo
from node.base.model.conditions import Condition, Confirm
from node.base.model.versions import VERSIONING
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import SetView
from node.cluster.quorum.coordinator import RecordFactory, WriteCoordinator
from node.services.buckets.registry import BucketRegistry
from node.services.buckets.stale_bucket_retry import RENEWALS, with_bucket_generation
from node.services.objects.version_names import KeyLocation
from node.services.objects.versions import VersionStore


class ObjectCommitter:
    """Commits an object's record, which is the last step of every write and delete."""

    def __init__(
        self,
        buckets: BucketRegistry,
        writer: WriteCoordinator,
        versions: VersionStore,
    ) -> None:
        self._buckets = buckets
        self._writer = writer
        self._versions = versions

    async def commit(
        self,
        view: SetView,
        info: BucketInfo,
        key: str,
        make_record: RecordFactory,
        *,
        shards: Mapping[int, bytes] | None = None,
        staged: frozenset[int] | None = None,
        condition: Condition | None = None,
        confirm: Confirm | None = None,
        skip_absent: bool = False,
        deadline: float,
    ) -> Record | None:
        """Commits like `WriteCoordinator.write`. If the drives reject an old bucket generation, reloads and retries."""
        left = RENEWALS
        while True:
            try:
                if VERSIONING in info.settings:
                    return await self._versions.write_new_version(
                        KeyLocation(view, info.name, key),
                        info,
                        make_record,
                        shards=shards,
                        staged=staged,
                        condition=condition,
                        confirm=confirm,
                        deadline=deadline,
                    )
                former = view.previous_set_for_key(info.name, key) if view.is_rebalancing else None
                return await self._writer.write(
                    view,
                    (info.name, key),
                    make_record,
                    shards=shards,
                    staged=staged,
                    condition=condition,
                    confirm=confirm,
                    skip_absent=skip_absent,
                    former=former,
                    deadline=deadline,
                )
            except NoSuchBucket:
                if not left:
                    raise
            left -= 1
            info = await self._buckets.reload_stale_bucket(info, deadline=deadline)
            make_record = with_bucket_generation(info, make_record)
