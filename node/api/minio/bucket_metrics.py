"""Renders the usage of each bucket for MinIO's scrape paths, under MinIO's metric names.

Other metrics are public. These contain bucket names, so as at MinIO they need the bearer token of
`mc admin prometheus generate`, unless the operator has made them public.
"""

from __future__ import annotations

import asyncio
import warnings
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

import jwt

from iam.errors import AuthError
from iam.minio.requests import OPERATION
from node.api.http.asgi import Scope
from node.api.iam.local_client import LocalIamClient
from node.base import limits
from node.base.errors import HoldfastError
from node.runtime.interfaces import Clock
from node.runtime.observe.metrics.buckets import BucketMetrics
from node.runtime.system.shielding import shield
from node.services.buckets.quota import get_quota
from node.services.identity.callers import Caller
from node.services.identity.service import IdentityService

if TYPE_CHECKING:  # the admin API's models are loaded on demand
    from node.api.admin.interfaces import BucketAdmin

CACHE_S = 5.0
_TIMEOUT_S = 3.0  # to authenticate, and again to read; Prometheus waits 10 s by default
_ALGORITHMS = ["HS256", "HS384", "HS512"]
_DENIED = "they need the bearer token of a user with admin:Prometheus"


class _Values(NamedTuple):
    size_bytes: int
    objects: int
    versions: int
    quota_bytes: int | None


# For each field of `_Values`: the names in versions 2 and 3 of MinIO's metrics, and the help.
FAMILIES = (
    ("minio_bucket_usage_total_bytes", "minio_cluster_usage_buckets_total_bytes", "Size of all versions."),
    ("minio_bucket_usage_object_total", "minio_cluster_usage_buckets_objects_count", "Current objects."),
    ("minio_bucket_usage_version_total", "minio_cluster_usage_buckets_versions_count", "Object versions."),
    ("minio_bucket_quota_total_bytes", "minio_cluster_usage_buckets_quota_total_bytes", "Size quota."),
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class _Snapshot:
    buckets: Mapping[str, _Values]
    texts: Mapping[int, bytes]  # of all buckets, by version


class BucketSeries:
    """Reads at most METRIC_BUCKETS buckets, and at most once in CACHE_S however many scrapes arrive."""

    def __init__(
        self,
        get_store: Callable[[], BucketAdmin],
        get_identity: Callable[[], IdentityService],
        authorizer: LocalIamClient,
        metrics: BucketMetrics,
        clock: Clock,
        *,
        is_public: bool,
    ) -> None:
        self._get_store, self._get_identity = get_store, get_identity
        self._authorizer, self._metrics, self._clock = authorizer, metrics, clock
        self._is_public = is_public
        self._reading: asyncio.Future[_Snapshot | None] | None = None
        self._stale_at = 0.0

    async def render(self, scope: Scope, version: int, bucket: str) -> bytes:
        """Returns the series of one bucket or all (""), or a comment, so that the node's own metrics do not fail."""
        try:
            if not self._is_public:
                caller = await self._authenticate(scope)
                scope = {**scope, OPERATION: "prometheus"}
                if not self._authorizer.is_allowed(scope, caller, "admin:ListBuckets"):
                    return _explain_absence(_DENIED)
            snapshot = await self._get_snapshot()
        except AuthError, jwt.PyJWTError, RecursionError:
            return _explain_absence(_DENIED)
        except HoldfastError:
            snapshot = None
        if snapshot is None:
            return _explain_absence("the cluster is unavailable")
        if not bucket:
            return snapshot.texts[version]
        if bucket not in snapshot.buckets:
            return _explain_absence(f"the bucket is not among the first {limits.METRIC_BUCKETS}")
        return _render_series({bucket: snapshot.buckets[bucket]}, version)

    async def _authenticate(self, scope: Scope) -> Caller:
        """The token names an access key, and is signed with its secret key."""
        scheme, _, token = dict(scope["headers"]).get(b"authorization", b"").partition(b" ")
        if scheme.lower() != b"bearer":
            raise jwt.InvalidTokenError
        key = jwt.decode(token, options={"verify_signature": False}).get("sub")
        algorithm = jwt.get_unverified_header(token).get("alg")
        if not isinstance(key, str) or not key.isprintable() or algorithm not in _ALGORITHMS:
            raise jwt.InvalidTokenError
        deadline = self._clock.monotonic() + _TIMEOUT_S
        credential = await self._get_identity().get_credential(key, deadline=deadline)
        with warnings.catch_warnings(action="ignore"):  # about secrets shorter than the hash
            secret = jwt.Key.from_secret(credential.secret, algorithm)
            jwt.decode(token, secret, _ALGORITHMS, issuer="prometheus")
        return credential.caller

    async def _get_snapshot(self) -> _Snapshot | None:
        reading = self._reading
        if reading is None or (reading.done() and self._clock.monotonic() >= self._stale_at):
            reading = self._reading = asyncio.ensure_future(self._try_read_snapshot())
        return await shield(reading)

    async def _try_read_snapshot(self) -> _Snapshot | None:
        try:
            buckets = await self._read_buckets(self._clock.monotonic() + _TIMEOUT_S)
        except HoldfastError:
            return None
        finally:
            self._stale_at = self._clock.monotonic() + CACHE_S
        return _Snapshot(buckets, {version: _render_series(buckets, version) for version in (2, 3)})

    async def _read_buckets(self, deadline: float) -> dict[str, _Values]:
        store = self._get_store()
        quotas: dict[str, int] = {}
        after: str | None = ""
        while after is not None and (wanted := limits.METRIC_BUCKETS - len(quotas)):
            page = await store.list_bucket_page(after, wanted, deadline=deadline)
            quotas |= {info.name: get_quota(info.settings).size_bytes for info in page.buckets}
            after = page.next_after
        total = len(quotas) if after is None else await store.count_buckets(deadline=deadline)
        self._metrics.set_buckets_without_series(max(0, total - len(quotas)))
        return {
            name: _Values(
                each.size_bytes + each.older_bytes,
                each.objects,
                each.objects + each.older_versions,
                quotas[name] or None,
            )
            for name, each in (await store.get_usage(list(quotas), deadline=deadline)).items()
        }


def _explain_absence(reason: str) -> bytes:
    return f"# The series of buckets are omitted: {reason}.\n".encode()


def _render_series(buckets: Mapping[str, _Values], version: int) -> bytes:
    """A bucket's name has no character that a label value would have to escape."""
    lines: list[str] = []
    for field, (old_name, new_name, meaning) in enumerate(FAMILIES):
        name = old_name if version == 2 else new_name
        lines += (f"# HELP {name} {meaning}\n", f"# TYPE {name} gauge\n")
        lines += (
            f'{name}{{bucket="{bucket}"}} {values[field]}\n'
            for bucket, values in buckets.items()
            if values[field] is not None
        )
    return "".join(lines).encode()
