"""Groups a node's components that need the cluster topology: locks, the object store, identities and jobs.

node.app.compose builds it after cluster bootstrap. It opens no port and does not read the environment.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable

from node.app.builders.data_path import build_cluster, build_data_path, build_lock_service
from node.app.builders.maintenance import build_pools, build_rebalancer, build_rebuild, build_repair
from node.app.builders.object_jobs import (
    build_inventories,
    build_lifecycle,
    build_notifications,
    build_replication,
)
from node.app.builders.object_store import build_endpoints, build_object_store, build_vault
from node.app.host import Host
from node.app.runner import Job, Runner
from node.buckets.repair_pause import PauseSwitch
from node.buckets.throttle import ClientLoad, Throttle
from node.buckets.usage import UsageRecounter
from node.cluster.lock_server import LOCKS_RECOVERING, LockServer
from node.cluster.rollback_check import RollbackCheck
from node.cluster.topology import Topology
from node.drives.startup_classification import DriveProbe
from node.errors import TargetFailed
from node.identity.directory_encryption import KeyEncryptionKeys
from node.identity.drive_copies import DriveCopies
from node.identity.interfaces import Broadcaster
from node.identity.kms.keys import VaultKeys
from node.identity.kms.token import TokenRenewer
from node.identity.master_keys import MasterKeys
from node.identity.replica import VERSION_NAME
from node.identity.service import create_identity
from node.limits import (
    IDENTITY_CATCH_UP_TIMEOUT_S,
    UNLOCK_FLUSH_S,
    WATERMARK_STARTUP_INTERVAL_S,
)
from node.migration.service import MigrationService
from node.object_jobs.replicator import Replicator
from node.objects.upload_sweep import UploadSweep
from node.observe.log import get_logger
from node.peer_api.identity_broadcast import PeerAndWorkerBroadcast, PeerBroadcast
from node.peer_api.inbound import Handler, PeerContext
from node.peer_api.storage import StorageHandlers
from node.quorum.erasure_sets import (
    CLIENTS,
    DRIVES_AVOIDED,
    DRIVES_ONLINE,
    DRIVES_REBUILDING,
    VIEW,
    SetMember,
)
from node.quorum.fan_out import FanOut
from node.repair.in_doubt_resolver import InDoubtResolver
from node.repair.scrub import Scrubber
from node.repair.tombstone_collector import TombstoneCollector
from node.rpc.methods import Method
from node.s3.authorization.acl import closest_canned_acl
from node.s3.authorization.replication_role import ReplicationRole

ACCESS_LOG_FLUSH_S = 2.0  # time to write pending access logs at shutdown
_RESPONSE_MARGIN_S = 0.1  # time for the response to reach the peer


class Engine:
    """Holds, starts and stops a node's locks, object store, identity service and background jobs."""

    vault_keys: VaultKeys | None
    vault_token: TokenRenewer | None

    def __init__(self, node: Host, topology: Topology, keks: KeyEncryptionKeys) -> None:
        self._node = node
        self.topology = topology
        self.locks = self._lock_server()
        self.lock_service = build_lock_service(node, topology, self.locks)
        self.cluster = cluster = build_cluster(node, topology, self.locks)
        self.data_path = path = build_data_path(node, cluster, self.lock_service)
        self.buckets = path.buckets
        self.storage = StorageHandlers(
            cluster.member, self.locks, node.gate, node.arena, node.clock
        )
        self.rollback_check = RollbackCheck(
            self.topology.me, node.gate, node.peers, node.membership, node.clock
        )
        self.pools = build_pools(node, self.lock_service)
        self.runner = Runner(node.guard, node.clock, node.rng, get_logger("holdfast.jobs"))
        self.clients = ClientLoad(node.activity, self._clients_elsewhere)
        self.throttle = throttle = Throttle(node.clock, self.clients.count)

        self.identity = create_identity(
            node.settings,
            topology.cluster_id,
            len(topology.lock_servers),
            documents=path.documents,
            copies=self._copies(),
            spread=self._broadcaster(),
            guard=node.guard,
            clock=node.clock,
            rng=node.rng,
            metrics=node.metrics.identity,
            publish=node.membership.publish,
            highest_seen=self._newest_identities,
            below=self.pools.below,
            keks=keks,
        )
        own_keys = MasterKeys(lambda: self.identity, node.clock, node.rng)
        self.vault_keys, self.vault_token = build_vault(node, cluster, own_keys)
        endpoints = build_endpoints(node)
        self.objects = objects = build_object_store(
            node, path, self.vault_keys or own_keys, endpoints
        )
        self.usages = objects.deps.usages
        self.walks = objects.deps.scans

        self.cold, self.lifecycle = build_lifecycle(node, path, objects, endpoints, throttle)
        self.inventories = build_inventories(node, path, objects, throttle)
        self.delivery = build_notifications(node, path)
        role = ReplicationRole(objects, self.identity, node.clock)
        self.replicator = replicator = Replicator(
            objects, endpoints, node.guard, node.clock, closest_canned_acl, role.may_copy
        )
        self.replication, self.resync = build_replication(node, path, objects, replicator, throttle)
        self.migration = MigrationService(
            objects,
            path.documents,
            replicator.copy_to,
            endpoints,
            throttle,
            get_logger("holdfast.migration"),
            lambda name, deadline: self.identity.changes.create_master_key(name, deadline=deadline),
        )

        self.pause = pause = PauseSwitch(path.documents)
        self.repairs, self.census, self.completion_check = build_repair(node, path, pause, throttle)
        self.rebuilder, self.rollback_recovery = build_rebuild(node, path, pause, throttle)
        self.rebalancer = build_rebalancer(node, path, pause, throttle)
        self.resolver = InDoubtResolver(cluster, node.gate, path.repairer, node.metrics.repair)
        self.collector = TombstoneCollector(
            cluster,
            node.gate,
            path.repairer,
            node.metrics.repair,
            lambda: self.repairs.status.queue > 0,
        )
        self.scrubber = Scrubber(
            cluster, node.gate, throttle, node.metrics.integrity, get_logger("holdfast.scrub")
        )
        self.recounter = UsageRecounter(
            cluster, node.gate, throttle, node.metrics.buckets, get_logger("holdfast.usage")
        )
        self.upload_sweep = UploadSweep(
            cluster, path.lookup, path.lister, path.buckets, objects.deps.uploads
        )

    @property
    def handlers(self) -> dict[Method, Handler]:
        """The peer methods that the engine serves."""
        storage, has_workers = self.storage, self._node.notify_bucket_change is not None
        return {
            Method.PREPARE: storage.prepare,
            Method.COMMIT: storage.commit,
            Method.FINISH: storage.finish,
            Method.DRIVE_OPS: storage.run_ops,
            Method.LOCK: storage.lock,
            Method.IDENTITY: self._on_identity,
            Method.BUCKET: self._on_bucket if has_workers else self.buckets.on_changed,
        }

    def start(self, jobs: Iterable[Job]) -> None:
        """Binds the drives, then starts the lock server, the identity service and `jobs`."""
        self._bind(self.topology)
        self._start_services()
        self.identity.start()
        for job in jobs:
            self.runner.start(job)

    # ---- overridden in workers (node.app.worker) ------------------------------------------------
    def _lock_server(self) -> LockServer:
        node, topology = self._node, self.topology
        return LockServer(
            topology.me,
            topology.lock_servers,
            node.incarnation,
            node.clock,
            node.membership,
            node.peers,
        )

    def _start_services(self) -> None:
        """Starts the rollback check and the lock server, which other nodes wait for."""

        async def check(_deadline: float) -> None:
            await self.rollback_check.run_once()

        due = self.rollback_check.is_due
        self.runner.start(
            Job(name="vouch", interval_s=WATERMARK_STARTUP_INTERVAL_S, work=check, is_due=due)
        )
        self.locks.start()

    def _copies(self) -> DriveCopies:
        return DriveCopies(self._node.gate, self._node.clock)

    def _broadcaster(self) -> Broadcaster:
        node = self._node
        peers = PeerBroadcast(node.peers, node.membership)
        if node.notify_identity_change is None:
            return peers
        return PeerAndWorkerBroadcast(peers, node.notify_identity_change)

    def _newest_identities(self) -> int:
        """Returns the highest version of the identities that this process knows of."""
        states = self._node.membership.states()
        return max((state.versions.get(VERSION_NAME, 0) for state in states), default=0)

    # ---- called by the node and its peers -------------------------------------------------------
    def lock_servers(self) -> int:
        """Returns the number of lock servers that have finished recovery."""
        membership, servers = self._node.membership, self.topology.lock_servers
        serving = int(self.topology.me in servers and not self.locks.table.recovering)
        serving += sum(
            membership.state(peer).versions.get(LOCKS_RECOVERING) == 0
            for peer in membership.alive()
            if peer in servers
        )
        return serving

    async def stop(self) -> None:
        await self.runner.stop()
        self.delivery.stop()
        self.replication.stop()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ACCESS_LOG_FLUSH_S):
                await self.objects.access_log.deliver(everything=True)
        await self.identity.close()
        await self._flush_unlocks()
        await self.lock_service.aclose()
        await self.locks.stop()

    async def _flush_unlocks(self) -> None:
        """Waits until one-way unlocks have arrived, which a response to a later call on the same lane proves."""
        membership = self._node.membership
        deadline = self._node.clock.monotonic() + UNLOCK_FLUSH_S
        fan_out: FanOut[str, object] = FanOut()
        for peer in membership.alive():
            nothing = SetMember(peer, (), ())
            fan_out.add(peer, self.cluster.run_ops(nothing, (), deadline=deadline))
        await fan_out.until_only_quiet_pending(membership.is_quiet)

    def adopt(self, topology: Topology, drives: tuple[DriveProbe, ...]) -> None:
        """Applies a changed topology (drives, pools or nodes) while requests continue."""
        self.topology = topology
        self.cluster.update(topology)
        self.lock_service.servers = topology.lock_servers
        self.identity.resize(len(topology.lock_servers))
        self._bind(topology)
        for finding in drives:
            if finding.is_wrong_drive:
                self._node.gate.bind(finding.drive, b"")

    def _bind(self, topology: Topology) -> None:
        # A write should survive the loss of a node (with one node, of a drive), as far as parity allows.
        self._node.metrics.quorum.margin_wanted(
            {
                view.index: min(
                    view.drives_per_node if len(view.members) > 1 else 1, view.n - view.geometry.k
                )
                for view in self.cluster.views
            }
        )
        for erasure_set, position in topology.local_slots:
            slot = erasure_set.slots[position]
            self._node.gate.bind(slot.drive, slot.drive_id, f"{erasure_set.index}-{position}")
        self.rollback_check.adopt(topology)

    async def _on_identity(self, _context: object, payload: bytes) -> bytes:
        answer = await self.identity.handle_announcement(payload)
        if self._node.notify_identity_change is not None:
            deadline = self._node.clock.monotonic() + IDENTITY_CATCH_UP_TIMEOUT_S
            await self._node.notify_identity_change(payload, deadline)
        return answer

    async def _on_bucket(self, context: PeerContext, notice: bytes) -> bytes:
        """Handles a peer's bucket change, and responds only when every worker has dropped its cached copy."""
        answer = self.buckets.on_changed(context, notice)
        assert self._node.notify_bucket_change is not None
        if not await self._node.notify_bucket_change(notice, context.deadline - _RESPONSE_MARGIN_S):
            raise TargetFailed("some workers of this node have not confirmed the change yet")
        return answer

    def _clients_elsewhere(self) -> list[int]:
        membership = self._node.membership
        return [membership.published_by(peer, CLIENTS) for peer in membership.alive()]

    def gauge(self) -> None:
        metrics, publish = self._node.metrics, self._node.membership.publish
        publish(DRIVES_REBUILDING, self._node.gate.rebuilding())
        publish(VIEW, self.cluster.node_view_number)
        publish(CLIENTS, self.clients.tick())
        for name, revision in self.rebalancer.publish().items():
            publish(name, revision)
        publish(DRIVES_ONLINE, self._node.gate.online())
        publish(DRIVES_AVOIDED, self.cluster.own_avoided())
        metrics.locks.locks_held(self.locks.table.size)
        metrics.locks.locks_broken(self.locks.table.broken)
        self.cluster.latencies.evaluate(metrics.quorum)
        for view in self.cluster.views:
            online = self.cluster.online(view)
            rebuilt = len(online - self.cluster.rebuilding_slots(view))
            geometry = view.geometry
            metrics.quorum.set_health(
                view.index, len(online), rebuilt - geometry.k, rebuilt - geometry.write_quorum
            )
