"""Protocols for the parts of a node that status reports read. The classes in node.app implement them."""

from __future__ import annotations

from typing import Protocol

from locks.driver import LockService
from node.buckets.repair_pause import RepairPauseFlag
from node.buckets.resync_progress import ResyncScanStore
from node.buckets.usage import UsageReader
from node.cluster.bootstrap import ClusterBootstrap
from node.cluster.bootstrap_rpc import ClusterHandshake
from node.cluster.lock_server import LockServer
from node.cluster.membership import Membership
from node.cluster.pools import PoolManager
from node.cluster.rollback_check import RollbackCheck
from node.cluster.topology import Topology
from node.cluster.upgrade import UpgradeFinalizer
from node.config.settings import Settings
from node.drives.dispatcher import DriveDispatcher
from node.guard.guard import Guard
from node.identity.kms.keys import VaultKeyRing
from node.identity.kms.token_renewer import TokenRenewer
from node.identity.service import IdentityService
from node.jobs.scheduler import JobScheduler
from node.object_jobs.event_delivery import DeliveryJob
from node.object_jobs.inventory import InventoryJob
from node.object_jobs.lifecycle import LifecycleJob
from node.object_jobs.rebalance import Rebalancer
from node.object_jobs.replication_backlog import ReplicationBacklogCounter
from node.objects.store import ObjectStore
from node.observe.alerts import AlertMonitor
from node.observe.health import HealthChecks
from node.observe.log import Log
from node.observe.metrics import Metrics
from node.observe.metrics_history import MetricsHistory
from node.observe.ring_buffers import RingBuffer, TracedRequest
from node.quorum.erasure_sets import Cluster
from node.repair.in_doubt_resolver import InDoubtResolver
from node.repair.queue import RepairQueue
from node.repair.rebuild import DriveRebuilder
from node.repair.redundancy_scan import RedundancyScanner
from node.repair.rollback_recovery import RollbackRecovery
from node.repair.scrub import Scrubber
from node.rpc.client import PeerClient
from node.runtime.interfaces import Clock
from node.runtime.shutdown import ShutdownSignal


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
    gate: DriveDispatcher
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
