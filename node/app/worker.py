"""Implements a worker process, which serves S3 clients and peers. The main process manages it (node.app.workers).

A worker is built like a node and acts as one in the commit protocol: it coordinates its clients' requests over its
own connections to the peers and the local drives, and serves the peers' commits, reads and shard streams on its data
port. It manages no drive processes and starts no jobs, but runs their key ranges. It forwards contended locks and
status pages to the main process, which passes on every heartbeat.

A worker exits with the main process, or when that is unresponsive for WORKER_TIMEOUT_S and its state may be stale.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable

from node.api.iam.api import IamApi
from node.api.s3.app import S3App
from node.app.audit import AuditSink
from node.app.engine import NodeEngine
from node.app.http_apps import build_s3_app
from node.app.job_runner import PeriodicJob
from node.app.jobs import build_per_process_jobs, make_periodic_job
from node.app.machine import Machine
from node.app.storage_node import Node
from node.app.workers import messages
from node.app.workers.ipc_channel import MessageChannel
from node.app.workers.launcher import Handlers
from node.app.workers.lock_servers import WorkerLockServer
from node.app.workers.messages import MessageType
from node.app.workers.request_relay import RequestRelay
from node.app.workers.shared_tables import SharedTables
from node.app.workers.worker_slot import NO_REVISION
from node.base.config.settings import Settings
from node.base.errors import ConfigError, TargetFailed
from node.base.limits import (
    ARCHIVE_BYTES,
    CERTIFICATE_CHECK_INTERVAL_S,
    QUERY_BODY_BYTES,
    RECENT_LOG_LINES,
    RECENT_REQUESTS,
    WORKER_TIMEOUT_S,
)
from node.cluster.drives.drive_load import DriveLoad
from node.cluster.drives.format_file import decode_format
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.quorum.cluster import CLIENTS
from node.cluster.quorum.epoch_cache import EpochCache
from node.cluster.rpc.errors import PeerRefused
from node.cluster.rpc.methods import DATA_LANES, LANES, RpcMethod
from node.cluster.state.lock_server import LockServer
from node.cluster.state.pools import LEVEL
from node.cluster.state.topology import Topology, build_topology
from node.runtime.network.name_resolver import RESOLVER
from node.runtime.observe.log import recent
from node.runtime.observe.worker_metrics import MetricsReporter
from node.runtime.system.scheduling import align_delay_to_tick
from node.services.events import event_feed
from node.services.events.event_listeners import EventListeners
from node.services.identity.directory_encryption import KeyEncryptionKeys
from node.services.identity.interfaces import LogSegments
from node.services.identity.local_copies import LocalDirectoryCopies
from node.services.identity.replica import decode_version_announcement
from node.services.identity.service import derive_node_keks

WORKER_START_TIMEOUT_S = 10.0  # for a new worker to become ready
_FIRST_LISTEN_RETRY_S, _LAST_LISTEN_RETRY_S = 0.5, 60.0
_STALL_S = 1.0  # a tick this late means that this process was stalled


class Worker(Node):
    """A node without node-wide services. `connect(handlers)` opens the channel to the main process."""

    def __init__(
        self,
        settings: Settings,
        machine: Machine,
        start: messages.WorkerStartMessage,
        tables: SharedTables,
        connect: Callable[[Handlers], Awaitable[MessageChannel]],
        pid: int,
    ) -> None:
        self._listen_early = start.listen_early
        self._connect = connect
        self._pid = pid
        self._main: MessageChannel | None = None
        self.stopping = asyncio.Event()
        self._serves = asyncio.Event()
        self._format: messages.ClusterFormatUpdate | None = None
        self._format_known = asyncio.Event()
        self.announced_identities = 0
        self.audit_full = False
        self._lines_at = self._requests_at = self._addresses_at = 0
        super().__init__(
            settings, machine, incarnation=start.incarnation, number=start.number, index=start.index
        )
        self.epochs = EpochCache(tables.writes)
        self._lock_slots = tables.locks
        self._data_server = machine.data_server(self.inbound.accept)
        self._wanted_data_port = settings.data_ports.port_for(start.index)
        self._data_port = 0
        self._reported_load: DriveLoad | None = None
        self._reported_begun = 0
        self.notify_bucket_change = self._forward_bucket_change
        self._metric_sender = MetricsReporter(self.metrics)
        self._last_seen_at = self._reported_at = self.clock.monotonic()

    # ---- messages from the main process ---------------------------------------------------------
    def call_main_process(self, subject: int, payload: bytes) -> asyncio.Future[bytes]:
        if self._main is None:
            raise TargetFailed("the worker is still starting")
        return self._main.request(subject, payload)

    def notify_main_process(self, subject: int, payload: bytes) -> None:
        if self._main is not None:
            self._main.notify(subject, payload)

    async def _forward_bucket_change(self, notice: bytes, deadline: float) -> None:
        with contextlib.suppress(TimeoutError):  # treated like an unresponsive peer
            async with asyncio.timeout(deadline - self.clock.monotonic()):
                await self.call_main_process(MessageType.BUCKET, notice)

    def _build_message_handlers(self) -> Handlers:
        return {
            MessageType.STATE: self._on_state_update,
            MessageType.FORMAT: self._on_cluster_format_update,
            MessageType.IDENTITY: self._on_identity_change,
            MessageType.BUCKET: self._on_bucket_change,
            MessageType.RANGE: self._on_range_call,
            MessageType.EVENT_FILTERS: self._on_event_filters,
            MessageType.STOP: self._on_stop,
        }

    def _on_state_update(self, payload: bytes) -> bytes:
        update = messages.decode_state_update(payload)
        self._last_seen_at = self.clock.monotonic()
        RESOLVER.merge(update.addresses)
        for peer, beat, rtt_s in update.heartbeats:
            with contextlib.suppress(PeerRefused):
                if peer:
                    self.membership.on_heartbeat_response(peer, beat, rtt_s)
                else:
                    self.membership.receive_heartbeat(beat)
        self.membership.update_peer_statuses()
        self.announced_identities = max(self.announced_identities, update.identity)
        self.audit_full = update.audit_full
        for name, value in update.capacity.items():
            self.membership.set_heartbeat_value(name, value)
        self.trace.detailed_until = update.trace_details_until
        if self.engine is not None:
            self.engine.scheduler.main_process_state = update.jobs
        self.dispatcher.set_shared_load(update.drive_load)
        if (load := self.dispatcher.measure_own_load()) != self._reported_load:
            self._reported_load = load
            self.notify_main_process(MessageType.DRIVE_LOAD, messages.encode(load))
        return b""

    def _on_cluster_format_update(self, payload: bytes) -> bytes:
        self._format = update = messages.decode_format_update(payload)
        self.bootstrap.cluster = cluster = decode_format(update.format)
        self._format_known.set()
        if self.engine is not None:
            self.engine.apply_topology(build_topology(self.settings, cluster), ())
            self._detach_non_member_drives()
            self._send_activity_report()
        return b""

    def _detach_non_member_drives(self) -> None:
        assert self._format is not None
        for drive in self._format.left_out:
            self.dispatcher.bind_drive_id(drive, b"")

    async def _on_identity_change(self, payload: bytes) -> bytes:
        # From now on, no request is authenticated against an older version.
        self.announced_identities = max(
            self.announced_identities, decode_version_announcement(payload)
        )
        if self.engine is None:
            return b""  # the identities have not been loaded yet
        return await self.engine.identity.handle_version_announcement(payload)

    def _on_bucket_change(self, payload: bytes) -> bytes:
        return (
            b""
            if self.engine is None
            else self.engine.buckets.cache.handle_invalidation(None, payload)
        )

    async def _on_range_call(self, payload: bytes) -> bytes:
        return await self.require_engine().scheduler.executor.handle_call(payload)

    def _on_event_filters(self, payload: bytes) -> bytes:
        self.listeners.filters = event_feed.decode_filters(payload)
        return b""

    def _on_stop(self, _payload: bytes) -> bytes:
        self.stopping.set()
        return b""

    # ---- startup and shutdown -------------------------------------------------------------------
    async def start(self) -> None:
        """Listens when it is ready, or immediately if the node itself is still waiting for its cluster."""
        self.dispatcher.start()
        self._main = await self._connect(self._build_message_handlers())
        self.dispatcher.add_state_listener(self._report_drive_failure)
        self.peers.start()
        self.membership.set_heartbeat_value(LEVEL, self.settings.feature_level)
        self._spawn_task(self._start_engine())
        if not self._listen_early:
            await asyncio.wait_for(self._serves.wait(), WORKER_START_TIMEOUT_S)
        await self._start_http_server(self.s3, *self.settings.s3_listen)
        self._spawn_task(self._report_periodically())

    async def _stop_serving_peers(self) -> None:
        await self._data_server.stop()

    async def wait_for_main_process_exit(self) -> None:
        assert self._main is not None
        await asyncio.shield(self._main.lost)

    async def _start_engine(self) -> None:
        await self._format_known.wait()
        assert self._format is not None and self.bootstrap.cluster is not None
        topology = build_topology(self.settings, self.bootstrap.cluster)
        # This does not suspend, because the main process has sent the keys.
        keks = await derive_node_keks(
            self.settings, topology.cluster_id, self.cpu, self._format.keks
        )
        self.engine = engine = WorkerEngine(self, topology, keks)
        engine.start(_build_worker_jobs(self, engine))
        self._detach_non_member_drives()
        self.inbound.handlers = {
            method: handler
            for method, handler in (self.inbound.handlers | engine.rpc_handlers).items()
            if LANES[method] in DATA_LANES or method is RpcMethod.HELLO
        }
        self._serves.set()
        self._send_activity_report()
        if self.peers.peers and self._wanted_data_port is not None:
            await self._open_data_port(self._wanted_data_port)

    async def _open_data_port(self, port: int) -> None:
        """Retries until the port is free: a killed predecessor may still hold it. Clients are served meanwhile."""
        pause_s = _FIRST_LISTEN_RETRY_S
        while True:
            try:
                self._data_port = await self._data_server.start(self.settings.peer_listen[0], port)
            except OSError as error:
                self.log.warning("worker cannot open its data port", port=port, reason=str(error))
                await self.clock.sleep(pause_s)
                pause_s = min(2 * pause_s, _LAST_LISTEN_RETRY_S)
            else:
                self._send_activity_report()
                return

    def build_lock_server(self, topology: Topology) -> LockServer:
        assert self._main is not None
        return WorkerLockServer(self, topology, self._lock_slots, self._main)

    def _report_drive_failure(self, drive: LocalDriveStatus) -> None:
        """Tells the main process, which alone restarts the drive and reports its state to the peers."""
        if drive.state not in (DriveState.ONLINE, DriveState.STARTING):
            self.notify_main_process(MessageType.DRIVE_FAILED, drive.drive_id)

    async def _report_periodically(self) -> None:
        """Sends reports, checks that the main process responds, and reloads the certificate."""
        certificates, renew_at = self.machine.certificates, 0.0
        while True:
            pause_s = align_delay_to_tick(self.clock.monotonic(), messages.REPORT_INTERVAL_S)
            due = self.clock.monotonic() + pause_s
            await self.clock.sleep(pause_s)
            self._send_activity_report()
            now = self.clock.monotonic()
            if now - due > _STALL_S:
                self._last_seen_at = now  # messages that arrived during the stall are still unread
            elif now - self._last_seen_at > WORKER_TIMEOUT_S + self.membership.timeout_extension_s:
                raise TargetFailed("the main process is unresponsive")
            if certificates is not None and now >= renew_at:
                renew_at = now + CERTIFICATE_CHECK_INTERVAL_S
                with contextlib.suppress(ConfigError, OSError):  # the main process logs the error
                    await certificates.reload()
                    await self._data_server.reload_certificate()

    def _send_activity_report(self) -> None:
        engine, cluster = self.engine, self.bootstrap.cluster
        lines, self._lines_at = recent.read_page(self._lines_at, _always_true, RECENT_LOG_LINES)
        reported = self._requests_at
        requests, self._requests_at = self.trace.read_page(
            self._requests_at, _always_true, RECENT_REQUESTS
        )
        kept = -(-RECENT_REQUESTS // self.settings.workers)  # this worker's share of the trace
        counts = self.guard.requests.get_counts()
        traffic_at = self.membership.list_traffic_since(self._reported_at)
        has_clients = (
            counts.running
            or counts.begun > self._reported_begun
            or any(self.membership.peer_heartbeat_value(peer, CLIENTS) for peer in traffic_at)
        )
        self._reported_at, self._reported_begun = self.clock.monotonic(), counts.begun
        addresses, self._addresses_at = RESOLVER.export(self._addresses_at)
        report = messages.WorkerReport(
            pid=self._pid,
            serving=engine is not None,
            data_port=self._data_port,
            traffic_at=traffic_at,
            utilization=self.machine.utilization() if has_clients else 0.0,
            connected_drives=self.dispatcher.connected_drives_bitmask(),
            counts=counts,
            revision=NO_REVISION if cluster is None else cluster.revision,
            view=NO_REVISION if engine is None else engine.cluster.replacements_known_to_process,
            placement=engine.cluster.oldest_placement_revision_in_use() if engine else NO_REVISION,
            share=self._metric_sender.build_report(),
            lines=lines,
            requests=requests[-kept:],
            dropped_requests=self._requests_at - reported - len(requests[-kept:]),
            addresses=addresses,
        )
        self.notify_main_process(MessageType.REPORT, messages.encode(report))

    def _build_audit_log(self) -> AuditSink | None:
        return None if self.settings.audit is None else ForwardedAuditLog(self)

    def _build_event_listeners(self) -> EventListeners:
        """Returns listeners that use the main process's feed."""
        return EventListeners(
            self.peers,
            self.membership,
            self.clock,
            lambda event: self.notify_main_process(MessageType.EVENT, event_feed.encode(event)),
            lambda call: self.call_main_process(MessageType.EVENT_FEED, call),
        )

    def _build_s3_app(self) -> S3App:
        """Returns the S3 application with health, metrics, IAM and admin requests relayed to the main process."""
        iam = RequestRelay(self.call_main_process, IamApi.handles, QUERY_BODY_BYTES)
        minio_admin = RequestRelay(self.call_main_process, max_bytes=ARCHIVE_BYTES)
        return build_s3_app(self, iam, minio_admin, RequestRelay(self.call_main_process))


