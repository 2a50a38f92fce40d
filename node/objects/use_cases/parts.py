"""What the use cases of the object layer are made of."""

from __future__ import annotations

from dataclasses import dataclass

from node.buckets.access_log import Observer
from node.buckets.encryption import Encrypter
from node.buckets.listing import Lister
from node.buckets.outbox import Outbox
from node.buckets.quota import Quotas
from node.buckets.registry import BucketRegistry
from node.buckets.replication_scans import ReplicationScans
from node.buckets.usage import UsageReader
from node.buckets.version_listing import VersionLister
from node.objects.commits import Commits
from node.objects.multipart import Multipart
from node.objects.object_lock import ObjectLock
from node.objects.reader import Reader
from node.objects.removals import Removals
from node.objects.same_data import SameData
from node.objects.upload_records import UploadRecords
from node.objects.versions import Versions
from node.quorum.coordinator import Coordinator
from node.quorum.lookup import Lookup
from node.quorum.sets import Cluster
from node.repair.relocate import Relocator
from node.runtime.ports import Rng
from node.shards.body_writer import BodyWriter


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """What the use cases are made of."""

    cluster: Cluster
    lookup: Lookup
    writer: Coordinator
    body_writer: BodyWriter
    lister: Lister
    buckets: BucketRegistry
    multipart: Multipart
    uploads: UploadRecords
    same_data: SameData
    removals: Removals
    relocator: Relocator
    encrypter: Encrypter
    versions: Versions
    commits: Commits
    object_lock: ObjectLock
    version_lister: VersionLister
    reader: Reader
    outbox: Outbox
    usages: UsageReader
    quotas: Quotas
    rng: Rng
    observer: Observer
    replication: Outbox
    walks: ReplicationScans
