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
from node.app.audited import Lines
from node.app.builders.data_path import DataPath
from node.app.machine import App
from node.app.workers import letters
from node.app.workers.channel import Answer, Line
from node.app.workers.letters import Subject
from node.app.workers.owners import owner_process
from node.app.workers.relay import answer as answer_relayed
from node.app.workers.told_epochs import ToldEpochs
from node.app.workers.workplace import Hired, Workplace
from node.buckets.throttle import Throttle
from node.drives.boot import DriveProbe
from node.drives.format import Format, encode_format
from node.errors import HoldfastError
from node.identity.replica import VERSION_NAME
from node.limits import BUCKET_NOTIFY_TIMEOUT_S, LOCK_ATTEMPT_S, LOCK_TABLE_ENTRIES, WORKER_SILENT_S
from node.observe.log import get_logger, recent
from node.observe.shares import Taker
from node.quorum import messages
from node.quorum.sets import SetMember
from node.rpc.wire.holdfast import peer_pb2 as pb
from node.runtime.memory import shared_bytes
from node.runtime.scheduling import aligned_delay
from node.s3.app import S3App
from node.status import ports
from node.storage_engine.worker_handoff import MAX_CALLERS

WORKER_TICK_S = 0.1  # how often a node with workers tells them what it heard,
WORKER_AGAIN_S = 0.1  # before another worker takes the place of one that ended,
WORKER_AGAIN_MOST_S = 10.0  # and while they keep ending
NOBODY = 1 << 62  # what workers go by where there are none: newer than everything
_LATE_S = 1.0  # a tick so late is this process's own standstill
_LONG_PAUSE_S = 1.0  # longer than clients should wait for the next worker of a place
_NEWS_S = BUCKET_NOTIFY_TIMEOUT_S - 1.0  # for workers to hear what the one who asks waits for


class Engine(ports.Engine, Protocol):
    """node.app.engine.Engine."""

    data_path: DataPath
    throttle: Throttle


class Host(ports.Node, Protocol):
    """node.app.compose.Node."""

    s3: S3App
    audit: Lines | None

    def audited(self, app: App) -> App: ...

    @property
    def engine(self) -> Engine | None: ...


class Hand:
    """One place, whichever worker has it now."""

    def __init__(self, place: int) -> None:
        self.place = place
        self.number = 0
        self.is_early = False  # it listens before it can serve
        self.hired: Hired | None = None
        self.heard_at = 0.0
        self.said: letters.Report | None = None
        # What it was told when it began, and goes by until it says something else: format, view, placement.
        self.told = (NOBODY, NOBODY, NOBODY)

    def begin(self, number: int, *, is_early: bool) -> None:
        """Another worker comes."""
        self.number, self.is_early, self.said = number, is_early, None

    @property
    def serving(self) -> bool:
        return self.hired is not None and self.said is not None and self.said.serving

    def end(self) -> None:
        """At once."""
        if self.hired is not None and self.said is not None:
            self.hired.kill(self.said.pid)
        elif self.hired is not None:
            self.hired.line.close()  # on which it ends by itself


