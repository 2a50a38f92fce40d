"""Builds the data path: locks, quorum reads and writes, shard I/O and the bucket registry."""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from functools import partial

from locks.driver import LockService
from locks.messages import Owner
from locks.policy import LockPolicy
from node.app.node_components import NodeComponents
from node.app.workers.lock_owners import LOCK_SERVICE_OWNERS, first_lock_owner_id
from node.base.limits import LOCK_ATTEMPT_S, LOCK_LATE_S, LOCK_LEASE_S, LOCK_REFRESH_S
from node.base.protocol.epoch import AttemptIdGenerator
from node.cluster.quorum.cluster import Cluster, LocalState
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.group_commit import GroupCommitter
from node.cluster.quorum.key_locks import KeyLocks
from node.cluster.quorum.local_member import LocalSetMember
from node.cluster.quorum.lookup import QuorumLookup
from node.cluster.quorum.quorum_delay import QuorumDelayMeter
from node.cluster.shards.body_writer import BodyWriter
from node.cluster.shards.download_streams import ShardStreamFactory
from node.cluster.state.lock_server import LockServer
from node.cluster.state.topology import Topology
from node.runtime.observe.failure_prediction import AvoidanceLevel
from node.services.buckets.bucket_cache import BucketCache
from node.services.buckets.listing import KeyLister
from node.services.buckets.registry import BucketRegistry
from node.services.documents.store import DocumentStore
from node.services.repair.key_repair import KeyRepairer
from node.services.repair.relocate import KeyRelocator


@dataclass(frozen=True, slots=True, kw_only=True)
class DataPath:
    """The components that the object store and the background jobs are built from."""

    cluster: Cluster
    lookup: QuorumLookup
    writer: WriteCoordinator
    group_committer: GroupCommitter
    sources: ShardStreamFactory
    body_writer: BodyWriter
    repairer: KeyRepairer
    relocator: KeyRelocator
    lister: KeyLister
    documents: DocumentStore
    buckets: BucketRegistry


def build_lock_service(node: NodeComponents, topology: Topology, locks: LockServer) -> LockService:
    owners = itertools.count(LOCK_SERVICE_OWNERS + first_lock_owner_id(node.number) + 1)
    policy = LockPolicy(
        lease_s=LOCK_LEASE_S, refresh_s=LOCK_REFRESH_S, attempt_s=LOCK_ATTEMPT_S, late_s=LOCK_LATE_S
    )
    return LockService(
        locks.transport,
        node.clock,
        node.rng,
        topology.lock_servers,
        lambda: Owner(topology.me, node.incarnation, next(owners)),
        node.metrics.locks,
        policy,
        # Traffic does not count: all nodes must agree on the server order, and a busy node looks quiet to only some.
        doubtful=lambda server: (
            server != topology.me and node.membership.is_suspect_or_offline(server)
        ),
    )


def build_quorum_cluster(node: NodeComponents, topology: Topology, locks: LockServer) -> Cluster:
    condition = node.metrics.condition

    def avoided_drives() -> int:
        step, drives = condition.drive_avoidance_level, node.dispatcher.local_drives()
        return sum(1 << d.index for d in drives if step(d.path) >= AvoidanceLevel.AVOIDED_FOR_READS)

    avoided_peers = condition.peers_with_avoidance_at_least
    local = LocalState(
        online_drives=node.dispatcher.online_drives_bitmask,
        rebuilding_drives=node.dispatcher.rebuilding_drives_bitmask,
        avoided_drives=avoided_drives,
        avoided_for_reads=partial(avoided_peers, AvoidanceLevel.AVOIDED_FOR_READS),
        avoided_for_writes=partial(avoided_peers, AvoidanceLevel.AVOIDED_FOR_WRITES),
        worker_revisions=node.oldest_worker_topology_revisions,
    )
    member = LocalSetMember(node.dispatcher, locks, node.epochs)
    backpressure = node.guard.backpressure
    cluster = Cluster(
        topology, member, node.peers, node.membership, node.clock, local, backpressure
    )
    backpressure.measure = QuorumDelayMeter(cluster, node.dispatcher, node.guard).measure
    return cluster


def build_data_path(node: NodeComponents, cluster: Cluster, lock_service: LockService) -> DataPath:
    dispatcher, arena, epochs = node.dispatcher, node.arena, node.epochs
    # A lookup completes interrupted writes through the repairer, which in turn needs lookups.
    lookup: QuorumLookup = QuorumLookup(
        cluster, lambda: repairer, node.metrics.quorum.count_hedged_request
    )
    sources = ShardStreamFactory(cluster, dispatcher, arena)
    repairer = KeyRepairer(cluster, lookup, sources, dispatcher, arena)
    first_owner = first_lock_owner_id(node.number)
    key_locks = KeyLocks(
        cluster, lookup, lock_service, epochs, node.incarnation, node.metrics.locks, first_owner
    )
    # Random, because an incarnation can repeat after the clock is set back.
    attempts = AttemptIdGenerator(cluster.me, int.from_bytes(node.rng.bytes(6), "big"))
    writer = WriteCoordinator(cluster, lookup, key_locks, epochs, attempts, node.metrics.quorum)
    body_writer = BodyWriter(cluster, dispatcher, arena, node.cpu, node.rng)
    documents = DocumentStore(cluster, lookup, writer, node.rng)
    region, notify = node.settings.region, node.notify_bucket_change
    lister = KeyLister(cluster, lookup)
    bucket_cache = BucketCache(cluster, documents, node.guard, node.metrics.identity, notify)
    buckets = BucketRegistry(cluster, documents, lister, region, bucket_cache)
    return DataPath(
        cluster=cluster,
        lookup=lookup,
        writer=writer,
        group_committer=GroupCommitter(cluster, lookup, writer),
        sources=sources,
        body_writer=body_writer,
        repairer=repairer,
        relocator=KeyRelocator(cluster, lookup, writer, body_writer, sources, buckets),
        lister=lister,
        documents=documents,
        buckets=buckets,
    )
