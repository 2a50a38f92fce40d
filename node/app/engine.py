"""What a node is made of once it knows its cluster: locks, objects, identity, jobs.

Built by node.app.compose when forming is done; nothing in here listens or reads the environment.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Protocol

from locks.driver import LockService
from locks.errors import LockError
from locks.messages import LockMode, Owner
from locks.policy import LockPolicy
from node.app.machine import Machine, OwnedCpu
from node.app.runner import Job, Runner
from node.app.workers.owners import first_owner
from node.buckets import outbox
from node.buckets.documents import Documents
from node.buckets.encryption import Encrypter, KeyRing
from node.buckets.listing import Lister
from node.buckets.outbox import Outbox
from node.buckets.quota import Quotas
from node.buckets.registry import BucketRegistry
from node.buckets.repair_pause import PauseSwitch
from node.buckets.replication_scans import ReplicationScans
from node.buckets.throttle import ClientLoad, Throttle
from node.buckets.usage import Recounter, UsageReader
from node.buckets.version_listing import VersionLister
from node.cluster.drive_access import ClusterDriveAccess
from node.cluster.lock_server import LOCKS_RECOVERING, LockServer
from node.cluster.pools import PoolManager
from node.cluster.rollback_check import RollbackCheck
from node.cluster.topology import Topology
from node.drives.boot import DriveProbe
from node.errors import ClientError, TargetFailed
from node.identity.drive_copies import DriveCopies
from node.identity.kms.client import TransitClient
from node.identity.kms.keys import VaultKeys
from node.identity.kms.token import TokenRenewer
from node.identity.master_keys import MasterKeys
from node.identity.ports import Broadcaster
from node.identity.replica import VERSION_NAME
from node.identity.service import Identity, create_identity
from node.limits import (
    IDENTITY_CATCH_UP_TIMEOUT_S,
    LAST_WORDS_S,
    LOCK_ATTEMPT_S,
    LOCK_LATE_S,
    LOCK_LEASE_S,
    LOCK_REFRESH_S,
    WATERMARK_STARTUP_INTERVAL_S,
)
from node.migration.service import MigrationService
from node.object_jobs.cold_storage import ColdStorage
from node.object_jobs.cold_transfer import ColdReads
from node.object_jobs.delivery import Delivery
from node.object_jobs.inventory import InventoryJob
from node.object_jobs.lifecycle import Lifecycle
from node.object_jobs.rebalance import Rebalancer
from node.object_jobs.replicator import Replicator
from node.object_jobs.resync import Resync
from node.object_jobs.webhooks import Webhooks
from node.objects.commits import Commits
from node.objects.multipart import Multipart
from node.objects.object_lock import ObjectLock
from node.objects.reader import Reader
from node.objects.removals import Removals
from node.objects.same_data import SameData
from node.objects.service import Objects
from node.objects.upload_records import UploadRecords
from node.objects.upload_sweep import UploadSweep
from node.objects.use_cases.parts import Parts
from node.objects.version_removals import VersionRemovals
from node.objects.versions import Versions
from node.observe.condition import Step
from node.observe.log import get_logger
from node.peer_api.identity_broadcast import PeerAndWorkerBroadcast, PeerBroadcast
from node.peer_api.inbound import PeerContext
from node.peer_api.storage import StorageHandlers
from node.protocol.epoch import Attempts
from node.quorum.coordinator import Coordinator
from node.quorum.epoch_cache import EpochCache
from node.quorum.fan_out import FanOut
from node.quorum.group_commit import GroupCommitter
from node.quorum.key_locks import KeyLocks
from node.quorum.local_member import LocalMember
from node.quorum.lookup import Lookup
from node.quorum.sets import (
    CLIENTS,
    DRIVES_AVOIDED,
    DRIVES_ONLINE,
    DRIVES_REBUILDING,
    VIEW,
    Cluster,
    SetMember,
    SetView,
)
from node.remote_s3.client import Endpoints
from node.remote_s3.target_file import TargetFile
from node.repair.completion_check import CompletionCheck
from node.repair.key_repair import KeyRepairer
from node.repair.parts import PartRepairer
from node.repair.queue import RepairQueue
from node.repair.rebuild import DriveRebuilder
from node.repair.redundancy_scan import RedundancyScanner
from node.repair.relocate import Relocator
from node.repair.renewal import RollbackRecovery
from node.repair.resolve import Resolver
from node.repair.scrub import Scrubber
from node.repair.tombstone_collector import TombstoneCollector
from node.rpc.methods import Method
from node.runtime.arena import Arena
from node.runtime.ports import Rng
from node.s3.authorization.acl import canned_of
from node.s3.authorization.principals import Conversion
from node.s3.authorization.replication_role import ReplicationRole
from node.shards.body_writer import BodyWriter
from node.shards.streams import ShardSources
from node.status import parts
from node.status.facts import Facts

ACCESS_LOG_LAST_S = 2.0  # for what waits when the node stops
_SHAPE = "cluster/shape"
_ANSWER_S = 0.1  # for an answer to get back in time


class Host(parts.Node, Protocol):
    """What the engine is built on: node.app.compose.Node."""

    machine: Machine
    rng: Rng
    cpu: OwnedCpu
    arena: Arena
    drives: ClusterDriveAccess
    facts: Facts
    epochs: EpochCache
    number: int  # of this process among those of the node, 0: its own
    # These tell the other processes of the node, by a deadline; None: there are none.
    tell_of_bucket: Callable[[bytes, float], Awaitable[object]] | None
    tell_of_identities: Callable[[bytes, float], Awaitable[object]] | None

    def activity(self) -> tuple[int, int]:
        """Client requests under way at the node, and how many there were since its start."""
        ...

    def workers_go_by(self) -> tuple[int, int]:
        """See node.quorum.sets.Cluster."""
        ...


class Engine:
    """The use cases of one node and what keeps them going."""

    identity: Identity
    started = False
    vault_keys: VaultKeys | None = None
    vault_token: TokenRenewer | None = None

    def __init__(self, node: Host, topology: Topology) -> None:
        self._node = node
        self.topology = topology
        clock, gate, arena = node.clock, node.gate, node.arena
        self.locks = self._lock_server()
        owners = itertools.count((1 << 62) + first_owner(node.number) + 1)
        epochs = node.epochs
        member = LocalMember(gate, self.locks, epochs)
        self.cluster = Cluster(topology, member, node.peers, node.membership, clock)
        self.cluster.workers_go_by = node.workers_go_by
        self.cluster.own_drives = gate.online
        self.cluster.own_rebuilding = gate.filling
        self.cluster.own_avoided = self._avoided
        self.cluster.avoided_for_reads = partial(node.metrics.peers_from, Step.AVOIDED_FOR_READS)
        self.cluster.avoided_for_writes = partial(node.metrics.peers_from, Step.AVOIDED_FOR_WRITES)
        self.lock_service = LockService(
            self.locks.transport,
            clock,
            node.rng,
            topology.lock_servers,
            # Far from the numbers of the writer's own rounds: an owner is never used twice.
            lambda: Owner(topology.me, node.incarnation, next(owners)),
            node.metrics,
            LockPolicy(
                lease_s=LOCK_LEASE_S,
                refresh_s=LOCK_REFRESH_S,
                attempt_s=LOCK_ATTEMPT_S,
                late_s=LOCK_LATE_S,
            ),
            # All have to agree on who comes first; who is only quiet, as on a busy machine, is so to some of them.
            doubtful=lambda server: server != topology.me and node.membership.is_suspect(server),
        )
        self.lookup = Lookup(self.cluster)
        key_locks = KeyLocks(
            self.cluster,
            self.lookup,
            self.lock_service,
            epochs,
            node.incarnation,
            node.metrics,
            first_owner(node.number),
        )
        # Unique by chance, not by the clock: an incarnation may repeat when a clock is set back.
        attempts = Attempts(topology.me, int.from_bytes(node.rng.bytes(6), "big"))
        self.writer = Coordinator(
            self.cluster, self.lookup, key_locks, epochs, attempts, node.metrics
        )
        sources = ShardSources(self.cluster, gate, arena)
        self.under_way = sources.under_way
        self.repairer = KeyRepairer(self.cluster, self.lookup, sources, gate, arena)
        self.lookup.rebuilder = self.repairer
        self.lookup.hedged = node.metrics.hedge
        self.body_writer = body_writer = BodyWriter(self.cluster, gate, arena, node.cpu, node.rng)
        lister = Lister(self.cluster, self.lookup)
        self.documents = Documents(self.cluster, self.lookup, self.writer, node.rng)
        self.buckets = buckets = BucketRegistry(
            self.cluster, self.documents, node.settings.region, node.guard, node.metrics
        )
        buckets.notify_workers = node.tell_of_bucket
        mender = PartRepairer(self.cluster, self.lookup, self.repairer)
        encrypter = Encrypter(self._key_ring(node), node.rng)
        same_data = SameData(self.lookup, mender)
        relocator = Relocator(self.cluster, self.lookup, self.writer, body_writer, sources, buckets)
        together = GroupCommitter(self.cluster, self.lookup, self.writer)
        uploads = UploadRecords(self.cluster, self.lookup, self.writer, lister, together)
        multipart = Multipart(
            self.cluster,
            self.lookup,
            self.writer,
            body_writer,
            uploads,
            node.rng,
            mender,
            relocator,
            encrypter,
        )
        versions = Versions(self.cluster, self.lookup, self.writer, lister, same_data, relocator)
        object_lock = ObjectLock(clock, self.documents)
        self.usages = UsageReader(self.cluster)
        self.walks = ReplicationScans(self.documents, clock)
        path = node.settings.replication_targets_file
        endpoints = Endpoints(
            node.settings.replication_targets,
            node.machine.request,
            node.guard,
            clock,
            TargetFile(path, clock, get_logger("holdfast.replication")) if path else None,
        )
        self.parts = Parts(
            cluster=self.cluster,
            lookup=self.lookup,
            writer=self.writer,
            body_writer=body_writer,
            lister=lister,
            buckets=buckets,
            multipart=multipart,
            uploads=uploads,
            same_data=same_data,
            removals=Removals(
                self.cluster,
                self.lookup,
                self.writer,
                together,
                VersionRemovals(self.cluster, self.lookup, lister, buckets, together),
            ),
            relocator=relocator,
            encrypter=encrypter,
            versions=versions,
            commits=Commits(buckets, self.writer, versions),
            object_lock=object_lock,
            version_lister=VersionLister(lister),
            reader=Reader(
                self.cluster,
                self.lookup,
                buckets,
                versions,
                encrypter,
                sources,
                ColdReads(endpoints),
                node.metrics,
            ),
            outbox=Outbox(self.cluster, self.documents, node.rng),
            usages=self.usages,
            quotas=Quotas(self.usages, clock),
            rng=node.rng,
            observer=node.metrics,
            replication=Outbox(self.cluster, self.documents, node.rng, outbox.REPLICATION),
            walks=self.walks,
        )
        self.objects = Objects(self.parts)
        self.upload_sweep = UploadSweep(self.cluster, self.lookup, lister, buckets, uploads)
        self.clients = ClientLoad(node.activity, self._clients_elsewhere)
        self.pace = Throttle(clock, self.clients.count)
        node.guard.requests.took = self.pace.client_impact.request_took
        self.cold = ColdStorage(
            self.cluster,
            self.objects,
            self.documents,
            lister,
            endpoints,
            node.settings.storage_classes,
            self.pace,
            node.rng,
            get_logger("holdfast.lifecycle"),
            node.settings.lifecycle_day_s,
        )
        self.lifecycle = Lifecycle(
            self.cluster,
            self.objects,
            self.cold,
            self.documents,
            self.pace,
            node.metrics,
            get_logger("holdfast.lifecycle"),
            node.settings.lifecycle_day_s,
        )
        self.inventories = InventoryJob(
            self.cluster,
            self.objects,
            self.documents,
            lister,
            object_lock,
            self.pace,
            node.cpu,
            node.rng,
            node.metrics,
            get_logger("holdfast.inventory"),
            node.settings.lifecycle_day_s,
        )
        self.delivery = Delivery(
            self.cluster,
            self.documents,
            lister,
            outbox.EVENTS,
            Webhooks(
                {name: address.value for name, address in node.settings.webhooks.items()},
                node.machine.post,
            ),
            node.metrics.webhooks,
            get_logger("holdfast.events"),
        )
        self.replicator = Replicator(
            self.objects,
            endpoints,
            node.guard,
            clock,
            canned_of,
        )
        self.replication = Delivery(
            self.cluster,
            self.documents,
            lister,
            outbox.REPLICATION,
            self.replicator,
            node.metrics.replication,
            get_logger("holdfast.replication"),
        )
        self.resync = Resync(
            self.cluster,
            self.objects,
            self.walks,
            lister,
            self.replication,
            self.pace,
            get_logger("holdfast.replication"),
        )
        self.migration = MigrationService(
            self.parts,
            self.objects,
            self.documents,
            self.replicator.bring_to,
            endpoints,
            self.pace,
            get_logger("holdfast.migration"),
            lambda name, deadline: self.identity.changes.create_master_key(name, deadline=deadline),
        )
        self.pause = PauseSwitch(self.documents)
        self.repairs = RepairQueue(
            self.cluster,
            gate,
            self.repairer,
            self.writer,
            buckets,
            node.metrics,
            get_logger("holdfast.repair"),
            self.pause,
            self.pace,
        )
        self.rebuilder = DriveRebuilder(
            self.cluster, gate, self.repairer, get_logger("holdfast.fill"), self.pause, self.pace
        )
        self.renewer = RollbackRecovery(
            self.cluster,
            gate,
            lambda path: node.facts.accept(path, rebuild=True),
            node.clock,
            get_logger("holdfast.fill"),
        )
        self.census = RedundancyScanner(self.cluster, gate, self.pace)
        self.proof = CompletionCheck(
            self.cluster,
            self.census,
            self.repairs,
            node.facts.filling,
            node.metrics,
            get_logger("holdfast.repair"),
        )
        self.mover = Rebalancer(
            self.cluster,
            self.lookup,
            self.writer,
            lister,
            buckets,
            relocator,
            self.pause,
            self.pace,
            get_logger("holdfast.rebalance"),
            self._expected_keys,
            lambda revision: node.forming.end_of_move(revision),
            lambda: node.forming.is_stored,
        )
        self.resolver = Resolver(self.cluster, gate, self.repairer, node.metrics)
        self.collector = TombstoneCollector(
            self.cluster, gate, self.repairer, node.metrics, lambda: self.repairs.status.queue > 0
        )
        self.scrubber = Scrubber(
            self.cluster, gate, self.pace, node.metrics, get_logger("holdfast.scrub")
        )
        self.recounter = Recounter(
            self.cluster, gate, self.pace, node.metrics, get_logger("holdfast.usage")
        )
        self.storage = StorageHandlers(member, self.locks, gate, arena, clock)
        self.handlers: dict[Method, Any] = {
            Method.PREPARE: self.storage.prepare,
            Method.COMMIT: self.storage.commit,
            Method.FINISH: self.storage.finish,
            Method.VERBS: self.storage.verbs,
            Method.LOCK: self.storage.lock,
            Method.IDENTITY: self._on_identity,
            Method.INFO: node.facts.on_info,
            Method.ADMIN: node.facts.on_admin,
            Method.BUCKET: self._on_bucket if node.tell_of_bucket else buckets.on_changed,
        }
        self.pools = PoolManager(
            settings=node.settings,
            forming=node.forming,
            access=node.drives,
            members=node.membership,
            shake_hands=lambda peer, deadline: node.handshake.shake_hands(
                peer, node.peers, deadline=deadline
            ),
            alone=self._change_alone,
            own=node.membership.published,
            clock=clock,
            rng=node.rng,
            log=get_logger("holdfast.pools"),
        )
        self.runner = Runner(node.guard, clock, node.rng, get_logger("holdfast.jobs"))
        self.vouching = node.handshake.vouching = RollbackCheck(
            self.topology.me, gate, node.peers, node.membership, clock
        )

    async def start(self, jobs: Callable[[Engine, Conversion], Iterable[Job]]) -> None:
        """Drives are bound, the lock server recovers, identity is read, and then `jobs` run."""
        node = self._node
        self._bind(self.topology)
        self._begin()
        self.identity = await create_identity(
            node.settings,
            self.topology.cluster_id,
            len(self.topology.lock_servers),
            documents=self.documents,
            copies=self._copies(),
            spread=self._spread(),
            guard=node.guard,
            clock=node.clock,
            rng=node.rng,
            cpu=node.cpu,
            metrics=node.metrics,
            publish=node.membership.publish,
            highest_seen=self._newest_identities,
            below=self.pools.below,
            known_keks=self._known_keks(),
        )
        self.identity.resize(len(self.topology.lock_servers))  # it may have grown meanwhile
        self.identity.start()
        self.replicator.may_copy = ReplicationRole(self.objects, self.identity, node.clock).may_copy
        for job in jobs(self, Conversion(self.objects, self.identity)):
            self.runner.start(job)
        self.started = True

    # ---- what is otherwise in a worker (node.app.worker) ----------------------------------------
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

    def _begin(self) -> None:
        """What others wait for as soon as the drives are known."""

        async def vouch(_deadline: float) -> None:
            await self.vouching.run_once()

        due = self.vouching.is_due
        self.runner.start(
            Job(name="vouch", pause_s=WATERMARK_STARTUP_INTERVAL_S, work=vouch, is_due=due)
        )
        self.locks.start()

    def _known_keks(self) -> tuple[bytes, ...]:
        return ()

    def _copies(self) -> DriveCopies:
        return DriveCopies(self._node.gate, self._node.clock)

    def _spread(self) -> Broadcaster:
        node = self._node
        peers = PeerBroadcast(node.peers, node.membership)
        if node.tell_of_identities is None:
            return peers
        return PeerAndWorkerBroadcast(peers, node.tell_of_identities)

    def _newest_identities(self) -> int:
        """The highest version that this process has heard of."""
        states = self._node.membership.states()
        return max((state.versions.get(VERSION_NAME, 0) for state in states), default=0)

    # ---- what others ask ------------------------------------------------------------------------
    def lock_servers(self) -> int:
        """Lock servers that grant: those that are not recovering any more."""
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
            async with asyncio.timeout(ACCESS_LOG_LAST_S):
                await self.objects.access_log.deliver(everything=True)
        if hasattr(self, "identity"):
            await self.identity.close()
        await self._last_words()
        await self.lock_service.aclose()
        await self.locks.stop()

    async def _last_words(self) -> None:
        """Unlocks are told one way: they have arrived where a later call on the same lane is answered."""
        membership = self._node.membership
        deadline = self._node.clock.monotonic() + LAST_WORDS_S
        fan_out: FanOut[str, Any] = FanOut()
        for peer in membership.alive():
            nothing = SetMember(peer, (), ())
            fan_out.add(peer, self.cluster.run_ops(nothing, (), deadline=deadline))
        await fan_out.all_but(membership.is_quiet)

    def adopt(self, topology: Topology, drives: tuple[DriveProbe, ...]) -> None:
        """Drives were replaced, or pools and nodes came or went; requests go on meanwhile."""
        self.topology = topology
        self.cluster.update(topology)
        self.lock_service.servers = topology.lock_servers
        if hasattr(self, "identity"):
            self.identity.resize(len(topology.lock_servers))
        self._bind(topology)
        for finding in drives:
            if finding.is_another:
                self._node.gate.bind(finding.drive, b"")

    def _bind(self, topology: Topology) -> None:
        # A write should survive the loss of a node, or of a drive if there is only one node, as far as parity allows.
        self._node.metrics.margin_wanted(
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
        self.vouching.adopt(topology)

    @contextlib.asynccontextmanager
    async def _change_alone(self, deadline: float) -> AsyncIterator[Callable[[], None]]:
        """One change of the cluster's shape at a time, whichever node it is asked of."""
        try:
            held = await self.lock_service.acquire(
                (_SHAPE,), LockMode.WRITE, deadline, lock_class="config"
            )
            async with held:
                yield held.check
        except LockError as error:
            raise ClientError(f"another change of the cluster is being made ({error})") from error

    async def _on_identity(self, _context: object, payload: bytes) -> bytes:
        answer = await self.identity.handle_spread(payload)
        if self._node.tell_of_identities is not None:
            deadline = self._node.clock.monotonic() + IDENTITY_CATCH_UP_TIMEOUT_S
            await self._node.tell_of_identities(payload, deadline)
        return answer

    async def _on_bucket(self, context: PeerContext, notice: bytes) -> bytes:
        """Of a node with workers: the peer waits until none of them goes by what it remembers."""
        answer = self.buckets.on_changed(context, notice)
        assert self._node.tell_of_bucket is not None
        if not await self._node.tell_of_bucket(notice, context.deadline - _ANSWER_S):
            raise TargetFailed("some processes of this node have not heard of it yet")
        return answer

    def _expected_keys(self, view: SetView) -> int:
        drives = (d for d in self._node.gate.local_drives() if d.drive_id in view.drive_of)
        return max((d.usage.keys_estimate for d in drives if d.usage is not None), default=0)

    def _clients_elsewhere(self) -> list[int]:
        membership = self._node.membership
        return [membership.said(peer, CLIENTS) for peer in membership.alive()]

    def _key_ring(self, node: Host) -> KeyRing:
        inside, settings = MasterKeys(lambda: self.identity, node.clock, node.rng), node.settings
        if settings.vault is None or settings.vault_token_file is None:
            return inside
        request, clock, metrics = node.machine.vault_request, node.clock, node.metrics
        client = TransitClient(
            settings.vault, settings.vault_token_file, request, node.cpu, clock, metrics
        )
        self.vault_token = TokenRenewer(client, clock, metrics, get_logger("holdfast.vault"))
        self.vault_keys = VaultKeys(inside, client, self.cluster.supports, clock, node.rng)
        return self.vault_keys

    def _avoided(self) -> int:
        """A mask of this node's drives that reads prefer others to."""
        step = self._node.metrics.drive_step
        drives = self._node.gate.local_drives()
        return sum(1 << d.index for d in drives if step(d.path) >= Step.AVOIDED_FOR_READS)

    def gauge(self) -> None:
        metrics = self._node.metrics
        self._node.membership.publish(DRIVES_REBUILDING, self._node.gate.filling())
        self._node.membership.publish(VIEW, self.cluster.node_view_number)
        self._node.membership.publish(CLIENTS, self.clients.tick())
        for name, revision in self.mover.publish().items():
            self._node.membership.publish(name, revision)
        self._node.membership.publish(DRIVES_ONLINE, self._node.gate.online())
        self._node.membership.publish(DRIVES_AVOIDED, self._avoided())
        metrics.locks_held(self.locks.table.size)
        metrics.locks_broken(self.locks.table.broken)
        self.cluster.speeds.judge(metrics)
        for view in self.cluster.views:
            online = self.cluster.online(view)
            rebuilt = len(online - self.cluster.filling(view))
            geometry = view.geometry
            metrics.set_health(
                view.index, len(online), rebuilt - geometry.k, rebuilt - geometry.write_quorum
            )
