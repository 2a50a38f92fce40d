"""Builds the object store, its encryption keys and its connections to remote targets."""

from __future__ import annotations

from collections.abc import Callable

from node.app.builders.data_path import DataPath
from node.app.core import ProcessCore
from node.base.model.minio_events import MinioEventFormat
from node.cluster.quorum.cluster import Cluster
from node.runtime.observe.log import get_logger
from node.services.buckets.access_log import AccessLog, LogDestination
from node.services.buckets.emptiness import EmptinessChecker
from node.services.buckets.quota import QuotaEnforcer
from node.services.buckets.usage import UsageReader
from node.services.buckets.version_listing import VersionLister
from node.services.encryption import DataKeyManager, KeyRing
from node.services.events.access_events import AccessEventQueue
from node.services.events.event_listeners import EventListeners
from node.services.events.notification_outbox import NotificationOutbox
from node.services.identity.kms.client import VaultTransitClient
from node.services.identity.kms.keys import VaultKeyRing
from node.services.identity.service import IdentityService
from node.services.object_jobs.cold_transfer import ColdRangeReader
from node.services.objects.batch_delete import BatchDeleter
from node.services.objects.batch_delete_versions import VersionBatchDeleter
from node.services.objects.metadata_committer import MetadataCommitter
from node.services.objects.multipart import MultipartUploader
from node.services.objects.object_committer import ObjectCommitter
from node.services.objects.object_lock import ObjectLockManager
from node.services.objects.store import ObjectStore
from node.services.objects.upload_records import UploadRecords
from node.services.objects.use_cases.writing import WriteOperations
from node.services.objects.version_finder import VersionFinder
from node.services.objects.version_reader import VersionReader
from node.services.objects.versions import VersionStore
from node.services.remote_s3.client import RemoteTargets
from node.services.remote_s3.credential_reload import CredentialReloader
from node.services.repair.multipart_repair import PartRepairer
from node.services.replication.claim_store import ClaimStore
from node.services.replication.deletion_store import DeletionStore
from node.services.replication.outbox import ReplicationOutbox
from node.services.replication.queue import ReplicationQueue
from node.services.replication.remote_owners import RemoteBucketOwners
from node.services.replication.resync_progress import ResyncScanStore


def build_remote_targets(core: ProcessCore) -> RemoteTargets:
    file = core.settings.replication_targets_file
    log = get_logger("holdfast.replication")
    reloader = CredentialReloader(file, core.clock, log) if file else None
    return RemoteTargets(
        core.settings.replication_targets, core.machine.http.send, core.guard, core.clock, reloader
    )


def build_remote_owners(
    core: ProcessCore,
    path: DataPath,
    endpoints: RemoteTargets,
    get_identity: Callable[[], IdentityService],
) -> RemoteBucketOwners:
    return RemoteBucketOwners(
        ClaimStore(path.documents, path.lister, core.clock),
        path.buckets,
        get_identity,
        endpoints,
        core.settings.remote_bucket_owners,
        core.settings.storage_classes.values(),
        core.clock,
    )


def build_vault_key_ring(
    core: ProcessCore, cluster: Cluster, own_keys: KeyRing
) -> tuple[VaultKeyRing, VaultTransitClient] | tuple[None, None]:
    """Returns a key ring that adds Vault's keys to the cluster's own, and its client, if Vault is configured."""
    settings, clock, metrics = core.settings, core.clock, core.metrics
    if settings.vault is None or settings.vault_token_file is None:
        return None, None
    request, files = core.machine.http.send, core.machine.files
    client = VaultTransitClient(
        settings.vault, settings.vault_token_file, request, files, clock, metrics.vault
    )
    return VaultKeyRing(own_keys, client, cluster.supports_feature_level, clock, core.rng), client


def build_replication_queue(core: ProcessCore, path: DataPath) -> ReplicationQueue:
    return ReplicationQueue(
        path.cluster,
        ReplicationOutbox(path.cluster, path.documents, core.rng),
        ResyncScanStore(path.documents, core.clock),
        DeletionStore(path.documents),
    )


def build_object_store(
    core: ProcessCore,
    path: DataPath,
    keys: KeyRing,
    endpoints: RemoteTargets,
    replication: ReplicationQueue,
    remote_owners: RemoteBucketOwners,
    listeners: EventListeners,
    cluster_id: bytes,
) -> ObjectStore:
    cluster, buckets, lookup, lister = path.cluster, path.buckets, path.lookup, path.lister
    writer, body_writer, relocator = path.writer, path.body_writer, path.relocator
    encrypter = DataKeyManager(keys, core.rng)
    repairer = PartRepairer(cluster, lookup, path.repairer)
    shared_data = MetadataCommitter(lookup, repairer)
    uploads = UploadRecords(cluster, lookup, writer, lister, path.group_committer)
    multipart = MultipartUploader(
        cluster, lookup, writer, body_writer, uploads, core.rng, repairer, relocator, encrypter
    )
    version_finder = VersionFinder(lookup, lister)
    versions = VersionStore(
        cluster, lookup, writer, path.group_committer, version_finder, shared_data, relocator
    )
    version_deleter = VersionBatchDeleter(
        cluster, lookup, lister, buckets, path.group_committer, writer.fencer
    )
    removals = BatchDeleter(cluster, lookup, writer, path.group_committer, version_deleter)
    reader = VersionReader(
        cluster,
        lookup,
        buckets,
        version_finder,
        encrypter,
        path.sources,
        ColdRangeReader(endpoints),
        core.metrics.integrity,
    )
    object_lock = ObjectLockManager(core.trusted_clock, path.documents)
    usages = UsageReader(cluster)
    quotas, commits = QuotaEnforcer(usages, core.clock), ObjectCommitter(buckets, writer, versions)
    log_writer = WriteOperations(
        cluster=cluster,
        body_writer=body_writer,
        buckets=buckets,
        quotas=quotas,
        encrypter=encrypter,
        reader=reader,
        commits=commits,
    )
    log = get_logger("holdfast.access_log")

    async def deliver(
        owner: str, target: LogDestination, key: str, data: bytes, deadline: float
    ) -> object:
        return await log_writer.put_log_or_inventory_file(
            owner, target.bucket, key, data, deadline, bucket_id=target.bucket_id
        )

    settings = core.settings
    minio_format = MinioEventFormat(
        "" if settings.any_region else settings.region, cluster_id.hex()
    )
    return ObjectStore(
        cluster=cluster,
        lookup=lookup,
        writer=writer,
        body_writer=body_writer,
        relocator=relocator,
        buckets=buckets,
        lister=lister,
        emptiness=EmptinessChecker(cluster, lister),
        version_lister=VersionLister(lister),
        usage_reader=usages,
        quotas=quotas,
        encrypter=encrypter,
        reader=reader,
        versions=versions,
        version_finder=version_finder,
        commits=commits,
        metadata_committer=shared_data,
        batch_deleter=removals,
        object_lock=object_lock,
        multipart=multipart,
        uploads=uploads,
        outbox=NotificationOutbox(
            cluster, path.documents, core.rng, core.metrics.webhooks, settings.drop_events_when_full
        ),
        access_events=AccessEventQueue(cluster, path.documents, core.rng, core.metrics.webhooks),
        listeners=listeners,
        listener_format=minio_format,
        webhook_format=minio_format if settings.minio_compatible else None,
        event_targets=settings.event_targets,
        replication=replication,
        remote_owners=remote_owners,
        access_log=AccessLog(
            deliver, core.clock, core.rng, core.metrics.buckets, log, buckets.get_share
        ),
    )
