"""Builds the background jobs that bucket settings request: lifecycle, inventory and notifications."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from node.app.builders.data_path import DataPath
from node.app.core import ProcessCore
from node.runtime.brokers.adapters import create_connection
from node.runtime.observe.log import get_logger
from node.services.events import event_outbox
from node.services.events.brokers import Broker
from node.services.events.event_delivery import DeliveryJob
from node.services.events.event_overflow import EventOverflow
from node.services.events.event_pages import EventPages
from node.services.events.notification_sender import NotificationSender, NotificationTarget
from node.services.events.outbox_poller import OutboxPoller
from node.services.events.queue_levels import QueueMonitor
from node.services.events.webhooks import Webhook
from node.services.jobs.scheduler import JobScheduler
from node.services.object_jobs.cold_storage import ColdStorageJob
from node.services.object_jobs.inventory import InventoryJob
from node.services.object_jobs.lifecycle import LifecycleJob
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import RemoteTargets


def build_lifecycle_jobs(
    core: ProcessCore,
    path: DataPath,
    objects: ObjectStore,
    endpoints: RemoteTargets,
    scheduler: JobScheduler,
) -> tuple[ColdStorageJob, LifecycleJob]:
    log, day_s = get_logger("holdfast.lifecycle"), core.settings.lifecycle_day_s
    cold = ColdStorageJob(
        path.cluster,
        objects,
        path.documents,
        path.lister,
        endpoints,
        core.settings.storage_classes,
        scheduler.job("cold-storage"),
        core.rng,
        log,
        day_s,
    )
    return cold, LifecycleJob(
        objects,
        cold,
        path.documents,
        scheduler.job("lifecycle"),
        core.metrics.buckets,
        log,
        day_s,
    )


def build_inventory_job(
    core: ProcessCore, path: DataPath, objects: ObjectStore, scheduler: JobScheduler
) -> InventoryJob:
    return InventoryJob(
        path.cluster,
        objects,
        path.documents,
        path.lister,
        scheduler.job("inventory"),
        core.cpu,
        core.rng,
        core.metrics.buckets,
        get_logger("holdfast.inventory"),
        core.settings.lifecycle_day_s,
    )


def _build_notification_targets(
    core: ProcessCore, path: DataPath
) -> Iterator[tuple[str, NotificationTarget]]:
    settings = core.settings
    for name, url in settings.webhooks.items():
        token = settings.webhook_tokens.get(name)
        yield name, Webhook(url.value, core.machine.http.post_json, token.value if token else "")
    for name, config in settings.event_brokers.items():
        own = replace(config, store_id=path.cluster.cluster_id.hex())
        connect = partial(create_connection, own, core.machine.files)
        yield name, Broker(connect, path.cluster.spawn_task)


def build_notification_job(
    core: ProcessCore, path: DataPath, scheduler: JobScheduler
) -> DeliveryJob:
    sender = NotificationSender(dict(_build_notification_targets(core, path)))
    metrics, log = core.metrics.webhooks, get_logger("holdfast.events")
    cluster, settings = path.cluster, core.settings
    poller = OutboxPoller(path.documents, path.lister, core.clock, event_outbox.EVENTS)
    overflow = EventOverflow(
        cluster,
        EventPages(path.documents, path.lister, core.clock, core.rng),
        QueueMonitor(cluster, settings.event_queue_limit, settings.drop_events_when_full),
    )
    return DeliveryJob(cluster, poller, sender, metrics, log, scheduler.job("events"), overflow)
