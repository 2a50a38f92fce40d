"""Builds the background jobs that bucket settings request: lifecycle, inventory, notifications, replication."""

from __future__ import annotations

from node.app.builders.data_path import DataPath
from node.app.node_components import NodeComponents
from node.buckets import event_outbox
from node.buckets.throttle import BackgroundThrottle
from node.object_jobs.cold_storage import ColdStorageJob
from node.object_jobs.event_delivery import DeliveryJob
from node.object_jobs.inventory import InventoryJob
from node.object_jobs.lifecycle import LifecycleJob
from node.object_jobs.replication_resync import ResyncJob
from node.object_jobs.replicator import Replicator
from node.object_jobs.webhooks import WebhookSender
from node.objects.store import ObjectStore
from node.observe.log import get_logger
from node.remote_s3.client import RemoteTargets


def build_lifecycle_jobs(
    node: NodeComponents,
    path: DataPath,
    objects: ObjectStore,
    endpoints: RemoteTargets,
    throttle: BackgroundThrottle,
) -> tuple[ColdStorageJob, LifecycleJob]:
    cold = ColdStorageJob(
        path.cluster,
        objects,
        path.documents,
        path.lister,
        endpoints,
        node.settings.storage_classes,
        throttle,
        node.rng,
        get_logger("holdfast.lifecycle"),
        node.settings.lifecycle_day_s,
    )
    return cold, LifecycleJob(
        path.cluster,
        objects,
        cold,
        path.documents,
        throttle,
        node.metrics.buckets,
        get_logger("holdfast.lifecycle"),
        node.settings.lifecycle_day_s,
    )


def build_inventory_job(
    node: NodeComponents, path: DataPath, objects: ObjectStore, throttle: BackgroundThrottle
) -> InventoryJob:
    return InventoryJob(
        path.cluster,
        objects,
        path.documents,
        path.lister,
        objects.deps.object_lock,
        throttle,
        node.cpu,
        node.rng,
        node.metrics.buckets,
        get_logger("holdfast.inventory"),
        node.settings.lifecycle_day_s,
    )


def build_notification_job(node: NodeComponents, path: DataPath) -> DeliveryJob:
    return DeliveryJob(
        path.cluster,
        path.documents,
        path.lister,
        event_outbox.EVENTS,
        WebhookSender(
            {name: address.value for name, address in node.settings.webhooks.items()},
            node.machine.post,
        ),
        node.metrics.webhooks,
        get_logger("holdfast.events"),
    )


def build_replication_jobs(
    node: NodeComponents,
    path: DataPath,
    objects: ObjectStore,
    replicator: Replicator,
    throttle: BackgroundThrottle,
) -> tuple[DeliveryJob, ResyncJob]:
    log, scans = get_logger("holdfast.replication"), objects.deps.resync_scans
    replication = DeliveryJob(
        path.cluster,
        path.documents,
        path.lister,
        event_outbox.REPLICATION,
        replicator,
        node.metrics.replication,
        log,
    )
    return replication, ResyncJob(
        path.cluster, objects, scans, path.lister, replication, throttle, log
    )
