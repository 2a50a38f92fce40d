"""The workers of a node: started, told, heard, and replaced where they end.

Theory of operation (docs/decisions/0027). The node's own process keeps what there is once: drives' processes,
heartbeats, the lock server, jobs, the console, what peers ask. Workers serve clients. Each has its place, with a
listening socket of its own on the same port, which the node keeps open: who connects while a worker is replaced waits
for the next one. A worker hears every heartbeat that the node hears, and goes by it as another node would. The node
goes by the reports of its workers where it speaks for all of them: how old the placement is that requests still go by,
how many clients there are, what was counted and logged.

A worker that says nothing for WORKER_SILENT_S, or did not hear in time that a bucket was changed, is killed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Protocol

from locks.messages import Release
from locks.messages import encode as encode_lock
from node.app.audit import AuditSink
from node.app.builders.data_path import DataPath
from node.app.machine import App
from node.app.workers import messages as letters
from node.app.workers.channel import MessageChannel, Response
from node.app.workers.environment import WorkerEnvironment, WorkerHandle
from node.app.workers.lock_owners import owner_process
from node.app.workers.messages import Subject
from node.app.workers.relay import answer as answer_relayed
from node.app.workers.shared_epochs import SharedEpochCache
from node.buckets.throttle import Throttle
from node.drives.boot import DriveProbe
from node.drives.format import Format, encode_format
from node.errors import HoldfastError
from node.identity.replica import VERSION_NAME
from node.limits import BUCKET_NOTIFY_TIMEOUT_S, LOCK_ATTEMPT_S, LOCK_TABLE_ENTRIES, WORKER_SILENT_S
from node.observe.log import get_logger, recent
from node.observe.worker_metrics import MetricsMerger
from node.quorum import messages
from node.quorum.sets import SetMember
from node.rpc.wire.holdfast import peer_pb2 as pb
from node.runtime.memory import shared_bytes
from node.runtime.scheduling import aligned_delay
from node.s3.app import S3App
from node.status import ports
from node.storage_engine.worker_handoff import MAX_CALLERS

WORKER_TICK_S = 0.1  # how often a node with workers tells them what it heard,
RESTART_BACKOFF_S = 0.1  # before another worker takes the place of one that ended,
MAX_RESTART_BACKOFF_S = 10.0  # and while they keep ending
NO_REVISION = 1 << 62  # what workers go by where there are none: newer than everything
_STALL_S = 1.0  # a tick so late is this process's own standstill
_LONG_BACKOFF_S = 1.0  # longer than clients should wait for the next worker of a place
_NOTIFY_TIMEOUT_S = (
    BUCKET_NOTIFY_TIMEOUT_S - 1.0
)  # for workers to hear what the one who asks waits for


class Engine(ports.Engine, Protocol):
    """node.app.engine.Engine."""

    data_path: DataPath
    throttle: Throttle


class Host(ports.Node, Protocol):
    """node.app.compose.Node."""

    s3: S3App
    audit: AuditSink | None

    def audited(self, app: App) -> App: ...

    @property
    def engine(self) -> Engine | None: ...


class WorkerSlot:
    """One place, whichever worker has it now."""

    def __init__(self, index: int) -> None:
        self.index = index
        self.number = 0
        self.is_early = False  # it listens before it can serve
        self.process: WorkerHandle | None = None
        self.last_seen_at = 0.0
        self.report: letters.Report | None = None
        # What it was told when it began, and goes by until it says something else: format, view, placement.
        self.initial_revisions = (NO_REVISION, NO_REVISION, NO_REVISION)

    def begin(self, number: int, *, is_early: bool) -> None:
        """Another worker comes."""
        self.number, self.is_early, self.report = number, is_early, None

    @property
    def serving(self) -> bool:
        return self.process is not None and self.report is not None and self.report.serving

    def kill(self) -> None:
        """At once."""
        if self.process is not None and self.report is not None:
            self.process.kill(self.report.pid)
        elif self.process is not None:
            self.process.line.close()  # on which it ends by itself


class Supervisor:
    """`arena_bytes`: of each worker."""

    def __init__(self, node: Host, environment: WorkerEnvironment, arena_bytes: int) -> None:
        self._node = node
        self.epochs = SharedEpochCache(all_heard=True)
        self._environment = environment
        self._arena_bytes = arena_bytes
        self._clock = node.clock
        self._log = get_logger("holdfast.workers")
        self._slots = [WorkerSlot(index) for index in range(1, node.settings.workers + 1)]
        self._tasks: list[asyncio.Task[None]] = []
        self._number = 0
        self._stopping = False
        self._format = b""
        self._heartbeats: list[tuple[str, bytes, float]] = []
        self._newest: dict[str, tuple[str, bytes, float]] = {}  # the last heartbeat of each peer
        self._begun = 0  # client requests of workers that have ended

    # ---- life ----------------------------------------------------------------------------------------
    async def listen(self, host: str, port: int) -> None:
        """CannotListen where another program has the port."""
        await self._environment.listen(host, port, len(self._slots))

    def start(self) -> None:
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(self._supervise(slot)) for slot in self._slots]
        self._tasks.append(loop.create_task(self._tick_loop()))

    async def stop(self, grace_s: float) -> None:
        """Workers let their requests end; whoever has not ended then is killed."""
        self._stopping = True
        self._environment.close()
        lines = self._channels()
        for line in lines:
            line.notify(Subject.STOP)
        if lines:
            await asyncio.wait([line.lost for line in lines], timeout=grace_s)
        for slot in self._slots:
            slot.kill()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _supervise(self, slot: WorkerSlot) -> None:
        """There is always a worker at this place, or will be in a moment."""
        pause_s = RESTART_BACKOFF_S
        while True:
            began = self._clock.monotonic()
            try:
                await self._run_worker(slot)
            except OSError as error:
                self._log.error("no worker can be started", worker=slot.index, reason=str(error))
                if isinstance(error, BrokenPipeError | ConnectionError):  # nor ever will be
                    self._node.ending.ask(restart=True)
                    return
            if self._stopping:
                return
            lived_s = self._clock.monotonic() - began
            pause_s = RESTART_BACKOFF_S if lived_s > MAX_RESTART_BACKOFF_S else pause_s
            self._node.metrics.process.worker_ended()
            self._log.warning(
                "a worker ended, another one takes its place",
                worker=slot.index,
                seconds=round(lived_s, 3),
            )
            await self._clock.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_RESTART_BACKOFF_S)
            if pause_s > _LONG_BACKOFF_S:
                await self._environment.suspend_listener(slot.index)

    async def _run_worker(self, slot: WorkerSlot) -> None:
        self._number += 1
        assert self._number < MAX_CALLERS, "numbers are never used again"
        slot.begin(self._number, is_early=not self._format)
        metric_receiver = MetricsMerger(self._node.metrics)
        try:
            handlers = self._handlers(slot, metric_receiver)
            slot.process = await self._environment.spawn(self._start_message(slot), handlers)
            slot.last_seen_at = self._clock.monotonic()
            slot.initial_revisions = self._own_revisions()
            self._send_initial_state(slot.process.line)
            await slot.process.line.lost
        finally:
            if slot.process is not None:
                slot.process.close()
                slot.process = None
            metric_receiver.forget()
            if slot.report is not None:
                self._begun += slot.report.begun
            self._gauge()
            self._unlock(slot.number)
            # Who waited in a queue then may have been granted a lock since.
            loop = asyncio.get_running_loop()
            loop.call_later(2 * LOCK_ATTEMPT_S, self._unlock, slot.number)

    def _start_message(self, slot: WorkerSlot) -> letters.Start:
        engine = self._node.engine
        return letters.Start(
            number=slot.number,
            index=slot.index,
            incarnation=self._node.incarnation,
            arena_bytes=self._arena_bytes,
            listen_early=slot.is_early,
            keks=engine.identity.keks if engine is not None and engine.started else (),
        )

    def _send_initial_state(self, line: MessageChannel) -> None:
        """What the node has heard so far, so that the worker need not wait for it."""
        alive = self._node.membership.alive()
        heartbeats = tuple(beat for peer, beat in self._newest.items() if peer in alive)
        line.notify(
            Subject.STATE,
            letters.encode(
                letters.StateUpdate(heartbeats, self._identity(), (), self._audit_full())
            ),
        )
        if self._format:
            line.notify(Subject.FORMAT, self._format)

    def _unlock(self, number: int) -> None:
        """What a worker held when it ended: others need not wait until its leases are over."""
        engine, now = self._node.engine, self._clock.monotonic()
        if engine is None or self._stopping:
            return
        held: dict[Any, list[str]] = {}
        for entry in engine.locks.table.snapshot(now, limit=LOCK_TABLE_ENTRIES):
            owner = entry.owner
            if owner.node == engine.topology.me and owner_process(owner.attempt) == number:
                held.setdefault(owner, []).append(entry.resource)
        members = [SetMember(node, (), ()) for node in engine.cluster.not_dead()]
        for owner, resources in held.items():
            release = encode_lock(Release(tuple(sorted(resources)), owner))
            message = messages.Finish(release=release)
            engine.cluster.finish(members, message, deadline=now + WORKER_SILENT_S)

    # ---- what workers are told -----------------------------------------------------------------------
    def on_heartbeat(self, peer: str, beat: bytes, rtt_s: float) -> None:
        """A peer's heartbeat came: by itself, or as an answer of `peer`."""
        self._heartbeats.append((peer, beat, rtt_s))
        self._newest[peer or _sender(beat)] = self._heartbeats[-1]

    def on_format(self, cluster: Format, drives: Sequence[DriveProbe]) -> None:
        """The node knows its cluster, or it has changed."""
        left_out = tuple(each.drive for each in drives if each.is_another)
        self._format = letters.encode(letters.FormatUpdate(encode_format(cluster), left_out))
        for line in self._channels():
            line.notify(Subject.FORMAT, self._format)

    def _channels(self) -> list[MessageChannel]:
        return [slot.process.line for slot in self._slots if slot.process is not None]

    def _identity(self) -> int:
        return self._node.membership.published(VERSION_NAME)

    def _audit_full(self) -> bool:
        return self._node.audit is not None and self._node.audit.full

    async def _tick_loop(self) -> None:
        """Tells the news, and looks who keeps silent."""
        due = self._clock.monotonic()
        while True:
            pause_s = aligned_delay(self._clock.monotonic(), WORKER_TICK_S)
            due = self._clock.monotonic() + pause_s
            await self._clock.sleep(pause_s)
            heartbeats, self._heartbeats = tuple(self._heartbeats), []
            update = letters.StateUpdate(
                heartbeats, self._identity(), self.epochs.take(), self._audit_full()
            )
            encoded = letters.encode(update)
            for line in self._channels():
                line.notify(Subject.STATE, encoded)
            now = self._clock.monotonic()
            for slot in self._slots:
                if now - due > _STALL_S:
                    slot.last_seen_at = now  # what they said has not been read yet
                elif slot.process is not None and now - slot.last_seen_at > WORKER_SILENT_S:
                    self._log.warning("a worker keeps silent: it is ended", worker=slot.index)
                    slot.kill()

    async def notify_bucket_change(self, notice: bytes, deadline: float) -> bool:
        """Whether by then no worker goes by what it remembers of the bucket. Who has not heard soon is killed."""
        asked = self._request_all(Subject.BUCKET, notice)
        for answer, slot in asked.items():
            asyncio.get_running_loop().call_later(
                _NOTIFY_TIMEOUT_S, self._kill_if_unconfirmed, slot, slot.number, answer
            )
        return await self._confirmed_by(asked, deadline)

    def _kill_if_unconfirmed(
        self, slot: WorkerSlot, number: int, answer: asyncio.Future[bytes]
    ) -> None:
        if not answer.done() and slot.number == number:
            self._log.warning("a worker did not hear of a change: it is ended", worker=slot.index)
            slot.kill()

    async def notify_identity_change(self, announcement: bytes, deadline: float) -> None:
        """Who does not hear it now hears it with the news, and lets nobody in until it has read them."""
        await self._confirmed_by(self._request_all(Subject.IDENTITY, announcement), deadline)

    def _request_all(
        self, subject: Subject, payload: bytes
    ) -> dict[asyncio.Future[bytes], WorkerSlot]:
        return {
            slot.process.line.request(subject, payload): slot
            for slot in self._slots
            if slot.process is not None
        }

    async def _confirmed_by(self, asked: Iterable[asyncio.Future[bytes]], deadline: float) -> bool:
        """Who has ended remembers nothing."""
        waiting = list(asked)
        if not waiting:
            return True
        left_s = max(0.0, deadline - self._clock.monotonic())
        done, pending = await asyncio.wait(waiting, timeout=left_s)
        for answer in done:
            answer.exception()
        return not pending

    # ---- what workers say ----------------------------------------------------------------------------
    def _handlers(
        self, slot: WorkerSlot, metric_receiver: MetricsMerger
    ) -> dict[int, Callable[[bytes], Response]]:
        return {
            Subject.LOCK: self._on_lock,
            Subject.RELAY: lambda payload: answer_relayed(
                self._node.audited(self._node.s3), payload
            ),
            Subject.REPORT: lambda payload: self._on_report(slot, metric_receiver, payload),
            Subject.WROTE: self._on_written,
            Subject.BUCKET: self._on_bucket,
            Subject.AUDIT: self._on_line,
        }

    def _engine(self) -> Engine:
        engine = self._node.engine
        if engine is None:
            raise HoldfastError("the node does not know its cluster")
        return engine

    def _on_lock(self, payload: bytes) -> Response:
        locks = self._engine().locks
        answer = locks.answer(payload)
        if not isinstance(answer, asyncio.Future):
            return encode_lock(answer)

        async def later() -> bytes:
            return encode_lock(await answer)

        return later()

    def _on_written(self, payload: bytes) -> bytes:
        for set_index, key, epoch, is_object in letters.decode_written(payload):
            self.epochs.observe_commit(set_index, key, epoch, is_object=is_object)
        return b""

    def _on_line(self, line: bytes) -> bytes:
        if self._node.audit is not None:
            self._node.audit.note(line)
        return b""

    async def _on_bucket(self, notice: bytes) -> bytes:
        """A worker has changed a bucket; it tells the peers by itself."""
        engine = self._engine()
        engine.data_path.buckets.on_changed(None, notice)
        await self.notify_bucket_change(notice, self._clock.monotonic() + _NOTIFY_TIMEOUT_S)
        return b""

    def _on_report(self, slot: WorkerSlot, metric_receiver: MetricsMerger, payload: bytes) -> bytes:
        report = letters.decode_report(payload)
        slot.last_seen_at, slot.report = self._clock.monotonic(), report
        slot.is_early &= not report.serving
        metric_receiver.add(report.share)
        for line in report.lines:
            recent.add(line)
        for request in report.requests:
            self._node.trace.add(request)
        if (engine := self._node.engine) is not None:
            for began, seconds in report.took:
                engine.throttle.client_impact.request_took(seconds, began)
        self._gauge()
        return b""

    def _gauge(self) -> None:
        self._node.metrics.process.workers_serving(sum(slot.serving for slot in self._slots))

    # ---- what the node says for all ------------------------------------------------------------------
    @property
    def is_starting(self) -> bool:
        """Whether clients may meet a worker that cannot serve yet, or none."""
        slots = self._slots
        return any(h.is_early for h in slots) or not any(h.serving for h in slots)

    def activity(self) -> tuple[int, int]:
        """Client requests under way, and how many there were since the start."""
        report = [slot.report for slot in self._slots if slot.process is not None and slot.report]
        return sum(each.running for each in report), self._begun + sum(
            each.begun for each in report
        )

    def _own_revisions(self) -> tuple[int, int, int]:
        """The node's own process: the revision of the cluster's format, view and placement."""
        engine, cluster = self._node.engine, self._node.bootstrap.cluster
        if engine is None or cluster is None:
            return NO_REVISION, NO_REVISION, NO_REVISION
        return cluster.revision, engine.cluster.view_number, engine.topology.revision

    def oldest_revisions(self) -> tuple[int, int, int]:
        """The oldest of each that any worker goes by."""
        found = [(NO_REVISION, NO_REVISION, NO_REVISION)]
        for slot in self._slots:
            if slot.process is not None and slot.report is not None:
                found.append((slot.report.revision, slot.report.view, slot.report.placement))
            elif slot.process is not None:
                found.append(slot.initial_revisions)
        revisions, views, placements = zip(*found, strict=True)
        return min(revisions), min(views), min(placements)

    def used_bytes(self) -> int:
        """What the workers take beside the node's own process and its drives."""
        report = [slot.report for slot in self._slots if slot.process is not None and slot.report]
        return sum(shared_bytes(each.pid) for each in report)


def _sender(beat: bytes) -> str:
    """Of a heartbeat that was found to be one."""
    return str(pb.Beat.FromString(pb.Sealed.FromString(beat).body).node)
