"""Starts a node's workers, exchanges state with them, and replaces those that exit (docs/decisions/0027).

The main process runs the drive processes, heartbeats, lock table, jobs, console and peer port. Workers serve S3
clients and the peers' commits, reads and shard streams. Each has its own listening socket on the shared S3 port, which
the main process keeps open, so connections wait while a worker is replaced. Workers receive every heartbeat. Their
reports give the main process their data ports, the oldest placement in use, request counts, metrics and logs.

A worker is killed if it is stuck for WORKER_TIMEOUT_S. The time that it waits for a core does not count.
Unless HOLDFAST_WORKERS is set, workers run only under load (node.app.workers.stand_in).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

from locks.messages import Owner, Release
from locks.messages import encode as encode_lock
from node.app.engine import NodeEngine
from node.app.machine import App
from node.app.siblings import Siblings
from node.app.status.interfaces import NodeStatusSource
from node.app.workers import messages as ipc
from node.app.workers.ipc_channel import MessageChannel, Response
from node.app.workers.launcher import WorkerLauncher
from node.app.workers.lock_owners import process_number_of_lock_owner
from node.app.workers.lock_servers import MainLockServer
from node.app.workers.messages import MessageType
from node.app.workers.range_router import RangeRouter
from node.app.workers.relayed_streams import RelayedStreams
from node.app.workers.request_relay import handle_relayed_request
from node.app.workers.shared_tables import SharedTables
from node.app.workers.stand_in import StandIn
from node.app.workers.state_lease import LEASE_S
from node.app.workers.stuck_timer import StuckTimer
from node.app.workers.worker_slot import NO_REVISION, WorkerSlot
from node.base.limits import (
    BUCKET_NOTIFY_TIMEOUT_S,
    LOCK_ATTEMPT_S,
    LOCK_TABLE_ENTRIES,
    SUSPECT_AFTER_S,
    WORKER_TIMEOUT_S,
)
from node.cluster.drives.drive_load import DriveLoad, merge_drive_loads
from node.cluster.drives.drive_matching import build_bindings
from node.cluster.drives.format_file import ClusterLayout, encode_format
from node.cluster.drives.startup_classification import DriveClassification
from node.cluster.quorum import messages
from node.cluster.quorum.cluster import SetMember
from node.cluster.quorum.epoch_cache import EpochCache
from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.server import CallContext
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.cluster.state.delay_history import compute_timeout_extension_s
from node.cluster.state.peer_directory import PeerTable
from node.runtime.guard.targets import RequestCounts
from node.runtime.network.name_resolver import RESOLVER, AddressTable
from node.runtime.observe.audit_log import AuditLog
from node.runtime.observe.log import get_logger, recent
from node.runtime.observe.worker_metrics import MetricsMerger
from node.runtime.system.memory_usage import proportional_set_size_bytes
from node.runtime.system.scheduling import align_delay_to_tick
from node.services.events.event_feed import EventFeed, decode_event
from node.services.events.queue_levels import QUEUE_FIELD
from node.services.identity.replica import VERSION_NAME
from node.services.objects import capacity
from node.storage_engine.worker_handoff import MAX_CALLERS

WORKER_TICK_S = 0.1  # between state updates to the workers
RESTART_BACKOFF_S = 0.1  # before an exited worker is replaced
MAX_RESTART_BACKOFF_S = 10.0  # if workers keep exiting
_REPORTS_WITHOUT_DRIVE = 6  # more than can be in flight while a drive's process restarts
_LONG_BACKOFF_S = 1.0  # longer than clients should wait for a replacement
_NOTIFY_TIMEOUT_S = BUCKET_NOTIFY_TIMEOUT_S - 1.0


class SupervisingNode(NodeStatusSource, Protocol):
    """A main process, which also receives its workers' audit records and events."""

    audit: AuditLog | None
    event_feed: EventFeed


