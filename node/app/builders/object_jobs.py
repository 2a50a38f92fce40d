"""Builds the background jobs that bucket settings request: lifecycle, inventory, notifications, replication."""

from __future__ import annotations

from node.app.builders.data_path import DataPath
from node.app.node_components import NodeComponents
from node.runtime.observe.log import get_logger
from node.services.events import event_outbox
from node.services.events.event_delivery import DeliveryJob
from node.services.events.webhooks import WebhookSender
from node.services.jobs.scheduler import JobScheduler
from node.services.object_jobs.cold_storage import ColdStorageJob
from node.services.object_jobs.inventory import InventoryJob
from node.services.object_jobs.lifecycle import LifecycleJob
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import RemoteTargets
from node.services.replication.replicator import Replicator
from node.services.replication.resync import ResyncJob
from node.services.replication.resync_progress import ResyncScanStore


def build_lifecycle_jobs(
    node: NodeComponents,
    path: DataPath,
    objects: ObjectStore,
    endpoints: RemoteTargets,
    scheduler: JobScheduler,
) -> tuple[ColdStorageJob, LifecycleJob]:
    log, day_s = get_logger("holdfast.lifecycle"), node.settings.lifecycle_day_s
    cold = ColdStorageJob(
        path.cluster,
        objects,
        path.documents,
        path.lister,
        endpoints,
        node.settings.storage_classes,
        scheduler.job("cold-storage"),
        node.rng,
        log,
        day_s,
    )
    return cold, LifecycleJob(
        objects,
        cold,
        path.documents,
        scheduler.job("lifecycle"),
        node.metrics.buckets,
        log,
        day_s,
    )


def build_inventory_job(
    node: NodeComponents, path: DataPath, objects: ObjectStore, scheduler: JobScheduler
) -> InventoryJob:
    return InventoryJob(
        path.cluster,
        objects,
        path.documents,
        path.lister,
        scheduler.job("inventory"),
        node.cpu,
        node.rng,
        node.metrics.buckets,
        get_logger("holdfast.inventory"),
        node.settings.lifecycle_day_s,
    )


def build_notification_job(
    node: NodeComponents, path: DataPath, scheduler: JobScheduler
) -> DeliveryJob:
    addresses = {name: address.value for name, address in node.settings.webhooks.items()}
    tokens = {name: token.value for name, token in node.settings.webhook_tokens.items()}
    sender = WebhookSender(addresses, node.machine.http.post_json, tokens)
    metrics, log = node.metrics.webhooks, get_logger("holdfast.events")
    job = scheduler.job("events")
    return DeliveryJob(
        path.cluster, path.documents, path.lister, event_outbox.EVENTS, sender, metrics, log, job
    )


def build_replication_jobs(
    node: NodeComponents,
    path: DataPath,
    objects: ObjectStore,
    replicator: Replicator,
    scheduler: JobScheduler,
) -> tuple[DeliveryJob, ResyncJob]:
    log, scans = get_logger("holdfast.replication"), ResyncScanStore(path.documents, node.clock)
    cluster, metrics = path.cluster, node.metrics.replication
    delivery = DeliveryJob(
        cluster,
        path.documents,
        path.lister,
        event_outbox.REPLICATION,
        replicator,
        metrics,
        log,
        scheduler.job("replication"),
    )
    job = scheduler.job("resync")
    return delivery, ResyncJob(cluster, objects, scans, path.lister, delivery, job, log)
