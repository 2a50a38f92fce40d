"""Who may run now: permits by class of work, a short queue for bursts, and a quick 503 SlowDown for all others.

Theory of operation. Requests are of five classes (Traffic), each with a queue and a share of the memory for
requests of its own, so a flood of one takes nothing from the others. A request takes as many bytes of its
class as it may hold, and what leaves gives them to the next in the queue.

A request that finds no room waits in the queue if it has a prospect. How soon it would have its turn follows from
how many permits came free of late; of transfers, from how far those under way are and how fast they go, or could go at
best where they have just begun. If that is longer than the class has patience, the request is refused: at once, or
within STUCK_AFTER_S where nothing is known yet. So what is refused is refused quickly, and who waits gets a permit.

What a class has free it lends: to downloads, which then read ahead. They give it back as soon as a request
of the class finds no permit.

A client that takes or sends next to nothing holds a permit all the same. While others of its class wait in the
queue, clients are evicted whose own doing took SLOW_CLIENT_S and who moved less than MIN_CLIENT_BYTES_PER_S of it,
the slowest first. With permits to spare nobody is evicted. Time that the node itself took counts for nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from enum import StrEnum
from typing import Protocol, TypeVar

from node import limits
from node.errors import Shed
from node.guard.bulkhead import Bulkhead
from node.guard.policy import S3_LANES, AdmissionClass
from node.runtime.ports import Clock
from node.s3.types import BodyKind, Operation

BODY_COPIES = 3  # of a body that is taken or given in one piece: itself, its shards, on their way
LIST_BYTES = 2 * limits.MIB  # a page of MAX_LIST_KEYS as several drives tell it
LEND_AFTER_S = 1.0  # after a request needed lent memory, nothing is lent for so long
NODE_BYTES_PER_S = 1 * limits.GIB  # no node moves more for all of its clients
T = TypeVar("T")

_RATE_WINDOW_S = 1.0  # permits that came free are counted over the last one or two of these
_FOREVER_S = float("inf")


class Traffic(StrEnum):
    """Classes of work at the S3 port, as in node.guard.policy.S3_LANES."""

    READ = (
        "read"  # answers of up to SMALL_BODY_BYTES, and everything asked about objects and buckets
    )
    WRITE = "write"  # bodies that travel with their commit, deletes, settings
    LIST = "list"
    UPLOAD = "upload"  # longer bodies, and copies
    DOWNLOAD = "download"  # longer answers


_TRANSFERS = frozenset({Traffic.UPLOAD, Traffic.DOWNLOAD})


def classify(operation: Operation, body_bytes: int) -> tuple[Traffic, int]:
    """The class of a request and what it may hold in memory. What a GET gives is known only when it is found."""
    takes_data = operation.body is BodyKind.PAYLOAD
    if (takes_data and body_bytes > limits.MIB) or "x-amz-copy-source" in operation.headers:
        return Traffic.UPLOAD, limits.UPLOAD_BYTES
    if operation.name.startswith("List"):
        return Traffic.LIST, LIST_BYTES
    if operation.method in ("GET", "HEAD", "OPTIONS"):
        return Traffic.READ, limits.REQUEST_BYTES
    return Traffic.WRITE, limits.REQUEST_BYTES + BODY_COPIES * body_bytes


class Observer(Protocol):
    def admission(self, traffic: str, state: str, delta: int) -> None:
        """More or fewer requests of the class are in this state: running or waiting."""
        ...

    def refused(self, traffic: str) -> None:
        """A request of the class found no permit."""
        ...


class Permit:
    """One request's permit, what it waited for its client, and what came of it. Also its MemoryCredit."""

    __slots__ = (
        "_clock",
        "_recall",
        "_since",
        "began",
        "can_return",
        "evicted",
        "lent_bytes",
        "moved_bytes",
        "queue",
        "size_bytes",
        "task",
        "waited_s",
        "weight",
    )  # fmt: skip

    def __init__(self, clock: Clock, queue: ClassQueue, weight: int, size_bytes: int) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._clock = clock
        self._since: float | None = None
        self.task: asyncio.Task[object] = task
        self.evicted = False
        self.lent_bytes = 0
        self.can_return = False  # all but a little of what it was lent, as soon as it is asked to
        self._recall = _nothing_to_recall
        self.begin(queue, weight, size_bytes)

    def begin(self, queue: ClassQueue, weight: int, size_bytes: int) -> None:
        self.queue = queue
        self.weight = weight  # bytes of the queue's that it has
        self.size_bytes = size_bytes
        self.began = self._clock.monotonic()
        self.waited_s = 0.0
        self.moved_bytes = 0

    async def watch(self, step: Awaitable[T], size: Callable[[T], int]) -> T:
        """`step` waits for the client; `size` says how many bytes it moved."""
        self._since = self._clock.monotonic()
        try:
            result = await step
        finally:
            self.waited_s += self._clock.monotonic() - self._since
            self._since = None
        self.moved_bytes += size(result)
        return result

    # ---- memory that is lent ---------------------------------------------------------------------
    def borrow(self, nbytes: int, recall: Callable[[], None]) -> bool:
        if not self.queue.try_lend(nbytes):
            return False
        self.lent_bytes += nbytes
        self.can_return = True
        self._recall = recall
        return True

    def keep(self, nbytes: int) -> None:
        self.can_return = False
        surplus = self.lent_bytes - nbytes
        if surplus > 0:
            self.lent_bytes = nbytes
            self.queue.permits.leave(surplus)

    def recall(self) -> None:
        self._recall()

    @property
    def waits_since(self) -> float:
        """For its client; now, when it does not."""
        return self._clock.monotonic() if self._since is None else self._since

    # ---- speed -----------------------------------------------------------------------------------
    def bytes_per_s(self) -> float | None:
        """Bytes a second of the client's own time; None: it has not had much of it, or is not waited for now."""
        if self._since is None:
            return None
        waited_s = self.waited_s + self._clock.monotonic() - self._since
        return self.moved_bytes / waited_s if waited_s >= limits.SLOW_CLIENT_S else None

    def left_s(self, now: float) -> float:
        """What the rest of its bytes will take if it goes on like this."""
        if not self.moved_bytes:
            return _FOREVER_S
        return self.left_bytes * (now - self.began) / self.moved_bytes

    @property
    def left_bytes(self) -> int:
        return max(self.size_bytes - self.moved_bytes, 0)


