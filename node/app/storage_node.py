"""Builds a node's main process from its settings, starts it and stops it.

The drives and the peer port start first, because a peer may need them for cluster bootstrap. The S3 port opens
next, then bootstrap runs, then the engine starts. Until then, requests get 503 and the health pages give the cause.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from importlib.metadata import version

from erasure.codec import backend_name
from node.app.admin.drive_activation import is_any_set_degraded
from node.app.admin.local_admin import LocalAdmin
from node.app.alerting.notifier import AlertNotifier
from node.app.audit import build_audit_log, wrap_with_audit
from node.app.capacity_report import run_capacity_report_loop
from node.app.certificate_monitor import CertificateMonitor
from node.app.clock.keeper import ClockKeeper
from node.app.core import NodeNotReady, ProcessCore
from node.app.default_buckets import DefaultBuckets
from node.app.engine import NodeEngine
from node.app.formation import ClusterFormation
from node.app.http_apps import HttpApps
from node.app.jobs import build_main_process_jobs
from node.app.joining.applicant import Applicant
from node.app.joining.inviter import Inviter
from node.app.joining.protocol import JOIN_STREAM
from node.app.launch.drive_keeper import DriveKeeper
from node.app.launch.prepare import Launch
from node.app.machine import Machine, build_real_machine
from node.app.maintenance import Maintenance
from node.app.no_workers import NoWorkers
from node.app.own_entry import OwnEntry
from node.app.peer_discovery import PeerDiscovery
from node.app.problem_monitor import monitor_problems
from node.app.state_log import (
    log_drive_fullness_change,
    log_drive_state_change,
    log_peer_status_change,
)
from node.app.status.exchange import StatusExchange
from node.app.status.health import add_set_states, build_health_snapshot
from node.app.status.sets import assess_sets
from node.app.supervisor import WorkerSupervisor
from node.app.takeover_start import TakeoverStart
from node.app.topology_sync import run_topology_sync_loop
from node.app.workers.launcher import WorkerLauncher
from node.base.config.settings import Settings
from node.base.config.volumes import volume_list_hash
from node.base.errors import CannotListen, HoldfastError
from node.base.limits import DRAIN_S, UNLOCK_FLUSH_S
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.monitored_drive import DriveProcessClient
from node.cluster.drives.startup_classification import DriveClassification
from node.cluster.quorum.shortage import is_drive_needed
from node.cluster.rpc.client import LinkFailure
from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.probes import is_probe
from node.cluster.rpc.server import CallContext
from node.cluster.state.heartbeat_fields import FORMAT, LEVEL, LISTED
from node.cluster.state.peer_directory import PeerDirectory, PeerTable
from node.cluster.state.topology import build_topology
from node.runtime.interfaces import InboundPeerStream
from node.runtime.observe.alert_monitor import AlertMonitor
from node.runtime.observe.health import ClusterSnapshot, HealthChecks
from node.runtime.observe.metrics_history import MetricsHistory
from node.runtime.system.shutdown import ShutdownSignal
from node.services.events import event_feed
from node.services.events.event_feed import EventFeed, EventFilter
from node.services.events.event_listeners import EventListeners
from node.services.identity.service import derive_node_keks
from node.storage_engine.folder_files import FORMAT_VERSION


class StaleIncarnationError(HoldfastError):
    """A peer knows a later start time (incarnation) of this node, `current`, so the clock must have been set back."""

    def __init__(self, current: int) -> None:
        super().__init__(
            f"a peer knows a later incarnation of this node ({current}); the clock was set back"
        )
        self.current = current


class Node:
    """The main process: a core and an engine, as in a worker, and everything that a node has only once."""

    def __init__(
        self,
        settings: Settings,
        machine: Machine | None = None,
        *,
        above: int = 0,
        ending: ShutdownSignal | None = None,
        environment: Callable[[Sequence[DriveProcessClient]], WorkerLauncher] | None = None,
        launch: Launch | None = None,
    ) -> None:
        """The new incarnation is greater than `above`, regardless of the clock. `environment` enables workers."""
        memory_bytes = settings.memory_limit_bytes // settings.workers
        machine = machine or build_real_machine(settings.tls, memory_bytes)
        incarnation = max(int(machine.clock.now() * 1000), above + 1)
        core = ProcessCore(settings, machine, incarnation, lambda: self.require_engine().storage)
        self.core: ProcessCore = core
        launch = launch or Launch(settings=settings)
        directory = PeerDirectory(settings, launch.layout, launch.seed)
        core.set_peers(directory.table)
        self.shutdown = ending or ShutdownSignal()
        self.engine: NodeEngine | None = None
        self.maintenance: Maintenance | None = None
        self.clock_keeper: ClockKeeper | None = None
        self._keeper = DriveKeeper(launch, core)
        self.takeover = TakeoverStart(core, launch.takeover)
        self._default_buckets = DefaultBuckets(core)
        self.formation = ClusterFormation(
            core,
            lambda: self.maintenance.rollback_check if self.maintenance else None,
            self._keeper.prepare_empty_drive,
            has_seed=launch.seed is not None,
            origin=launch.origin,
        )
        self._discovery = PeerDiscovery(core, directory, self.formation.bootstrap)
        self.formation.bootstrap.enrollment.is_needed = self._is_drive_needed
        self._own_entry = OwnEntry(core, directory, self.formation, launch)
        self.peer_server = machine.peer_server(self._accept_stream, self._on_heartbeat)
        values = launch.values
        self.inviter = Inviter(core, self.formation, values, self.peer_server)
        self._applicant = Applicant(core, self.formation.bootstrap, directory, values)
        self.certificate_monitor: CertificateMonitor | None = None
        if certificates := machine.certificates:
            self.certificate_monitor = CertificateMonitor(core, certificates, self.peer_server)
        self.health = HealthChecks(self._health_snapshot)
        self.history = MetricsHistory(core.metrics, core.clock)
        self.alerts = AlertMonitor(settings.node, core.metrics, core.clock)
        self.notifier = AlertNotifier(core, self.alerts, self._get_waiting_reason)
        self.status_exchange: StatusExchange = StatusExchange(self)
        core.metrics.standby.get_status = self.status_exchange.get_standby_status
        self.local_admin: LocalAdmin = LocalAdmin(self, self.status_exchange.local)
        self.event_feed = feed = EventFeed(self._announce_event_filters)
        self._listeners = EventListeners(
            core.peers, core.membership, core.clock, feed.publish, feed.handle_call
        )
        self.audit = build_audit_log(settings, machine.http.post_json, core.clock, core.metrics)
        self.apps: HttpApps = HttpApps(self, self.status_exchange, self.local_admin)
        s3 = wrap_with_audit(self.apps.s3, self.audit, core)
        self._workers: WorkerSupervisor | NoWorkers = (
            WorkerSupervisor(self, s3, environment(core.drive_clients))
            if environment
            else NoWorkers(core, s3, self.peer_server)
        )
        directory.listeners += (core.set_peers, self._workers.forward_peers)

    def require_engine(self, *, explain: bool = False) -> NodeEngine:
        """Returns the engine or raises NodeNotReady. `explain` names the cause, which only operators may see."""
        if self.engine is None:
            cause = build_health_snapshot(self).not_ready_reason if explain else ""
            raise NodeNotReady(f"the node is {cause or 'waiting for its cluster'}")
        return self.engine

    @property
    def preparing_reason(self) -> str:
        """Why clients must wait although the engine runs, or ""."""
        return self.takeover.not_ready_reason or self._default_buckets.not_ready_reason

    def _is_drive_needed(self, drive_id: str) -> bool:
        engine, layout = self.engine, self.formation.bootstrap.cluster
        return engine is None or layout is None or is_drive_needed(engine.cluster, layout, drive_id)

    def _get_waiting_reason(self) -> str:
        return "" if self.engine else build_health_snapshot(self).not_ready_reason

    # ---- startup and shutdown -------------------------------------------------------------------
    async def start(self) -> None:
        """Opens the ports and starts cluster bootstrap. Raises CannotListen if a port is unavailable."""
        core, settings, membership = self.core, self.core.settings, self.core.membership
        core.dispatcher.start()
        self._register_callbacks()
        console = wrap_with_audit(self.apps.console, self.audit, core)
        try:
            await self.peer_server.start(*settings.peer_listen, settings.data_ports.port_for(0))
            await self._workers.listen(*settings.s3_listen)
            await core.serve_http(console, settings.console_listen)
        except (OSError, RuntimeError) as error:
            raise CannotListen(f"cannot listen: {error}") from error
        if settings.workers_on_demand:
            membership.main_data_port = self.peer_server.data_port
        membership.set_heartbeat_value(LEVEL, settings.feature_level)
        membership.set_heartbeat_value(FORMAT, FORMAT_VERSION)
        membership.set_heartbeat_value(LISTED, volume_list_hash(settings.volume_list))
        await self._discovery.check_before_start()
        self._workers.start()
        if self._own_entry.has_left:
            self._discovery.stop()
            core.set_peers(PeerTable((settings.node,), {}, core.peer_table.address, ""))
            core.spawn(self._own_entry.run_as_former_member())
        else:
            self._join_peers()
        core.spawn(self._preload_and_monitor())
        if self.certificate_monitor is not None:
            core.spawn(self.certificate_monitor.run())
        if self.audit is not None:
            core.spawn(self.audit.run())
        if settings.alert_urls:
            core.spawn(self.notifier.run())

    async def _preload_and_monitor(self) -> None:
        await self.apps.preload_after_delay()  # this imports the status code, off the event loop
        await monitor_problems(self, self.status_exchange)

    def _join_peers(self) -> None:
        core = self.core
        core.peers.start()
        core.membership.start(core.machine.heartbeats(), self._on_heartbeat_response)
        self._own_entry.start()
        core.spawn(self._discovery.run())
        if core.settings.admitting_nodes:
            core.spawn(self._applicant.run())
        core.spawn(self.formation.agreement.run())
        core.spawn(self._start_engine())
        core.spawn(run_topology_sync_loop(core, self.formation, self._workers.siblings))

    def _register_callbacks(self) -> None:
        core, drives, log = self.core, self.core.dispatcher, self.core.log
        core.metrics.process.set_build_info(version("holdfast"), backend_name())
        core.metrics.process.track_memory(self._memory_used_bytes, core.settings.memory_limit_bytes)
        core.membership.add_peer_status_listener(partial(log_peer_status_change, log))
        core.peers.set_link_failure_callback(self._on_peer_connection_failure)
        drives.add_state_listener(partial(log_drive_state_change, log, lambda: bool(self.engine)))
        drives.add_state_listener(self.formation.upgrade.switch_drive)
        drives.add_drive_full_listener(partial(log_drive_fullness_change, log))

        def not_yet(_context: CallContext, _payload: bytes) -> bytes:
            raise NodeNotReady("the node is waiting for its cluster")

        # The engine replaces `not_yet`. PeerServer handles HELLO, and heartbeats are not RPC calls.
        unserved = (m for m in RpcMethod if m not in (RpcMethod.HELLO, RpcMethod.HEARTBEAT))
        core.inbound.handlers |= dict.fromkeys(unserved, not_yet) | {
            RpcMethod.FORMING: self.formation.handle_request,
            RpcMethod.LAYOUT: self.formation.handle_layout_request,
            RpcMethod.INFO: self.status_exchange.handle_report_request,
            RpcMethod.ADMIN: self.local_admin.handle_admin_request,
            RpcMethod.EVENTS: lambda _, payload: self.event_feed.handle_call(payload),
        }

    async def _start_engine(self) -> None:
        core, bootstrap = self.core, self.formation.bootstrap
        if await self._keeper.wait_for_drives(bootstrap):
            self.shutdown.request(restart=True)
            return
        cluster = await bootstrap.run()
        topology = build_topology(core.settings, cluster)
        keks = await derive_node_keks(core.settings, topology.cluster_id, core.cpu)
        engine = NodeEngine(core, self._workers.siblings, self._listeners, topology, keks)
        maintenance = Maintenance(
            core, engine, self.formation, self.status_exchange, self.local_admin
        )
        self.engine, self.maintenance = engine, maintenance
        core.inbound.handlers |= engine.rpc_handlers
        is_preparing = bool(self.preparing_reason)
        if not is_preparing:
            self._workers.attach(engine)

        def apply_format(cluster: ClusterLayout, drives: tuple[DriveClassification, ...]) -> None:
            engine.apply_topology(build_topology(core.settings, cluster), drives)
            maintenance.rollback_check.apply_topology(engine.topology)

        # This calls it at once, which also applies changes made during key derivation.
        bootstrap.add_format_listener(apply_format)
        core.spawn(
            self._keeper.run(cluster.cluster_id, lambda: bool(engine.identity.replica.problem))
        )
        core.spawn(
            self.formation.drives.run(
                partial(
                    is_any_set_degraded,
                    engine.cluster,
                    self.status_exchange.reports_of_online_nodes,
                )
            )
        )
        if core.settings.minio_compatible:
            core.spawn(run_capacity_report_loop(core, engine))
        engine.locks.start()
        self.clock_keeper = ClockKeeper(
            core,
            engine,
            self.status_exchange,
            cluster.created,
            lambda: self.health.check_write_ready()[0],
        )
        core.spawn(self.clock_keeper.start())
        engine.start(build_main_process_jobs(self, maintenance, self.status_exchange))
        await self.takeover.run(engine, self.apps.s3.services)
        await self._default_buckets.create_before_serving(engine)
        if is_preparing:  # the workers serve clients as soon as they are attached
            self._workers.attach(engine)
        core.spawn(self._default_buckets.create(engine))
        core.log.info(
            "node serving",
            cluster_id=cluster.cluster_id,
            parity=topology.parity,
            durability=topology.durability,
            codec=backend_name(),
            workers=core.settings.workers,
        )

    async def stop(self) -> None:
        """Drains requests and releases locks, within a time limit."""
        self._listeners.close()
        await self.core.drain(self._workers.stop(DRAIN_S + UNLOCK_FLUSH_S), self.notifier.stop())
        if self.audit is not None:
            await self.audit.stop()
        if self.maintenance is not None:
            await self.maintenance.stop()
            await self.maintenance.engine.stop()
        await self.formation.bootstrap.record_stop()
        self._discovery.stop()
        self.core.membership.stop()
        await self.core.peers.stop()
        await self.peer_server.stop(0.5)
        self.core.close()

    def _accept_stream(self, kind: str, stream: InboundPeerStream) -> Awaitable[None]:
        if kind == JOIN_STREAM:
            return (self._applicant if self._applicant.is_applying else self.inviter).serve(stream)
        return self.core.inbound.accept(kind, stream)

    def _on_peer_connection_failure(self, peer: str, failure: LinkFailure) -> None:
        self.core.log.warning("peer connection failed", peer=peer, reason=failure.message)
        if failure.current >= self.core.incarnation:
            self.core.fail(StaleIncarnationError(failure.current))

    # ---- state that includes the workers --------------------------------------------------------
    def _health_snapshot(self) -> ClusterSnapshot:
        found = build_health_snapshot(self)
        if self.engine is not None:
            reports = self.status_exchange.reports_of_online_nodes()
            found = add_set_states(found, assess_sets(self.engine.cluster, reports))
        if found.not_ready_reason or not self._workers.are_workers_starting:
            return found
        return replace(found, not_ready_reason="its workers are starting")

    def _memory_used_bytes(self) -> int:
        return self.core.machine.memory() + self._workers.memory_used_bytes()

    def _announce_event_filters(self, filters: tuple[EventFilter, ...]) -> Awaitable[bool]:
        self._listeners.filters = filters
        return self._workers.announce_event_filters(event_feed.encode(filters))

    def _on_heartbeat(self, beat: bytes) -> bytes:
        if is_probe(beat):
            return self._discovery.answer_probe(beat)
        if self._own_entry.has_left:
            raise NodeNotReady("this node has left the cluster")
        response = self.core.membership.handle_heartbeat(beat)
        self._workers.forward_heartbeat("", beat, 0.0)
        return response

    def _on_heartbeat_response(self, peer: str, beat: bytes, rtt_s: float) -> None:
        if self.core.membership.on_heartbeat_response(peer, beat, rtt_s):
            self._workers.forward_heartbeat(peer, beat, rtt_s)
