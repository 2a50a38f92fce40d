"""The asyncio lock client: acquires, refreshes and releases locks on a quorum of lock servers.

The protocol rules are in `round` and `lease`; this module and `attempt` do the I/O for them. An acquire makes up to
four attempts. The server side is `server_driver`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, TypeVar

from locks.attempt import Attempt, RoundRunner
from locks.errors import LockBusy, LockFailure, LockLost, LockTimeout
from locks.lease import LeaseKeeper
from locks.messages import (
    Acquire,
    Granted,
    LockMode,
    Owner,
    Refresh,
    Refreshed,
    Release,
    Reply,
    Request,
    normalize_resources,
    resource_class,
)
from locks.policy import LockPolicy
from locks.ports import LockClock, LockObserver, LockRng, LockTransport, call_with_timeout
from locks.round import LossCause, quorum_of

T = TypeVar("T")

_NOT_RETRIED = (LossCause.STALE, LossCause.DEADLOCK)
_BATCH_S = 0.1  # refreshes that are due within this time are sent together


class HeldLock:
    """An acquired lock. Leaving its `async with` block or calling `release` releases it in the background.

    `lost` is set if the lease expires or is broken while the lock is held. `valid` is always exact.
    """

    def __init__(
        self, service: LockService, pursuit: RoundRunner, keeper: LeaseKeeper, lock_class: str
    ) -> None:
        self.resources = pursuit.resources
        self.mode = pursuit.round.mode
        self.owner = pursuit.owner
        self.lock_class = lock_class
        self.attempts = 1
        self.lost = asyncio.Event()
        self._service = service
        self._runner = pursuit
        self._keeper = keeper
        # Shared until the servers change, to include late grants.
        self._grantors = pursuit.round.granted
        self._released = False

    def valid(self) -> bool:
        return not self._released and self._keeper.valid(self._service.clock.monotonic())

    def check(self) -> None:
        """Raises LockLost unless the lock is valid."""
        if not self.valid():
            raise LockLost(resource_class=self.lock_class, attempts=self.attempts)

    def release(self) -> None:
        """Releases the lock in the background. Further calls do nothing."""
        if not self._released:
            self._released = True
            self._service._stop_refreshing(self)
            self._runner.abandon()

    async def __aenter__(self) -> HeldLock:
        return self

    async def __aexit__(self, *_exc: object) -> None:
        self.release()


class LockService:
    """A node's lock client. `servers` lists all lock servers, in the same order on every node.

    Each call of `owner_factory` must return an owner with a new attempt number.
    """

    def __init__(
        self,
        transport: LockTransport,
        clock: LockClock,
        rng: LockRng,
        servers: tuple[str, ...],
        owner_factory: Callable[[], Owner],
        observer: LockObserver,
        policy: LockPolicy | None = None,
        doubtful: Callable[[str], bool] = lambda server: False,
    ) -> None:
        """`doubtful` reports whether a failure detector considers a server unresponsive; see `set_suspected`."""
        self.clock = clock
        self.policy = policy if policy is not None else LockPolicy()
        self.servers = servers
        self.revision = 0
        self.new_owner = owner_factory
        self._transport = transport
        self._rng = rng
        self._observer = observer
        self._doubtful = doubtful
        self._suspects: set[str] = set()
        self._held: dict[HeldLock, None] = {}
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._refresher: asyncio.Task[None] | None = None

    @property
    def held(self) -> tuple[HeldLock, ...]:
        return tuple(self._held)

    async def acquire(
        self,
        resources: Iterable[str],
        mode: LockMode,
        deadline_s: float,
        lock_class: str | None = None,
        *,
        wait: bool = True,
        taken: bool = False,
        total_s: float | None = None,
    ) -> HeldLock:
        """Acquires all of `resources`, or raises LockBusy, LockTimeout or LockLost (this process was superseded).

        `deadline_s` is an absolute monotonic time. With `wait` false the request is never queued.
        `taken` means that the lock was just found held, so the request queues immediately.
        `lock_class` labels errors and metrics, and defaults to the first resource's class.
        `total_s` replaces the policy's, for a caller that would otherwise try again and lose its queue position.
        """
        wanted = normalize_resources(resources)
        assert wanted, "nothing to lock"
        named = lock_class if lock_class is not None else resource_class(wanted[0])
        begun_s = self.clock.monotonic()
        deadline_s = min(deadline_s, begun_s + (total_s or self.policy.total_s))
        delays_s = self.policy.retry_delays_s
        for number in range(1, len(delays_s) + 2):
            attempt = Attempt(self, wanted, mode, deadline_s)
            runner = await attempt.run(wait, taken and number == 1)
            held = self._create_held_lock(runner, named) if runner is not None else None
            if held is not None:
                held.attempts = number
                self._observer.on_acquired(named, self.clock.monotonic() - begun_s)
                return held
            last = number > len(delays_s) or attempt.cause in _NOT_RETRIED
            delay_s = 0.0 if last else self._add_jitter(delays_s[number - 1])
            if last or self.clock.monotonic() + delay_s >= deadline_s:
                self._observer.on_timeout(named)
                raise _build_acquire_error(attempt, named, number)
            self._observer.on_retry(named)
            await self.clock.sleep(delay_s)
        raise AssertionError("the last attempt returns or raises")

    def set_servers(self, servers: tuple[str, ...], revision: int) -> None:
        """Changes the servers for new rounds. Held locks move to them with their next refresh.

        Write locks stay exclusive if the lists in use differ by at most one server; see `LockServer.oldest_revision`.
        """
        self.servers, self.revision = servers, revision

    def set_suspected(self, server: str, is_suspected: bool) -> None:
        """Marks a server as suspect. It still receives requests but is the last choice for the gate."""
        (self._suspects.add if is_suspected else self._suspects.discard)(server)

    async def aclose(self, timeout_s: float = 1.0) -> None:
        """Releases all held locks and waits up to `timeout_s` for the calls in flight."""
        for held in self.held:
            held.release()
        if self._refresher is not None:
            self._refresher.cancel()
        if self._tasks:
            await asyncio.wait(list(self._tasks), timeout=timeout_s)
        for task in list(self._tasks):
            task.cancel()

    def full(self) -> bool:
        return len(self._held) >= self.policy.max_held or len(self._tasks) >= self.policy.max_calls

    def in_order_of_health(self) -> tuple[str, ...]:
        return tuple(sorted(self.servers, key=lambda s: s in self._suspects or self._doubtful(s)))

    def call(
        self,
        server: str,
        message: Request,
        timeout_s: float,
        then: Callable[[str, Reply | None], None],
    ) -> None:
        """Calls a server in the background, then passes the server and its response (or None) to `then`."""

        def answered(task: asyncio.Task[Reply]) -> None:
            failed = task.cancelled() or task.exception() is not None
            self.set_suspected(server, failed)
            then(server, None if failed else task.result())

        call = call_with_timeout(self._transport, server, message, timeout_s)
        self._spawn(call).add_done_callback(answered)

    def release_at(self, servers: Iterable[str], message: Release) -> None:
        """Releases in the background, with retries, because a lost release blocks others for a full lease."""
        for server in servers:
            self._send_release_with_retry(server, message, 0)

    def _send_release_with_retry(self, server: str, message: Release, failures: int) -> None:
        delays_s = self.policy.release_retry_delays_s

        def then(server: str, reply: Reply | None) -> None:
            if reply is None and failures < len(delays_s):
                self._spawn(self._retry_release(server, message, failures + 1))

        self.call(server, message, self.policy.release_timeout_s, then)

    async def _retry_release(self, server: str, message: Release, failures: int) -> None:
        await self.clock.sleep(self._add_jitter(self.policy.release_retry_delays_s[failures - 1]))
        self._send_release_with_retry(server, message, failures)

    def _spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def _add_jitter(self, seconds: float) -> float:
        spread = self.policy.jitter
        return seconds * self._rng.uniform(1.0 - spread, 1.0 + spread)

    def _create_held_lock(self, runner: RoundRunner, lock_class: str) -> HeldLock | None:
        """Returns the lock for a round that was won, or None if its lease has already expired."""
        lease_s = min(self.policy.lease_s, runner.round.lease_s)
        keeper = LeaseKeeper(
            servers=len(runner.round.servers),
            quorum=runner.round.quorum,
            start_s=runner.begun_s,
            lease_s=lease_s,
            refresh_s=min(self.policy.refresh_s, lease_s / 3),
        )
        if not keeper.valid(self.clock.monotonic()):
            runner.abandon()
            return None
        held = HeldLock(self, runner, keeper, lock_class)
        self._held[held] = None
        if self._refresher is None:
            self._refresher = asyncio.get_running_loop().create_task(self._refresh_loop())
        return held

    def _stop_refreshing(self, held: HeldLock) -> None:
        self._held.pop(held, None)

    async def _refresh_loop(self) -> None:
        """Refreshes all of this node's locks from one task, which ends when none is held."""
        try:
            while self._held:
                now_s = self.clock.monotonic()
                wake_s = now_s + self.policy.refresh_s
                for held in list(self._held):
                    if not held._keeper.valid(now_s):
                        self._mark_lost(held)
                        continue
                    if held._keeper.next_refresh(now_s) <= now_s:
                        self._send_refresh(held, now_s)
                    due_s = held._keeper.next_refresh(now_s)
                    wake_s = min(wake_s, max(due_s, now_s + _BATCH_S), held._keeper.valid_until_s)
                await self.clock.sleep(max(0.0, wake_s - now_s))
        finally:
            self._refresher = None

    def _send_refresh(self, held: HeldLock, now_s: float) -> None:
        keeper, runner = held._keeper, held._runner
        # A quorum of a changed list may need servers that have never granted this lock.
        has_changed = runner.revision != self.revision
        if has_changed:
            held._grantors = [server for server in self.servers if server in held._grantors]
            keeper.set_quorum(len(self.servers), quorum_of(held.mode, len(self.servers)))
        number = keeper.begin_refresh(now_s)
        refresh = Refresh(held.resources, held.owner, held.mode, self.revision)
        wait_s = self.policy.refresh_s * self.policy.answer_share
        acquire = Acquire(held.resources, held.mode, held.owner, wait_s, True, self.revision)

        def then(server: str, reply: Reply | None) -> None:
            if isinstance(reply, Granted):
                held._grantors.append(server)
                reply = Refreshed(True)
            if isinstance(reply, Refreshed) and held in self._held:
                now_s = self.clock.monotonic()
                keeper.on_answer(number, server, reply.ok, now_s)
                if not keeper.valid(now_s):
                    self._mark_lost(held)

        runner.everywhere = True
        for server in self.servers:
            message = acquire if has_changed and server not in held._grantors else refresh
            self.call(server, message, self.policy.refresh_s, then)

    def _mark_lost(self, held: HeldLock) -> None:
        self._stop_refreshing(held)
        held.lost.set()
        self._observer.on_lost(held.lock_class)

    # Former names, kept for code that calls them.
    suspect = set_suspected


def _build_acquire_error(attempt: Attempt, lock_class: str, attempts: int) -> LockFailure:
    if attempt.cause is LossCause.UNREACHABLE:
        return LockTimeout(resource_class=lock_class, attempts=attempts)
    if attempt.cause is LossCause.STALE:
        return LockLost(resource_class=lock_class, attempts=attempts)
    return LockBusy(resource_class=lock_class, attempts=attempts, holder=attempt.holder)
