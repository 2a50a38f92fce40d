"""This node as a member of its sets: what a coordinator, here or at a peer, asks of its drives and lock server.

Every answer comes in a bounded time: once half of the drives have answered, the others get LATE_DRIVE_S
more, so one slow drive never hides what its neighbours said.

Answers are futures without a task behind them; `made` turns what the drives said into what the future
gives (a peer's handler encodes there).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat
from typing import TypeVar

from locks.messages import Granted
from locks.messages import Reply as LockReply
from locks.messages import encode as encode_lock
from node.cluster.lock_server import LockServer
from node.drives.gate import DriveGate, operation_of
from node.protocol import drive_ops
from node.quorum import messages
from node.quorum.epoch_cache import EpochCache

BATCH_STRAGGLER_TIMEOUT_S = 1.0  # the same, where it was asked many things in one message
NOTIFY_BATCH_DELAY_S = 0.02  # how long a member gathers "decided" flags before it tells its drives
NOTIFY_PIGGYBACK_S = 0.03  # how long they then wait for a verb to travel with
NOTIFY_BATCH_SIZE = 256
T = TypeVar("T")
Replies = tuple[bytes, ...]

# What a drive does at once, without a file: many of a kind travel in one message to it.
_BATCHABLE = frozenset(
    {"Read", "Fence", "Commit", "CommitCopy", "Decided", "Repair", "Repaired", "Enqueue"}
)
_UNKNOWN_OP = drive_ops.encode(
    drive_ops.Failed(drive_ops.DriveFault.BAD_REQUEST, "no verb of a drive")
)


class LocalMember:
    """Answers for this node's drives and its lock server."""

    def __init__(self, gate: DriveGate, locks: LockServer, epochs: EpochCache) -> None:
        self._gate = gate
        self._locks = locks
        self._epochs = epochs
        self._waiting: set[asyncio.Task[object]] = set()
        self._decided: dict[tuple[bytes, ...], list[drive_ops.Mark]] = {}  # by drives
        self._decided_until = 0.0
        self._decided_timer: asyncio.TimerHandle | None = None
        self._decided_due = False  # they go with the next verbs

    def prepare(
        self, ask: messages.Prepare, lock: LockReply | None = None, *, deadline: float
    ) -> asyncio.Future[bytes]:
        """Lock, then read, in this order: what is read is not older than the grant. -> an encoded Prepared.

        `lock`: the lock server's answer, once it has come.
        """
        said = b""
        if ask.lock:
            answer = lock or self._locks.answer(ask.lock)
            if isinstance(answer, asyncio.Future):
                return self._after_lock(answer, partial(self.prepare, ask, deadline=deadline))
            said = encode_lock(answer)
            if type(answer) is not Granted:
                return _completed(messages.Prepared(said))
        read = drive_ops.encode(drive_ops.Read(ask.key))
        return self._gate.together(
            [(drive, read) for drive in ask.drives],
            lambda states: messages.encode(messages.Prepared(said, states)),
            operation="Read",
            deadline=deadline,
        )

    def commit(
        self, ask: messages.CommitRequest, lock: LockReply | None = None, *, deadline: float
    ) -> asyncio.Future[bytes]:
        """With a lock request the drives are asked only where it is granted at once. -> encoded Replies.

        Nobody waits in the queue with data in hand: who does not get the lock now comes again.
        """
        said = b""
        if ask.lock:
            answer = lock or self._locks.answer(ask.lock)
            if isinstance(answer, asyncio.Future):
                return self._after_lock(answer, partial(self.commit, ask, deadline=deadline))
            said = encode_lock(answer)
            if type(answer) is not Granted:
                return _completed(messages.Replies((), said))
        if self._decided_due:
            self._flush_notifications()  # drives that are woken anyway
        return self._gate.together(
            [
                (drive, drive_ops.encode(drive_ops.Commit(ask.key, ask.record, shard, ask.view)))
                for drive, shard in ask.drives
            ],
            lambda answers: messages.encode(messages.Replies(answers, said)),
            operation="Commit",
            deadline=deadline,
        )

    def _after_lock(
        self, answer: asyncio.Future[LockReply], go_on: Callable[[LockReply], asyncio.Future[bytes]]
    ) -> asyncio.Future[bytes]:
        """The caller waits in the queue for the lock, or the lock server is another process."""

        async def wait() -> bytes:
            return await go_on(await answer)

        task = asyncio.get_running_loop().create_task(wait())
        self._waiting.add(task)
        task.add_done_callback(self._waiting.discard)
        return task

    def run_ops(
        self,
        items: Sequence[tuple[bytes, bytes]],
        made: Callable[[Replies], T],
        *,
        deadline: float,
    ) -> asyncio.Future[T]:
        alike = len({op[1:2] for _, op in items}) == 1  # by their tags
        name = operation_of(items[0][1]) if alike else None
        if name in _BATCHABLE and len(dict(items)) < len(items):
            return self._several(items, made, name, deadline)
        if name is not None:
            return self._gate.together(items, made, operation=name, deadline=deadline)
        task = asyncio.get_running_loop().create_task(self._mixed(items, made, deadline))
        self._waiting.add(task)
        task.add_done_callback(self._waiting.discard)
        return task

    def _several(
        self,
        items: Sequence[tuple[bytes, bytes]],
        made: Callable[[Replies], T],
        name: str,
        deadline: float,
    ) -> asyncio.Future[T]:
        """Verbs of one kind, many for a drive: each drive gets its own in one message."""
        places: dict[bytes, list[int]] = {}
        for index, (drive, _) in enumerate(items):
            places.setdefault(drive, []).append(index)

        def apart(answers: Replies) -> T:
            found = [b""] * len(items)
            for which, answer in zip(places.values(), answers, strict=True):
                reply = drive_ops.decode_reply(answer)
                told = reply.replies if isinstance(reply, drive_ops.BatchReply) else repeat(answer)
                for index, one in zip(which, told, strict=False):
                    found[index] = one
            return made(tuple(found))

        calls = [
            (
                drive,
                drive_ops.encode(drive_ops.Several(tuple([items[index][1] for index in which]))),
            )
            for drive, which in places.items()
        ]
        return self._gate.together(
            calls, apart, operation=name, deadline=deadline, late_s=BATCH_STRAGGLER_TIMEOUT_S
        )

    async def _mixed(
        self, items: Sequence[tuple[bytes, bytes]], made: Callable[[Replies], T], deadline: float
    ) -> T:
        """Verbs of several kinds, each under its own policy row."""
        found = [_UNKNOWN_OP] * len(items)
        kinds: dict[str, list[int]] = {}
        for index, (_, op) in enumerate(items):
            name = operation_of(op)
            if name is not None:
                kinds.setdefault(name, []).append(index)
        asked = [
            self._gate.together([items[i] for i in which], tuple, operation=name, deadline=deadline)
            for name, which in kinds.items()
        ]
        for which, answers in zip(kinds.values(), await asyncio.gather(*asked), strict=True):
            for index, answer in zip(which, answers, strict=True):
                found[index] = answer
        return made(tuple(found))

    # ---- decided -------------------------------------------------------------------------------------
    def finish(self, ask: messages.Finish, *, deadline: float) -> None:
        """Nobody waits for it: a flag that is lost is found again by the resolver.

        The lock goes at once; the flags of some milliseconds reach each drive as one verb, with a commit
        if one comes soon.
        """
        if ask.release:
            self._locks.notify_encoded(ask.release)
        if ask.epoch:
            self._epochs.observe_commit(ask.set_index, ask.key, ask.epoch, is_object=ask.is_object)
        if not ask.epoch or not ask.drives:
            return
        marks = self._decided.setdefault(ask.drives, [])
        marks.append(drive_ops.Mark(ask.key, ask.epoch, ask.missed))
        self._decided_until = max(self._decided_until, deadline)
        if len(marks) >= NOTIFY_BATCH_SIZE:
            self._flush_notifications()
        elif self._decided_timer is None:
            self._decided_timer = asyncio.get_running_loop().call_later(
                NOTIFY_BATCH_DELAY_S, self._now_due
            )

    def _now_due(self) -> None:
        self._decided_due = True
        self._decided_timer = asyncio.get_running_loop().call_later(
            NOTIFY_PIGGYBACK_S, self._flush_notifications
        )

    def _flush_notifications(self) -> None:
        self._decided_due = False
        if self._decided_timer is not None:
            self._decided_timer.cancel()
            self._decided_timer = None
        gathered, self._decided = self._decided, {}
        for drives, marks in gathered.items():
            op = drive_ops.encode(drive_ops.Decided.of(marks))
            self._gate.together(
                [(drive, op) for drive in drives],
                len,
                operation="Decided",
                deadline=self._decided_until,
            )


def _completed(answer: messages.Prepared | messages.Replies) -> asyncio.Future[bytes]:
    future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    future.set_result(messages.encode(answer))
    return future
