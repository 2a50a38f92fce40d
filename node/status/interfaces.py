"""Protocols for the parts of a node that status reports read. The classes in node.app implement them."""

from __future__ import annotations

from typing import Protocol

from locks.driver import LockService
from node.buckets.repair_pause import PauseSwitch
from node.buckets.replication_scans import ReplicationScans
from node.buckets.usage import UsageReader
from node.cluster.bootstrap import Bootstrap
from node.cluster.bootstrap_rpc import Handshake
from node.cluster.lock_server import LockServer
from node.cluster.membership import Membership
from node.cluster.pools import PoolManager
from node.cluster.rollback_check import RollbackCheck
from node.cluster.topology import Topology
from node.config.settings import Settings
from node.drives.gate import DriveGate
from node.guard.guard import Guard
from node.identity.kms.keys import VaultKeys
from node.identity.kms.token import TokenRenewer
from node.identity.service import Identity
from node.object_jobs.event_delivery import DeliveryJob
from node.object_jobs.inventory import InventoryJob
from node.object_jobs.lifecycle import Lifecycle
from node.object_jobs.rebalance import Rebalancer
from node.objects.store import ObjectStore
from node.observe.alerts import Alerts
from node.observe.health import Health
from node.observe.history import History
from node.observe.log import Log
from node.observe.metrics import Metrics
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
from node.runtime.shutdown import ShutdownRequest


class CertificateMonitor(Protocol):
    """Reports the TLS certificate problem of each affected node."""

    faults: dict[str, str]


class Engine(Protocol):
    """The components that exist after cluster bootstrap."""

    topology: Topology
    identity: Identity
    cluster: Cluster
    locks: LockServer
    lock_service: LockService
    rollback_check: RollbackCheck
    pools: PoolManager
    objects: ObjectStore
    vault_keys: VaultKeys | None
    vault_token: TokenRenewer | None
    pause: PauseSwitch
    usages: UsageReader
    walks: ReplicationScans
    census: RedundancyScanner
    repairs: RepairQueue
    resolver: InDoubtResolver
    rebuilder: DriveRebuilder
    rollback_recovery: RollbackRecovery
    scrubber: Scrubber
    lifecycle: Lifecycle
    inventories: InventoryJob
    rebalancer: Rebalancer
    replication: DeliveryJob

    def lock_servers(self) -> int: ...


class Node(Protocol):
    """The components that exist from the start of the process."""

    settings: Settings
    incarnation: int
    ending: ShutdownRequest
    clock: Clock
    log: Log
    metrics: Metrics
    gate: DriveGate
    peers: PeerClient
    membership: Membership
    bootstrap: Bootstrap
    handshake: Handshake
    guard: Guard
    health: Health
    trace: RingBuffer[TracedRequest]
    history: History
    alerts: Alerts

    @property
    def certificate_monitor(self) -> CertificateMonitor | None: ...
    @property
    def engine(self) -> Engine | None: ...
