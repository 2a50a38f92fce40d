"""Buckets and objects."""

from __future__ import annotations

from pydantic import Field

from node.admin_api.models.base import Facts


class Bucket(Facts):
    """What it holds is None while the drives do not know, and, as its owner and quota, nothing for who may not list
    what is in it. `quota_…`: 0 where there is no limit. `public` is None if it is not known."""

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


class Buckets(Facts):
    buckets: tuple[Bucket, ...]


class NewBucket(Facts):
    name: str


class BucketQuota(Facts):
    """What a bucket may hold, older versions included; 0: no limit."""

    size_bytes: int = Field(default=0, ge=0, lt=1 << 63)
    objects: int = Field(default=0, ge=0, lt=1 << 63)


class Object(Facts):
    key: str
    size: int
    etag: str
    modified_s: float


class Objects(Facts):
    """One page; `next_after` continues it."""

    prefixes: tuple[str, ...]
    objects: tuple[Object, ...]
    next_after: str | None


class Rewrite(Facts):
    """The changes to make when an object is written again. Everything else is kept.

    `version`: the version to restore. `accept_standard_class`: a transitioned object may return to STANDARD.
    """

    version: str = ""
    content_type: str | None = None
    metadata: dict[str, str] = Field(default_factory=dict)
    removed_metadata: frozenset[str] = frozenset()
    accept_standard_class: bool = False


class Stored(Facts):
    key: str
    size: int
    etag: str
