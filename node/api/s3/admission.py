"""Limits the memory of concurrent S3 requests: excess requests wait briefly or get 503 SlowDown.

Each of the five traffic classes has its own queue and share of the request memory, so overload in one does not
affect the others. A request reserves the memory that it may need and releases it to the next one in the queue.

A request that does not fit is queued only if it is likely to be admitted in time. The wait is estimated from the
recent release rate or, for transfers, from the progress and speed of the running ones (the best possible speed if
they have just started). If the estimate exceeds the class's limit, the request is rejected immediately, or within
STUCK_AFTER_S if there is no data yet. Rejections are therefore fast, and queued requests are normally admitted.

Requests that wait for slow drives or peers are no reason to reject others. The estimate is then ignored, and while
the cluster is saturated the queue waits for as long as it takes (node.runtime.guard.backpressure).

Unused memory is lent to downloads for read-ahead, and recalled as soon as a request of the class does not fit.

A very slow client still holds a permit. While requests are queued, clients that have been waited on for
SLOW_CLIENT_S and have transferred less than MIN_CLIENT_BYTES_PER_S in that time are evicted, slowest first. Time
spent in the node itself does not count against a client.

Once a request is authenticated, its permit counts against its account's share of the class (node.runtime.guard.shares).
If that is used up, the request returns the permit and waits in the account's own queue, where it delays no other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from enum import StrEnum

from node.api.s3.types import BodyKind, Operation
from node.base import limits
from node.base.errors import Shed
from node.runtime.guard.backpressure import Backpressure
from node.runtime.guard.bulkhead import Bulkhead
from node.runtime.guard.policy import S3_LANES, AdmissionClass
from node.runtime.guard.remote_waits import REMOTE_WAIT_S
from node.runtime.guard.shares import Share, SharedLimit
from node.runtime.interfaces import Clock
from node.runtime.observe.metrics.requests import RequestMetrics

BODY_COPIES = 3  # copies of a small body in memory: the body, its shards, the send buffers
LIST_BYTES = 2 * limits.MIB  # a page of MAX_LIST_KEYS from each of several drives
LEND_AFTER_S = 1.0  # no memory is lent for this long after a recall
NODE_BYTES_PER_S = 1 * limits.GIB  # upper limit of a node's total throughput

_RATE_WINDOW_S = 1.0  # the release rate is measured over one or two such windows
_FOREVER_S = float("inf")


class TrafficClass(StrEnum):
    """The kinds of S3 request that have separate memory limits (node.runtime.guard.policy.S3_LANES)."""

    READ = "read"  # responses up to SMALL_BODY_BYTES, and metadata reads
    WRITE = "write"  # bodies sent with their commit, deletes, settings
    LIST = "list"
    UPLOAD = "upload"  # larger request bodies, and copies
    DOWNLOAD = "download"  # larger responses


_TRANSFERS = frozenset({TrafficClass.UPLOAD, TrafficClass.DOWNLOAD})


def classify_request(operation: Operation, body_bytes: int) -> tuple[TrafficClass, int]:
    """Returns a request's traffic class and memory cost. A GET is reclassified once the object's size is known."""
    takes_data = operation.body is BodyKind.PAYLOAD
    if (takes_data and body_bytes > limits.MIB) or "x-amz-copy-source" in operation.headers:
        return TrafficClass.UPLOAD, limits.UPLOAD_BYTES
    if operation.name.startswith(("List", "ForceDelete")):
        return TrafficClass.LIST, LIST_BYTES
    if operation.method in ("GET", "HEAD", "OPTIONS"):
        return TrafficClass.READ, limits.REQUEST_BYTES
    return TrafficClass.WRITE, limits.REQUEST_BYTES + BODY_COPIES * body_bytes


class AdmissionPermit:
    """An admitted request's reserved memory, memory borrowed for read-ahead (`MemoryCredit`) and transfer rate."""

    __slots__ = (
        "_clock",
        "_since",
        "began",
        "can_return",
        "evicted",
        "lent_bytes",
        "queue",
        "recall",
        "share",
        "size_bytes",
        "task",
        "transferred_bytes",
        "waited_s",
        "weight",
    )  # fmt: skip

    def __init__(self, clock: Clock, queue: AdmissionQueue, weight: int, size_bytes: int) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._clock = clock
        self._since: float | None = None
        self.task: asyncio.Task[object] = task
        self.evicted = False
        self.share: Share | None = None  # against which `weight` counts
        self.lent_bytes = 0
        self.can_return = False  # nearly all borrowed memory can be returned on demand
        self.recall = _no_op
        self.assign_queue(queue, weight, size_bytes)

    def assign_queue(self, queue: AdmissionQueue, weight: int, size_bytes: int) -> None:
        self.queue = queue
        self.weight = weight  # bytes reserved in the queue
        self.size_bytes = size_bytes
        self.began = self._clock.monotonic()
        self.waited_s = 0.0
        self.transferred_bytes = 0

    async def track_transfer[T](self, step: Awaitable[T], size: Callable[[T], int]) -> T:
        """Awaits `step`, which waits for the client, and records its time and the bytes that `size` reports."""
        self._since = self._clock.monotonic()
        try:
            result = await step
        finally:
            self.waited_s += self._clock.monotonic() - self._since
            self._since = None
        self.transferred_bytes += size(result)
        return result

    # ---- borrowed memory -------------------------------------------------------------------------
    def borrow(self, nbytes: int, recall: Callable[[], None]) -> bool:
        if not self.queue.try_lend_memory(nbytes):
            return False
        # A stalled client cannot return all of a loan, so loans count against the share too.
        if self.share is not None and not self.queue.shares.try_acquire(self.share, nbytes):
            self.queue.permits.release(nbytes)
            return False
        self.lent_bytes += nbytes
        self.can_return = True
        self.recall = recall
        return True

    def shrink_loan_to(self, nbytes: int) -> None:
        self.can_return = False
        surplus = self.lent_bytes - nbytes
        if surplus > 0:
            self.lent_bytes = nbytes
            self.queue.permits.release(surplus)
            if self.share is not None:
                self.queue.shares.release(self.share, surplus)

    @property
    def waiting_for_client_since(self) -> float:
        """When the current wait for the client began, or the current time if there is none."""
        return self._clock.monotonic() if self._since is None else self._since

    # ---- waiting for remote servers (node.runtime.guard.remote_waits) ----
    @property
    def stalled_requests(self) -> SharedLimit | None:
        return self.queue.stalled if self in self.queue.clients else None

    @property
    def remote_wait_s(self) -> float:
        # A download that has begun can no longer get a 503, only a broken connection.
        has_begun = self.queue.traffic is TrafficClass.DOWNLOAD and self.transferred_bytes
        return limits.SLOW_CLIENT_S if has_begun else REMOTE_WAIT_S

    # ---- speed -----------------------------------------------------------------------------------
    def bytes_per_s(self) -> float | None:
        """Returns the client's transfer rate, or None if it is not being waited on or has had too little time."""
        if self._since is None:
            return None
        waited_s = self.waited_s + self._clock.monotonic() - self._since
        return self.transferred_bytes / waited_s if waited_s >= limits.SLOW_CLIENT_S else None

    def estimate_remaining_s(self, now: float) -> float:
        if not self.transferred_bytes:
            return _FOREVER_S
        return self.remaining_bytes * (now - self.began) / self.transferred_bytes

    @property
    def remaining_bytes(self) -> int:
        return max(self.size_bytes - self.transferred_bytes, 0)


