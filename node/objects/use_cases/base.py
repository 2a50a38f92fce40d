"""The base class of every group of object store operations, and the components that the groups share."""

from __future__ import annotations

from dataclasses import dataclass

from node.buckets.encryption import DataKeyManager
from node.buckets.event_outbox import EventOutbox
from node.buckets.listing import KeyLister
from node.buckets.quota import QuotaEnforcer
from node.buckets.registry import BucketRegistry
from node.buckets.resync_progress import ResyncScanStore
from node.buckets.usage import UsageReader
from node.buckets.version_listing import VersionLister
from node.model.objects import Conditions
from node.objects.batch_delete import BatchDeleter
from node.objects.metadata_committer import MetadataCommitter
from node.objects.multipart import MultipartUploader
from node.objects.object_committer import ObjectCommitter
from node.objects.object_lock import ObjectLockManager
from node.objects.upload_records import UploadRecords
from node.objects.use_cases.replication import ReplicationQueue
from node.objects.version_reader import VersionReader
from node.objects.versions import VersionStore
from node.quorum.coordinator import WriteCoordinator
from node.quorum.erasure_sets import Cluster
from node.quorum.lookup import LookupResult, QuorumLookup
from node.repair.relocate import KeyRelocator
from node.shards.body_writer import BodyWriter


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreDependencies:
    cluster: Cluster
    lookup: QuorumLookup
    writer: WriteCoordinator
    body_writer: BodyWriter
    relocator: KeyRelocator
    buckets: BucketRegistry
    lister: KeyLister
    version_lister: VersionLister
    usage_reader: UsageReader
    quotas: QuotaEnforcer
    encrypter: DataKeyManager
    reader: VersionReader
    versions: VersionStore
    commits: ObjectCommitter
    metadata_committer: MetadataCommitter
    batch_deleter: BatchDeleter
    object_lock: ObjectLockManager
    multipart: MultipartUploader
    uploads: UploadRecords
    outbox: EventOutbox  # for notifications
    replication: ReplicationQueue
    resync_scans: ResyncScanStore


class StoreOperations:
    """The base class of the mixins that make up `ObjectStore`. `ReadThroughStore` overrides its two methods."""

    def __init__(self, deps: StoreDependencies) -> None:
        self.deps = deps

    async def _prefetch_if_conditional_write(
        self, bucket: str, key: str, conditions: Conditions, deadline: float
    ) -> None:
        """Runs before a conditional write. There is nothing to fetch unless the bucket is being migrated."""

    async def _find_copy_source(
        self, bucket: str, key: str, version: str, deadline: float
    ) -> LookupResult:
        return await self.deps.reader.find(bucket, key, version, inline=True, deadline=deadline)
