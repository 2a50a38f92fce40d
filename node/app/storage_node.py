"""Builds one node from its settings, starts it and stops it.

The drives and the peer port start first, because a peer may need them for cluster bootstrap. The S3 port opens
next, then bootstrap runs, then the engine starts. Until then, requests get 503 and the health pages give the cause.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from importlib.metadata import version

from erasure.codec import backend_name
from node.api.console.lazy_loading import LazyConsole
from node.api.s3.app import S3App
from node.api.status.health import build_health_snapshot
from node.api.status.reports import StatusExchange
from node.app.audit import AuditMiddleware, AuditSink, build_audit_log
from node.app.capacity_report import run_capacity_report_loop
from node.app.certificate_monitor import CertificateMonitor
from node.app.engine import NodeEngine
from node.app.http_apps import build_console_app, build_iam_api, build_minio_admin_app, build_s3_app
from node.app.jobs import build_main_process_jobs
from node.app.machine import App, AsgiServer, Machine, build_real_machine
from node.app.topology_sync import run_topology_sync_loop
from node.app.workers.heartbeat_forwarding import ForwardingHeartbeatSender
from node.app.workers.launcher import WorkerLauncher
from node.app.workers.lock_servers import MainLockServer
from node.app.workers.supervisor import WorkerSupervisor
from node.app.workers.worker_slot import NO_REVISION
from node.base.config import feature_levels
from node.base.config.settings import Settings
from node.base.config.volumes import volume_list_hash
from node.base.errors import CannotListen, HoldfastError, Unavailable
from node.base.limits import DRAIN_S, DRIVE_BULK_GROUPS, RECENT_REQUESTS, UNLOCK_FLUSH_S
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.format_file import DriveFormat, FormatError
from node.cluster.drives.monitored_drive import DriveProcessClient, DriveState, LocalDriveStatus
from node.cluster.drives.startup_classification import DriveClassification
from node.cluster.quorum.epoch_cache import EpochCache
from node.cluster.rpc.auth import ClusterKeys, IncarnationTable
from node.cluster.rpc.client import LinkFailure, PeerClient
from node.cluster.rpc.link import NodeCredentials as LinkIdentity
from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.server import CallContext, Handler, PeerServer
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.bootstrap_rpc import ClusterHandshake, RpcFormatFileClient
from node.cluster.state.lock_server import LockServer
from node.cluster.state.membership import Membership, PeerStatus
from node.cluster.state.pools import LEVEL, LISTED, NEWEST_LEVEL
from node.cluster.state.topology import Topology, build_topology
from node.cluster.state.upgrade import UpgradeFinalizer
from node.runtime.drive_client import DriveProcessOptions
from node.runtime.guard.guard import Guard
from node.runtime.guard.memory_budget import split_memory_limit
from node.runtime.guard.targets import RequestCounts
from node.runtime.interfaces import HeartbeatSender
from node.runtime.observe.alerts import AlertMonitor
from node.runtime.observe.health import ClusterSnapshot, HealthChecks
from node.runtime.observe.log import get_logger, request_id
from node.runtime.observe.metrics import Metrics
from node.runtime.observe.metrics_history import MetricsHistory
from node.runtime.observe.ring_buffers import RingBuffer, TracedRequest
from node.runtime.system.shutdown import ShutdownSignal
from node.services.events import event_feed
from node.services.events.event_feed import EventFeed, EventFilter
from node.services.events.event_listeners import EventListeners
from node.services.identity.openid import IdTokenVerifier
from node.services.identity.service import derive_node_keks

CONSOLE_LOAD_S = 30.0  # delay before the console is loaded without a request
_NORMAL_STATES = frozenset({DriveState.ONLINE, DriveState.STARTING, DriveState.UNFORMATTED})


class NodeNotReady(Unavailable):
    """The node is waiting for cluster bootstrap. The health page and the log give the cause."""


class StaleIncarnationError(HoldfastError):
    """A peer knows a later start time (incarnation) of this node, `current`, so the clock must have been set back."""

    def __init__(self, current: int) -> None:
        super().__init__(
            f"a peer knows a later incarnation of this node ({current}); the clock was set back"
        )
        self.current = current


class Node:
    """A running node: its drives, peer connections and HTTP ports and, after cluster bootstrap, its engine."""

    def __init__(
        self,
        settings: Settings,
        machine: Machine | None = None,
        *,
        above: int = 0,
        ending: ShutdownSignal | None = None,
        environment: Callable[[Sequence[DriveProcessClient]], WorkerLauncher] | None = None,
        incarnation: int | None = None,
        number: int = 0,
        index: int = 0,
    ) -> None:
        """The new incarnation is greater than `above`, regardless of the clock.

        `environment` enables workers. `incarnation`, `number` and `index` are given only in a worker (node.app.worker).
        """
        self.settings = settings
        self.shutdown = ending or ShutdownSignal()
        self.machine = machine = machine or build_real_machine(
            settings.tls,
            settings.memory_limit_bytes // settings.workers,
        )
        self.clock = machine.clock
        self.rng = machine.rng
        self.cpu = machine.cpu
        self.metrics = Metrics(clock=self.clock)
        self.metrics.process.set_build_info(version("holdfast"), backend_name())
        self.log = get_logger("holdfast.node")
        self.guard = Guard(self.clock, self.rng, self.metrics.guard, enabled=settings.guarded)
        self.engine: NodeEngine | None = None
        self.number = number
        self.incarnation = incarnation or max(int(self.clock.now() * 1000), above + 1)
        self._failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.tasks: list[asyncio.Task[None]] = []
        others = tuple(name for name in settings.node_names if name != settings.node)
        secret = settings.cluster_secret or settings.root_password
        previous = settings.previous_cluster_secret
        me = LinkIdentity(
            node=settings.node,
            incarnation=self.incarnation,
            keys=ClusterKeys(secret.value.encode(), previous.value.encode() if previous else None),
        )
        incarnations = IncarnationTable()
        self.memory = split_memory_limit(
            settings.memory_limit_bytes, settings.workers, len(settings.local_drive_paths)
        )
        self.arena = machine.arena(self.memory.arena_bytes)
        drives = DriveProcessOptions(
            relaxed=settings.durability == "relaxed",
            direct_io=settings.direct_io,
            reserve=settings.drive_reserve,
            cache_bytes=self.memory.drive_cache_bytes,
            shared=environment is not None,
        )
        services = [machine.drive(path, self.arena, drives) for path in settings.local_drive_paths]
        self.dispatcher = DriveDispatcher(
            list(zip(settings.local_drive_paths, services, strict=True)),
            self.guard,
            self.clock,
            self.metrics.drives,
            max(1, DRIVE_BULK_GROUPS // settings.workers) if number else DRIVE_BULK_GROUPS,
        )
        self.supervisor: WorkerSupervisor | None = None
        self.epochs = EpochCache()
        self.notify_bucket_change: Callable[[bytes, float], Awaitable[object]] | None = None
        self.notify_identity_change: Callable[[bytes, float], Awaitable[object]] | None = None
        heartbeats: HeartbeatSender = machine.heartbeats
        if environment is not None:
            self.supervisor = supervisor = WorkerSupervisor(
                self, environment(services), self.memory.arena_bytes
            )
            self.epochs = EpochCache(supervisor.tables.writes)
            self.notify_bucket_change = supervisor.notify_bucket_change
            self.notify_identity_change = supervisor.notify_identity_change
            heartbeats = ForwardingHeartbeatSender(heartbeats, supervisor.forward_heartbeat)
        self.metrics.process.track_memory(self._memory_used_bytes, settings.memory_limit_bytes)
        self.metrics.process.set_worker_count(int(self.supervisor is None))
        self.peers = PeerClient(
            me=me,
            peers=others,
            wire=machine.wire,
            guard=self.guard,
            clock=self.clock,
            rng=self.rng,
            incarnations=incarnations,
            request_id=request_id.get,
            worker=(index, settings.workers),
            grpc_only=settings.grpc_only,
        )
        self.membership = Membership(
            me=me,
            peers=others,
            heartbeats=heartbeats,
            links=self.peers,
            clock=self.clock,
            observer=self.metrics.guard,
            incarnations=incarnations,
        )
        self.peers.set_timeout_extension_source(lambda: self.membership.timeout_extension_s)
        self.guard.set_breaker_open_veto(
            lambda target: self.membership.may_open_circuit_breaker(target, self.guard)
        )
        self.drives = RpcFormatFileClient(settings.node, self.dispatcher, self.peers)
        self.bootstrap = ClusterBootstrap(
            settings=settings,
            access=self.drives,
            clock=self.clock,
            rng=self.rng,
            may_be_taken=self._may_auto_format_drive,
            peer_feature_level=lambda peer: self.membership.peer_heartbeat_value(peer, LEVEL),
            log=get_logger("holdfast.forming"),
        )
        self.handshake = ClusterHandshake(
            settings.node,
            self.dispatcher,
            self.bootstrap,
            lambda: self.engine.rollback_check if self.engine else None,
        )
        self.upgrade = UpgradeFinalizer(
            settings=settings,
            bootstrap=self.bootstrap,
            members=self.membership,
            drives=self.dispatcher,
            exchange_handshakes=lambda peer, deadline: self.handshake.exchange_handshakes(
                peer, self.peers, deadline=deadline
            ),
            clock=self.clock,
            log=get_logger("holdfast.upgrade"),
        )
        self.event_feed = EventFeed(self._announce_event_filters)
        self.listeners = self._build_event_listeners()
        self.status_exchange: StatusExchange = StatusExchange(self)
        self.inbound = PeerServer(
            me=me,
            peers=others,
            handlers=self._build_rpc_handlers(),
            upload=self._handle_shard_upload,
            download=self._handle_shard_download,
            incarnations=incarnations,
            clock=self.clock,
            rng=self.rng,
            set_request_id=request_id.set,
            on_life=self.membership.record_peer_activity,
        )
        self.membership.add_peer_status_listener(self._close_sessions_of_lost_peer)
        self.health = HealthChecks(self._health_snapshot)
        self.trace: RingBuffer[TracedRequest] = RingBuffer(RECENT_REQUESTS)
        self.history = MetricsHistory(self.metrics, self.clock)
        self.alerts = AlertMonitor(settings.node, self.metrics, self.clock)
        self.issuers = IdTokenVerifier(machine.http.get, self.guard, self.clock)
        self._madmin = LazyConsole(partial(build_minio_admin_app, self), self.cpu)
        self.s3 = self._build_s3_app()
        self.console = LazyConsole(self.build_console, self.cpu)
        self.audit = self._build_audit_log()
        on_beat = self._on_heartbeat if self.supervisor else self.membership.handle_heartbeat
        self.peer_server = machine.peer_server(self.inbound.accept, on_beat)
        self.certificate_monitor: CertificateMonitor | None = None
        if machine.certificates is not None:
            self.certificate_monitor = CertificateMonitor(
                self, machine.certificates, self.peer_server
            )
        self.servers: list[AsgiServer] = []

    # ---- startup and shutdown -------------------------------------------------------------------
    async def start(self) -> None:
        """Opens the ports and starts cluster bootstrap. Raises CannotListen if a port is unavailable."""
        self.dispatcher.start()
        self.membership.add_peer_status_listener(self.on_peer_status_change)
        self.peers.set_link_failure_callback(self._on_peer_connection_failure)
        self.dispatcher.add_state_listener(self.on_drive_state_change)
        self.dispatcher.add_state_listener(self.upgrade.switch_drive)
        self.dispatcher.add_drive_full_listener(self._log_drive_fullness_change)
        host, port = self.settings.peer_listen
        try:
            await self.peer_server.start(host, port, self.settings.data_ports.port_for(0))
            if self.supervisor is None:
                self.membership.data_ports = (self.peer_server.data_port,)
                await self._start_http_server(self.s3, *self.settings.s3_listen)
            else:
                await self.supervisor.listen(*self.settings.s3_listen)
            await self._start_http_server(self.console, *self.settings.console_listen)
        except (OSError, RuntimeError) as error:
            raise CannotListen(f"cannot listen: {error}") from error
        if self.supervisor is not None:
            self.supervisor.start()
        self.peers.start()
        self.membership.start()
        self.membership.set_heartbeat_value(LEVEL, self.settings.feature_level)
        self.membership.set_heartbeat_value(NEWEST_LEVEL, feature_levels.NEWEST)
        self.membership.set_heartbeat_value(LISTED, volume_list_hash(self.settings.volumes))
        self._spawn_task(self._start_engine())
        self._spawn_task(self._preload_console_after_delay())
        if self.peers.peers:
            self._spawn_task(run_topology_sync_loop(self, self.supervisor))
        if self.settings.minio_compatible:
            self._spawn_task(run_capacity_report_loop(self))
        if self.certificate_monitor is not None:
            self._spawn_task(self.certificate_monitor.run())
        if self.audit is not None:
            self._spawn_task(self.audit.run())

    async def _start_http_server(self, app: App, host: str, port: int) -> None:
        server = self.machine.web_server(self.wrap_with_audit(app), host, port)
        await server.start()
        self.servers.append(server)

    def _build_audit_log(self) -> AuditSink | None:
        return build_audit_log(self.settings, self.machine.http.post_json, self.clock, self.metrics)

    def _build_event_listeners(self) -> EventListeners:
        feed = self.event_feed
        return EventListeners(
            self.peers, self.membership, self.clock, feed.publish, feed.handle_call
        )

    def _announce_event_filters(self, filters: tuple[EventFilter, ...]) -> Awaitable[bool]:
        self.listeners.filters = filters
        if self.supervisor is not None:
            return self.supervisor.announce_event_filters(event_feed.encode(filters))
        applied: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        applied.set_result(True)
        return applied

    def wrap_with_audit(self, app: App) -> App:
        if self.audit is None:
            return app
        return AuditMiddleware(app, self.audit, self.clock, self.settings)

    async def _preload_console_after_delay(self) -> None:
        await self.clock.sleep(CONSOLE_LOAD_S)
        try:
            await self.console.load_app()
            await self._madmin.load_app()
        except (OSError, ImportError) as error:  # program files are unreadable; S3 keeps running
            self.log.error("console failed to load", reason=str(error))

    def require_engine(self, *, explain: bool = False) -> NodeEngine:
        """Returns the engine or raises NodeNotReady. `explain` names the cause, which only operators may see."""
        if self.engine is None:
            cause = build_health_snapshot(self).not_ready_reason if explain else ""
            raise NodeNotReady(f"the node is {cause or 'waiting for its cluster'}")
        return self.engine

    def build_lock_server(self, topology: Topology) -> LockServer:
        if self.supervisor is not None:
            return MainLockServer(self, topology, self.supervisor.tables.locks)
        me, servers = topology.me, topology.lock_servers
        return LockServer(me, servers, self.incarnation, self.clock, self.membership, self.peers)

    def build_console(self) -> App:
        return build_console_app(self, self.s3)

    def _build_s3_app(self) -> S3App:
        return build_s3_app(self, build_iam_api(self), self._madmin)

    async def _start_engine(self) -> None:
        cluster = await self.bootstrap.run()
        topology = build_topology(self.settings, cluster)
        keks = await derive_node_keks(self.settings, topology.cluster_id, self.cpu)
        self.engine = engine = NodeEngine(self, topology, keks)
        if self.supervisor is not None:
            engine.scheduler.dispatcher.use_workers(
                self.settings.workers, self.supervisor.run_range_call
            )
        self.inbound.handlers |= engine.rpc_handlers
        # This also applies changes made during key derivation.
        self.bootstrap.add_format_listener(self._on_cluster_format_change)
        engine.start(build_main_process_jobs(self, engine))
        self.log.info(
            "node serving",
            cluster_id=cluster.cluster_id,
            parity=topology.parity,
            durability=topology.durability,
            codec=backend_name(),
            workers=self.settings.workers,
        )

    async def stop(self) -> None:
        """Drains requests and releases locks, within a time limit."""
        self.listeners.close()
        ending = [server.stop(DRAIN_S) for server in self.servers]
        if self.supervisor is not None:
            ending.append(self.supervisor.stop(DRAIN_S + UNLOCK_FLUSH_S))
        await asyncio.gather(*ending)
        for task in self.tasks:
            task.cancel()
        for task in self.tasks:
            with contextlib.suppress(asyncio.CancelledError, HoldfastError, FormatError):
                await task
        if self.audit is not None:
            await self.audit.stop()
        if self.engine is not None:
            await self.engine.stop()
        self.membership.stop()
        await self.peers.stop()
        await self._stop_serving_peers()
        self.dispatcher.stop()
        self.arena.close()
        self.cpu.close()

    async def _stop_serving_peers(self) -> None:
        await self.peer_server.stop(0.5)

    def _spawn_task(self, work: Awaitable[None]) -> None:
        task: asyncio.Task[None] = asyncio.ensure_future(work)
        self.tasks.append(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if task.cancelled() or self._failed.done():
            return
        if (error := task.exception()) is not None:
            self._failed.set_exception(error)

    async def wait_for_failure(self) -> None:
        await self._failed

    # ---- state that includes the workers --------------------------------------------------------
    def _health_snapshot(self) -> ClusterSnapshot:
        found = build_health_snapshot(self)
        if (
            self.supervisor is None
            or found.not_ready_reason
            or not self.supervisor.are_workers_starting
        ):
            return found
        return replace(found, not_ready_reason="its workers are starting")

    def _memory_used_bytes(self) -> int:
        workers = 0 if self.supervisor is None else self.supervisor.memory_used_bytes()
        return self.machine.memory() + workers

    def count_requests(self) -> RequestCounts:
        own = self.guard.requests.get_counts()
        if self.supervisor is None:
            return own
        return RequestCounts.add_up(own, self.supervisor.count_requests())

    def measure_utilization(self) -> float:
        workers = 0.0 if self.supervisor is None else self.supervisor.highest_utilization()
        return max(self.machine.utilization(), workers)

    def oldest_worker_topology_revisions(self) -> tuple[int, int]:
        if self.supervisor is None:
            return NO_REVISION, NO_REVISION
        return self.supervisor.oldest_topology_revisions()[1:]

    def _on_heartbeat(self, beat: bytes) -> bytes:
        answer = self.membership.handle_heartbeat(beat)
        assert self.supervisor is not None
        self.supervisor.forward_heartbeat("", beat, 0.0)
        return answer

    # ---- bootstrap, peer and drive events -------------------------------------------------------
    async def _may_auto_format_drive(self, path: str) -> bool:
        return await self.machine.files.run(self.machine.may_be_taken, path)

    def _on_cluster_format_change(
        self, cluster: DriveFormat, drives: tuple[DriveClassification, ...]
    ) -> None:
        if self.supervisor is not None:
            self.supervisor.forward_cluster_format(cluster, drives)
        if self.engine is not None:
            self.engine.apply_topology(build_topology(self.settings, cluster), drives)

    def on_peer_status_change(self, peer: str, old: PeerStatus, new: PeerStatus) -> None:
        log = self.log.info if new is PeerStatus.UP else self.log.warning
        log("peer state changed", peer=peer, before=str(old), now=str(new))

    def _close_sessions_of_lost_peer(self, peer: str, _old: PeerStatus, new: PeerStatus) -> None:
        if new is PeerStatus.DEAD:
            self.inbound.disconnect_peer(peer)
        elif new is PeerStatus.UP:
            self.inbound.close_stale_sessions(peer)

    def on_drive_state_change(self, drive: LocalDriveStatus) -> None:
        if drive.state is DriveState.UNFORMATTED and self.engine is None:
            return  # healthy drives also look unformatted until bootstrap identifies them
        log = self.log.warning if drive.state not in _NORMAL_STATES else self.log.info
        state = drive.state.name.lower()
        log("drive state changed", drive=drive.path, now=state, reason=drive.detail)

    def _log_drive_fullness_change(self, drive: LocalDriveStatus) -> None:
        assert drive.usage is not None
        if not drive.usage.full:
            self.log.info("drive has free space again", drive=drive.path)
            return
        self.log.warning(
            "drive full; refusing new data, serving reads and deletes",
            drive=drive.path,
            free_bytes=drive.usage.free_bytes,
            reserve_bytes=drive.usage.reserve_bytes,
            reclaimable_bytes=drive.usage.reclaimable_bytes,
            remedy="delete objects or foreign files, or lower HOLDFAST_DRIVE_RESERVE",
        )

    def _on_peer_connection_failure(self, peer: str, failure: LinkFailure) -> None:
        self.log.warning("peer connection failed", peer=peer, reason=failure.message)
        if failure.current >= self.incarnation and not self._failed.done():
            self._failed.set_exception(StaleIncarnationError(failure.current))

    # ---- inbound calls --------------------------------------------------------------------------
    def _build_rpc_handlers(self) -> dict[RpcMethod, Handler]:
        async def bootstrap(context: CallContext, payload: bytes) -> bytes:
            return await self.handshake.handle_request(
                context.peer, payload, deadline=context.deadline
            )

        def not_yet(_context: CallContext, _payload: bytes) -> bytes:
            raise NodeNotReady("the node is waiting for its cluster")

        # The engine replaces `not_yet`. PeerServer handles HELLO, and heartbeats are not RPC calls.
        unserved = (m for m in RpcMethod if m not in (RpcMethod.HELLO, RpcMethod.HEARTBEAT))
        return dict.fromkeys(unserved, not_yet) | {
            RpcMethod.FORMING: bootstrap,
            RpcMethod.INFO: self.status_exchange.handle_report_request,
            RpcMethod.ADMIN: self.status_exchange.handle_admin_request,
            RpcMethod.EVENTS: lambda _, payload: self.event_feed.handle_call(payload),
        }

    async def _handle_shard_upload(
        self, context: CallContext, header: bytes, data: AsyncIterator[bytes]
    ) -> bytes:
        return await self.require_engine().storage.handle_shard_upload(context, header, data)

    def _handle_shard_download(
        self, context: CallContext, header: bytes
    ) -> AsyncIterator[bytes | memoryview]:
        return self.require_engine().storage.handle_shard_download(context, header)
