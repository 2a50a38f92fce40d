"""Implements a worker process, which serves S3 clients. The main process manages it through node.app.workers.

A worker is built like a node and acts as one in the commit protocol: it coordinates its clients' requests over its
own connections to the peers and the local drives. It manages no drive processes, accepts no peer requests and runs
no maintenance. It forwards lock requests and status pages to the main process, which passes on every heartbeat.

A worker exits with the main process, or when that is unresponsive for WORKER_TIMEOUT_S and its state may be stale.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Iterable

from locks.messages import Reply, Request
from locks.messages import decode as decode_message
from locks.messages import encode as encode_message
from node.app.apis import build_s3
from node.app.audit import AuditSink
from node.app.compose import Node
from node.app.engine import Engine
from node.app.jobs import make_job, per_process_jobs
from node.app.machine import Machine
from node.app.runner import Job
from node.app.workers import messages
from node.app.workers.channel import MessageChannel
from node.app.workers.environment import Handlers
from node.app.workers.messages import MessageType
from node.app.workers.relay import Relay
from node.app.workers.shared_epoch_cache import SharedEpochCache
from node.app.workers.supervisor import NO_REVISION
from node.cluster.lock_server import LockServer
from node.cluster.pools import LEVEL
from node.cluster.topology import Topology, build_topology
from node.config.settings import Settings
from node.drives.format import decode_format
from node.errors import ConfigError, TargetFailed
from node.iam_api.api import QueryApi
from node.identity.directory_encryption import KeyEncryptionKeys
from node.identity.drive_copies import DriveCopies
from node.identity.replica import decode_announcement
from node.identity.service import derive_node_keks
from node.limits import (
    ARCHIVE_BYTES,
    CERTIFICATE_CHECK_INTERVAL_S,
    GAUGES_INTERVAL_S,
    QUERY_BODY_BYTES,
    RECENT_LOG_LINES,
    RECENT_REQUESTS,
    WORKER_TIMEOUT_S,
)
from node.observe.log import recent
from node.observe.worker_metrics import MetricsReporter
from node.rpc.errors import PeerRefused
from node.runtime.scheduling import aligned_delay
from node.s3.app import S3App

REPORT_INTERVAL_S = 0.5  # between reports to the main process
WORKER_START_TIMEOUT_S = 10.0  # for a new worker to become ready
MAX_REPORTED_LATENCIES = 256  # per report
_STALL_S = 1.0  # a tick this late means that this process was stalled


class Worker(Node):
    """A node that serves only S3 clients. `connect(handlers)` opens the channel to the main process."""

    def __init__(
        self,
        settings: Settings,
        machine: Machine,
        start: messages.StartWorker,
        connect: Callable[[Handlers], Awaitable[MessageChannel]],
        pid: int,
    ) -> None:
        self._listen_early = start.listen_early
        self._connect = connect
        self._pid = pid
        self._main: MessageChannel | None = None
        self.stopping = asyncio.Event()
        self._serves = asyncio.Event()
        self._format: messages.FormatUpdate | None = None
        self._format_known = asyncio.Event()
        self.announced_identities = 0
        self.audit_full = False
        self._took: deque[tuple[float, float]] = deque(maxlen=MAX_REPORTED_LATENCIES)
        self._lines_at = self._requests_at = 0
        super().__init__(settings, machine, incarnation=start.incarnation, number=start.number)
        self.epochs = self._written = SharedEpochCache(forward_observed=False)
        self.notify_bucket_change = self._notify_main_process
        self.guard.requests.took = self._note_took
        self._metric_sender = MetricsReporter(self.metrics)
        self._last_seen_at = self.clock.monotonic()

    # ---- messages from the main process ---------------------------------------------------------
    def request(self, subject: int, payload: bytes) -> asyncio.Future[bytes]:
        if self._main is None:
            raise TargetFailed("the worker is still starting")
        return self._main.request(subject, payload)

    def notify(self, subject: int, payload: bytes) -> None:
        if self._main is not None:
            self._main.notify(subject, payload)

    async def _notify_main_process(self, notice: bytes, deadline: float) -> None:
        with contextlib.suppress(TimeoutError):  # treated like an unresponsive peer
            async with asyncio.timeout(deadline - self.clock.monotonic()):
                await self.request(MessageType.BUCKET, notice)

    def _handlers_of_main(self) -> Handlers:
        return {
            MessageType.STATE: self._on_update,
            MessageType.FORMAT: self._on_format_update,
            MessageType.IDENTITY: self._on_identity,
            MessageType.BUCKET: self._on_bucket,
            MessageType.STOP: self._on_stop,
        }

    def _on_update(self, payload: bytes) -> bytes:
        update = messages.decode_state_update(payload)
        self._last_seen_at = self.clock.monotonic()
        for peer, beat, rtt_s in update.heartbeats:
            with contextlib.suppress(PeerRefused):
                if peer:
                    self.membership.answered(peer, beat, rtt_s)
                else:
                    self.membership.receive(beat)
        self.membership.tick()
        self.announced_identities = max(self.announced_identities, update.identity)
        self.audit_full = update.audit_full
        for set_index, key, epoch, is_object in update.written:
            self.epochs.observe_commit(set_index, key, epoch, is_object=is_object)
        if written := self._written.take():
            self.notify(MessageType.WROTE, messages.encode(written))
        return b""

    def _on_format_update(self, payload: bytes) -> bytes:
        self._format = update = messages.decode_format_update(payload)
        self.bootstrap.cluster = cluster = decode_format(update.format)
        self._format_known.set()
        if self.engine is not None:
            self.engine.adopt(build_topology(self.settings, cluster), ())
            self._leave_out()
            self._report()
        return b""

    def _leave_out(self) -> None:
        assert self._format is not None
        for drive in self._format.left_out:
            self.gate.bind(drive, b"")

    async def _on_identity(self, payload: bytes) -> bytes:
        # From now on, no request is authenticated against an older version.
        self.announced_identities = max(self.announced_identities, decode_announcement(payload))
        if self.engine is None:
            return b""  # the identities have not been loaded yet
        return await self.engine.identity.handle_announcement(payload)

    def _on_bucket(self, payload: bytes) -> bytes:
        return b"" if self.engine is None else self.engine.buckets.on_changed(None, payload)

    def _on_stop(self, _payload: bytes) -> bytes:
        self.stopping.set()
        return b""

    # ---- startup and shutdown -------------------------------------------------------------------
    async def start(self) -> None:
        """Listens when it is ready, or immediately if the node itself is still waiting for its cluster."""
        self.gate.start()
        self._main = await self._connect(self._handlers_of_main())
        self.peers.start()
        self.membership.publish(LEVEL, self.settings.feature_level)
        self._spawn(self._bring_up())
        if not self._listen_early:
            await asyncio.wait_for(self._serves.wait(), WORKER_START_TIMEOUT_S)
        await self._listen(self.s3, *self.settings.s3_listen)
        self._spawn(self._tick_loop())

    async def wait_for_main_exit(self) -> None:
        assert self._main is not None
        await asyncio.shield(self._main.lost)

    async def _bring_up(self) -> None:
        await self._format_known.wait()
        assert self._format is not None and self.bootstrap.cluster is not None
        topology = build_topology(self.settings, self.bootstrap.cluster)
        # This does not suspend, because the main process has sent the keys.
        keks = await derive_node_keks(
            self.settings, topology.cluster_id, self.cpu, self._format.keks
        )
        self.engine = engine = WorkerEngine(self, topology, keks)
        engine.start(_jobs(self, engine))
        self._leave_out()
        self._serves.set()
        self._report()

    def _note_took(self, seconds: float) -> None:
        self._took.append((self.clock.monotonic() - seconds, seconds))

    async def _tick_loop(self) -> None:
        """Sends reports, checks that the main process responds, and reloads the certificate."""
        certificates, renew_at = self.machine.certificates, 0.0
        while True:
            pause_s = aligned_delay(self.clock.monotonic(), REPORT_INTERVAL_S)
            due = self.clock.monotonic() + pause_s
            await self.clock.sleep(pause_s)
            self._report()
            now = self.clock.monotonic()
            if now - due > _STALL_S:
                self._last_seen_at = now  # messages that arrived during the stall are still unread
            elif now - self._last_seen_at > WORKER_TIMEOUT_S:
                raise TargetFailed("the main process is unresponsive")
            if certificates is not None and now >= renew_at:
                renew_at = now + CERTIFICATE_CHECK_INTERVAL_S
                with contextlib.suppress(ConfigError, OSError):  # the main process logs the error
                    await certificates.renew()

    def _report(self) -> None:
        engine, cluster = self.engine, self.bootstrap.cluster
        running, begun = self.guard.requests.activity()
        lines, self._lines_at = recent.page(self._lines_at, _every, RECENT_LOG_LINES)
        requests, self._requests_at = self.trace.page(self._requests_at, _every, RECENT_REQUESTS)
        kept = -(-RECENT_REQUESTS // self.settings.workers)  # this worker's share of the trace
        report = messages.WorkerReport(
            pid=self._pid,
            serving=engine is not None,
            running=running,
            begun=begun,
            took=tuple(self._took),
            revision=NO_REVISION if cluster is None else cluster.revision,
            view=NO_REVISION if engine is None else engine.cluster.view_number,
            placement=NO_REVISION if engine is None else engine.cluster.oldest_revision(),
            share=self._metric_sender.take(),
            lines=lines,
            requests=requests[-kept:],
        )
        self._took.clear()
        self.notify(MessageType.REPORT, messages.encode(report))

    def _audit_log(self) -> AuditSink | None:
        return None if self.settings.audit is None else ForwardedAuditLog(self)

    def _s3_app(self) -> S3App:
        """Returns the S3 application with health, metrics, IAM and admin requests relayed to the main process."""
        iam = Relay(self.request, QueryApi.takes, QUERY_BODY_BYTES)
        minio_admin = Relay(self.request, max_bytes=ARCHIVE_BYTES)
        return build_s3(self, iam, minio_admin, Relay(self.request))


class ForwardedAuditLog:
    """Sends each audit line to the main process as soon as its request ends."""

    def __init__(self, worker: Worker) -> None:
        self.refuses = worker.settings.audit_when_full == "refuse"
        self._worker = worker

    @property
    def full(self) -> bool:
        return self._worker.audit_full

    def note(self, line: bytes) -> None:
        self._worker.notify(MessageType.AUDIT, line)

    async def run(self) -> None:
        pass

    async def stop(self) -> None:
        pass


class ForwardedLockServer(LockServer):
    """Sends lock requests to the main process's lock server. Its own table stays empty."""

    def __init__(self, worker: Worker, topology: Topology) -> None:
        super().__init__(
            topology.me,
            topology.lock_servers,
            worker.incarnation,
            worker.clock,
            worker.membership,
            worker.peers,
        )
        self._worker = worker

    async def ask(self, message: Request) -> Reply:
        return await self.answer(encode_message(message))

    def answer(self, data: bytes) -> asyncio.Future[Reply]:
        found: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        pending = self._worker.request(MessageType.LOCK, data)
        pending.add_done_callback(lambda done: _pass_on(done, found))
        return found

    def notify_encoded(self, data: bytes) -> None:
        self._worker.notify(MessageType.LOCK, data)


