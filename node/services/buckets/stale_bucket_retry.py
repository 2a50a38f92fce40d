"""Retries a write whose cached bucket generation the drives refuse, after reloading the bucket."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping

from node.base.errors import NoSuchBucket
from node.base.model.buckets import BucketInfo
from node.base.model.conditions import Condition
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.cluster.quorum.cluster import SetView
from node.cluster.quorum.coordinator import RecordFactory, WriteCoordinator
from node.services.buckets.registry import BucketRegistry

RENEWALS = 2  # refreshes of a stale bucket per write


async def retry_if_bucket_stale[T](
    buckets: BucketRegistry,
    info: BucketInfo,
    attempt: Callable[[BucketInfo], Awaitable[T]],
    *,
    deadline: float,
) -> T:
    """Runs `attempt` with a cached bucket, refreshing it and retrying if the drives refuse its generation."""
    for _ in range(RENEWALS):
        try:
            return await attempt(info)
        except NoSuchBucket:
            info = await buckets.reload_stale_bucket(info, deadline=deadline)
    return await attempt(info)


async def write_retrying_stale_bucket(
    writer: WriteCoordinator,
    buckets: BucketRegistry,
    view: SetView,
    info: BucketInfo,
    key: str,
    make_record: RecordFactory,
    *,
    shards: Mapping[int, bytes] | None = None,
    staged: Collection[int] | None = None,
    condition: Condition | None = None,
    min_base: bytes = ep.ZERO,
    skip_absent: bool = False,
    former: SetView | None = None,
    deadline: float,
) -> Record | None:
    """Runs `WriteCoordinator.write` under a bucket generation that may be stale (see `retry_if_bucket_stale`)."""

    async def attempt(known: BucketInfo) -> Record | None:
        return await writer.write(
            view,
            (known.name, key),
            with_bucket_generation(known, make_record),
            shards=shards,
            staged=staged,
            condition=condition,
            min_base=min_base,
            skip_absent=skip_absent,
            former=former,
            deadline=deadline,
        )

    return await retry_if_bucket_stale(buckets, info, attempt, deadline=deadline)


def with_bucket_generation(info: BucketInfo, make_record: RecordFactory) -> RecordFactory:
    def made(epoch: bytes, base: bytes) -> Record:
        record = make_record(epoch, base)
        if record.bucket_generation == info.generation:
            return record
        return records.replace(record, bucket_generation=info.generation)

    return made