def _nothing_to_recall() -> None:
    """Nothing was lent."""


class ClassQueue:
    """The permits of one class, and who waits in the queue for them."""

    def __init__(
        self, traffic: Traffic, lane: AdmissionClass, memory_bytes: int, clock: Clock
    ) -> None:
        capacity = int(memory_bytes * lane.share)
        self.traffic = traffic
        self.wait_s = lane.wait_s
        self.permits = Bulkhead(f"{traffic} requests", capacity, lane.waiting)
        self.clients: set[Permit] = set()
        self._capacity = capacity
        self._least = capacity // lane.most
        self._clock = clock
        self._lends_from = 0.0
        self.freed = 0
        # (when, permits freed until then), while all are taken
        self._counts: list[tuple[float, int]] = []

    def weight_of(self, cost_bytes: int) -> int:
        return min(max(cost_bytes, self._least, 1), self._capacity)

    def try_enter(self, cost_bytes: int) -> int:
        """-> the weight that was taken; 0: there is no room now."""
        weight = self.weight_of(cost_bytes)
        if self.permits.running + weight > self._capacity:
            self._recall(weight)
        if not self.permits.try_enter(weight):
            return 0
        if self._counts and self.permits.free >= weight:
            self._counts.clear()
        return weight

    def try_lend(self, nbytes: int) -> bool:
        return self._clock.monotonic() >= self._lends_from and self.permits.try_enter(nbytes)

    def _recall(self, wanted: int) -> None:
        """What was lent comes back until so much is free, from those first who wait longest for their client."""
        self._lends_from = self._clock.monotonic() + LEND_AFTER_S
        borrowers = [client for client in self.clients if client.can_return]
        for client in sorted(borrowers, key=lambda each: each.waits_since):
            if self.permits.free >= wanted:
                return
            client.recall()

    def would_reject(self, weight: int) -> bool:
        """Whether a request would be refused as soon as it asked."""
        if self.permits.free >= weight and not self.permits.waiting:
            return False
        position = self.permits.waiting + 1
        return (
            self._being_evicted() + len(self.slow()) < position
            and self._estimated_wait_s(position) > self.wait_s
        )

    async def wait(self, weight: int) -> None:
        """A permit after a wait that has a prospect; else Shed."""
        position = self.permits.waiting + 1
        given = self._being_evicted()
        given += self.evict(position - given)
        if given < position and self._estimated_wait_s(position) > self.wait_s:
            raise Shed(f"{position} {self.traffic} requests would have to wait for a permit")
        loop = asyncio.get_running_loop()
        bound = asyncio.timeout(self.wait_s)
        timer: asyncio.TimerHandle

        def look_again() -> None:
            # Of transfers it is known whose end each in the queue waits for; of others, whether it moves at all.
            ahead = position if self.traffic in _TRANSFERS else 1
            if not bound.expired() and self._estimated_wait_s(ahead) > self.wait_s:
                bound.reschedule(loop.time())
            else:
                evict_on()

        def evict_on() -> None:
            nonlocal timer
            self.evict(1)
            timer = loop.call_later(_RATE_WINDOW_S, evict_on)

        timer = loop.call_later(1.1 * limits.STUCK_AFTER_S, look_again)
        try:
            async with bound:
                await self.permits.enter(weight)
        except TimeoutError:
            raise Shed("no permit came free in time") from None
        finally:
            timer.cancel()

    # ---- how long it would take ------------------------------------------------------------------
    def _estimated_wait_s(self, position: int) -> float:
        """When the request at this position in the queue would have its turn; as long as that is not known, the
        soonest.
        """
        now = self._clock.monotonic()
        counts = self._counts
        if not counts or now - counts[-1][0] >= _RATE_WINDOW_S:
            counts.append((now, self.freed))
            del counts[:-2]
        since, before = counts[0]
        is_known = now - since >= limits.STUCK_AFTER_S
        if self.traffic in _TRANSFERS:
            if any(client.can_return for client in self.clients):
                return 0.0  # what was lent is on its way back
            return self._ended_s(position, now) if is_known else self._soonest_s(position)
        if not is_known:
            return 0.0
        freed = self.freed - before
        return position * (now - since) / freed if freed else _FOREVER_S

    def _ended_s(self, position: int, now: float) -> float:
        """When so many of the transfers under way will be over, by their pace so far."""
        left = sorted(client.left_s(now) for client in self.clients)
        return left[position - 1] if position <= len(left) else _FOREVER_S

    def _soonest_s(self, position: int) -> float:
        """The same if all go at the same pace, and the node is as fast as nodes get."""
        left = sorted(client.left_bytes for client in self.clients)
        if not left:
            return 0.0
        return left[min(position, len(left)) - 1] * len(left) / NODE_BYTES_PER_S

    # ---- clients -----------------------------------------------------------------------------------
    def slow(self) -> list[Permit]:
        """Those who would be evicted, the slowest first."""
        rates = [(client.bytes_per_s(), client) for client in self.clients]
        slow = [
            (rate, client.began, number, client)
            for number, (rate, client) in enumerate(rates)
            if rate is not None and rate < limits.MIN_CLIENT_BYTES_PER_S and not client.evicted
        ]
        return [client for *_, client in sorted(slow)]

    def _being_evicted(self) -> int:
        """Clients that were told to go, and still have their permits."""
        return sum(client.evicted for client in self.clients)

    def evict(self, wanted: int) -> int:
        """So many more slow clients are to give up their permits, if there are any; -> how many do."""
        slow = self.slow()[: max(wanted, 0)]
        for client in slow:
            client.evicted = True
            client.task.cancel()
        return len(slow)


