"""The engine of the main process or a worker: its locks, identities and object store, which need the topology.

It is built after cluster bootstrap. It opens no port and does not read the environment.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from functools import partial

from node.api.minio.policy_names import PolicyNames
from node.api.peer.identity_broadcast import PeerAndWorkerBroadcaster, PeerIdentityBroadcaster
from node.api.peer.storage_handlers import StorageHandlers
from node.app.builders.data_path import (
    DataPath,
    build_data_path,
    build_lock_service,
    build_quorum_cluster,
)
from node.app.builders.object_jobs import build_inventory_job, build_lifecycle_jobs
from node.app.builders.object_store import (
    build_object_store,
    build_remote_owners,
    build_remote_targets,
    build_replication_queue,
    build_vault_key_ring,
)
from node.app.builders.scheduler import build_scheduler, register_range_handlers
from node.app.builders.standby import build_standby
from node.app.core import ProcessCore
from node.app.job_runner import JobRunner, PeriodicJob
from node.app.siblings import Siblings
from node.base.config.feature_levels import SCALE
from node.base.errors import Unavailable
from node.base.limits import UNLOCK_FLUSH_S
from node.cluster.drives.monitored_drive import DriveState
from node.cluster.drives.startup_classification import DriveClassification
from node.cluster.quorum.cluster import SetMember
from node.cluster.quorum.fan_out import FanOut
from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.server import CallContext, Handler
from node.cluster.state.heartbeat_fields import nodes_below_feature_level
from node.cluster.state.lock_server import LOCKS_RECOVERING
from node.cluster.state.topology import Topology
from node.migration.minio_drives.drives import MinioDrives
from node.migration.service import MigrationService
from node.runtime.observe.log import get_logger
from node.services.events.event_listeners import EventListeners
from node.services.identity.directory_encryption import KeyEncryptionKeys
from node.services.identity.interfaces import VersionBroadcaster
from node.services.identity.kms.client import VaultTransitClient
from node.services.identity.kms.keys import VaultKeyRing
from node.services.identity.master_keys import MasterKeyRing
from node.services.identity.replica import VERSION_NAME
from node.services.identity.service import IdentityService, create_identity_service
from node.services.jobs.repair_pause import RepairPauseFlag
from node.services.replication.reports import ReportStore
from node.services.replication.resync_progress import ResyncScanStore
from node.services.standby.change_log import ChangeLog
from node.services.standby.write_gate import WriteGate

ACCESS_LOG_FLUSH_S = 2.0  # time to write pending access logs at shutdown
CHANGE_LOG_FLUSH_S = 2.0


class NodeEngine:
    """Serves the requests of clients and peers, and runs the key ranges of background jobs."""

    vault_keys: VaultKeyRing | None
    vault_client: VaultTransitClient | None

    def __init__(
        self,
        core: ProcessCore,
        siblings: Siblings,
        listeners: EventListeners,
        topology: Topology,
        keks: KeyEncryptionKeys,
    ) -> None:
        self._core = core
        self.topology = topology
        self.nodes_below_feature_level = partial(
            nodes_below_feature_level, topology.me, core.membership
        )
        self.locks = siblings.build_lock_server(core, topology)
        self.lock_service = build_lock_service(core, topology, self.locks)
        self._apply_voters()
        self.cluster = cluster = build_quorum_cluster(core, siblings, topology, self.locks)
        # Buckets and identities need each other, so the former get a function.
        path = build_data_path(core, siblings, cluster, self.lock_service, lambda: self.identity)
        self.data_path: DataPath = path
        self.buckets = path.buckets
        self.storage = StorageHandlers(
            cluster.member, self.locks, core.dispatcher, core.arena, core.clock
        )
        self.identity: IdentityService = self._build_identity_service(siblings, keks)
        links = self.identity.standby_link
        self.change_log = ChangeLog(cluster, path.documents, core.rng, links)
        self.write_gate = WriteGate(cluster, path.writer, links, self.change_log)
        links.set_listener(self.write_gate.apply_link)
        own_keys = MasterKeyRing(lambda: self.identity, core.clock, core.rng)
        self.vault_keys, self.vault_client = build_vault_key_ring(core, cluster, own_keys)
        self.remote_targets = endpoints = build_remote_targets(core)
        self.remote_owners = owners = build_remote_owners(
            core, path, endpoints, lambda: self.identity
        )
        self.replication_queue = build_replication_queue(core, path)
        self.objects = objects = build_object_store(
            core,
            path,
            self.vault_keys or own_keys,
            endpoints,
            self.replication_queue,
            owners,
            listeners,
            topology.cluster_id,
        )
        self.usages = objects.usage_reader

        self._list_failing_jobs_of_workers = siblings.list_failing_jobs
        self.runner = JobRunner(core.guard, core.clock, core.rng, get_logger("holdfast.jobs"))
        self.pause = RepairPauseFlag(path.documents)
        self.scheduler = scheduler = build_scheduler(core, siblings, path, self.pause)
        scheduler.is_standby = lambda: self.write_gate.refuses_changes
        objects.access_log.is_standby = lambda: self.write_gate.is_standby
        register_range_handlers(core, path, objects, endpoints, scheduler)
        self.cold, self.lifecycle = build_lifecycle_jobs(core, path, objects, endpoints, scheduler)
        self.cold.is_standby = scheduler.is_standby
        self.inventories = build_inventory_job(core, path, objects, scheduler)
        self.standby = build_standby(
            core, objects, path.documents, self.identity, scheduler.job("standby")
        )
        self.resync_scans = ResyncScanStore(path.documents, core.clock)
        self.replication_reports = ReportStore(path.documents, endpoints.servers)
        self.migration = MigrationService(
            objects,
            path.documents,
            endpoints,
            MinioDrives(
                core.settings.local_drive_paths,
                self._list_hung_drives,
                core.machine.files,
                core.clock,
                has_random_etags=core.settings.minio_has_random_etags,
            ),
            lambda name, deadline: self.identity.directory_writer.create_master_key(
                name, deadline=deadline
            ),
        )

    def _list_hung_drives(self) -> list[str]:
        drives = self._core.dispatcher.local_drives()
        return [drive.path for drive in drives if drive.state is DriveState.HUNG]

    def _build_identity_service(
        self, siblings: Siblings, keks: KeyEncryptionKeys
    ) -> IdentityService:
        core, topology = self._core, self.topology
        broadcaster: VersionBroadcaster = PeerIdentityBroadcaster(
            core.peers, core.membership, lambda: self.topology
        )
        if siblings.notify_identity_change is not None:
            broadcaster = PeerAndWorkerBroadcaster(broadcaster, siblings.notify_identity_change)

        def highest_seen() -> int:
            seen = core.membership.highest_peer_heartbeat_value(VERSION_NAME)
            return max(siblings.announced_identity_version(), seen)

        return create_identity_service(
            core.settings,
            topology.cluster_id,
            len(topology.lock_servers),
            documents=self.data_path.documents,
            copies=siblings.identity_copies(core.dispatcher, core.clock),
            broadcaster=broadcaster,
            guard=core.guard,
            clock=core.clock,
            rng=core.rng,
            metrics=core.metrics.identity,
            publish=core.membership.set_heartbeat_value,
            highest_seen=highest_seen,
            below=self.nodes_below_feature_level,
            can_use_log=self._can_use_identity_log,
            keks=keks,
            relabel_buckets=self.buckets.label_for_default_account,
            policy_naming=PolicyNames(core.settings.minio_compatible),
        )

    @property
    def rpc_handlers(self) -> dict[RpcMethod, Handler]:
        storage = self.storage
        return {
            RpcMethod.PREPARE: storage.handle_prepare,
            RpcMethod.COMMIT: storage.handle_commit,
            RpcMethod.FINISH: storage.handle_write_outcome,
            RpcMethod.DRIVE_OPS: storage.handle_drive_ops,
            RpcMethod.LOCK: storage.handle_lock_request,
            RpcMethod.IDENTITY: self._on_identity_change,
            RpcMethod.BUCKET: self.buckets.cache.handle_invalidation,
            RpcMethod.JOB: self._on_range_call,
        }

    def start(self, jobs: Iterable[PeriodicJob]) -> None:
        """Binds the drives, then starts the identity service and `jobs`."""
        self._bind_drives_to_slots(self.topology)
        self.identity.start()
        for job in jobs:
            self.runner.start(job)

    def _can_use_identity_log(self) -> bool:
        """The conversion cannot be undone, so a node that this process has never seen counts as an old one."""
        old_nodes = self.nodes_below_feature_level(SCALE, self.topology.lock_servers)
        return self.cluster.is_upgrade_finalized and not old_nodes

    def count_ready_lock_servers(self) -> int:
        """Returns the number of lock servers that have finished recovery."""
        membership, servers = self._core.membership, self.topology.lock_servers
        serving = int(self.topology.me in servers and not self.locks.table.recovering)
        serving += sum(
            membership.peer_state(peer).versions.get(LOCKS_RECOVERING) == 0
            for peer in membership.online_peers()
            if peer in servers
        )
        return serving

    def list_failing_jobs(self) -> dict[str, str]:
        """Returns the error of each job that keeps failing in this process or its workers."""
        return self._list_failing_jobs_of_workers() | self.runner.failures.list_lasting()

    async def stop(self) -> None:
        await self.runner.stop()
        self.standby.close()
        await self.scheduler.executor.stop()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ACCESS_LOG_FLUSH_S):
                await self.objects.access_log.flush(everything=True)
        with contextlib.suppress(Unavailable):
            deadline = self._core.clock.monotonic() + CHANGE_LOG_FLUSH_S
            await self.change_log.wait_until_stored(deadline)
        await self.identity.close()
        await self._wait_for_unlock_delivery()
        await self.lock_service.aclose()
        await self.locks.stop()

    async def _wait_for_unlock_delivery(self) -> None:
        """Waits until one-way unlocks have arrived, which a response to a later call on the same lane proves."""
        membership = self._core.membership
        deadline = self._core.clock.monotonic() + UNLOCK_FLUSH_S
        fan_out: FanOut[str, object] = FanOut()
        for peer in membership.online_peers():
            nothing = SetMember(peer, (), ())
            fan_out.add(peer, self.cluster.run_drive_ops(nothing, (), deadline=deadline))
        await fan_out.wait_for_responsive_nodes(membership.has_no_recent_traffic)

    def apply_topology(self, topology: Topology, drives: tuple[DriveClassification, ...]) -> None:
        """Applies a changed topology (drives, pools or nodes) while requests continue."""
        self.topology = topology
        self.cluster.update_topology(topology)
        self._apply_voters()
        self.identity.set_node_count(len(topology.lock_servers))
        self._bind_drives_to_slots(topology)
        for probe in drives:
            if probe.is_wrong_drive and not self._core.dispatcher.follows_layout:
                self._core.dispatcher.bind_drive_id(probe.drive, b"")

    def _apply_voters(self) -> None:
        self.locks.apply_voters_revision(self.topology.voters_revision)
        self.lock_service.set_servers(self.topology.lock_servers, self.topology.voters_revision)

    def _bind_drives_to_slots(self, topology: Topology) -> None:
        # A write should survive the loss of a node (with one node, of a drive), as far as parity allows.
        self._core.metrics.quorum.set_required_spare_shards(
            {
                view.index: min(
                    view.drives_per_node if len(view.members) > 1 else 1, view.n - view.geometry.k
                )
                for view in self.cluster.views
            }
        )
        if self._core.dispatcher.follows_layout:
            return
        for erasure_set, position in topology.local_slots:
            slot = erasure_set.slots[position]
            self._core.dispatcher.bind_drive_id(
                slot.drive, slot.slot_id, f"{erasure_set.index}-{position}"
            )

    async def _on_identity_change(self, context: CallContext, payload: bytes) -> bytes:
        return await self.identity.handle_version_announcement(payload, context.deadline)

    async def _on_range_call(self, context: CallContext, payload: bytes) -> bytes:
        return await self.scheduler.dispatcher.handle_call(payload, context.deadline)

    def evaluate_peers(self) -> None:
        self.cluster.latencies.forget_former_nodes(self.topology.nodes, self._core.metrics.quorum)
        self.cluster.latencies.update_slow_nodes(self._core.metrics.quorum)
        self.cluster.update_rebuilding_nodes()
        self.cluster.update_drive_failures()
        self.cluster.release_unused_views()
        self.cluster.backpressure.refresh()  # also publishes the delays of the drives
