"""Builds the data path: locks, quorum reads and writes, shard I/O and the bucket registry."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from locks.driver import LockService
from locks.messages import Owner
from locks.policy import LockPolicy
from node.app.core import ProcessCore
from node.app.siblings import Siblings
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
from node.cluster.quorum.record_cache import RecordCache
from node.cluster.shards.body_writer import BodyWriter
from node.cluster.shards.download_streams import ShardStreamFactory
from node.cluster.state.lock_server import LockServer
from node.cluster.state.topology import Topology
from node.runtime.observe.failure_prediction import AvoidanceLevel
from node.services.buckets.bucket_cache import BucketCache
from node.services.buckets.listing import KeyLister
from node.services.buckets.registry import BucketRegistry
from node.services.documents.store import DocumentStore
from node.services.identity.account_shares import get_owner_share
from node.services.identity.bucket_dates import date_new_bucket
from node.services.identity.service import IdentityService
from node.services.repair.key_repair import KeyRepairer
from node.services.repair.relocate import KeyRelocator
from node.services.repair.shard_copier import ShardCopier
from node.services.repair.shard_reuse import ShardReuser


@dataclass(frozen=True, slots=True, kw_only=True)
class DataPath:
    """The components that the object store and the background jobs are built from."""

    cluster: Cluster
    lookup: QuorumLookup
    writer: WriteCoordinator
    upkeep_writer: WriteCoordinator  # for moves and repairs, which change nothing for clients
    group_committer: GroupCommitter
    sources: ShardStreamFactory
    body_writer: BodyWriter
    repairer: KeyRepairer
    relocator: KeyRelocator
    lister: KeyLister
    documents: DocumentStore
    buckets: BucketRegistry


def build_lock_service(core: ProcessCore, topology: Topology, locks: LockServer) -> LockService:
    owners = itertools.count(LOCK_SERVICE_OWNERS + first_lock_owner_id(core.number) + 1)
    policy = LockPolicy(
        lease_s=LOCK_LEASE_S, refresh_s=LOCK_REFRESH_S, attempt_s=LOCK_ATTEMPT_S, late_s=LOCK_LATE_S
    )
    return LockService(
        locks.transport,
        core.clock,
        core.rng,
        topology.lock_servers,
        lambda: Owner(topology.me, core.incarnation, next(owners)),
        core.metrics.locks,
        policy,
        # Traffic does not count: all nodes must agree on the server order, and a busy node looks quiet to only some.
        doubtful=lambda server: (
            server != topology.me and core.membership.is_suspect_or_offline(server)
        ),
    )


def build_quorum_cluster(
    core: ProcessCore, siblings: Siblings, topology: Topology, locks: LockServer
) -> Cluster:
    condition = core.metrics.condition

    def avoided_drives() -> int:
        step, drives = condition.drive_avoidance_level, core.dispatcher.local_drives()
        return sum(
            1 << d.number for d in drives if step(d.path) >= AvoidanceLevel.AVOIDED_FOR_READS
        )

    avoided_peers = condition.peers_with_avoidance_at_least
    local = LocalState(
        online_drives=core.dispatcher.online_drives_bitmask,
        rebuilding_drives=core.dispatcher.rebuilding_drives_bitmask,
        slot_masks=core.dispatcher.slot_masks,
        full_drives=core.dispatcher.full_drives_bitmask,
        avoided_drives=avoided_drives,
        avoided_for_reads=partial(avoided_peers, AvoidanceLevel.AVOIDED_FOR_READS),
        avoided_for_writes=partial(avoided_peers, AvoidanceLevel.AVOIDED_FOR_WRITES),
        worker_revisions=lambda: siblings.oldest_topology_revisions()[1:],
    )
    member = LocalSetMember(core.dispatcher, locks, siblings.epochs)
    backpressure = core.guard.backpressure
    cluster = Cluster(
        topology,
        member,
        core.peers,
        core.membership,
        core.clock,
        core.trusted_clock,
        local,
        backpressure,
    )
    backpressure.measure = QuorumDelayMeter(cluster, core.dispatcher, core.guard).measure
    core.dispatcher.add_state_listener(lambda _drive: cluster.writable_sets.clear())
    return cluster


def build_data_path(
    core: ProcessCore,
    siblings: Siblings,
    cluster: Cluster,
    lock_service: LockService,
    get_identity: Callable[[], IdentityService],
) -> DataPath:
    dispatcher, arena, epochs = core.dispatcher, core.arena, siblings.epochs
    # A lookup completes interrupted writes through the repairer, which in turn needs lookups.
    lookup: QuorumLookup = QuorumLookup(
        cluster,
        lambda: repairer,
        core.metrics.quorum.count_hedged_request,
        RecordCache(core.memory.record_cache_bytes),
    )
    sources = ShardStreamFactory(cluster, dispatcher, arena)
    repairer = KeyRepairer(cluster, lookup, sources, dispatcher, arena)
    first_owner = first_lock_owner_id(core.number)
    key_locks = KeyLocks(
        cluster, lookup, lock_service, epochs, core.incarnation, core.metrics.locks, first_owner
    )
    # Random, because an incarnation can repeat after the clock is set back.
    attempts = AttemptIdGenerator(cluster.me, int.from_bytes(core.rng.bytes(6), "big"))
    writer, upkeep = (
        WriteCoordinator(cluster, lookup, key_locks, epochs, attempts, core.metrics.quorum)
        for _ in range(2)
    )
    body_writer = BodyWriter(cluster, dispatcher, arena, core.cpu, core.rng)
    documents = DocumentStore(cluster, lookup, writer, core.rng)
    region, notify = core.settings.region, siblings.notify_bucket_change
    lister = KeyLister(cluster, lookup)
    bucket_cache = BucketCache(cluster, documents, core.guard, core.metrics.identity, notify)
    buckets = BucketRegistry(
        cluster,
        documents,
        lister,
        region,
        bucket_cache,
        is_account=lambda owner: get_identity().is_account(owner),
        get_share=lambda owner: get_owner_share(get_identity(), owner),
        date_new_bucket=lambda *bucket: date_new_bucket(get_identity(), core.rng, *bucket),
    )
    reuser = ShardReuser(sources, ShardCopier(sources, dispatcher, arena), core.rng)
    return DataPath(
        cluster=cluster,
        lookup=lookup,
        writer=writer,
        upkeep_writer=upkeep,
        group_committer=GroupCommitter(cluster, lookup, writer),
        sources=sources,
        body_writer=body_writer,
        repairer=repairer,
        relocator=KeyRelocator(cluster, lookup, upkeep, body_writer, sources, buckets, reuser),
        lister=lister,
        documents=documents,
        buckets=buckets,
    )