class Crew:
    """`arena_bytes`: of each worker."""

    def __init__(self, node: Host, workplace: Workplace, arena_bytes: int) -> None:
        self._node = node
        self.epochs = ToldEpochs(all_heard=True)
        self._workplace = workplace
        self._arena_bytes = arena_bytes
        self._clock = node.clock
        self._log = get_logger("holdfast.workers")
        self._hands = [Hand(place) for place in range(1, node.settings.workers + 1)]
        self._tasks: list[asyncio.Task[None]] = []
        self._number = 0
        self._stopping = False
        self._shape = b""
        self._beats: list[tuple[str, bytes, float]] = []
        self._newest: dict[str, tuple[str, bytes, float]] = {}  # the last heartbeat of each peer
        self._begun = 0  # client requests of workers that have ended

    # ---- life ----------------------------------------------------------------------------------------
    async def listen(self, host: str, port: int) -> None:
        """CannotListen where another program has the port."""
        await self._workplace.listen(host, port, len(self._hands))

    def start(self) -> None:
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(self._keep(hand)) for hand in self._hands]
        self._tasks.append(loop.create_task(self._go_round()))

    async def stop(self, grace_s: float) -> None:
        """Workers let their requests end; whoever has not ended then is killed."""
        self._stopping = True
        self._workplace.close()
        lines = self._lines()
        for line in lines:
            line.tell(Subject.STOP)
        if lines:
            await asyncio.wait([line.lost for line in lines], timeout=grace_s)
        for hand in self._hands:
            hand.end()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _keep(self, hand: Hand) -> None:
        """There is always a worker at this place, or will be in a moment."""
        pause_s = WORKER_AGAIN_S
        while True:
            began = self._clock.monotonic()
            try:
                await self._one_life(hand)
            except OSError as error:
                self._log.error("no worker can be started", worker=hand.place, reason=str(error))
                if isinstance(error, BrokenPipeError | ConnectionError):  # nor ever will be
                    self._node.ending.ask(restart=True)
                    return
            if self._stopping:
                return
            lived_s = self._clock.monotonic() - began
            pause_s = WORKER_AGAIN_S if lived_s > WORKER_AGAIN_MOST_S else pause_s
            self._node.metrics.process.worker_ended()
            self._log.warning(
                "a worker ended, another one takes its place",
                worker=hand.place,
                seconds=round(lived_s, 3),
            )
            await self._clock.sleep(pause_s)
            pause_s = min(2 * pause_s, WORKER_AGAIN_MOST_S)
            if pause_s > _LONG_PAUSE_S:
                await self._workplace.give_way(hand.place)

    async def _one_life(self, hand: Hand) -> None:
        self._number += 1
        assert self._number < MAX_CALLERS, "numbers are never used again"
        hand.begin(self._number, is_early=not self._shape)
        counted = Taker(self._node.metrics)
        try:
            handlers = self._handlers(hand, counted)
            hand.hired = await self._workplace.hire(self._start_of(hand), handlers)
            hand.heard_at = self._clock.monotonic()
            hand.told = self._goes_by()
            self._greet(hand.hired.line)
            await hand.hired.line.lost
        finally:
            if hand.hired is not None:
                hand.hired.close()
                hand.hired = None
            counted.forget()
            if hand.said is not None:
                self._begun += hand.said.begun
            self._gauge()
            self._unlock(hand.number)
            # Who waited in a queue then may have been granted a lock since.
            loop = asyncio.get_running_loop()
            loop.call_later(2 * LOCK_ATTEMPT_S, self._unlock, hand.number)

    def _start_of(self, hand: Hand) -> letters.Start:
        engine = self._node.engine
        return letters.Start(
            number=hand.number,
            place=hand.place,
            incarnation=self._node.incarnation,
            arena_bytes=self._arena_bytes,
            at_once=hand.is_early,
            keks=engine.identity.keks if engine is not None and engine.started else (),
        )

    def _greet(self, line: Line) -> None:
        """What the node has heard so far, so that the worker need not wait for it."""
        alive = self._node.membership.alive()
        beats = tuple(beat for peer, beat in self._newest.items() if peer in alive)
        line.tell(
            Subject.NEWS,
            letters.encode(letters.News(beats, self._identity(), (), self._audit_full())),
        )
        if self._shape:
            line.tell(Subject.SHAPE, self._shape)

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
        everybody = [SetMember(node, (), ()) for node in engine.cluster.not_dead()]
        for owner, resources in held.items():
            release = encode_lock(Release(tuple(sorted(resources)), owner))
            word = messages.Finish(release=release)
            engine.cluster.finish(everybody, word, deadline=now + WORKER_SILENT_S)

    # ---- what workers are told -----------------------------------------------------------------------
    def heard(self, peer: str, beat: bytes, rtt_s: float) -> None:
        """A peer's heartbeat came: by itself, or as an answer of `peer`."""
        self._beats.append((peer, beat, rtt_s))
        self._newest[peer or _sender(beat)] = self._beats[-1]

    def shaped(self, cluster: Format, drives: Sequence[DriveProbe]) -> None:
        """The node knows its cluster, or it has changed."""
        left_out = tuple(each.drive for each in drives if each.is_another)
        self._shape = letters.encode(letters.Shape(encode_format(cluster), left_out))
        for line in self._lines():
            line.tell(Subject.SHAPE, self._shape)

    def _lines(self) -> list[Line]:
        return [hand.hired.line for hand in self._hands if hand.hired is not None]

    def _identity(self) -> int:
        return self._node.membership.published(VERSION_NAME)

    def _audit_full(self) -> bool:
        return self._node.audit is not None and self._node.audit.full

    async def _go_round(self) -> None:
        """Tells the news, and looks who keeps silent."""
        due = self._clock.monotonic()
        while True:
            pause_s = aligned_delay(self._clock.monotonic(), WORKER_TICK_S)
            due = self._clock.monotonic() + pause_s
            await self._clock.sleep(pause_s)
            beats, self._beats = tuple(self._beats), []
            news = letters.News(beats, self._identity(), self.epochs.take(), self._audit_full())
            encoded = letters.encode(news)
            for line in self._lines():
                line.tell(Subject.NEWS, encoded)
            now = self._clock.monotonic()
            for hand in self._hands:
                if now - due > _LATE_S:
                    hand.heard_at = now  # what they said has not been read yet
                elif hand.hired is not None and now - hand.heard_at > WORKER_SILENT_S:
                    self._log.warning("a worker keeps silent: it is ended", worker=hand.place)
                    hand.end()

    async def tell_of_bucket(self, notice: bytes, deadline: float) -> bool:
        """Whether by then no worker goes by what it remembers of the bucket. Who has not heard soon is killed."""
        asked = self._ask_all(Subject.BUCKET, notice)
        for answer, hand in asked.items():
            asyncio.get_running_loop().call_later(
                _NEWS_S, self._end_deaf, hand, hand.number, answer
            )
        return await self._heard_by(asked, deadline)

    def _end_deaf(self, hand: Hand, number: int, answer: asyncio.Future[bytes]) -> None:
        if not answer.done() and hand.number == number:
            self._log.warning("a worker did not hear of a change: it is ended", worker=hand.place)
            hand.end()

    async def tell_of_identities(self, announcement: bytes, deadline: float) -> None:
        """Who does not hear it now hears it with the news, and lets nobody in until it has read them."""
        await self._heard_by(self._ask_all(Subject.IDENTITY, announcement), deadline)

    def _ask_all(self, subject: Subject, payload: bytes) -> dict[asyncio.Future[bytes], Hand]:
        return {
            hand.hired.line.ask(subject, payload): hand
            for hand in self._hands
            if hand.hired is not None
        }

    async def _heard_by(self, asked: Iterable[asyncio.Future[bytes]], deadline: float) -> bool:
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
    def _handlers(self, hand: Hand, counted: Taker) -> dict[int, Callable[[bytes], Answer]]:
        return {
            Subject.LOCK: self._on_lock,
            Subject.RELAY: lambda payload: answer_relayed(
                self._node.audited(self._node.s3), payload
            ),
            Subject.REPORT: lambda payload: self._on_report(hand, counted, payload),
            Subject.WROTE: self._on_written,
            Subject.BUCKET: self._on_bucket,
            Subject.AUDIT: self._on_line,
        }

    def _engine(self) -> Engine:
        engine = self._node.engine
        if engine is None:
            raise HoldfastError("the node does not know its cluster")
        return engine

    def _on_lock(self, payload: bytes) -> Answer:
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
        await self.tell_of_bucket(notice, self._clock.monotonic() + _NEWS_S)
        return b""

    def _on_report(self, hand: Hand, counted: Taker, payload: bytes) -> bytes:
        report = letters.decode_report(payload)
        hand.heard_at, hand.said = self._clock.monotonic(), report
        hand.is_early &= not report.serving
        counted.add(report.share)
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
        self._node.metrics.process.workers_serving(sum(hand.serving for hand in self._hands))

    # ---- what the node says for all ------------------------------------------------------------------
    @property
    def awaited(self) -> bool:
        """Whether clients may meet a worker that cannot serve yet, or none."""
        hands = self._hands
        return any(h.is_early for h in hands) or not any(h.serving for h in hands)

    def activity(self) -> tuple[int, int]:
        """Client requests under way, and how many there were since the start."""
        said = [hand.said for hand in self._hands if hand.hired is not None and hand.said]
        return sum(each.running for each in said), self._begun + sum(each.begun for each in said)

    def _goes_by(self) -> tuple[int, int, int]:
        """The node's own process: the revision of the cluster's format, view and placement."""
        engine, cluster = self._node.engine, self._node.forming.cluster
        if engine is None or cluster is None:
            return NOBODY, NOBODY, NOBODY
        return cluster.revision, engine.cluster.view_number, engine.topology.revision

    def goes_by(self) -> tuple[int, int, int]:
        """The oldest of each that any worker goes by."""
        found = [(NOBODY, NOBODY, NOBODY)]
        for hand in self._hands:
            if hand.hired is not None and hand.said is not None:
                found.append((hand.said.revision, hand.said.view, hand.said.placement))
            elif hand.hired is not None:
                found.append(hand.told)
        revisions, views, placements = zip(*found, strict=True)
        return min(revisions), min(views), min(placements)

    def used_bytes(self) -> int:
        """What the workers take beside the node's own process and its drives."""
        said = [hand.said for hand in self._hands if hand.hired is not None and hand.said]
        return sum(shared_bytes(each.pid) for each in said)


def _sender(beat: bytes) -> str:
    """Of a heartbeat that was found to be one."""
    return str(pb.Beat.FromString(pb.Sealed.FromString(beat).body).node)
