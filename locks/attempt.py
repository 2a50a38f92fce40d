"""One attempt to get a lock: a direct round on the wire and, if that found the lock taken, a queued one.

What an abandoned round was granted, or may still be granted, is released in the background: after a timeout, a
lost round, a cancel, a regular release, all in the same way. Callbacks, not sets of tasks, carry the answers, so
their order is the order of arrival.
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
    """Of locks.driver."""

    @property
    def clock(self) -> Clock: ...
    @property
    def policy(self) -> LockPolicy: ...
    @property
    def servers(self) -> tuple[str, ...]: ...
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


class Pursuit:
    """One round on the wire, of `attempt_s` at the most.

    Who waits in the queue at the gate asks it again when half of that is over, and the round begins anew with its
    place kept, until `deadline_s`.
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
        self.begun_s = service.clock.monotonic()  # nothing was granted before
        self.everywhere = False  # refreshed: any server may have taken the lock in
        self._service = service
        self._queued = queued
        self._deadline_s = deadline_s
        self._until_s = self._round_ends()
        self._times_asked = 0
        self._decided: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._hurry: asyncio.TimerHandle | None = None

    async def run(self) -> bool:
        """Until the round is decided or its time is up. True if it is won; else it is abandoned."""
        try:
            self._ask()
            while self._keeps_waiting():
                await self._wait(0.5)
                if (gate := self.round.gate) is not None:
                    self._until_s = self._round_ends()
                    self._send((gate,))
            await self._wait(1.0)
            self.round.on_timeout()
        except BaseException:
            self.abandon()
            raise
        finally:
            if self._hurry is not None:
                self._hurry.cancel()
        if self.round.state is not RoundState.WON:
            self.abandon()
            return False
        return True

    def _round_ends(self) -> float:
        service = self._service
        return min(service.clock.monotonic() + service.policy.attempt_s, self._deadline_s)

    def _keeps_waiting(self) -> bool:
        return self.round.gate is not None and self._until_s < self._deadline_s

    async def _wait(self, share: float) -> None:
        """For a decision, for this share of the time that is left."""
        left_s = self._until_s - self._service.clock.monotonic()
        await asyncio.wait((self._decided,), timeout=max(0.0, left_s * share))

    def _give_up(self) -> None:
        """Others have it, and who has not said so by now may be dark: better to wait in the queue."""
        if not self._decided.done():
            self._decided.set_result(None)

    def abandon(self) -> None:
        """The lock is not wanted any more."""
        servers = self.round.close()
        if self.everywhere:
            self.everywhere = False
            servers = self._service.servers
        self._release(servers)

    def _ask(self) -> None:
        if servers := self.round.to_ask():
            self._send(servers)

    def _send(self, servers: tuple[str, ...]) -> None:
        service = self._service
        asked_s = service.clock.monotonic()
        left_s = max(0.0, self._until_s - asked_s)
        policy = service.policy
        at_gate = self._queued and not self.round.granted
        waits_s = left_s * (policy.gate_share if at_gate else policy.answer_share)
        message = Acquire(self.resources, self.round.mode, self.owner, waits_s, self._queued)
        self._times_asked += 1
        number = self._times_asked

        def answered(server: str, reply: Reply | None) -> None:
            if server == self.round.gate:
                if isinstance(reply, Refused) and number < self._times_asked:
                    return  # it was asked again since, and we wait in the queue still
                if isinstance(reply, Granted):
                    self.begun_s = asked_s
                    self._until_s = self._round_ends()
            self._answered(server, reply)

        for server in servers:
            service.call(server, message, left_s, answered)

    def _answered(self, server: str, reply: Reply | None) -> None:
        if reply is None:
            self.round.on_error(server)
        else:
            self.round.on_reply(server, reply)
        self._ask()
        if self.round.state is not RoundState.PENDING:
            if not self._decided.done():
                self._decided.set_result(None)
        elif self._hurry is None and not self._queued and self.round.contended:
            late_s = self._service.policy.late_s
            self._hurry = asyncio.get_running_loop().call_later(late_s, self._give_up)
        self._release(self.round.take_releases())

    def _release(self, servers: tuple[str, ...]) -> None:
        if servers:
            self._service.release_at(servers, Release(self.resources, self.owner))


class Attempt:
    """One attempt: a direct round and, if that found the lock taken, a queued one."""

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

    async def run(self, wait: bool, taken: bool = False) -> Pursuit | None:
        """`wait`, `taken`: see LockService.acquire."""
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
            pursuit = Pursuit(service, self._resources, self._mode, self._deadline_s, queued=queued)
            if await pursuit.run():
                return pursuit
            cause = pursuit.round.cause
            self.holder = pursuit.round.holder or self.holder
            if not (queued and cause is LossCause.UNREACHABLE):
                self.cause = cause  # a gate that kept silent does not make the lock untaken
            if cause is not LossCause.TAKEN:
                break
        return None