class Admission:
    """All queues of a node's S3 port."""

    def __init__(
        self,
        clock: Clock,
        observer: Observer,
        memory_bytes: int,
        lanes: Mapping[str, AdmissionClass] = S3_LANES,
    ) -> None:
        """`memory_bytes`: what requests may hold together."""
        self._clock = clock
        self._observer = observer
        self.queues = {
            traffic: ClassQueue(traffic, lanes[traffic], memory_bytes, clock) for traffic in Traffic
        }

    @property
    def waiting(self) -> int:
        """Requests that wait in the queue."""
        return sum(queue.permits.waiting for queue in self.queues.values())

    @property
    def slow_clients(self) -> int:
        """Requests whose clients would be evicted for others."""
        return sum(len(queue.slow()) for queue in self.queues.values())

    async def enter(self, traffic: Traffic, cost_bytes: int, size_bytes: int) -> Permit:
        """A permit for the request that runs in this task; Shed when none is to be had in time.

        `cost_bytes`: what it may hold in memory; `size_bytes`: what its client sends or takes.
        """
        queue = self.queues[traffic]
        weight = queue.try_enter(cost_bytes) or await self._wait(queue, cost_bytes)
        self._observer.admission(traffic, "running", 1)
        client = Permit(self._clock, queue, weight, size_bytes)
        queue.clients.add(client)
        return client

    def would_reject(self, traffic: Traffic, cost_bytes: int) -> bool:
        """Whether `enter` would refuse the request at once."""
        queue = self.queues[traffic]
        return queue.would_reject(queue.weight_of(cost_bytes))

    def refusal(self, traffic: Traffic) -> Shed:
        """For a request that was hopeless."""
        self._observer.refused(traffic)
        return Shed(f"no permit for {traffic} requests is in prospect")

    async def move(
        self, client: Permit, traffic: Traffic, cost_bytes: int, size_bytes: int
    ) -> None:
        """The request turns out to be of another class. It keeps its permit until it has one there."""
        queue = self.queues[traffic]
        weight = queue.try_enter(cost_bytes) or await self._wait(queue, cost_bytes)
        self._observer.admission(traffic, "running", 1)
        self.leave(client)
        client.begin(queue, weight, size_bytes)
        queue.clients.add(client)

    async def _wait(self, queue: ClassQueue, cost_bytes: int) -> int:
        weight = queue.weight_of(cost_bytes)
        self._observer.admission(queue.traffic, "waiting", 1)
        try:
            await queue.wait(weight)
        except Shed:
            self._observer.refused(queue.traffic)
            raise
        finally:
            self._observer.admission(queue.traffic, "waiting", -1)
        return weight

    def leave(self, client: Permit) -> None:
        if client.lent_bytes:
            client.keep(0)
        client.queue.clients.discard(client)
        client.queue.freed += 1
        client.queue.permits.leave(client.weight)
        self._observer.admission(client.queue.traffic, "running", -1)
