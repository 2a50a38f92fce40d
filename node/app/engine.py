"""Groups a node's components that need the cluster topology: locks, the object store, identities and jobs.

node.app.storage_node builds it after cluster bootstrap. It opens no port and does not read the environment.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable

from node.api.peer.identity_broadcast import PeerAndWorkerBroadcaster, PeerIdentityBroadcaster
from node.api.peer.storage_handlers import StorageHandlers
from node.api.s3.authorization.acl import closest_canned_acl
from node.api.s3.authorization.replication_role import ReplicationRoleAuthorizer
from node.app.builders.data_path import build_data_path, build_lock_service, build_quorum_cluster
from node.app.builders.maintenance import (
    build_drive_rebuilder,
    build_pool_manager,
    build_rebalancer,
    build_repair_jobs,
    build_scheduler,
)
from node.app.builders.object_jobs import (
    build_inventory_job,
    build_lifecycle_jobs,
    build_notification_job,
    build_replication_jobs,
)
from node.app.builders.object_store import (
    build_object_store,
    build_remote_targets,
    build_vault_key_ring,
)
from node.app.job_runner import JobRunner, PeriodicJob
from node.app.node_components import NodeComponents
from node.base.config.feature_levels import SCALE
from node.base.errors import TargetFailed
from node.base.limits import (
    IDENTITY_CATCH_UP_TIMEOUT_S,
    UNLOCK_FLUSH_S,
)
from node.cluster.drives.startup_classification import DriveClassification
from node.cluster.quorum.cluster import (
    DRIVES_AVOIDED,
    DRIVES_ONLINE,
    DRIVES_REBUILDING,
    VIEW,
    SetMember,
)
from node.cluster.quorum.fan_out import FanOut
from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.server import CallContext, Handler
from node.cluster.state.lock_server import LOCKS_RECOVERING
from node.cluster.state.rollback_check import RollbackCheck
from node.cluster.state.topology import Topology
from node.migration.service import MigrationService
from node.runtime.observe.log import get_logger
from node.services.identity.account_shares import get_owner_share
from node.services.identity.directory_encryption import KeyEncryptionKeys
from node.services.identity.interfaces import VersionBroadcaster
from node.services.identity.kms.keys import VaultKeyRing
from node.services.identity.kms.token_renewer import TokenRenewer
from node.services.identity.local_copies import LocalDirectoryCopies
from node.services.identity.master_keys import MasterKeyRing
from node.services.identity.replica import VERSION_NAME
from node.services.identity.service import create_identity_service
from node.services.jobs.repair_pause import RepairPauseFlag
from node.services.objects.upload_cleanup import UploadCleanupJob
from node.services.repair.in_doubt_resolver import InDoubtResolver
from node.services.repair.scrub import Scrubber
from node.services.repair.tombstones.collector import TombstoneCollector
from node.services.repair.usage_recount import UsageRecounter
from node.services.replication.backlog import ReplicationBacklogCounter
from node.services.replication.replicator import Replicator
from node.services.replication.resync_progress import ResyncScanStore

ACCESS_LOG_FLUSH_S = 2.0  # time to write pending access logs at shutdown
_RESPONSE_MARGIN_S = 0.1  # time for the response to reach the peer


class NodeEngine:
    """Holds, starts and stops a node's locks, object store, identity service and background jobs."""

    vault_keys: VaultKeyRing | None
    vault_token: TokenRenewer | None

    def __init__(self, node: NodeComponents, topology: Topology, keks: KeyEncryptionKeys) -> None:
        self._node = node
        self.topology = topology
        self.locks = node.build_lock_server(topology)
        self.lock_service = build_lock_service(node, topology, self.locks)
        self.cluster = cluster = build_quorum_cluster(node, topology, self.locks)
        self.data_path = path = build_data_path(node, cluster, self.lock_service)
        self.buckets = path.buckets
        self.storage = StorageHandlers(
            cluster.member, self.locks, node.dispatcher, node.arena, node.clock
        )
        self.rollback_check = RollbackCheck(
            self.topology.me, node.dispatcher, node.peers, node.membership, node.clock
        )
        self.pools = build_pool_manager(node, self.lock_service)
        self.runner = JobRunner(node.guard, node.clock, node.rng, get_logger("holdfast.jobs"))
        self.pause = pause = RepairPauseFlag(path.documents)
        self.scheduler = scheduler = build_scheduler(node, path, pause)

        self.identity = create_identity_service(
            node.settings,
            topology.cluster_id,
            len(topology.lock_servers),
            documents=path.documents,
            copies=self._build_local_identity_store(),
            broadcaster=self._build_identity_broadcaster(),
            guard=node.guard,
            clock=node.clock,
            rng=node.rng,
            metrics=node.metrics.identity,
            publish=node.membership.set_heartbeat_value,
            highest_seen=self._highest_identity_version,
            below=self.pools.nodes_below_feature_level,
            can_use_log=self._can_use_identity_log,
            keks=keks,
        )
        self.buckets.lister.is_account = lambda owner: self.identity.is_account(owner)
        self.buckets.get_share = lambda owner: get_owner_share(self.identity, owner)
        self.identity.directory_writer.relabel_buckets = self.buckets.label_for_default_account
        own_keys = MasterKeyRing(lambda: self.identity, node.clock, node.rng)
        self.vault_keys, self.vault_token = build_vault_key_ring(node, cluster, own_keys)
        endpoints = build_remote_targets(node)
        self.objects = objects = build_object_store(
            node, path, self.vault_keys or own_keys, endpoints, topology.cluster_id
        )
        self.usages = objects.usage_reader
        self.replication_backlog = ReplicationBacklogCounter(path.documents, path.lister)
        self.replication_scans = ResyncScanStore(path.documents, node.clock)

        self.cold, self.lifecycle = build_lifecycle_jobs(node, path, objects, endpoints, scheduler)
        self.inventories = build_inventory_job(node, path, objects, scheduler)
        self.delivery = build_notification_job(node, path, scheduler)
        role = ReplicationRoleAuthorizer(objects, self.identity, node.clock)
        self.replicator = replicator = Replicator(
            objects, endpoints, node.guard, node.clock, closest_canned_acl, role.may_replicate
        )
        self.replication, self.resync = build_replication_jobs(
            node, path, objects, replicator, scheduler
        )
        self.migration = MigrationService(
            objects,
            path.documents,
            replicator.copy_version_to,
            endpoints,
            scheduler.job("migration"),
            get_logger("holdfast.migration"),
            lambda name, deadline: self.identity.directory_writer.create_master_key(
                name, deadline=deadline
            ),
        )

        self.repairs, self.redundancy_scanner, self.completion_check = build_repair_jobs(
            node, path, scheduler
        )
        self.rebuilder, self.rollback_recovery = build_drive_rebuilder(
            node, path, scheduler.job("rebuild")
        )
        self.rebalancer = build_rebalancer(node, path, scheduler.job("rebalance"))
        self.resolver = InDoubtResolver(
            cluster, node.dispatcher, path.repairer, scheduler.job("in-doubt"), node.metrics.repair
        )
        self.collector = TombstoneCollector(
            cluster,
            path.documents,
            scheduler.job("tombstones"),
            node.metrics.repair,
            lambda: self.repairs.status.queue > 0,
        )
        self.scrubber = Scrubber(
            cluster,
            node.dispatcher,
            scheduler.job("scrub"),
            node.metrics.integrity,
            get_logger("holdfast.scrub"),
        )
        self.recounter = UsageRecounter(
            node.clock,
            node.dispatcher,
            scheduler.job("recount"),
            node.metrics.buckets,
            get_logger("holdfast.recount"),
        )
        self.upload_sweep = UploadCleanupJob(
            cluster,
            path.lookup,
            path.lister,
            path.documents,
            path.buckets,
            objects.uploads,
            scheduler.job("upload-cleanup"),
        )

    @property
    def rpc_handlers(self) -> dict[RpcMethod, Handler]:
        storage, has_workers = self.storage, self._node.notify_bucket_change is not None
        on_bucket = (
            self._on_bucket_change if has_workers else self.buckets.cache.handle_invalidation
        )
        return {
            RpcMethod.PREPARE: storage.handle_prepare,
            RpcMethod.COMMIT: storage.handle_commit,
            RpcMethod.FINISH: storage.handle_write_outcome,
            RpcMethod.DRIVE_OPS: storage.handle_drive_ops,
            RpcMethod.LOCK: storage.handle_lock_request,
            RpcMethod.IDENTITY: self._on_identity_change,
            RpcMethod.BUCKET: on_bucket,
            RpcMethod.JOB: self._on_range_call,
        }

    def start(self, jobs: Iterable[PeriodicJob]) -> None:
        """Binds the drives, then starts the lock server, the identity service and `jobs`."""
        self._bind_drives_to_slots(self.topology)
        self._start_node_wide_services()
        self.identity.start()
        for job in jobs:
            self.runner.start(job)

    # ---- overridden in workers (node.app.worker) ------------------------------------------------
    def _start_node_wide_services(self) -> None:
        """Starts the rollback check and the lock server, which other nodes wait for."""

        async def check(_deadline: float) -> None:
            await self.rollback_check.run_once()

        self.runner.start(PeriodicJob("rollback-check", check, self.rollback_check.is_due))
        self.locks.start()

    def _build_local_identity_store(self) -> LocalDirectoryCopies:
        return LocalDirectoryCopies(self._node.dispatcher, self._node.clock)

    def _build_identity_broadcaster(self) -> VersionBroadcaster:
        node = self._node
        peers = PeerIdentityBroadcaster(node.peers, node.membership)
        if node.notify_identity_change is None:
            return peers
        return PeerAndWorkerBroadcaster(peers, node.notify_identity_change)

    def _can_use_identity_log(self) -> bool:
        """The conversion cannot be undone, so a node that this process has never seen counts as an old one."""
        old_nodes = self.pools.nodes_below_feature_level(SCALE, self.topology.lock_servers)
        return self.cluster.is_upgrade_finalized and not old_nodes

    def _highest_identity_version(self) -> int:
        states = self._node.membership.peer_states()
        return max((state.versions.get(VERSION_NAME, 0) for state in states), default=0)

    # ---- called by the node and its peers -------------------------------------------------------
    def count_ready_lock_servers(self) -> int:
        """Returns the number of lock servers that have finished recovery."""
        membership, servers = self._node.membership, self.topology.lock_servers
        serving = int(self.topology.me in servers and not self.locks.table.recovering)
        serving += sum(
            membership.peer_state(peer).versions.get(LOCKS_RECOVERING) == 0
            for peer in membership.online_peers()
            if peer in servers
        )
        return serving

    async def stop(self) -> None:
        await self.runner.stop()
        await self.scheduler.executor.stop()
        self.delivery.stop()
        self.replication.stop()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ACCESS_LOG_FLUSH_S):
                await self.objects.access_log.flush(everything=True)
        await self.identity.close()
        await self._wait_for_unlock_delivery()
        await self.lock_service.aclose()
        await self.locks.stop()

    async def _wait_for_unlock_delivery(self) -> None:
        """Waits until one-way unlocks have arrived, which a response to a later call on the same lane proves."""
        membership = self._node.membership
        deadline = self._node.clock.monotonic() + UNLOCK_FLUSH_S
        fan_out: FanOut[str, object] = FanOut()
        for peer in membership.online_peers():
            nothing = SetMember(peer, (), ())
            fan_out.add(peer, self.cluster.run_drive_ops(nothing, (), deadline=deadline))
        await fan_out.wait_for_responsive_nodes(membership.has_no_recent_traffic)

    def apply_topology(self, topology: Topology, drives: tuple[DriveClassification, ...]) -> None:
        """Applies a changed topology (drives, pools or nodes) while requests continue."""
        self.topology = topology
        self.cluster.update_topology(topology)
        self.lock_service.servers = topology.lock_servers
        self.identity.set_node_count(len(topology.lock_servers))
        self._bind_drives_to_slots(topology)
        for probe in drives:
            if probe.is_wrong_drive:
                self._node.dispatcher.bind_drive_id(probe.drive, b"")

    def _bind_drives_to_slots(self, topology: Topology) -> None:
        # A write should survive the loss of a node (with one node, of a drive), as far as parity allows.
        self._node.metrics.quorum.set_required_spare_shards(
            {
                view.index: min(
                    view.drives_per_node if len(view.members) > 1 else 1, view.n - view.geometry.k
                )
                for view in self.cluster.views
            }
        )
        for erasure_set, position in topology.local_slots:
            slot = erasure_set.slots[position]
            self._node.dispatcher.bind_drive_id(
                slot.drive, slot.drive_id, f"{erasure_set.index}-{position}"
            )
        self.rollback_check.apply_topology(topology)

    async def _on_identity_change(self, _context: object, payload: bytes) -> bytes:
        response = await self.identity.handle_version_announcement(payload)
        if self._node.notify_identity_change is not None:
            deadline = self._node.clock.monotonic() + IDENTITY_CATCH_UP_TIMEOUT_S
            await self._node.notify_identity_change(payload, deadline)
        return response

    async def _on_bucket_change(self, context: CallContext, notice: bytes) -> bytes:
        """Handles a peer's bucket change, and responds only when every worker has dropped its cached copy."""
        response = self.buckets.cache.handle_invalidation(context, notice)
        assert self._node.notify_bucket_change is not None
        if not await self._node.notify_bucket_change(notice, context.deadline - _RESPONSE_MARGIN_S):
            raise TargetFailed("some workers of this node have not confirmed the change yet")
        return response

    async def _on_range_call(self, context: CallContext, payload: bytes) -> bytes:
        return await self.scheduler.dispatcher.handle_call(payload, context.deadline)

    def publish_heartbeat_values(self) -> None:
        metrics, publish = self._node.metrics, self._node.membership.set_heartbeat_value
        publish(DRIVES_REBUILDING, self._node.dispatcher.rebuilding_drives_bitmask())
        publish(VIEW, self.cluster.replacements_known_to_node)
        for name, revision in self.rebalancer.heartbeat_fields().items():
            publish(name, revision)
        publish(DRIVES_ONLINE, self._node.dispatcher.online_drives_bitmask())
        publish(DRIVES_AVOIDED, self.cluster.own_avoided())
        self.scheduler.sample()
        self.scheduler.update_metrics(metrics.jobs)
        metrics.locks.set_locks_held(self.locks.count_locks())
        metrics.locks.set_locks_revoked(self.locks.table.broken)
        self.cluster.latencies.update_slow_nodes(metrics.quorum)
        self.cluster.update_rebuilding_nodes()
        self.cluster.backpressure.refresh()  # also publishes the delays of the drives
        for view in self.cluster.views:
            online = self.cluster.online_slots(view)
            rebuilt = len(online - self.cluster.rebuilding_slots(view))
            geometry = view.geometry
            metrics.quorum.record_set_health(
                view.index, len(online), rebuilt - geometry.k, rebuilt - geometry.write_quorum
            )
