"""Groups the background work that only the main process has: repair, pool changes, deliveries and migration."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Protocol

from locks.driver import LockService
from locks.errors import LockError
from locks.messages import LockMode
from node.api.s3.authorization.acl import closest_canned_acl
from node.api.s3.authorization.replication_role import ReplicationRoleAuthorizer
from node.app.builders.data_path import DataPath
from node.app.builders.object_jobs import build_notification_job
from node.app.core import ProcessCore
from node.app.engine import NodeEngine
from node.app.formation import ClusterFormation
from node.app.lost_documents import LostDocuments
from node.app.partial_restore import PartialRestoreCheck
from node.app.returned_drives import ReturnedDrives
from node.app.takeover_drives import explain_held_drives
from node.base.errors import ClientError
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.slot_masks import SLOT_FIELDS
from node.cluster.layout.assessment import Facts
from node.cluster.layout.controller import LayoutController, Observations
from node.cluster.layout.move_steps import MoveSteps
from node.cluster.quorum.cluster import (
    DRIVES_AVOIDED,
    DRIVES_FULL,
)
from node.cluster.state.rollback_check import RollbackCheck
from node.cluster.state.unfinalized_pools import UnfinalizedPools
from node.migration.waiting_operations import WaitingOperations
from node.runtime.observe.log import get_logger
from node.services.events import event_outbox
from node.services.events.event_delivery import DeliveryJob
from node.services.events.outbox_poller import OutboxPoller
from node.services.identity.kms.token_renewer import TokenRenewer
from node.services.jobs.job import JobHandle
from node.services.objects.upload_cleanup import UploadCleanupJob
from node.services.rebalance.job import SET_FIELDS, Rebalancer
from node.services.rebalance.slot_verifier import SlotVerifier
from node.services.repair.completion_check import RepairCompletionCheck
from node.services.repair.in_doubt_resolver import InDoubtResolver
from node.services.repair.queue.drain import RepairQueue
from node.services.repair.rebuild.rebuilder import DriveRebuilder
from node.services.repair.rollback_recovery import RollbackRecovery
from node.services.repair.scan.scanner import RedundancyScanner
from node.services.repair.scrub import Scrubber
from node.services.repair.slot_recovery import SlotRecovery
from node.services.repair.tombstones.collector import TombstoneCollector
from node.services.repair.unreadable import UnreadableFinder
from node.services.repair.usage_recount import UsageRecounter
from node.services.replication.backlog import ReplicationBacklogCounter
from node.services.replication.bandwidth import BandwidthLimiter
from node.services.replication.cluster_sender import ClusterSender
from node.services.replication.collisions import CollisionGuard
from node.services.replication.deletion_sweep import DeletionSweep
from node.services.replication.replicator import Replicator
from node.services.replication.resync import ResyncJob
from node.services.replication.version_sender import VersionSender

_TOPOLOGY_LOCK = "cluster/shape"


class DriveReports(Protocol):
    """Implemented by the StatusExchange, which in turn reports on the maintenance."""

    def is_any_drive_rebuilding(self) -> bool: ...
    def collect_drive_facts(self) -> Facts: ...
    def collect_cleared_slots(self) -> set[str]: ...


class LocalDriveAdmin(Protocol):
    """Implemented by node.app.admin.local_admin, which in turn uses the maintenance."""

    async def require_data_elsewhere(self, node: str, path: str) -> None: ...
    async def put_drive_into_service(self, path: str, *, rebuild: bool, force: bool) -> None: ...


class Maintenance:
    """Holds the coordinators of the jobs. node.app.jobs runs them, and any process runs their key ranges."""

    def __init__(
        self,
        core: ProcessCore,
        engine: NodeEngine,
        formation: ClusterFormation,
        reports: DriveReports,
        admin: LocalDriveAdmin,
    ) -> None:
        self._core, self.engine = core, engine
        cluster, path, job = engine.cluster, engine.data_path, engine.scheduler.job
        drives, clock, metrics = core.dispatcher, core.clock, core.metrics
        documents, lister, uploads = path.documents, path.lister, engine.objects.uploads
        self.pools = _build_pool_manager(core, formation, engine.lock_service)
        steps = MoveSteps(formation.bootstrap, formation.agreement)
        self.rebalancer = _build_rebalancer(core, steps, path, job("rebalance"))
        observations = Observations(
            collect_facts=reports.collect_drive_facts,
            have_old_requests_ended=self.rebalancer.have_old_requests_ended,
            collect_refused_bytes=self.rebalancer.collect_refused_bytes,
            is_rebuild_paused=partial(engine.scheduler.controls.is_paused, "rebuild"),
            require_data_elsewhere=admin.require_data_elsewhere,
            explain_held_drives=partial(explain_held_drives, core),
        )
        self.layout = LayoutController(
            core.settings, cluster, formation.bootstrap, formation.agreement, observations, core.cpu
        )
        self.slot_verifier = SlotVerifier(
            cluster,
            drives,
            path.lookup,
            job("scan"),
            reports.collect_drive_facts,
            reports.collect_cleared_slots,
        )

        log = get_logger("holdfast.repair")
        self.repairs = repairs = RepairQueue(cluster, drives, job("repair"), metrics.repair)
        self.redundancy_scanner = scanner = RedundancyScanner(cluster, drives, job("scan"))
        self.completion_check = RepairCompletionCheck(
            cluster, scanner, repairs, reports.is_any_drive_rebuilding, metrics.repair, log
        )
        self.resolver = InDoubtResolver(
            cluster, drives, path.repairer, job("in-doubt"), metrics.repair
        )
        self.unreadable = UnreadableFinder(cluster, path.lookup, metrics.repair)
        self.lost_documents = LostDocuments(engine, self.unreadable)
        self.scrubber = Scrubber(
            cluster, drives, job("scrub"), metrics.integrity, get_logger("holdfast.scrub")
        )

        log = get_logger("holdfast.rebuild")
        # RollbackRecovery checks the quorum itself. Unreadable objects must not keep all others degraded, and the
        # old contents stay in retired/.
        rebuild = partial(admin.put_drive_into_service, rebuild=True, force=True)
        self.rebuilder = DriveRebuilder(cluster, drives, path.repairer, log, job("rebuild"))
        self._drives, self._bootstrap = drives, formation.bootstrap
        self.rollback_check = RollbackCheck(
            cluster.me,
            drives,
            core.peers,
            core.membership,
            clock,
            formation.shake_hands,
            self._is_diverged,
            core.guard.pacer.wake,
        )
        self.partial_restore = PartialRestoreCheck(
            cluster, drives, core.membership, formation.bootstrap, self.rollback_check
        )
        self.rollback_check.return_review = self.partial_restore
        is_contested = self.partial_restore.is_contested
        self.rollback_recovery = RollbackRecovery(
            cluster, drives, rebuild, is_contested, clock, log
        )
        self.slot_recovery = SlotRecovery(cluster, drives, formation.agreement, is_contested, log)
        self.returned_drives = ReturnedDrives(core, formation, cluster)

        self.collector = TombstoneCollector(
            cluster, documents, job("tombstones"), metrics.repair, lambda: repairs.status.queue > 0
        )
        self.recounter = UsageRecounter(
            clock, drives, job("recount"), metrics.buckets, get_logger("holdfast.recount")
        )
        self.upload_sweep = UploadCleanupJob(
            cluster, path.lookup, lister, documents, path.buckets, uploads, job("upload-cleanup")
        )
        self.delivery = build_notification_job(core, path, engine.scheduler)

        objects, log = engine.objects, get_logger("holdfast.replication")
        may_copy = ReplicationRoleAuthorizer(objects, engine.identity, clock).may_replicate
        targets = engine.remote_targets
        self.collisions = CollisionGuard(cluster, path.buckets, engine.remote_owners, targets.names)
        dispatcher = engine.scheduler.dispatcher
        limiter = BandwidthLimiter(cluster, targets, dispatcher)
        versions = VersionSender(objects, targets, limiter, clock)
        self.replicator = Replicator(
            objects,
            engine.replication_queue,
            versions,
            targets,
            core.guard,
            clock,
            closest_canned_acl,
            may_copy,
            self.collisions,
        )
        sender = ClusterSender(cluster, self.replicator, targets, dispatcher)
        poller = OutboxPoller(documents, lister, clock, event_outbox.REPLICATION)
        self.replication = DeliveryJob(
            cluster, poller, sender, metrics.replication, log, job("replication")
        )
        self.replication_backlog = ReplicationBacklogCounter(documents, lister)
        self.deletion_sweep = DeletionSweep(
            objects,
            engine.replication_queue,
            lister,
            self.replication_backlog,
            job("resync"),
            has_targets=bool(targets.names),
        )
        self.resync = ResyncJob(
            objects,
            targets,
            engine.resync_scans,
            engine.replication_reports,
            lister,
            self.replication,
            self.replication_backlog,
            job("resync"),
            log,
        )
        self.migration = engine.migration.build_worker(
            versions.copy_version_to, job("migration"), core.settings.drive_reserve
        )
        self.waiting = WaitingOperations(objects, engine.migration, self.migration)

        vault, log = engine.vault_client, get_logger("holdfast.vault")
        self.vault_token = TokenRenewer(vault, clock, metrics.vault, log) if vault else None

    async def _is_diverged(self, drive_id: bytes) -> bool:
        drive = next((d for d in self._drives.local_drives() if d.drive_id == drive_id), None)
        return drive is not None and await self._bootstrap.exclude_if_diverged(drive.index)

    async def recover_damaged_drives(self) -> None:
        # A diverged copy of a drive looks rolled back, but must not be rebuilt.
        for drive in (*self._drives.local_drives(), *self._drives.damaged_slots()):
            if drive.fault == DriveFault.ROLLED_BACK:
                await self._bootstrap.exclude_if_diverged(drive.index)
        await self.partial_restore.run_once()
        await self.rollback_recovery.run_once()
        await self.slot_recovery.run_once()

    async def stop(self) -> None:
        await self.engine.runner.stop()  # first, or a job could start new deliveries
        self.delivery.stop()
        self.replication.stop()

    def publish_heartbeat_values(self) -> None:
        metrics, publish = self._core.metrics, self._core.membership.set_heartbeat_value
        cluster = self.engine.cluster
        self._core.membership.replace_heartbeat_values(SLOT_FIELDS, cluster.build_slot_fields())
        self._core.membership.replace_heartbeat_values(
            SET_FIELDS, self.rebalancer.heartbeat_fields()
        )
        publish(DRIVES_AVOIDED, cluster.own_avoided())
        if cluster.topology.has_layout:
            publish(DRIVES_FULL, cluster.own_full())
        self.engine.scheduler.sample()
        self.engine.scheduler.update_metrics(metrics.jobs)
        metrics.locks.set_locks_held(self.engine.locks.count_locks())
        metrics.locks.set_locks_revoked(self.engine.locks.table.broken)
        self.engine.evaluate_peers()


def _build_rebalancer(
    core: ProcessCore, steps: MoveSteps, path: DataPath, job: JobHandle
) -> Rebalancer:
    log = get_logger("holdfast.rebalance")
    return Rebalancer(path.cluster, core.dispatcher, path.documents, path.lister, job, log, steps)


def _build_pool_manager(
    core: ProcessCore, formation: ClusterFormation, lock_service: LockService
) -> UnfinalizedPools:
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

    return UnfinalizedPools(
        settings=core.settings,
        bootstrap=formation.bootstrap,
        access=formation.format_files,
        members=core.membership,
        shake_hands=formation.shake_hands,
        topology_lock=topology_lock,
        clock=core.clock,
        rng=core.rng,
        log=get_logger("holdfast.pools"),
    )
