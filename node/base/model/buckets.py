"""Value types for a bucket's metadata, usage and quota."""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import NamedTuple

from node.base.errors import Unavailable

MIGRATION = "migration"  # bucket setting during a migration: TARGET/BUCKET
RESTORING = "migration-restore"  # beside it for a backup or a takeover
MINIO_DRIVES = "minio:drives"  # the TARGET of a takeover; no remote target can have this name
BUCKET_ID = "X-Holdfast-Bucket-Id"  # query parameter of a link: the `incarnation` of its bucket


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketInfo:
    name: str
    created_s: float
    generation: int
    owner: str
    region: str = ""
    settings: dict[str, str] = field(default_factory=dict)  # versioning, policy and others, by name

    @property
    def incarnation(self) -> str:
        """An id that no later bucket of this name has. A backup and a standby keep it."""
        return hashlib.sha256(f"{self.name} {float(self.created_s)!r}".encode()).hexdigest()[:16]

    def estimate_settings_bytes(self) -> int:
        return sum(map(sys.getsizeof, self.settings.values()))


def require_same_bucket(known: BucketInfo, current: BucketInfo) -> None:
    """A request that was authorized for a deleted bucket must start again, and not continue in its successor."""
    if known.created_s != current.created_s:
        raise Unavailable(f"the bucket {known.name} was deleted and created again")


class BucketSummary(NamedTuple):
    """What a listing knows about a bucket without reading its document. `generation` grows with every change."""

    name: str
    created_s: float
    generation: int
    owner: str


@dataclass(frozen=True, slots=True)
class BucketPage[T]:
    """Buckets in the order of their names. Pass `next_after` as `after` for the next page; None is the end."""

    buckets: tuple[T, ...]
    next_after: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketUsage:
    """The number and size of a bucket's current and noncurrent versions. Uploaded parts are not counted."""

    objects: int = 0
    size_bytes: int = 0
    older_versions: int = 0
    older_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Quota:
    """The limits of a bucket, including noncurrent versions. 0 means unlimited."""

    size_bytes: int = 0
    objects: int = 0


NO_QUOTA = Quota()

NO_SETTINGS: Mapping[str, str] = MappingProxyType({})