def _no_op() -> None:
    """The recall callback of a request that has borrowed nothing."""


class AdmissionQueue:
    """The permits and the wait queue of one traffic class."""

    def __init__(
        self,
        traffic: TrafficClass,
        lane: AdmissionClass,
        memory_bytes: int,
        clock: Clock,
        backpressure: Backpressure,
    ) -> None:
        capacity = int(memory_bytes * lane.share)
        self.traffic = traffic
        self.wait_s = lane.wait_s
        self.permits = Bulkhead(f"{traffic} requests", capacity, lane.waiting)
        self.shares = SharedLimit(f"{traffic} requests", capacity, lane.waiting)
        self.stalled = SharedLimit(f"stalled {traffic} requests", capacity)
        self.clients: set[AdmissionPermit] = set()
        self._capacity = capacity
        self._least = capacity // lane.max_running
        self._clock = clock
        self._backpressure = backpressure
        self._lends_from = 0.0
        self.freed = 0
        # Samples of (time, permits released so far), taken while the class is full.
        self._counts: list[tuple[float, int]] = []

    def reservation_size(self, cost_bytes: int) -> int:
        return min(max(cost_bytes, self._least, 1), self._capacity)

    def try_reserve(self, cost_bytes: int) -> int:
        """Reserves memory without waiting. Returns the reserved weight, or 0 if the request does not fit."""
        weight = self.reservation_size(cost_bytes)
        if self.permits.running + weight > self._capacity:
            self._recall_lent_memory(lambda: self.permits.free_permits >= weight)
        if not self.permits.try_acquire(weight):
            return 0
        if self._counts and self.permits.free_permits >= weight:
            self._counts.clear()
        return weight

    def try_lend_memory(self, nbytes: int) -> bool:
        return self._clock.monotonic() >= self._lends_from and self.permits.try_acquire(nbytes)

    def _recall_lent_memory(self, is_enough: Callable[[], bool]) -> None:
        """Recalls lent memory until `is_enough`, starting with the longest-stalled clients."""
        self._lends_from = self._clock.monotonic() + LEND_AFTER_S
        borrowers = [client for client in self.clients if client.can_return]
        for client in sorted(borrowers, key=lambda each: each.waiting_for_client_since):
            if is_enough():
                return
            client.recall()

    def would_reject_immediately(self, weight: int) -> bool:
        if self.permits.free_permits >= weight and not self.permits.waiter_count:
            return False
        position = self.permits.waiter_count + 1
        return self._count_pending_evictions() + len(
            self.find_slow_clients()
        ) < position and self._is_wait_too_long(position)

    async def wait_for_permit(self, weight: int) -> None:
        """Waits for a permit. Raises Shed if none is expected or obtained in time."""
        position = self.permits.waiter_count + 1
        given = self._count_pending_evictions()
        given += self.evict_slow_clients(position - given)
        if given < position and self._is_wait_too_long(position):
            raise Shed(f"{position} {self.traffic} requests would have to wait for a permit")
        loop = asyncio.get_running_loop()
        time_limit = asyncio.timeout(None)  # expires only if the estimate worsens
        timer: asyncio.TimerHandle

        def recheck_wait() -> None:
            # For transfers, estimate this request's own wait. For other classes, check that the queue moves.
            ahead = position if self.traffic in _TRANSFERS else 1
            if self._is_wait_too_long(ahead):
                time_limit.reschedule(loop.time())
            else:
                evict_periodically()

        def evict_periodically() -> None:
            nonlocal timer
            self.evict_slow_clients(1)
            timer = loop.call_later(_RATE_WINDOW_S, evict_periodically)

        timer = loop.call_later(1.1 * limits.STUCK_AFTER_S, recheck_wait)
        try:
            async with time_limit, self._backpressure.wait_in_queue(self.wait_s):
                await self.permits.acquire(weight)
        except TimeoutError:
            raise Shed("timed out waiting for a permit") from None
        finally:
            timer.cancel()

    async def wait_for_share(self, share: Share, weight: int) -> None:
        """Waits until the account may reserve `weight`. Raises Shed."""
        self._recall_lent_memory(lambda: self.shares.is_available(share, weight))
        if self.shares.try_acquire(share, weight):
            return
        loop = asyncio.get_running_loop()
        timer: asyncio.Handle

        def evict_periodically() -> None:
            nonlocal timer
            # An account displaces its own slow clients, or anyone's if it has no permit at all.
            self.evict_slow_clients(1, share if self.shares.count_held(share) else None)
            timer = loop.call_later(_RATE_WINDOW_S, evict_periodically)

        timer = loop.call_soon(evict_periodically)
        try:
            async with self._backpressure.wait_in_queue(self.wait_s):
                await self.shares.acquire(share, weight)
        except TimeoutError:
            raise Shed(f"the account has used up its share of {self.traffic} requests") from None
        finally:
            timer.cancel()

    # ---- wait estimates --------------------------------------------------------------------------
    def _is_wait_too_long(self, position: int) -> bool:
        is_long = self._estimate_queue_wait_s(position) > self.wait_s
        return is_long and not self._backpressure.refresh().is_waiting

    def _estimate_queue_wait_s(self, position: int) -> float:
        """Estimates the wait at a queue position. Without enough data, returns the shortest possible wait."""
        now = self._clock.monotonic()
        counts = self._counts
        if not counts or now - counts[-1][0] >= _RATE_WINDOW_S:
            counts.append((now, self.freed))
            del counts[:-2]
        since, before = counts[0]
        is_known = now - since >= limits.STUCK_AFTER_S
        if self.traffic in _TRANSFERS:
            if any(client.can_return for client in self.clients):
                return 0.0  # lent memory is being returned
            if is_known:
                return self._wait_at_current_rates_s(position, now)
            return self._wait_at_peak_rate_s(position)
        if not is_known:
            return 0.0
        freed = self.freed - before
        return position * (now - since) / freed if freed else _FOREVER_S

    def _wait_at_current_rates_s(self, position: int, now: float) -> float:
        """Estimates when `position` running transfers will have finished, at their rates so far."""
        left = sorted(client.estimate_remaining_s(now) for client in self.clients)
        return left[position - 1] if position <= len(left) else _FOREVER_S

    def _wait_at_peak_rate_s(self, position: int) -> float:
        left = sorted(client.remaining_bytes for client in self.clients)
        if not left:
            return 0.0
        return left[min(position, len(left)) - 1] * len(left) / NODE_BYTES_PER_S

    # ---- clients -----------------------------------------------------------------------------------
    def find_slow_clients(self) -> list[AdmissionPermit]:
        """Returns the clients that are slow enough to be evicted, slowest first."""
        rates = [(client.bytes_per_s(), client) for client in self.clients]
        slow = [
            (rate, client.began, number, client)
            for number, (rate, client) in enumerate(rates)
            if rate is not None and rate < limits.MIN_CLIENT_BYTES_PER_S and not client.evicted
        ]
        return [client for *_, client in sorted(slow)]

    def _count_pending_evictions(self) -> int:
        return sum(client.evicted for client in self.clients)

    def evict_slow_clients(self, wanted: int, share: Share | None = None) -> int:
        slow = [each for each in self.find_slow_clients() if share in (None, each.share)]
        del slow[max(wanted, 0) :]
        for client in slow:
            client.evicted = True
            client.task.cancel()
        return len(slow)


