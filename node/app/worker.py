"""Implements a worker process, which serves S3 clients and peers. node.app.supervisor manages it.

A worker has a core and an engine, and acts as a node in the commit protocol: it coordinates its clients' requests
over its own connections to the peers and the local drives, and serves the peers' commits, reads and shard streams on
its data port. It manages no drive processes and starts no jobs, but runs their key ranges. It forwards contended
locks and status pages to the main process, which passes on every heartbeat.

A worker exits with the main process. While that is silent, new requests wait (node.app.workers.state_lease).
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

from node.api.iam.api import IamApi
from node.api.peer.storage_handlers import StorageHandlers
from node.api.s3 import link_route
from node.app.audit import wrap_with_audit
from node.app.core import NodeNotReady, ProcessCore
from node.app.engine import NodeEngine
from node.app.http_apps import build_s3_app
from node.app.jobs import build_worker_jobs
from node.app.machine import App, Machine
from node.app.siblings import Siblings
from node.app.workers import messages
from node.app.workers.ipc_channel import MessageChannel, Response
from node.app.workers.launcher import Handlers
from node.app.workers.lock_servers import WorkerLockServer
from node.app.workers.messages import MessageType
from node.app.workers.request_relay import RequestRelay
from node.app.workers.retirement import Retirement
from node.app.workers.shared_tables import SharedTables
from node.app.workers.state_lease import RENEWAL_TIMEOUT_S, LeasedApp, StateLease
from node.app.workers.worker_slot import NO_REVISION
from node.base.config.settings import Settings
from node.base.errors import ConfigError, DeadlineExceeded, HoldfastError, TargetFailed
from node.base.limits import (
    ARCHIVE_BYTES,
    CERTIFICATE_CHECK_INTERVAL_S,
    QUERY_BODY_BYTES,
    RECENT_LOG_LINES,
    RECENT_REQUESTS,
    SUSPECT_AFTER_S,
)
from node.cluster.drives.drive_load import DriveLoad
from node.cluster.drives.format_file import ClusterLayout, decode_format
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.quorum.cluster import CLIENTS
from node.cluster.quorum.epoch_cache import EpochCache
from node.cluster.rpc.errors import PeerRefused
from node.cluster.rpc.methods import DATA_LANES, LANES
from node.cluster.state.heartbeat_fields import LEVEL
from node.cluster.state.node_identity import choose_peer_listen
from node.cluster.state.topology import build_topology
from node.runtime.network.name_resolver import RESOLVER
from node.runtime.observe.log import recent
from node.runtime.observe.worker_metrics import MetricsReporter
from node.runtime.system.scheduling import align_delay_to_tick
from node.runtime.system.shielding import shield
from node.services.events import event_feed
from node.services.events.event_listeners import EventListeners
from node.services.identity.announcements import decode_version_announcement
from node.services.identity.interfaces import LogSegments
from node.services.identity.local_copies import LocalDirectoryCopies
from node.services.identity.service import derive_node_keks

_FIRST_LISTEN_RETRY_S, _LAST_LISTEN_RETRY_S = 0.5, 60.0
_WARM_UP_TIMEOUT_S = 15.0  # long enough for a drive to spin up
_WARM_UP_POLL_S = 0.02
_KEY_USAGE_FLUSH_S = 10.0


class Worker:
    """A worker process. `connect(handlers)` opens the channel to the main process."""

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
        self._serves: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._has_peers = asyncio.Event()
        self._format: messages.ClusterFormatUpdate | None = None
        self._cluster: ClusterLayout | None = None
        self._format_known = asyncio.Event()
        self._announced_identities = 0
        self._lines_at = self._requests_at = self._addresses_at = 0
        self.engine: NodeEngine | None = None
        self.core = core = ProcessCore(
            settings, machine, start.incarnation, self._get_storage, start.number, start.index
        )
        self._tables = tables
        self._audit = _ForwardedAuditLog(self, refuses=settings.audit_when_full == "refuse")
        self._listeners = EventListeners(
            core.peers,
            core.membership,
            core.clock,
            lambda event: self.notify_main_process(MessageType.EVENT, event_feed.encode(event)),
            lambda call: self.call_main_process(MessageType.EVENT_FEED, call),
        )
        self._data_server = machine.data_server(self.core.inbound.accept)
        self._wanted_data_port = settings.data_ports.port_for(start.index)
        self._data_port = 0
        self._reported_load: DriveLoad | None = None
        self._reported_begun = 0
        self._metric_sender = MetricsReporter(self.core.metrics)
        self._reported_at = core.clock.monotonic()
        self._lease = StateLease(core.clock)
        self._retirement: Retirement | None = None  # set once a worker on demand has clients
        self._is_retired = False
        self._online_drives = 0  # as the main process sees them

    # ---- messages from the main process ---------------------------------------------------------
    def call_main_process(self, subject: int, payload: bytes) -> asyncio.Future[bytes]:
        if self._main is None:
            raise TargetFailed("the worker is still starting")
        return self._main.request(subject, payload)

    def notify_main_process(self, subject: int, payload: bytes) -> None:
        if self._main is not None:
            self._main.notify(subject, payload)

    async def _forward_bucket_change(self, notice: bytes, deadline: float) -> None:
        """The change must not be acknowledged before the other workers know of it."""
        try:
            async with asyncio.timeout(deadline - self.core.clock.monotonic()):
                await self.call_main_process(MessageType.BUCKET, notice)
        except TimeoutError:
            raise DeadlineExceeded("the main process did not confirm the bucket change") from None

    def _build_message_handlers(self) -> Handlers:
        return {
            MessageType.STATE: self._on_state_update,
            MessageType.PEERS: self._on_peers,
            MessageType.FORMAT: self._on_cluster_format_update,
            MessageType.IDENTITY: self._on_identity_change,
            MessageType.BUCKET: self._on_bucket_change,
            MessageType.RANGE: self._on_range_call,
            MessageType.EVENT_FILTERS: self._on_event_filters,
            MessageType.STOP: self._on_stop,
        }

    def _on_peers(self, payload: bytes) -> bytes:
        self.core.set_peers(messages.decode_peers(payload))
        if self.core.peers.peers:
            self._has_peers.set()
        return b""

    def _on_state_update(self, payload: bytes) -> bytes:
        core = self.core
        update = messages.decode_state_update(payload)
        was_silent = update.as_of - self._lease.as_of > SUSPECT_AFTER_S
        if was_silent and core.peers.peers and self.engine is not None:
            self.engine.buckets.cache.invalidate_all()  # peers send no notices to an offline node
        self._lease.renew(update.as_of)
        RESOLVER.merge(update.addresses)
        for peer, beat, rtt_s in update.heartbeats:
            with contextlib.suppress(PeerRefused):
                if peer:
                    core.membership.on_heartbeat_response(peer, beat, rtt_s)
                else:
                    core.membership.receive_heartbeat(beat)
        core.membership.update_peer_statuses()
        self._announced_identities = max(self._announced_identities, update.identity)
        self._audit.is_full = update.audit_full
        if update.trusted_clock is not None:
            core.trusted_clock.apply(update.trusted_clock)
        for name, value in update.heartbeat_values.items():
            core.membership.set_heartbeat_value(name, value)
        core.trace.detailed_until = update.trace_details_until
        if self.engine is not None:
            self.engine.scheduler.main_process_state = update.jobs
        self._online_drives = update.online_drives
        self._set_wanted(update.wants_workers)
        core.dispatcher.set_shared_load(update.drive_load)
        if (load := core.dispatcher.measure_own_load()) != self._reported_load:
            self._reported_load = load
            self.notify_main_process(MessageType.DRIVE_LOAD, messages.encode(load))
        return b""

    def _set_wanted(self, is_wanted: bool) -> None:
        if self._retirement and not self._is_retired and is_wanted != self._is_serving:
            self._retirement.set_wanted(is_wanted)
            self._send_activity_report()

    @property
    def _is_serving(self) -> bool:
        if self.core.settings.workers_on_demand:
            return self._retirement is not None and not self._retirement.has_begun
        return self.engine is not None

    def _on_cluster_format_update(self, payload: bytes) -> bytes:
        self._format = update = messages.decode_format_update(payload)
        self._cluster = cluster = decode_format(update.format)
        self.core.refuse_callers_too_old_for(cluster)
        self._format_known.set()
        if update.bindings:
            self.core.bind_drives(update.bindings)
        if self.engine is not None:
            self.engine.apply_topology(build_topology(self.core.settings, cluster), ())
            self._detach_non_member_drives()
            self._send_activity_report()
        return b""

    def _detach_non_member_drives(self) -> None:
        assert self._format is not None
        for drive in self._format.left_out:
            self.core.dispatcher.bind_drive_id(drive, b"")

    def _on_identity_change(self, payload: bytes) -> Response:
        # From now on, no request is authenticated against an older version.
        self._announced_identities = max(
            self._announced_identities, decode_version_announcement(payload)
        )
        if self.engine is None:
            return b""  # the identities have not been loaded yet
        return self.engine.identity.handle_version_announcement(payload)

    def _on_bucket_change(self, payload: bytes) -> bytes:
        return (
            b""
            if self.engine is None
            else self.engine.buckets.cache.handle_invalidation(None, payload)
        )

    async def _on_range_call(self, payload: bytes) -> bytes:
        if self._retirement is not None:
            self._retirement.record_use()
        return await self.require_engine().scheduler.executor.handle_call(payload)

    def _on_event_filters(self, payload: bytes) -> bytes:
        self._listeners.filters = event_feed.decode_filters(payload)
        return b""

    def _on_stop(self, _payload: bytes) -> bytes:
        self.stopping.set()
        return b""

    # ---- startup and shutdown -------------------------------------------------------------------
    async def start(self, listeners: Sequence[socket.socket] = ()) -> None:
        """Listens when it is ready, or immediately if the node itself is still waiting for its cluster."""
        self.core.dispatcher.start()
        self._main = await self._connect(self._build_message_handlers())
        self.core.guard.pacer.on_wake = lambda: self.notify_main_process(MessageType.WAKE, b"")
        self.core.dispatcher.add_state_listener(self._report_drive_failure)
        self.core.peers.start()
        self.core.membership.set_heartbeat_value(LEVEL, self.core.settings.feature_level)
        self.core.spawn(self._start_engine())
        if not self._listen_early:
            # The main process limits this wait, because only it can tell a stuck worker from a starved one.
            ends = (self._serves, self.core.failure, self._main.lost)
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            if not self._serves.done():
                return
        self.core.spawn(self._report_periodically())
        if self.core.settings.workers_on_demand:
            self.core.spawn(self._serve_until_retired(listeners))
        else:
            await self.core.serve_http(self._build_s3_app(), self.core.settings.s3_listen)

    async def _serve_until_retired(self, listeners: Sequence[socket.socket]) -> None:
        core, engine = self.core, self.require_engine()
        server = core.machine.shared_web_server(self._build_s3_app(), listeners, lambda: True)
        until = core.clock.monotonic() + _WARM_UP_TIMEOUT_S  # the main process serves meanwhile
        while not self._is_warm(engine) and core.clock.monotonic() < until:
            await core.clock.sleep(_WARM_UP_POLL_S)
        await core.start_server(server)
        self._retirement = retirement = Retirement(core, server)
        self._send_activity_report()
        # The lease's time stands still while a stalled main process cannot withdraw the data port.
        while not retirement.check_complete(self._lease.as_of):
            await core.clock.sleep(
                align_delay_to_tick(core.clock.monotonic(), messages.REPORT_INTERVAL_S)
            )
            if engine.objects.replication.buckets_to_rescan:  # only this process knows them
                retirement.record_use()
        self._is_retired = True
        self._send_activity_report()
        if engine.identity.key_usage.needs_flush():
            with contextlib.suppress(HoldfastError):
                deadline = core.clock.monotonic() + _KEY_USAGE_FLUSH_S
                await engine.identity.flush_key_usage(deadline=deadline)
        self.stopping.set()

    def _is_warm(self, engine: NodeEngine) -> bool:
        """Returns whether this process can serve whatever the main process can."""
        core = self.core
        return (
            engine.identity.ready
            and not self._online_drives & ~core.dispatcher.online_drives_bitmask()
            and all(map(core.peers.is_connected, core.membership.online_peers()))
        )

    async def stop(self) -> None:
        self._listeners.close()
        await self.core.drain()
        if self.engine is not None:
            await self.engine.stop()
        await self.core.peers.stop()
        await self._data_server.stop()
        self.core.close()

    async def send_last_report(self) -> None:
        """Waits for the main process to have it, because an exit drops what is unsent."""
        with contextlib.suppress(HoldfastError, TimeoutError):
            async with asyncio.timeout(RENEWAL_TIMEOUT_S):
                await self.call_main_process(MessageType.REPORT, self._build_report())

    async def wait_for_main_process_exit(self) -> None:
        assert self._main is not None
        await shield(self._main.lost)

    async def _start_engine(self) -> None:
        core = self.core
        await self._format_known.wait()
        assert self._format is not None and self._cluster is not None
        topology = build_topology(core.settings, self._cluster)
        # This does not suspend, because the main process has sent the keys.
        keks = await derive_node_keks(
            core.settings, topology.cluster_id, core.cpu, self._format.keks
        )
        self.engine = engine = NodeEngine(
            core, self._build_siblings(), self._listeners, topology, keks
        )
        engine.cold.may_change_targets = not self._format.is_copy
        engine.identity.standby_link.is_copy = self._format.is_copy
        engine.start(build_worker_jobs(engine))
        self._detach_non_member_drives()
        served = {m: each for m, each in engine.rpc_handlers.items() if LANES[m] in DATA_LANES}
        core.inbound.handlers |= served
        self._serves.set_result(None)
        self._send_activity_report()
        if self._wanted_data_port is not None:
            await self._has_peers.wait()
            await self._open_data_port(self._wanted_data_port)

    async def _open_data_port(self, port: int) -> None:
        """Retries until the port is free: a killed predecessor may still hold it. Clients are served meanwhile."""
        core = self.core
        host, _ = choose_peer_listen(core.settings, core.peer_table.address)
        pause_s = _FIRST_LISTEN_RETRY_S
        while True:
            try:
                self._data_port = await self._data_server.start(host, port)
            except OSError as error:
                core.log.warning("worker cannot open its data port", port=port, reason=str(error))
                await core.clock.sleep(pause_s)
                pause_s = min(2 * pause_s, _LAST_LISTEN_RETRY_S)
            else:
                self._send_activity_report()
                return

    def _build_siblings(self) -> Siblings:
        assert self._main is not None
        return Siblings(
            epochs=EpochCache(self._tables.writes),
            build_lock_server=partial(WorkerLockServer, slots=self._tables.locks, main=self._main),
            notify_bucket_change=self._forward_bucket_change,
            identity_copies=_ReadOnlyIdentityStore,
            announced_identity_version=lambda: self._announced_identities,
        )

    def require_engine(self) -> NodeEngine:
        if self.engine is None:
            raise NodeNotReady("the node is waiting for its cluster")
        return self.engine

    def _get_storage(self) -> StorageHandlers:
        return self.require_engine().storage

    def _report_drive_failure(self, drive: LocalDriveStatus) -> None:
        """Tells the main process, which alone restarts the drive and reports its state to the peers."""
        if drive.state not in (DriveState.ONLINE, DriveState.STARTING):
            self.notify_main_process(MessageType.DRIVE_FAILED, drive.drive_id)

    async def _report_periodically(self) -> None:
        """Sends reports and reloads the certificate."""
        core = self.core
        certificates, renew_at = core.machine.certificates, 0.0
        while True:
            pause_s = align_delay_to_tick(core.clock.monotonic(), messages.REPORT_INTERVAL_S)
            await core.clock.sleep(pause_s)
            self._send_activity_report()
            now = core.clock.monotonic()
            if certificates is not None and now >= renew_at:
                renew_at = now + CERTIFICATE_CHECK_INTERVAL_S
                with contextlib.suppress(ConfigError, OSError):  # the main process logs the error
                    await certificates.reload()
                    await self._data_server.reload_certificate()

    def _send_activity_report(self) -> None:
        self.notify_main_process(MessageType.REPORT, self._build_report())

    def _build_report(self) -> bytes:
        core = self.core
        engine, cluster = self.engine, self._cluster
        lines, self._lines_at = recent.read_page(self._lines_at, _always_true, RECENT_LOG_LINES)
        reported = self._requests_at
        requests, self._requests_at = core.trace.read_page(
            self._requests_at, _always_true, RECENT_REQUESTS
        )
        kept = -(-RECENT_REQUESTS // core.settings.workers)  # this worker's share of the trace
        counts = core.guard.requests.get_counts()
        traffic_at = core.membership.list_traffic_since(self._reported_at)
        has_clients = (
            counts.running
            or counts.begun > self._reported_begun
            or any(core.membership.peer_heartbeat_value(peer, CLIENTS) for peer in traffic_at)
        )
        self._reported_at, self._reported_begun = core.clock.monotonic(), counts.begun
        addresses, self._addresses_at = RESOLVER.export(self._addresses_at)
        report = messages.WorkerReport(
            pid=self._pid,
            serving=self._is_serving,
            data_port=self._data_port if self._is_serving else 0,
            traffic_at=traffic_at,
            utilization=core.machine.utilization() if has_clients else 0.0,
            connected_drives=core.dispatcher.connected_drives_bitmask(),
            counts=counts,
            revision=NO_REVISION if cluster is None else cluster.revision,
            view=NO_REVISION if engine is None else engine.cluster.replacements_known_to_process,
            placement=engine.cluster.oldest_placement_revision_in_use() if engine else NO_REVISION,
            share=self._metric_sender.build_report(),
            lines=lines,
            requests=requests[-kept:],
            dropped_requests=self._requests_at - reported - len(requests[-kept:]),
            addresses=addresses,
            loop_cpu_s=core.machine.loop_cpu_s(),
            connections=self._retirement.count_connections() if self._retirement else 0,
            is_retired=self._is_retired,
            failing_jobs=engine.list_failing_jobs() if engine else {},
        )
        return messages.encode(report)

    def _build_s3_app(self) -> App:
        """Returns the S3 application with health, metrics, IAM and admin requests relayed to the main process."""
        iam = RequestRelay(self.call_main_process, IamApi.handles, QUERY_BODY_BYTES)
        minio_admin = RequestRelay(self.call_main_process, max_bytes=ARCHIVE_BYTES)
        health = RequestRelay(self.call_main_process)
        s3 = build_s3_app(self.core, self.require_engine, iam, minio_admin, health)
        size = link_route.MAX_BODY_BYTES
        s3.standby_link = RequestRelay(self.call_main_process, max_bytes=size, small_bytes=size)
        audit = self._audit if self.core.settings.audit else None
        return LeasedApp(wrap_with_audit(s3, audit, self.core), self._lease)


@dataclass(slots=True)
class _ForwardedAuditLog:
    """Sends each audit line to the main process as soon as its request ends."""

    worker: Worker
    refuses: bool
    is_full: bool = False

    def append(self, line: bytes) -> None:
        self.worker.notify_main_process(MessageType.AUDIT, line)


class _ReadOnlyIdentityStore(LocalDirectoryCopies):
    """Reads the drives' copies of the identities. Only the main process writes them."""

    is_writable = False

    async def write(self, version: int, data: bytes, segments: LogSegments | None = None) -> None:
        pass


def _always_true(_item: object) -> bool:
    return True
