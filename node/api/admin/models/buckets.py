"""JSON models for buckets, quotas and object listings."""

from __future__ import annotations

from pydantic import Field

from node.api.admin.models.base import ApiModel


class Bucket(ApiModel):
    """A bucket with its usage and quota. Unknown values are None, and a quota of 0 means no limit.

    Usage, owner and quota are omitted for callers who may not list the bucket. `copy_gap` is the `gap` of
    `BucketCopies`. While `migrating`, the usage omits the objects that are still only at the source.
    """

    name: str
    created_s: float
    owner: str
    objects: int | None = None
    size_bytes: int | None = None
    older_versions: int | None = None
    older_bytes: int | None = None
    quota_bytes: int = 0
    quota_objects: int = 0
    public: bool | None = None
    copy_gap: str = ""
    migrating: bool = False


class BucketList(ApiModel):
    """One page of buckets. Pass `next_after` as `after` to get the next page."""

    buckets: tuple[Bucket, ...]
    next_after: str | None = None


class IncompleteUpload(ApiModel):
    """A multipart upload that is neither completed nor aborted. `active_s` is the time of its newest part."""

    bucket: str
    key: str
    upload_id: str
    size_bytes: int
    active_s: float


class IncompleteUploads(ApiModel):
    """One page of uploads. Pass `next_after` as `after` to get the next page."""

    uploads: tuple[IncompleteUpload, ...] = ()
    next_after: str | None = None


class NewBucket(ApiModel):
    name: str


class BucketQuota(ApiModel):
    """The limits of a bucket, including noncurrent versions. 0 means no limit."""

    size_bytes: int = Field(default=0, ge=0, lt=1 << 63)
    objects: int = Field(default=0, ge=0, lt=1 << 63)


class ListedObject(ApiModel):
    key: str
    size: int
    etag: str
    modified_s: float


class ObjectListing(ApiModel):
    """One page of a listing. Pass `next_after` as `after` to get the next page."""

    prefixes: tuple[str, ...]
    objects: tuple[ListedObject, ...]
    next_after: str | None


class RewriteObjectRequest(ApiModel):
    """The changes to make when an object is written again. Everything else is kept.

    `version`: the version to restore. `accept_standard_class`: a transitioned object may return to STANDARD.
    """

    version: str = ""
    content_type: str | None = None
    metadata: dict[str, str] = Field(default_factory=dict)
    removed_metadata: frozenset[str] = frozenset()
    accept_standard_class: bool = False


class UploadResult(ApiModel):
    key: str
    size: int
    etag: str
