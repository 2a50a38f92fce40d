"""Lets a migration fill an existing bucket, such as one from a backup, which keeps its owner and settings."""

from __future__ import annotations

from node.base.errors import CodedError
from node.base.model.buckets import MIGRATION, RESTORING
from node.base.model.versions import ORIGIN, VERSIONING
from node.migration.remote_source import SourceBucket
from node.services.objects.store import ObjectStore


async def check_can_fill(
    objects: ObjectStore, bucket: str, source: SourceBucket, deadline: float
) -> None:
    """Raises ClientError unless the bucket is new, or this migration has already started."""
    settings = (await objects.head_bucket(bucket, deadline=deadline)).settings
    if MIGRATION in settings:
        if settings[MIGRATION] == source.name and RESTORING in settings:
            return
        raise CodedError(
            "OperationAborted", f"{bucket} is already being migrated from {settings[MIGRATION]}."
        )
    if source.versioned and VERSIONING not in settings:
        raise CodedError(
            "InvalidBucketState",
            f"{source.name} has versions and {bucket} cannot hold them: enable versioning here.",
        )
    # What clients wrote is safe, but a migration may replace or delete the copies of an earlier one.
    page = await objects.list_versions(bucket, deadline=deadline)
    if page.next_key or any(ORIGIN in each.record.system for each in page.versions):
        raise CodedError(
            "BucketNotEmpty",
            f"{bucket} already has objects. Name only the other buckets. To recover more of this one, "
            "migrate it to a new bucket: replace --objects-only with --into NAME.",
        )


async def start_filling(objects: ObjectStore, bucket: str, source: str, deadline: float) -> None:
    marks = {MIGRATION: source, RESTORING: ""}
    await objects.configure_bucket(
        bucket, lambda settings: settings.update(marks), at_once=True, deadline=deadline
    )
