"""Executes the requests of local and remote coordinators on this node's drives and lock server.

Once half of the drives have responded, the others get LATE_DRIVE_S more, so one slow drive never holds back the
rest. Responses are futures without a task. `made` converts the drive replies into the future's result, which lets a
peer handler encode them there.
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
from node.drives.gate import DriveGate, operation_name_from_tag
from node.protocol import drive_ops
from node.quorum import messages
from node.quorum.epoch_cache import EpochCache

BATCH_STRAGGLER_TIMEOUT_S = 1.0  # replaces LATE_DRIVE_S for a batch of operations
NOTIFY_BATCH_DELAY_S = 0.02  # commit notifications are collected for this long
NOTIFY_PIGGYBACK_S = 0.03  # and then wait this long for a commit to travel with
NOTIFY_BATCH_SIZE = 256
T = TypeVar("T")
Replies = tuple[bytes, ...]

# Operations that touch no shard file, so that many can be sent to a drive in one message.
_BATCHABLE = frozenset(
    {"Read", "Fence", "Commit", "CommitCopy", "Decided", "Repair", "Repaired", "Enqueue"}
)
_UNKNOWN_OP = drive_ops.encode(
    drive_ops.Failed(drive_ops.DriveFault.BAD_REQUEST, "unknown drive operation")
)


class LocalMember:
    """This node's side of the commit protocol, as a member of its erasure sets."""

    def __init__(self, gate: DriveGate, locks: LockServer, epochs: EpochCache) -> None:
        self._gate = gate
        self._locks = locks
        self._epochs = epochs
        self._waiting: set[asyncio.Task[object]] = set()
        self._decided: dict[tuple[bytes, ...], list[drive_ops.CommitNotice]] = {}  # by drives
        self._decided_until = 0.0
        self._decided_timer: asyncio.TimerHandle | None = None
        self._decided_due = False  # the notifications go with the next commit

    def prepare(
        self, ask: messages.PrepareRequest, lock: LockReply | None = None, *, deadline: float
    ) -> asyncio.Future[bytes]:
        """Locks the key and then reads it, so the read is not older than the grant. Returns a PrepareResponse.

        `lock` is the lock server's reply, once it has arrived.
        """
        lock_reply = b""
        if ask.lock:
            answer = lock or self._locks.answer(ask.lock)
            if isinstance(answer, asyncio.Future):
                return self._after_lock(answer, partial(self.prepare, ask, deadline=deadline))
            lock_reply = encode_lock(answer)
            if type(answer) is not Granted:
                return _completed(messages.PrepareResponse(lock_reply))
        read = drive_ops.encode(drive_ops.Read(ask.key))
        return self._gate.call_group(
            [(drive, read) for drive in ask.drives],
            lambda states: messages.encode(messages.PrepareResponse(lock_reply, states)),
            operation="Read",
            deadline=deadline,
        )

    def commit(
        self, ask: messages.CommitRequest, lock: LockReply | None = None, *, deadline: float
    ) -> asyncio.Future[bytes]:
        """Commits on this node's drives and returns encoded Replies.

        With a lock request, the drives are contacted only if the lock is granted immediately. A commit never queues
        with its data; the coordinator sends it again.
        """
        lock_reply = b""
        if ask.lock:
            answer = lock or self._locks.answer(ask.lock)
            if isinstance(answer, asyncio.Future):
                return self._after_lock(answer, partial(self.commit, ask, deadline=deadline))
            lock_reply = encode_lock(answer)
            if type(answer) is not Granted:
                return _completed(messages.Replies((), lock_reply))
        if self._decided_due:
            self._flush_notifications()  # the drives are woken anyway
        return self._gate.call_group(
            [
                (drive, drive_ops.encode(drive_ops.Commit(ask.key, ask.record, shard, ask.view)))
                for drive, shard in ask.drives
            ],
            lambda answers: messages.encode(messages.Replies(answers, lock_reply)),
            operation="Commit",
            deadline=deadline,
        )

    def _after_lock(
        self,
        answer: asyncio.Future[LockReply],
        resume: Callable[[LockReply], asyncio.Future[bytes]],
    ) -> asyncio.Future[bytes]:
        """Continues after a deferred lock reply: the caller is queued, or the lock server is another process."""

        async def wait() -> bytes:
            return await resume(await answer)

        task = asyncio.get_running_loop().create_task(wait())
        self._waiting.add(task)
        task.add_done_callback(self._waiting.discard)
        return task

    def run_ops(
        self, items: Sequence[tuple[bytes, bytes]], made: Callable[[Replies], T], *, deadline: float
    ) -> asyncio.Future[T]:
        alike = len({op[1:2] for _, op in items}) == 1  # compares the type tags
        name = operation_name_from_tag(items[0][1]) if alike else None
        if name in _BATCHABLE and len(dict(items)) < len(items):
            return self._several(items, made, name, deadline)
        if name is not None:
            return self._gate.call_group(items, made, operation=name, deadline=deadline)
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
        """Runs operations of one kind, with one message per drive."""
        places: dict[bytes, list[int]] = {}
        for index, (drive, _) in enumerate(items):
            places.setdefault(drive, []).append(index)

        def apart(answers: Replies) -> T:
            found = [b""] * len(items)
            for which, answer in zip(places.values(), answers, strict=True):
                reply = drive_ops.decode_reply(answer)
                batch = reply.replies if isinstance(reply, drive_ops.BatchReply) else repeat(answer)
                for index, one in zip(which, batch, strict=False):
                    found[index] = one
            return made(tuple(found))

        calls = [
            (
                drive,
                drive_ops.encode(drive_ops.Batch(tuple([items[index][1] for index in which]))),
            )
            for drive, which in places.items()
        ]
        return self._gate.call_group(
            calls, apart, operation=name, deadline=deadline, late_s=BATCH_STRAGGLER_TIMEOUT_S
        )

    async def _mixed(
        self, items: Sequence[tuple[bytes, bytes]], made: Callable[[Replies], T], deadline: float
    ) -> T:
        """Runs operations of several kinds, each under its own timeout policy."""
        found = [_UNKNOWN_OP] * len(items)
        kinds: dict[str, list[int]] = {}
        for index, (_, op) in enumerate(items):
            name = operation_name_from_tag(op)
            if name is not None:
                kinds.setdefault(name, []).append(index)
        asked = [
            self._gate.call_group(
                [items[i] for i in which], tuple, operation=name, deadline=deadline
            )
            for name, which in kinds.items()
        ]
        for which, answers in zip(kinds.values(), await asyncio.gather(*asked), strict=True):
            for index, answer in zip(which, answers, strict=True):
                found[index] = answer
        return made(tuple(found))

    # ---- commit notifications --------------------------------------------------------------------
    def finish(self, ask: messages.CommitNotification, *, deadline: float) -> None:
        """Handles a one-way FINISH message. The resolver recovers a lost one.

        The lock is released immediately. Notifications are batched for a few milliseconds into one operation per
        drive, and travel with a commit if one arrives soon.
        """
        if ask.release:
            self._locks.notify_encoded(ask.release)
        if ask.epoch:
            self._epochs.observe_commit(ask.set_index, ask.key, ask.epoch, is_object=ask.is_object)
        if not ask.epoch or not ask.drives:
            return
        marks = self._decided.setdefault(ask.drives, [])
        marks.append(drive_ops.CommitNotice(ask.key, ask.epoch, ask.missed))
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
            op = drive_ops.encode(drive_ops.MarkCommitted.of(marks))
            self._gate.call_group(
                [(drive, op) for drive in drives],
                len,
                operation="Decided",
                deadline=self._decided_until,
            )


def _completed(answer: messages.PrepareResponse | messages.Replies) -> asyncio.Future[bytes]:
    future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    future.set_result(messages.encode(answer))
    return future