def _pass_on(done: asyncio.Future[bytes], found: asyncio.Future[Reply]) -> None:
    if found.done():
        return
    if (error := done.exception()) is not None:
        found.set_exception(error)
        return
    reply = decode_message(done.result())
    if isinstance(reply, Request):
        found.set_exception(TargetFailed("the lock server responded with a request"))
    else:
        found.set_result(reply)


class WorkerEngine(Engine):
    """The engine of a worker, which leaves node-wide services to the main process."""

    def __init__(self, worker: Worker, topology: Topology, keks: KeyEncryptionKeys) -> None:
        self._worker = worker
        super().__init__(worker, topology, keks)

    def _lock_server(self) -> LockServer:
        return ForwardedLockServer(self._worker, self.topology)

    def _start_services(self) -> None:
        """Does nothing: the main process runs the rollback check and the lock server."""

    def _copies(self) -> DriveCopies:
        return _ReadOnlyIdentityCopies(self._worker.gate, self._worker.clock)

    def _newest_identities(self) -> int:
        return max(super()._newest_identities(), self._worker.announced_identities)


class _ReadOnlyIdentityCopies(DriveCopies):
    """Reads the drives' copies of the identities. Only the main process writes them."""

    async def keep(self, version: int, data: bytes) -> None:
        pass


def _jobs(worker: Worker, engine: Engine) -> Iterable[Job]:
    async def evaluate_peers() -> None:
        engine.cluster.latencies.evaluate(worker.metrics.quorum)

    return (make_job("gauges", GAUGES_INTERVAL_S, evaluate_peers), *per_process_jobs(engine))


def _every(_item: object) -> bool:
    return True
