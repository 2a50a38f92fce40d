"""Dispatches lock requests to a `LockTable` and delivers the responses through callbacks.

Like the table, it does no I/O. The caller must call `tick` by `next_tick_s`, which is in the past whenever an
operation has left results pending.
"""

from __future__ import annotations

from collections.abc import Callable

from locks.messages import (
    Acquire,
    ForceRelease,
    ListLocks,
    Locks,
    Refresh,
    RefusalReason,
    Refused,
    Release,
    Released,
    Reply,
    Request,
)
from locks.table import LockTable, Queued, WaitResult

Answer = Callable[[Reply], None]


class LockServer:
    """Dispatches requests to `table` and stores the callbacks of queued requests."""

    def __init__(self, table: LockTable) -> None:
        self.table = table
        self.oldest_revision = 0  # nothing is granted or renewed under an older list of servers
        self._answers: dict[int, Answer] = {}  # by ticket

    def handle(self, message: Request, answer: Answer, now_s: float) -> None:
        """Calls `answer` exactly once: immediately, or later if the request is queued.

        If a queued request is repeated, the earlier one is refused with HELD and the new one receives the outcome.
        """
        table = self.table
        if type(message) is Acquire:
            is_outdated = message.revision < self.oldest_revision
            result = _OUTDATED if is_outdated else table.acquire(message, now_s)
            if type(result) is Queued:
                earlier = self._answers.get(result.ticket)
                self._answers[result.ticket] = answer
                if earlier is not None:
                    earlier(_STILL_HELD)
            else:
                assert not isinstance(result, Queued)
                answer(result)
        elif type(message) is Release:
            wait_results = table.release(message, now_s)
            answer(_RELEASED)
            if wait_results:
                self._reply_to_waiters(wait_results)
        elif type(message) is Refresh:
            is_outdated = message.revision < self.oldest_revision
            answer(_OUTDATED if is_outdated else table.refresh(message, now_s))
        elif type(message) is ListLocks:
            limit = message.limit
            answer(Locks(tuple(table.snapshot(now_s, limit=limit)), table.size <= limit))
        elif type(message) is ForceRelease:
            wait_results = table.force_release(message, now_s)
            answer(_RELEASED)
            self._reply_to_waiters(wait_results)
        else:
            answer(table.export_table(now_s))

    def tick(self, now_s: float) -> None:
        self._reply_to_waiters(self.table.tick(now_s))

    def set_incarnation(self, node: str, incarnation: int, now_s: float) -> None:
        self._reply_to_waiters(self.table.set_incarnation(node, incarnation, now_s))

    def set_suspected(self, node: str, is_suspected: bool, now_s: float) -> None:
        self._reply_to_waiters(self.table.set_suspected(node, is_suspected, now_s))

    def close(self) -> None:
        """Refuses all queued requests because the server is stopping."""
        answers, self._answers = self._answers, {}
        for answer in answers.values():
            answer(Refused(RefusalReason.RECOVERING))

    def _reply_to_waiters(self, wait_results: list[WaitResult]) -> None:
        for result in wait_results:
            answer = self._answers.pop(result.ticket, None)
            if answer is not None:
                answer(result.reply)

    # Former names, kept for code that calls them.
    node_incarnation = set_incarnation
    suspected = set_suspected


_OUTDATED = Refused(RefusalReason.OUTDATED)
_RELEASED = Released()
_STILL_HELD = Refused(RefusalReason.HELD)
