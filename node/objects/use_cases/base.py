"""The base class of every group of object store operations, and the components that the groups share."""

from __future__ import annotations

from dataclasses import dataclass

from node.buckets.encryption import Encrypter
from node.buckets.event_outbox import Outbox
from node.buckets.listing import Lister
from node.buckets.quota import Quotas
from node.buckets.registry import BucketRegistry
from node.buckets.replication_scans import ReplicationScans
from node.buckets.usage import UsageReader
from node.buckets.version_listing import VersionLister
from node.model.objects import Conditions
from node.objects.batch_delete import BatchDeleter
from node.objects.commits import ObjectCommitter
from node.objects.metadata_commits import MetadataCommitter
from node.objects.multipart import Multipart
from node.objects.object_lock import ObjectLock
from node.objects.reader import Reader
from node.objects.upload_records import UploadRecords
from node.objects.use_cases.replication import ReplicationQueue
from node.objects.versions import Versions
from node.quorum.coordinator import Coordinator
from node.quorum.erasure_sets import Cluster
from node.quorum.lookup import Lookup, LookupResult
from node.repair.relocate import Relocator
from node.shards.body_writer import BodyWriter


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreDependencies:
    cluster: Cluster
    lookup: Lookup
    writer: Coordinator
    body_writer: BodyWriter
    relocator: Relocator
    buckets: BucketRegistry
    lister: Lister
    version_lister: VersionLister
    usages: UsageReader
    quotas: Quotas
    encrypter: Encrypter
    reader: Reader
    versions: Versions
    commits: ObjectCommitter
    shared_data: MetadataCommitter
    batch_deleter: BatchDeleter
    object_lock: ObjectLock
    multipart: Multipart
    uploads: UploadRecords
    outbox: Outbox  # for notifications
    replication: ReplicationQueue
    scans: ReplicationScans


class StoreOperations:
    """A group of object store operations. node.migration.read_through overrides the two hooks."""

    def __init__(self, deps: StoreDependencies) -> None:
        self.deps = deps

    async def _fetch_for_conditions(
        self, bucket: str, key: str, conditions: Conditions, deadline: float
    ) -> None:
        """Runs before a conditional write. There is nothing to fetch unless the bucket is being migrated."""

    async def _find_copy_source(
        self, bucket: str, key: str, version: str, deadline: float
    ) -> LookupResult:
        return await self.deps.reader.find(bucket, key, version, inline=True, deadline=deadline)
