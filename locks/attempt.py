"""Makes one attempt to acquire a lock: first without waiting and then, if the lock is held, in the wait queues.

Grants of an abandoned round, including those that arrive later, are released in the background, whether the round
timed out, lost, was cancelled or was released normally. Responses are delivered by callbacks to preserve their
arrival order.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Protocol

from locks.messages import Acquire, Granted, LockMode, Owner, Refused, Release, Reply, Request
from locks.policy import LockPolicy
from locks.round import LossCause, Round, RoundState


class Clock(Protocol):
    def monotonic(self) -> float: ...


class LockService(Protocol):
    """The interface of the lock client (`locks.driver.LockService`) that one attempt to acquire a lock uses."""

    @property
    def clock(self) -> Clock: ...
    @property
    def policy(self) -> LockPolicy: ...
    @property
    def servers(self) -> tuple[str, ...]: ...
    @property
    def revision(self) -> int: ...
    @property
    def new_owner(self) -> Callable[[], Owner]: ...
    def full(self) -> bool: ...
    def in_order_of_health(self) -> tuple[str, ...]: ...
    def call(
        self,
        server: str,
        message: Request,
        timeout_s: float,
        then: Callable[[str, Reply | None], None],
    ) -> None: ...
    def release_at(self, servers: Iterable[str], message: Release) -> None: ...


class RoundRunner:
    """Sends one round of lock requests to the servers, and waits up to `attempt_s` for a quorum of grants.

    While queued at the gate (the first server asked), it repeats the request halfway through each period. That
    restarts the period and keeps its queue position, until `deadline_s`.
    """

    def __init__(
        self,
        service: LockService,
        resources: tuple[str, ...],
        mode: LockMode,
        deadline_s: float,
        *,
        queued: bool,
    ) -> None:
        servers = service.in_order_of_health() if queued else service.servers
        self.resources = resources
        self.owner = service.new_owner()
        self.round = Round(servers, mode, queued=queued)
        self.revision = service.revision
        self.begun_s = service.clock.monotonic()  # no grant can be older than this
        self.everywhere = False  # set by a refresh, from which any server may have adopted the lock
        self._service = service
        self._queued = queued
        self._deadline_s = deadline_s
        self._until_s = self._compute_round_deadline()
        self._times_asked = 0
        self._finished: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._early_timeout: asyncio.TimerHandle | None = None

    async def run(self) -> bool:
        """Returns True if the round is won. Abandons it if it is lost or times out."""
        try:
            self._send_to_unasked_servers()
            while self._should_repeat_request():
                await self._wait_for_outcome(0.5)
                if (gate := self.round.gate_server) is not None:
                    self._until_s = self._compute_round_deadline()
                    self._send_acquire((gate,))
            await self._wait_for_outcome(1.0)
            self.round.on_timeout()
        except BaseException:
            self.abandon()
            raise
        finally:
            if self._early_timeout is not None:
                self._early_timeout.cancel()
        if self.round.state is not RoundState.WON:
            self.abandon()
            return False
        return True

    def _compute_round_deadline(self) -> float:
        service = self._service
        return min(service.clock.monotonic() + service.policy.attempt_s, self._deadline_s)

    def _should_repeat_request(self) -> bool:
        return self.round.gate_server is not None and self._until_s < self._deadline_s

    async def _wait_for_outcome(self, time_fraction: float) -> None:
        left_s = self._until_s - self._service.clock.monotonic()
        await asyncio.wait((self._finished,), timeout=max(0.0, left_s * time_fraction))

    def _end_round_early(self) -> None:
        """Ends a contended direct round early: the remaining servers may be offline, so queuing is faster."""
        if not self._finished.done():
            self._finished.set_result(None)

    def abandon(self) -> None:
        """Releases everything that the round was or may be granted."""
        servers = self.round.close()
        if self.everywhere:
            self.everywhere = False
            servers = tuple(dict.fromkeys((*self._service.servers, *servers)))
        self._send_release(servers)

    def _send_to_unasked_servers(self) -> None:
        if servers := self.round.take_servers_to_ask():
            self._send_acquire(servers)

    def _send_acquire(self, servers: tuple[str, ...]) -> None:
        service = self._service
        asked_s = service.clock.monotonic()
        left_s = max(0.0, self._until_s - asked_s)
        policy = service.policy
        at_gate = self._queued and not self.round.granted
        waits_s = left_s * (policy.gate_share if at_gate else policy.answer_share)
        message = Acquire(
            self.resources, self.round.mode, self.owner, waits_s, self._queued, self.revision
        )
        self._times_asked += 1
        number = self._times_asked

        def answered(server: str, reply: Reply | None) -> None:
            if server == self.round.gate_server:
                if isinstance(reply, Refused) and number < self._times_asked:
                    return  # a repeated request has superseded this one and is still queued
                if isinstance(reply, Granted):
                    self.begun_s = asked_s
                    self._until_s = self._compute_round_deadline()
            self._on_reply(server, reply)

        for server in servers:
            service.call(server, message, left_s, answered)

    def _on_reply(self, server: str, reply: Reply | None) -> None:
        if reply is None:
            self.round.on_error(server)
        else:
            self.round.on_reply(server, reply)
        self._send_to_unasked_servers()
        if self.round.state is not RoundState.PENDING:
            if not self._finished.done():
                self._finished.set_result(None)
        elif self._early_timeout is None and not self._queued and self.round.contended:
            late_s = self._service.policy.late_s
            self._early_timeout = asyncio.get_running_loop().call_later(
                late_s, self._end_round_early
            )
        self._send_release(self.round.take_servers_to_release())

    def _send_release(self, servers: tuple[str, ...]) -> None:
        if servers:
            self._service.release_at(servers, Release(self.resources, self.owner))


class Attempt:
    """One attempt to acquire a lock: a request without waiting and, if the lock is held, a queued one."""

    def __init__(
        self,
        service: LockService,
        resources: tuple[str, ...],
        mode: LockMode,
        deadline_s: float,
    ) -> None:
        self.cause = LossCause.UNREACHABLE
        self.holder: Owner | None = None
        self._service = service
        self._resources = resources
        self._mode = mode
        self._deadline_s = deadline_s

    async def run(self, wait: bool, taken: bool = False) -> RoundRunner | None:
        """Returns the round that won the lock, or None. See `LockService.acquire` for `wait` and `taken`."""
        service = self._service
        if service.full():
            self.cause = LossCause.OVERLOADED
            return None
        if taken:
            self.cause = LossCause.TAKEN
        rounds = (False,) if not wait else (True,) if taken else (False, True)
        for queued in rounds:
            if service.clock.monotonic() >= self._deadline_s:
                break
            runner = RoundRunner(
                service, self._resources, self._mode, self._deadline_s, queued=queued
            )
            if await runner.run():
                return runner
            cause = runner.round.cause
            self.holder = runner.round.holder or self.holder
            if not (queued and cause is LossCause.UNREACHABLE):
                self.cause = cause  # an unresponsive gate does not mean that the lock is free
            if cause is not LossCause.TAKEN:
                break
        return None


# Former names, kept for code that imports them.
Pursuit = RoundRunner
