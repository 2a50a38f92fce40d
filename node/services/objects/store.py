"""The object store: every bucket, object and multipart operation that the API layers and background jobs call.

Operations raise the errors of node.base.errors: a ClientError for a client's mistake, Unavailable (503) otherwise.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from node.base.errors import CodedError
from node.base.model.buckets import BucketInfo
from node.runtime.trusted_clock import TrustedClock
from node.services.buckets.access_log import AccessLog
from node.services.objects.interfaces import RemoteOwners
from node.services.objects.use_cases.buckets import BucketOperations
from node.services.objects.use_cases.cold_storage import ColdStorageOperations
from node.services.objects.use_cases.deleting import DeleteOperations
from node.services.objects.use_cases.events import EventOperations
from node.services.objects.use_cases.multipart_uploads import MultipartOperations
from node.services.objects.use_cases.reading import ReadOperations
from node.services.objects.use_cases.writing import WriteOperations


@dataclass(kw_only=True, eq=False, repr=False)
class ObjectStore(
    BucketOperations,
    ReadOperations,
    WriteOperations,
    MultipartOperations,
    DeleteOperations,
    ColdStorageOperations,
    EventOperations,
):
    """Serves the buckets and objects that this cluster stores. Clients use the subclass ReadThroughStore.

    Each base class adds one group of operations and declares the components that it uses; none overrides another.

    `deadline` is a time on the node's monotonic clock. `known` is the bucket, if the caller has already read it.
    `version` is a version id, "null" for the null version or "" for the current one. An unknown id raises
    NoSuchVersion. A delete marker raises IsDeleteMarker, or LatestIsDeleteMarker (a NoSuchKey) if it is current.
    """

    access_log: AccessLog
    remote_owners: RemoteOwners

    def supports_feature_level(self, level: int) -> bool:
        return self.cluster.supports_feature_level(level)

    async def require_feature_level(self, level: int, *, deadline: float) -> None:
        """Raises CodedError unless every node supports the feature level."""
        if not self.supports_feature_level(level):
            raise CodedError(
                "InvalidRequest",
                f"This operation requires feature level {level} on every node. Upgrade all nodes first.",
            )

    def log_access(self, bucket: str, line: Callable[[BucketInfo], str]) -> None:
        """Records a finished request. Calls `line` only if the bucket has access logging enabled."""
        info = self.buckets.cache.get_cached_even_if_stale(bucket)
        if info is not None and info.settings:
            self.access_log.record_request(info, line)

    @property
    def trusted_clock(self) -> TrustedClock:
        return self.cluster.trusted_clock
