"""Builds a process's job scheduler and its handlers of key ranges."""

from __future__ import annotations

from functools import partial

from node.app.builders.data_path import DataPath
from node.app.core import ProcessCore
from node.app.siblings import Siblings
from node.cluster.drives.dispatcher import QUEUED_DRIVE_S
from node.migration.source_lister import SourceLister
from node.runtime.guard.targets import RequestCounts
from node.runtime.observe.log import get_logger
from node.services.jobs.client_load import ClientLoad
from node.services.jobs.controls import JobControls
from node.services.jobs.repair_pause import RepairPauseFlag
from node.services.jobs.scheduler import JobScheduler
from node.services.objects.store import ObjectStore
from node.services.rebalance.key_mover import KeyMover
from node.services.remote_s3.client import RemoteTargets
from node.services.repair.queue.pages import QueuePageRepairer
from node.services.repair.rebuild.ranges import RangeRebuilder
from node.services.repair.scan.ranges import RangeScanner
from node.services.repair.tombstones.ranges import TombstoneRangeHandler
from node.services.replication.comparison_ranges import RangeComparer


def build_scheduler(
    core: ProcessCore, siblings: Siblings, path: DataPath, pause: RepairPauseFlag
) -> JobScheduler:
    def measure_utilization() -> float:
        # The kernel's statistics show neither network drives nor a throttled device.
        waiting = [
            delay_s > QUEUED_DRIVE_S for delay_s in core.dispatcher.drive_delays_s().values()
        ]
        is_saturated = 2 * sum(waiting) > len(waiting) or path.cluster.backpressure.is_saturated
        return max(core.machine.utilization(), siblings.highest_utilization(), float(is_saturated))

    def count_requests() -> RequestCounts:
        return RequestCounts.add_up(core.guard.requests.get_counts(), siblings.count_requests())

    clients = ClientLoad(core.clock, core.membership, count_requests, measure_utilization)
    controls = JobControls(path.documents, pause)
    return JobScheduler(path.cluster, controls, clients, core.rng, get_logger("holdfast.jobs"))


def register_range_handlers(
    core: ProcessCore,
    path: DataPath,
    objects: ObjectStore,
    targets: RemoteTargets,
    scheduler: JobScheduler,
) -> None:
    """Lets this process run the key ranges of the jobs in node.app.maintenance."""
    cluster, repairer, writer, buckets = (
        path.cluster,
        path.repairer,
        path.upkeep_writer,
        path.buckets,
    )
    job = scheduler.job("repair")
    pages = QueuePageRepairer(cluster, repairer, writer, buckets, job, core.metrics.repair)
    job.handle_ranges(pages.repair_page)
    job = scheduler.job("scan")
    job.handle_ranges(RangeScanner(cluster, job).scan_and_enqueue)
    job = scheduler.job("rebuild")
    job.handle_ranges(RangeRebuilder(cluster, repairer, job).rebuild_range)
    job = scheduler.job("tombstones")
    job.handle_ranges(TombstoneRangeHandler(cluster, job).collect_range)
    job = scheduler.job("rebalance")
    mover = KeyMover(
        cluster,
        path.lookup,
        writer,
        path.lister,
        buckets,
        path.relocator,
        repairer,
        path.documents,
        objects.versions,
        job,
    )
    job.handle_ranges(mover.run_range)
    job = scheduler.job("resync")
    open_lister = partial(SourceLister, versioned=True)
    job.handle_ranges(RangeComparer(objects, targets, open_lister, job).search_range)