class AdmissionController:
    """Admission control for a node's S3 port, with one queue per traffic class."""

    def __init__(
        self,
        clock: Clock,
        observer: RequestMetrics,
        memory_bytes: int,
        lanes: Mapping[str, AdmissionClass] = S3_LANES,
        backpressure: Backpressure | None = None,
    ) -> None:
        """`memory_bytes` is the memory available to all requests together."""
        self._clock = clock
        self._observer = observer
        backpressure = backpressure or Backpressure(clock)
        self.queues = {
            traffic: AdmissionQueue(traffic, lanes[traffic], memory_bytes, clock, backpressure)
            for traffic in TrafficClass
        }

    async def admit(
        self, traffic: TrafficClass, cost_bytes: int, size_bytes: int
    ) -> AdmissionPermit:
        """Returns a permit for the request in the current task. Raises Shed if none is available in time.

        `cost_bytes` is the memory that it may need, and `size_bytes` the amount that its client transfers.
        """
        queue = self.queues[traffic]
        weight = queue.try_reserve(cost_bytes) or await self._wait_in_queue(queue, cost_bytes)
        self._observer.adjust_admission_gauge(traffic, "running", 1)
        client = AdmissionPermit(self._clock, queue, weight, size_bytes)
        queue.clients.add(client)
        return client

    def would_reject_immediately(self, traffic: TrafficClass, cost_bytes: int) -> bool:
        queue = self.queues[traffic]
        return queue.would_reject_immediately(queue.reservation_size(cost_bytes))

    def record_rejection(self, traffic: TrafficClass) -> Shed:
        self._observer.count_admission_rejection(traffic)
        return Shed(f"no permit for {traffic} requests is expected in time")

    async def charge_to_share(self, client: AdmissionPermit, share: Share) -> None:
        """Counts an admitted request against its account's share, and waits if that is used up. Raises Shed."""
        queue, weight = client.queue, client.weight
        if not queue.shares.try_acquire(share, weight):
            self.release(client)
            client.weight = 0
            await self._reserve_within_share(queue, weight, share)
            self._observer.adjust_admission_gauge(queue.traffic, "running", 1)
            client.assign_queue(queue, weight, client.size_bytes)
            queue.clients.add(client)
        client.share = share

    async def _reserve_within_share(
        self, queue: AdmissionQueue, cost_bytes: int, share: Share
    ) -> int:
        weight = queue.reservation_size(cost_bytes)
        if not queue.shares.try_acquire(share, weight):
            await self._wait_in_queue(queue, weight, share)
        try:
            return queue.try_reserve(weight) or await self._wait_in_queue(queue, weight)
        except BaseException:
            queue.shares.release(share, weight)
            raise

    async def change_traffic_class(
        self, client: AdmissionPermit, traffic: TrafficClass, cost_bytes: int, size_bytes: int
    ) -> None:
        """Moves a request to another class. It keeps its old permit until it has the new one."""
        queue = self.queues[traffic]
        if client.share is not None:
            weight = await self._reserve_within_share(queue, cost_bytes, client.share)
        else:
            weight = queue.try_reserve(cost_bytes) or await self._wait_in_queue(queue, cost_bytes)
        self._observer.adjust_admission_gauge(traffic, "running", 1)
        self.release(client)
        client.assign_queue(queue, weight, size_bytes)
        queue.clients.add(client)

    async def _wait_in_queue(
        self, queue: AdmissionQueue, cost_bytes: int, share: Share | None = None
    ) -> int:
        """Waits for a permit, or for room in `share`."""
        weight = queue.reservation_size(cost_bytes)
        self._observer.adjust_admission_gauge(queue.traffic, "waiting", 1)
        try:
            await (queue.wait_for_share(share, weight) if share else queue.wait_for_permit(weight))
        except Shed:
            self._observer.count_admission_rejection(queue.traffic)
            raise
        finally:
            self._observer.adjust_admission_gauge(queue.traffic, "waiting", -1)
        return weight

    def release(self, client: AdmissionPermit) -> None:
        if not client.weight:  # it was waiting for its account's share
            return
        if client.share is not None:
            client.queue.shares.release(client.share, client.weight)
        if client.lent_bytes:
            client.shrink_loan_to(0)
        # A pooled connection that the request opened keeps its context, and so this permit. The borrower's view of
        # its erasure set would then count as a running request, and hold up layout changes.
        client.recall = _no_op
        client.queue.clients.discard(client)
        client.queue.freed += 1
        client.queue.permits.release(client.weight)
        self._observer.adjust_admission_gauge(client.queue.traffic, "running", -1)
