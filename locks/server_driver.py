"""A lock server on an event loop. It holds no rules of its own: `locks.server` decides."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from locks.messages import Locks, Reply, Request, TellTable
from locks.ports import LockClock, LockTransport, bounded_call
from locks.server import LockServer

_TIMER_SLACK_S = 0.005  # a timer that rings early would ring again at once


class LockServerDriver:
    """A lock server on the loop: answers now or by a future, and keeps time with one timer."""

    def __init__(self, server: LockServer, clock: LockClock) -> None:
        self.server = server
        self._clock = clock
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = 0.0

    def handle(self, message: Request) -> Reply | asyncio.Future[Reply]:
        """The answer, or a future of it for who waits in the queue; the future ends by the caller's deadline."""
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
        if self._timer is None or future is not None or self.server.table.has_results:
            self._keep_time()
        return answers[0] if future is None else future

    def node_incarnation(self, node: str, incarnation: int) -> None:
        self.server.node_incarnation(node, incarnation, self._clock.monotonic())
        self._keep_time()

    def suspected(self, node: str, is_suspected: bool) -> None:
        self.server.suspected(node, is_suspected, self._clock.monotonic())
        self._keep_time()

    async def recover(
        self, transport: LockTransport, peers: Iterable[str], me: str, *, every_s: float = 1.0
    ) -> None:
        """After a start: ask the peers for their tables until this server may grant, a lease at the most."""
        table = self.server.table
        message = TellTable(me, table.incarnation)
        names = tuple(peers)

        async def ask(peer: str) -> None:
            asked_s = self._clock.monotonic()
            try:
                reply = await bounded_call(transport, peer, message, every_s)
            except Exception:  # whatever it is, there is no answer: it is asked again
                return
            if isinstance(reply, Locks):
                now_s = self._clock.monotonic()
                table.learn(peer, reply.entries, now_s, asked_s=asked_s, complete=reply.complete)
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
        self._keep_time()

    def _rung(self) -> None:
        self._timer = None
        self._tick()

    def _keep_time(self) -> None:
        """Set the timer to the table's next event, if that is sooner than what it is set to."""
        wake_s = self.server.table.wake_at_s()
        if wake_s is None or (self._timer is not None and self._timer_s <= wake_s):
            return
        if self._timer is not None:
            self._timer.cancel()
        now_s = self._clock.monotonic()
        self._timer_s = max(wake_s, now_s)
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(self._timer_s - now_s + _TIMER_SLACK_S, self._rung)
