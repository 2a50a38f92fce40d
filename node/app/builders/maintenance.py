"""Builds the components that maintain the cluster: repair, rebuild, rebalancing and pool changes."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable

from locks.driver import LockService
from locks.errors import LockError
from locks.messages import LockMode
from node.app.builders.data_path import DataPath
from node.app.node_components import NodeComponents
from node.base.errors import ClientError
from node.cluster.drives.dispatcher import QUEUED_DRIVE_S
from node.cluster.quorum.cluster import SetView
from node.cluster.state.pools import PoolManager
from node.runtime.observe.log import get_logger
from node.services.jobs.client_load import ClientLoad
from node.services.jobs.controls import JobControls
from node.services.jobs.job import JobHandle
from node.services.jobs.repair_pause import RepairPauseFlag
from node.services.jobs.scheduler import JobScheduler
from node.services.object_jobs.key_mover import KeyMover
from node.services.object_jobs.rebalance import Rebalancer
from node.services.repair.completion_check import RepairCompletionCheck
from node.services.repair.queue.drain import RepairQueue
from node.services.repair.queue.pages import QueuePageRepairer
from node.services.repair.rebuild.rebuilder import DriveRebuilder
from node.services.repair.rollback_recovery import RollbackRecovery
from node.services.repair.scan.scanner import RedundancyScanner

_TOPOLOGY_LOCK = "cluster/shape"


def build_scheduler(node: NodeComponents, path: DataPath, pause: RepairPauseFlag) -> JobScheduler:
    def measure_utilization() -> float:
        # The kernel's statistics show neither network drives nor a throttled device.
        waiting = [delay_s > QUEUED_DRIVE_S for delay_s in node.dispatcher.drive_delays_s()]
        is_saturated = 2 * sum(waiting) > len(waiting) or path.cluster.backpressure.is_saturated
        return max(node.measure_utilization(), float(is_saturated))

    clients = ClientLoad(node.clock, node.membership, node.count_requests, measure_utilization)
    controls = JobControls(path.documents, pause)
    return JobScheduler(path.cluster, controls, clients, node.rng, get_logger("holdfast.jobs"))


def build_repair_jobs(
    node: NodeComponents, path: DataPath, scheduler: JobScheduler
) -> tuple[RepairQueue, RedundancyScanner, RepairCompletionCheck]:
    cluster, metrics, log = path.cluster, node.metrics.repair, get_logger("holdfast.repair")
    job = scheduler.job("repair")
    pages = QueuePageRepairer(cluster, path.repairer, path.writer, path.buckets, job, metrics)
    job.handle_ranges(pages.repair_page)
    repairs = RepairQueue(cluster, node.dispatcher, job, metrics)
    scanner = RedundancyScanner(cluster, node.dispatcher, scheduler.job("scan"))
    is_rebuilding = node.status_exchange.is_any_drive_rebuilding
    completion_check = RepairCompletionCheck(cluster, scanner, repairs, is_rebuilding, metrics, log)
    return repairs, scanner, completion_check


def build_drive_rebuilder(
    node: NodeComponents, path: DataPath, job: JobHandle
) -> tuple[DriveRebuilder, RollbackRecovery]:
    log = get_logger("holdfast.rebuild")
    rebuilder = DriveRebuilder(path.cluster, node.dispatcher, path.repairer, log, job)
    return rebuilder, RollbackRecovery(
        path.cluster,
        node.dispatcher,
        lambda drive: node.status_exchange.put_drive_into_service(drive, rebuild=True),
        node.clock,
        log,
    )


def build_rebalancer(node: NodeComponents, path: DataPath, job: JobHandle) -> Rebalancer:
    def expected_keys(view: SetView) -> int:
        drives = (d for d in node.dispatcher.local_drives() if d.drive_id in view.drive_of)
        return max((d.usage.keys_estimate for d in drives if d.usage is not None), default=0)

    mover = KeyMover(
        path.cluster, path.lookup, path.writer, path.lister, path.buckets, path.relocator, job
    )
    return Rebalancer(
        path.cluster,
        path.documents,
        mover,
        job,
        get_logger("holdfast.rebalance"),
        expected_keys,
        lambda revision: node.bootstrap.finish_rebalance(revision),
        lambda: node.bootstrap.is_format_stored,
    )


def build_pool_manager(node: NodeComponents, lock_service: LockService) -> PoolManager:
    @contextlib.asynccontextmanager
    async def topology_lock(deadline: float) -> AsyncIterator[Callable[[], None]]:
        try:
            held = await lock_service.acquire(
                (_TOPOLOGY_LOCK,), LockMode.WRITE, deadline, lock_class="config"
            )
            async with held:
                yield held.check
        except LockError as error:
            raise ClientError(f"another change of the cluster is in progress ({error})") from error

    return PoolManager(
        settings=node.settings,
        bootstrap=node.bootstrap,
        access=node.drives,
        members=node.membership,
        shake_hands=lambda peer, deadline: node.handshake.exchange_handshakes(
            peer, node.peers, deadline=deadline
        ),
        topology_lock=topology_lock,
        clock=node.clock,
        rng=node.rng,
        log=get_logger("holdfast.pools"),
    )