class WorkerSupervisor:
    """Manages the workers from the main process. `s3` serves the requests that they relay."""

    def __init__(self, node: SupervisingNode, s3: App, environment: WorkerLauncher) -> None:
        self._node, self._core, self._s3 = node, node.core, s3
        self.tables = SharedTables.create(node.core.settings.workers)
        self.siblings = Siblings(
            epochs=EpochCache(self.tables.writes),
            build_lock_server=partial(MainLockServer, slots=self.tables.locks),
            notify_bucket_change=lambda notice, _: self._announce(MessageType.BUCKET, notice),
            notify_identity_change=lambda version, _: self._announce(MessageType.IDENTITY, version),
            count_requests=self.count_requests,
            highest_utilization=self.highest_utilization,
            oldest_topology_revisions=self.oldest_topology_revisions,
            list_failing_jobs=self._list_failing_jobs,
        )
        self._drive_load: DriveLoad | None = None
        self._environment = environment
        node.core.on_new_drive_client = environment.add_drive
        self._clock = node.core.clock
        self._log = get_logger("holdfast.workers")
        self._slots = [WorkerSlot(index) for index in range(1, node.core.settings.workers + 1)]
        self._tasks: list[asyncio.Task[None]] = []
        self._number = 1
        self._stopping = False
        self._format = b""
        self._event_filters = b""
        self._heartbeats: list[tuple[str, bytes, float]] = []
        self._newest: dict[str, tuple[str, bytes, float]] = {}  # the last heartbeat of each peer
        self._exited = RequestCounts()  # of workers that have exited
        self._ranges = RangeRouter(
            self._slots,
            self._clock,
            lambda call: node.require_engine().scheduler.executor.handle_call(call),
        )
        self._stand_in: StandIn | None = None
        self._wanted = asyncio.Event()
        self._on_serving_change()

    # ---- starting and stopping workers ----------------------------------------------------------
    async def listen(self, host: str, port: int) -> None:
        """Raises CannotListen if another program uses the port."""
        listeners = await self._environment.listen(host, port, len(self._slots))
        if not self._core.settings.workers_on_demand:
            self._wanted.set()
            return
        self._stand_in = StandIn(
            self._core, self._s3, listeners, self._slots, self._wanted, self._ranges.count_running
        )
        await self._core.start_server(self._stand_in.server)
        self._on_serving_change()

    def start(self) -> None:
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(self._keep_worker_running(slot)) for slot in self._slots]
        self._tasks.append(loop.create_task(self._monitor_workers()))

    async def stop(self, grace_s: float) -> None:
        """Lets the workers drain their requests, and kills those that still run after `grace_s`."""
        self._stopping = True
        if self._stand_in is None:  # whose server closes the sockets itself
            self._environment.close()
        lines = self._worker_channels()
        for line in lines:
            line.notify(MessageType.STOP)
        if lines:
            await asyncio.wait([line.lost for line in lines], timeout=grace_s)
        for slot in self._slots:
            slot.kill()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _keep_worker_running(self, slot: WorkerSlot) -> None:
        """Keeps a worker running in the slot while workers are wanted, with exponential backoff between restarts."""
        pause_s = RESTART_BACKOFF_S
        while await self._wait_until_wanted():
            began = self._clock.monotonic()
            try:
                await self._run_worker(slot)
            except OSError as error:
                self._log.error("worker failed to start", worker=slot.index, reason=str(error))
                # The fork server has exited.
                if isinstance(error, BrokenPipeError | ConnectionError):
                    self._node.shutdown.request(restart=True)
                    return
            if self._stopping:
                return
            if slot.report is not None and slot.report.is_retired:
                continue
            lived_s = self._clock.monotonic() - began
            pause_s = RESTART_BACKOFF_S if lived_s > MAX_RESTART_BACKOFF_S else pause_s
            self._core.metrics.process.count_worker_exit()
            self._log.warning(
                "worker exited; restarting it", worker=slot.index, seconds=round(lived_s, 3)
            )
            await self._clock.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_RESTART_BACKOFF_S)
            if pause_s > _LONG_BACKOFF_S and self._stand_in is None:
                await self._environment.suspend_worker_listener(slot.index)

    async def _wait_until_wanted(self) -> bool:
        """Returns False if the node is stopping."""
        await self._wanted.wait()
        return not self._stopping

    async def _run_worker(self, slot: WorkerSlot) -> None:
        slot.reset_for_new_worker(self._take_worker_number(), is_early=not self._format)
        metric_receiver = MetricsMerger(self._core.metrics)
        try:
            handlers = self._build_message_handlers(slot, metric_receiver)
            slot.process = await self._environment.spawn(
                self._build_start_message(slot), handlers, self.tables
            )
            slot.last_seen_at = self._clock.monotonic()
            slot.initial_revisions = self._main_process_topology_revisions()
            self._send_initial_state(slot.process.channel)
            await slot.process.channel.lost
        finally:
            if slot.process is not None:
                slot.process.close()
                slot.process = None
            metric_receiver.reset_gauges()
            if slot.report is not None:
                self._exited = RequestCounts.add_up(
                    self._exited, slot.report.counts._replace(running=0)
                )
            self._on_serving_change()
            self._release_worker_locks(slot.number)
            # A request that was still queued may be granted a lock later.
            loop = asyncio.get_running_loop()
            loop.call_later(2 * LOCK_ATTEMPT_S, self._release_worker_locks, slot.number)

    def _take_worker_number(self) -> int:
        """A number returns after a million starts, long after the locks and drive calls of its last owner."""
        used = {slot.number for slot in self._slots}
        while self._number in used:
            self._number = self._number % (MAX_CALLERS - 1) + 1
        return self._number

    def _build_start_message(self, slot: WorkerSlot) -> ipc.WorkerStartMessage:
        return ipc.WorkerStartMessage(
            node=self._core.settings.node,
            number=slot.number,
            index=slot.index,
            incarnation=self._core.incarnation,
            arena_bytes=self._core.memory.arena_bytes,
            listen_early=slot.is_early,
        )

    def _send_initial_state(self, line: MessageChannel) -> None:
        """Sends the current state, so that a new worker need not wait for the next updates."""
        alive = self._core.membership.online_peers()
        heartbeats = tuple(beat for peer, beat in self._newest.items() if peer in alive)
        addresses, _ = RESOLVER.export()
        line.notify(MessageType.PEERS, ipc.encode(self._core.peer_table))
        line.notify(
            MessageType.STATE, self._encode_state(self._clock.monotonic(), heartbeats, addresses)
        )
        if self._event_filters:
            line.notify(MessageType.EVENT_FILTERS, self._event_filters)
        if self._format:
            line.notify(MessageType.FORMAT, self._format)

    def _release_worker_locks(self, number: int) -> None:
        """Releases the locks of an exited worker, so that other requests need not wait for the leases to expire."""
        engine, now = self._node.engine, self._clock.monotonic()
        if engine is None or self._stopping:
            return
        held: dict[Owner, list[str]] = {}
        for entry in engine.locks.collect_table().snapshot(now, limit=LOCK_TABLE_ENTRIES):
            owner = entry.owner
            if (
                owner.node == engine.topology.me
                and process_number_of_lock_owner(owner.attempt) == number
            ):
                held.setdefault(owner, []).append(entry.resource)
        members = [SetMember(node, (), ()) for node in engine.cluster.non_offline_nodes()]
        for owner, resources in held.items():
            release = encode_lock(Release(tuple(sorted(resources)), owner))
            message = messages.CommitNotification(release=release)
            engine.cluster.send_commit_notification(
                members, message, deadline=now + WORKER_TIMEOUT_S
            )

    # ---- messages to workers --------------------------------------------------------------------
    def attach(self, engine: NodeEngine) -> None:
        """Starts passing key ranges, the cluster's format and the peers' changes on to the workers."""

        async def on_identity_change(context: CallContext, payload: bytes) -> bytes:
            response = await engine.identity.handle_version_announcement(payload, context.deadline)
            await self._announce(MessageType.IDENTITY, payload)
            return response

        async def on_bucket_change(context: CallContext, notice: bytes) -> bytes:
            response = engine.buckets.cache.handle_invalidation(context, notice)
            await self._announce(MessageType.BUCKET, notice)
            return response

        self._core.inbound.handlers[RpcMethod.IDENTITY] = on_identity_change
        self._core.inbound.handlers[RpcMethod.BUCKET] = on_bucket_change
        engine.scheduler.dispatcher.use_workers(len(self._slots), self._ranges.handle_call)
        self._node.formation.bootstrap.add_format_listener(self.forward_cluster_format)
        if self._stand_in is not None:
            self._core.spawn(self._stand_in.follow_demand())

    def forward_peers(self, table: PeerTable) -> None:
        for line in self._worker_channels():
            line.notify(MessageType.PEERS, ipc.encode(table))

    def forward_heartbeat(self, peer: str, beat: bytes, rtt_s: float) -> None:
        """Queues a heartbeat for the workers. `peer` is "" unless it is a response."""
        self._newest[peer or _parse_heartbeat_sender(beat)] = peer, beat, rtt_s
        if self._worker_channels():
            self._heartbeats.append((peer, beat, rtt_s))

    def forward_cluster_format(
        self, cluster: ClusterLayout, drives: Sequence[DriveClassification]
    ) -> None:
        bindings = build_bindings(cluster, drives) if cluster.has_layout else ()
        left_out = tuple(each.drive for each in drives if each.is_wrong_drive and not bindings)
        keks = self._node.require_engine().identity.keks
        is_copy = self._node.formation.bootstrap.finder.copies.lineage.is_copy
        self._format = ipc.encode(
            ipc.ClusterFormatUpdate(encode_format(cluster), left_out, keks, bindings, is_copy)
        )
        for line in self._worker_channels():
            line.notify(MessageType.FORMAT, self._format)

    def _worker_channels(self) -> list[MessageChannel]:
        return [slot.process.channel for slot in self._slots if slot.process is not None]

    def _encode_state(
        self,
        as_of: float,
        heartbeats: tuple[tuple[str, bytes, float], ...],
        addresses: AddressTable,
    ) -> bytes:
        node, read_value = self._node, self._core.membership.local_heartbeat_value
        shared = [QUEUE_FIELD + target for target in self._core.settings.event_targets]
        shared += capacity.list_fields(node.engine.topology) if node.engine else ()
        update = ipc.NodeStateUpdate(
            as_of=as_of,
            heartbeats=heartbeats,
            identity=read_value(VERSION_NAME),
            drive_load=self._drive_load,
            audit_full=node.audit is not None and node.audit.is_full,
            jobs=None if node.engine is None else node.engine.scheduler.build_state(),
            trace_details_until=node.core.trace.detailed_until,
            heartbeat_values={name: read_value(name) for name in shared},
            addresses=addresses,
            online_drives=self._core.dispatcher.online_drives_bitmask(),
            wants_workers=self._wanted.is_set(),
            trusted_clock=self._core.trusted_clock.setting,
        )
        return ipc.encode(update)

    def _share_drive_load(self) -> None:
        drives = self._core.dispatcher
        of_workers = merge_drive_loads(s.drive_load for s in self._slots if s.process is not None)
        drives.set_shared_load(of_workers)
        self._drive_load = merge_drive_loads((of_workers, drives.measure_own_load()))

    async def _monitor_workers(self) -> None:
        """Sends state updates and kills unresponsive workers."""
        addresses_at = 0
        while True:
            # Not the time of sending: after a stall, the changes that arrived meanwhile are still unread.
            as_of = self._clock.monotonic()
            await self._clock.sleep(align_delay_to_tick(as_of, WORKER_TICK_S))
            heartbeats, self._heartbeats = tuple(self._heartbeats), []
            self._share_drive_load()
            addresses, addresses_at = RESOLVER.export(addresses_at)
            encoded = self._encode_state(as_of, heartbeats, addresses)
            for line in self._worker_channels():
                line.notify(MessageType.STATE, encoded)
            for slot in self._slots:
                self._kill_worker_if_stuck(slot)
            self._core.membership.data_ports = tuple(
                self._find_data_port(slot, as_of) for slot in self._slots
            )
            if not self._worker_channels():
                self._drive_load = None
                await self._wanted.wait()

    def _kill_worker_if_stuck(self, slot: WorkerSlot) -> None:
        now = self._clock.monotonic()
        if slot.process is None or now - slot.last_seen_at < ipc.REPORT_INTERVAL_S + WORKER_TICK_S:
            return
        slot.silence.observe(now, slot.process.read_run_state())
        if slot.silence.stuck_s > WORKER_TIMEOUT_S + self._compute_extension_s(slot):
            self._log.warning("worker unresponsive; killing it", worker=slot.index)
            slot.kill()

    def _find_data_port(self, slot: WorkerSlot, as_of: float) -> int:
        """Returns the port that peers may use, or 0. They leave a hung worker well before it is killed."""
        if slot.process is None or slot.report is None or self._stopping:
            return 0
        late_s = as_of - slot.last_seen_at - SUSPECT_AFTER_S
        return (
            0 if late_s > 0 and late_s > self._compute_extension_s(slot) else slot.report.data_port
        )

    def _compute_extension_s(self, slot: WorkerSlot) -> float:
        delay_s = slot.delays.estimate_delay_s(self._clock.monotonic())
        return max(compute_timeout_extension_s(delay_s), self._core.membership.timeout_extension_s)

    async def _announce(self, subject: MessageType, change: bytes) -> None:
        """Returns when every worker has applied a change, or starts no request until it has."""
        await _await_confirmations(self._call_all_workers(subject, change), LEASE_S + WORKER_TICK_S)

    def announce_event_filters(self, filters: bytes) -> asyncio.Future[bool]:
        """Sends the listeners' filters to the workers. The result says whether all of them confirmed in time."""
        self._event_filters = filters
        requests = self._call_all_workers(MessageType.EVENT_FILTERS, filters)
        timeout_s = _NOTIFY_TIMEOUT_S + self._core.membership.timeout_extension_s
        return asyncio.ensure_future(_await_confirmations(requests, timeout_s))

    def _call_all_workers(
        self, subject: MessageType, payload: bytes
    ) -> list[asyncio.Future[bytes]]:
        return [line.request(subject, payload) for line in self._worker_channels()]

    # ---- messages from workers ------------------------------------------------------------------
    def _build_message_handlers(
        self, slot: WorkerSlot, metric_receiver: MetricsMerger
    ) -> dict[int, Callable[[bytes], Response]]:
        streams = RelayedStreams()
        return {
            MessageType.LOCK: self._on_lock_request,
            MessageType.RELAY: lambda payload: handle_relayed_request(self._s3, payload, streams),
            MessageType.RELAY_READ: streams.read,
            MessageType.RELAY_CLOSE: streams.close,
            MessageType.REPORT: partial(self._on_worker_report, slot, metric_receiver),
            MessageType.DRIVE_LOAD: slot.record_drive_load,
            MessageType.DRIVE_FAILED: self._on_drive_failure,
            MessageType.WAKE: self._on_worker_activity,
            MessageType.BUCKET: self._on_bucket_change,
            MessageType.AUDIT: self._on_audit_record,
            MessageType.EVENT: self._on_live_event,
            MessageType.EVENT_FEED: self._node.event_feed.handle_call,
        }

    def _on_lock_request(self, payload: bytes) -> Response:
        locks = self._node.require_engine().locks
        response = locks.handle_encoded_request(payload)
        if not isinstance(response, asyncio.Future):
            return encode_lock(response)

        async def later() -> bytes:
            return encode_lock(await response)

        return later()

    def _on_worker_activity(self, _payload: bytes) -> bytes:
        self._core.guard.pacer.wake()
        return b""

    def _on_drive_failure(self, drive_id: bytes) -> bytes:
        self._core.dispatcher.check_health_now(drive_id)
        return b""

    def _on_live_event(self, payload: bytes) -> bytes:
        self._node.event_feed.publish(decode_event(payload))
        return b""

    def _on_audit_record(self, line: bytes) -> bytes:
        if self._node.audit is not None:
            self._node.audit.append(line)
        return b""

    async def _on_bucket_change(self, notice: bytes) -> bytes:
        """Passes a worker's bucket change to this node's processes. The worker notifies the peers."""
        engine = self._node.require_engine()
        engine.buckets.cache.handle_invalidation(None, notice)
        await self._announce(MessageType.BUCKET, notice)
        return b""

    def _on_worker_report(
        self, slot: WorkerSlot, metric_receiver: MetricsMerger, payload: bytes
    ) -> bytes:
        report = ipc.decode_report(payload)
        now = self._clock.monotonic()
        if slot.report is not None:
            slot.delays.record_delay(now, now - slot.last_seen_at - ipc.REPORT_INTERVAL_S)
        if now - slot.last_seen_at > WORKER_TICK_S:  # those that piled up in a stall are outdated
            self._kill_worker_if_drive_is_lost(slot, report)
        has_changed = report.serving != slot.is_serving
        slot.last_seen_at, slot.report, slot.silence = now, report, StuckTimer()
        slot.is_early &= not report.serving
        self._core.membership.record_worker_traffic(report.traffic_at)
        RESOLVER.merge(report.addresses)
        metric_receiver.merge_report(report.share)
        for line in report.lines:
            recent.add(line)
        for request in report.requests:
            self._core.trace.add(request)
        self._core.trace.dropped += report.dropped_requests
        if has_changed:
            self._on_serving_change()
        return b""

    def _kill_worker_if_drive_is_lost(self, slot: WorkerSlot, report: ipc.WorkerReport) -> None:
        """A drive disconnects a broken worker for good, because it may still be using that worker's buffers."""
        is_lost = self._core.dispatcher.online_drives_bitmask() & ~report.connected_drives
        slot.reports_without_drive = slot.reports_without_drive + 1 if is_lost else 0
        if slot.reports_without_drive == _REPORTS_WITHOUT_DRIVE:
            self._log.warning(
                "worker lost its connection to a drive; killing it", worker=slot.index
            )
            slot.kill()

    def _on_serving_change(self) -> None:
        count = sum(slot.is_serving for slot in self._slots)
        if self._stand_in is not None:
            self._stand_in.share_clients()
            count = max(count, 1)
        self._core.metrics.process.set_worker_count(count)

    # ---- totals over all workers ----------------------------------------------------------------
    @property
    def are_workers_starting(self) -> bool:
        """Whether no worker is ready, or a client could reach one that is not."""
        if self._stand_in is not None:
            return False
        slots = self._slots
        return any(h.is_early for h in slots) or not any(h.is_serving for h in slots)

    def count_requests(self) -> RequestCounts:
        reports = self._reports_of_running_workers()
        return RequestCounts.add_up(self._exited, *(report.counts for report in reports))

    def highest_utilization(self) -> float:
        return max((each.utilization for each in self._reports_of_running_workers()), default=0.0)

    def _list_failing_jobs(self) -> dict[str, str]:
        reports = self._reports_of_running_workers()
        return {job: reason for each in reports for job, reason in each.failing_jobs.items()}

    def _reports_of_running_workers(self) -> list[ipc.WorkerReport]:
        return [slot.report for slot in self._slots if slot.process is not None and slot.report]

    def _main_process_topology_revisions(self) -> tuple[int, int, int]:
        engine, cluster = self._node.engine, self._node.formation.bootstrap.cluster
        if engine is None or cluster is None:
            return NO_REVISION, NO_REVISION, NO_REVISION
        return (
            cluster.revision,
            engine.cluster.replacements_known_to_process,
            engine.topology.revision,
        )

    def oldest_topology_revisions(self) -> tuple[int, int, int]:
        """Returns the oldest format, view and placement revisions that any worker uses."""
        found = [(NO_REVISION, NO_REVISION, NO_REVISION)]
        for slot in self._slots:
            if slot.process is not None and slot.report is not None:
                found.append((slot.report.revision, slot.report.view, slot.report.placement))
            elif slot.process is not None:
                found.append(slot.initial_revisions)
        revisions, views, placements = zip(*found, strict=True)
        return min(revisions), min(views), min(placements)

    def memory_used_bytes(self) -> int:
        """Returns the memory that the workers use in addition to the main and drive processes."""
        return sum(
            proportional_set_size_bytes(each.pid) for each in self._reports_of_running_workers()
        )


async def _await_confirmations(requests: list[asyncio.Future[bytes]], timeout_s: float) -> bool:
    """Returns whether every request finished in time. An exited worker counts as confirmed."""
    if not requests:
        return True
    done, _ = await asyncio.wait(
        [asyncio.gather(*requests, return_exceptions=True)], timeout=timeout_s
    )
    return bool(done)


def _parse_heartbeat_sender(beat: bytes) -> str:
    """Returns the sender of an already verified heartbeat."""
    return str(pb.Beat.FromString(pb.Sealed.FromString(beat).body).node)