class ForwardedAuditLog:
    """Sends each audit line to the main process as soon as its request ends."""

    def __init__(self, worker: Worker) -> None:
        self.refuses = worker.settings.audit_when_full == "refuse"
        self._worker = worker

    @property
    def is_full(self) -> bool:
        return self._worker.audit_full

    def append(self, line: bytes) -> None:
        self._worker.notify_main_process(MessageType.AUDIT, line)

    async def run(self) -> None:
        pass

    async def stop(self) -> None:
        pass


class WorkerEngine(NodeEngine):
    """The engine of a worker, which leaves node-wide services to the main process."""

    def __init__(self, worker: Worker, topology: Topology, keks: KeyEncryptionKeys) -> None:
        self._worker = worker
        super().__init__(worker, topology, keks)

    def _start_node_wide_services(self) -> None:
        """Does nothing: the main process runs the rollback check and the lock server."""

    def _build_local_identity_store(self) -> LocalDirectoryCopies:
        return _ReadOnlyIdentityStore(self._worker.dispatcher, self._worker.clock)

    def _highest_identity_version(self) -> int:
        return max(super()._highest_identity_version(), self._worker.announced_identities)


class _ReadOnlyIdentityStore(LocalDirectoryCopies):
    """Reads the drives' copies of the identities. Only the main process writes them."""

    async def write(self, version: int, data: bytes, segments: LogSegments | None = None) -> None:
        pass


def _build_worker_jobs(worker: Worker, engine: NodeEngine) -> Iterable[PeriodicJob]:
    async def evaluate_peers() -> None:
        engine.cluster.latencies.update_slow_nodes(worker.metrics.quorum)
        engine.cluster.update_rebuilding_nodes()
        engine.cluster.backpressure.refresh()

    return (
        make_periodic_job("gauges", evaluate_peers),
        make_periodic_job(
            "outbox-overflow",
            engine.resync.rescan_after_outbox_overflow,
            lambda: bool(engine.objects.replication.buckets_to_rescan),
        ),
        *build_per_process_jobs(engine),
    )


def _always_true(_item: object) -> bool:
    return True
