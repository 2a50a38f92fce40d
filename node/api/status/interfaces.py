"""Protocols for the parts of a node that status reports read. The classes in node.app implement them."""

from __future__ import annotations

from typing import Protocol

from locks.driver import LockService
from node.base.config.settings import Settings
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum.cluster import Cluster
from node.cluster.rpc.client import PeerClient
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.bootstrap_rpc import ClusterHandshake
from node.cluster.state.lock_server import LockServer
from node.cluster.state.membership import Membership
from node.cluster.state.pools import PoolManager
from node.cluster.state.rollback_check import RollbackCheck
from node.cluster.state.topology import Topology
from node.cluster.state.upgrade import UpgradeFinalizer
from node.runtime.guard.guard import Guard
from node.runtime.interfaces import Clock
from node.runtime.observe.alerts import AlertMonitor
from node.runtime.observe.health import HealthChecks
from node.runtime.observe.log import Log
from node.runtime.observe.metrics import Metrics
from node.runtime.observe.metrics_history import MetricsHistory
from node.runtime.observe.ring_buffers import RingBuffer, TracedRequest
from node.runtime.system.shutdown import ShutdownSignal
from node.services.buckets.usage import UsageReader
from node.services.events.event_delivery import DeliveryJob
from node.services.identity.kms.keys import VaultKeyRing
from node.services.identity.kms.token_renewer import TokenRenewer
from node.services.identity.service import IdentityService
from node.services.jobs.repair_pause import RepairPauseFlag
from node.services.jobs.scheduler import JobScheduler
from node.services.object_jobs.inventory import InventoryJob
from node.services.object_jobs.lifecycle import LifecycleJob
from node.services.object_jobs.rebalance import Rebalancer
from node.services.objects.store import ObjectStore
from node.services.repair.in_doubt_resolver import InDoubtResolver
from node.services.repair.queue.drain import RepairQueue
from node.services.repair.rebuild.rebuilder import DriveRebuilder
from node.services.repair.rollback_recovery import RollbackRecovery
from node.services.repair.scan.scanner import RedundancyScanner
from node.services.repair.scrub import Scrubber
from node.services.replication.backlog import ReplicationBacklogCounter
from node.services.replication.resync_progress import ResyncScanStore


class CertificateStatus(Protocol):
    """Reports the TLS certificate problem of each affected node."""

    faults: dict[str, str]


class EngineStatusSource(Protocol):
    """The components that status reports read and that exist only after cluster bootstrap."""

    topology: Topology
    identity: IdentityService
    cluster: Cluster
    locks: LockServer
    lock_service: LockService
    rollback_check: RollbackCheck
    pools: PoolManager
    objects: ObjectStore
    vault_keys: VaultKeyRing | None
    vault_token: TokenRenewer | None
    pause: RepairPauseFlag
    scheduler: JobScheduler
    usages: UsageReader
    replication_backlog: ReplicationBacklogCounter
    replication_scans: ResyncScanStore
    redundancy_scanner: RedundancyScanner
    repairs: RepairQueue
    resolver: InDoubtResolver
    rebuilder: DriveRebuilder
    rollback_recovery: RollbackRecovery
    scrubber: Scrubber
    lifecycle: LifecycleJob
    inventories: InventoryJob
    rebalancer: Rebalancer
    replication: DeliveryJob

    def count_ready_lock_servers(self) -> int: ...


class NodeStatusSource(Protocol):
    """The components that status reports read and that exist from the start of the process."""

    settings: Settings
    incarnation: int
    shutdown: ShutdownSignal
    clock: Clock
    log: Log
    metrics: Metrics
    dispatcher: DriveDispatcher
    peers: PeerClient
    membership: Membership
    bootstrap: ClusterBootstrap
    handshake: ClusterHandshake
    upgrade: UpgradeFinalizer
    guard: Guard
    health: HealthChecks
    trace: RingBuffer[TracedRequest]
    history: MetricsHistory
    alerts: AlertMonitor

    @property
    def certificate_monitor(self) -> CertificateStatus | None: ...
    @property
    def engine(self) -> EngineStatusSource | None: ...
