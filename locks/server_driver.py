"""Runs a `LockServer` on an asyncio event loop, adding timers and recovery from peers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from locks.messages import GetTable, Locks, Owner, Reply, Request
from locks.ports import LockClock, LockTransport, call_with_timeout
from locks.server import LockServer

_TIMER_SLACK_S = 0.005  # a timer that fired early would fire again immediately


class LockServerDriver:
    """Runs a lock server with a single timer, and returns futures for queued requests."""

    def __init__(self, server: LockServer, clock: LockClock) -> None:
        self.server = server
        self._clock = clock
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = 0.0

    def handle(self, message: Request) -> Reply | asyncio.Future[Reply]:
        """Returns the response, or for a queued request a future that completes by the caller's deadline."""
        answers: list[Reply] = []
        future: asyncio.Future[Reply] | None = None

        def answer(reply: Reply) -> None:
            if future is None:
                answers.append(reply)
            elif not future.done():
                future.set_result(reply)

        self.server.handle(message, answer, self._clock.monotonic())
        if not answers:
            future = asyncio.get_running_loop().create_future()
        if self._timer is None or future is not None or self.server.table.has_wait_results:
            self._schedule_timer()
        return answers[0] if future is None else future

    def adopt_grant(self, resources: tuple[str, ...], owner: Owner, granted_s: float) -> None:
        self.server.table.adopt_grant(resources, owner, granted_s, self._clock.monotonic())
        self._schedule_timer()

    def set_incarnation(self, node: str, incarnation: int) -> None:
        self.server.set_incarnation(node, incarnation, self._clock.monotonic())
        self._schedule_timer()

    def set_suspected(self, node: str, is_suspected: bool) -> None:
        self.server.set_suspected(node, is_suspected, self._clock.monotonic())
        self._schedule_timer()

    async def recover(
        self,
        transport: LockTransport,
        peers: Iterable[str],
        me: str,
        *,
        every_s: float = 1.0,
        has_same_servers: Callable[[], bool] = lambda: True,
    ) -> None:
        """Requests the peers' tables after a start until this server may grant, for at most one lease.

        `has_same_servers` returns whether all holders count their quorums among `peers` and this server. Otherwise
        the tables may lack a lock, and do not shorten the recovery.
        """
        table = self.server.table
        message = GetTable(me, table.incarnation)
        names = tuple(peers)

        async def ask(peer: str) -> None:
            asked_s = self._clock.monotonic()
            try:
                reply = await call_with_timeout(transport, peer, message, every_s)
            except Exception:  # any failure counts as no response, and the peer is asked again
                return
            if isinstance(reply, Locks):
                now_s = self._clock.monotonic()
                table.adopt_table(
                    peer,
                    reply.entries,
                    now_s,
                    asked_s=asked_s,
                    complete=reply.complete and has_same_servers(),
                )
                self._tick()

        while table.recovering:
            asked = [asyncio.get_running_loop().create_task(ask(peer)) for peer in names]
            if asked:
                await asyncio.wait(asked)
            self._tick()
            if table.recovering:
                await self._clock.sleep(every_s)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self.server.close()

    def _tick(self) -> None:
        self.server.tick(self._clock.monotonic())
        self._schedule_timer()

    def _on_timer(self) -> None:
        self._timer = None
        self._tick()

    def _schedule_timer(self) -> None:
        wake_s = self.server.table.next_tick_s()
        if wake_s is None or (self._timer is not None and self._timer_s <= wake_s):
            return
        if self._timer is not None:
            self._timer.cancel()
        now_s = self._clock.monotonic()
        self._timer_s = max(wake_s, now_s)
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(self._timer_s - now_s + _TIMER_SLACK_S, self._on_timer)

    # Former names, kept for code that calls them.
    node_incarnation = set_incarnation
    suspected = set_suspected
