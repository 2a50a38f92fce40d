"""Remembers what kind of server a replication destination is, and refuses one that keeps no versions.

In such a bucket an upload or a delete marker would destroy the previous copy. A Holdfast destination refuses replicas
itself. Any other is probed after a version was queued and before it is sent, and many deliveries share one probe.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from node.base.errors import CodedError, HoldfastError, TargetFailed
from node.base.model.notifications import NotificationEvent
from node.cluster.quorum.cluster import Cluster
from node.runtime.system.shielding import shield
from node.services.remote_s3.bucket_probes import (
    RemoteVersioning,
    is_versioned_at_minio,
    probe_encryption_headers,
    probe_versioning,
)
from node.services.remote_s3.client import RemoteBucket

PROBE_KEEP_S = 30.0
PROBE_TIMEOUT_S = 60.0  # for all requests of one probe
_MIN_PROBE_INTERVAL_S = 0.25  # also if the clock of the node that queued a version is ahead
_DAY_S = 86400.0
# Error codes for a version that was deleted at the destination.
GONE = frozenset({"NoSuchKey", "NoSuchVersion"})


class Undeliverable(Exception):
    """No retry can succeed. The text gives the reason."""


class _SharedProbe[T]:
    """Keeps the result of a probe. Those who wait for it also share its error, which is not kept."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._running: asyncio.Future[T | HoldfastError] | None = None
        self._begun_at = 0.0

    def forget(self) -> None:
        self._running = None

    async def get(self, probe: Callable[[], Awaitable[T]], max_age_s: float = PROBE_KEEP_S) -> T:
        now, running = self._cluster.clock.monotonic(), self._running
        if running is None or running.cancelled() or now - self._begun_at > max_age_s:
            running = self._running = self._cluster.spawn_task(_return_error(probe))
            self._begun_at = now
        result = await shield(running)
        if not isinstance(result, HoldfastError):
            return result
        if self._running is running:
            self.forget()
        raise result


async def _return_error[T](probe: Callable[[], Awaitable[T]]) -> T | HoldfastError:
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            return await probe()
    except TimeoutError:
        return TargetFailed(f"did not respond within {PROBE_TIMEOUT_S:.0f} s")
    except HoldfastError as error:
        return error


class Destination:
    """A remote bucket, and what recent probes have shown. Methods raise TargetFailed if the target is failing."""

    def __init__(self, cluster: Cluster, remote: RemoteBucket) -> None:
        self.remote = remote
        self._cluster = cluster
        self._is_holdfast = _SharedProbe[bool](cluster)
        self._is_minio = _SharedProbe[bool](cluster)
        self._versioning = _SharedProbe[RemoteVersioning](cluster)
        self._encryption = _SharedProbe[dict[str, str]](cluster)
        self._leaves_markers = self._returns_ids = False

    def forget_probes(self) -> None:
        """After a failure, the server may come back changed."""
        self._is_holdfast.forget()
        self._is_minio.forget()
        self._encryption.forget()

    async def is_holdfast(self) -> bool:
        """A Holdfast keeps version ids and orders late versions correctly."""
        return await self._is_holdfast.get(self.remote.preserves_version_ids)

    async def is_minio(self) -> bool:
        return not await self.is_holdfast() and await self._is_minio.get(self.remote.is_minio)

    async def choose_encryption_headers(self, key: str) -> dict[str, str]:
        """Returns the headers for the copy of an encrypted object at a server other than Holdfast."""
        if await self.is_minio() and ("//" in key or key.startswith("/") or ".." in key.split("/")):
            return {}  # it refuses the key, which says nothing about the others
        return await self._encryption.get(lambda: probe_encryption_headers(self.remote, key))

    async def require_versioning(self, event: NotificationEvent, *, is_upload: bool) -> None:
        """Raises TargetFailed if the bucket keeps no versions, or CodedError if that is so or unknown for the key.

        An upload needs less certainty, because `check_upload` examines its response.
        """
        if await self.is_holdfast():
            return
        is_minio = await self.is_minio()
        waited_s = self._cluster.trusted_clock.latest_s() - event.time_s
        max_age_s = min(max(waited_s, _MIN_PROBE_INTERVAL_S), PROBE_KEEP_S)
        found = await self._versioning.get(
            lambda: probe_versioning(self.remote, event.key, is_minio=is_minio),
            _DAY_S if self._leaves_markers else max_age_s,
        )
        self._leaves_markers = found.left_marker
        if found.is_enabled is False:
            self._versioning.forget()
            raise TargetFailed(
                "does not keep versions, so replication would destroy copies: enable versioning on that bucket"
            )
        if found.excludes(event.key):
            self._versioning.forget()
            raise _excluded_key_error()
        if is_upload:
            return
        if found.excluded is None and await is_versioned_at_minio(self.remote, event.key) is False:
            raise _excluded_key_error()
        if found.is_enabled is None and not self._returns_ids:
            raise CodedError(
                "InvalidRequest",
                "cannot tell whether the bucket keeps versions: enable versioning on it, and allow the target's "
                "access key s3:GetBucketVersioning",
            )

    async def check_upload(self, event: NotificationEvent, version_id: str) -> None:
        """Raises like `require_versioning` if an uploaded object got no id because versioning is off."""
        self._returns_ids = bool(version_id)
        if not version_id:
            self._is_holdfast.forget()
            self._versioning.forget()
            await self.require_versioning(event, is_upload=False)


def _excluded_key_error() -> CodedError:
    return CodedError(
        "InvalidRequest",
        "the target excludes this key from versioning: remove that exclusion, or exclude the key from the rule",
    )
