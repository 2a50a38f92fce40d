"""Executes the requests of local and remote coordinators on this node's drives and lock server.

Once half of the drives have responded, the others get LATE_DRIVE_S more, so one slow drive never holds back the
rest. Responses are futures without a task. `combine` converts the drive replies into the future's result, which lets a
peer handler encode them there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat

from locks.messages import Granted
from locks.messages import Reply as LockReply
from locks.messages import encode as encode_lock
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import DriveDispatcher, peek_operation_name
from node.cluster.quorum import messages
from node.cluster.quorum.epoch_cache import EpochCache
from node.cluster.state.lock_server import LockServer
from node.cluster.state.topology import Stamp

NOTIFY_BATCH_DELAY_S = 0.02  # commit notifications are collected for this long
NOTIFY_PIGGYBACK_S = 0.03  # and then wait this long for a commit to travel with
NOTIFY_BATCH_SIZE = 256
_MAX_NOTIFY_DELAYS = 4
Replies = tuple[bytes, ...]

# Operations that touch no shard file, so that many can be sent to a drive in one message.
_BATCHABLE = frozenset(
    {"Read", "Fence", "Commit", "CommitCopy", "Decided", "Repair", "Repaired", "Enqueue"}
    | {"BucketFence"}
)
_PLACED = frozenset(
    map(drive_ops.metric_label, drive_ops.NEED_NEWEST_PLACEMENT | drive_ops.NEED_UNSEALED_PLACEMENT)
)
_UNKNOWN_OP = drive_ops.encode(
    drive_ops.Failed(drive_ops.DriveFault.BAD_REQUEST, "unknown drive operation")
)


class LocalSetMember:
    """This node's side of the commit protocol, as a member of its erasure sets."""

    def __init__(self, dispatcher: DriveDispatcher, locks: LockServer, epochs: EpochCache) -> None:
        self._drives = dispatcher
        self._locks = locks
        self._epochs = epochs
        self._waiting: set[asyncio.Task[object]] = set()
        self._notices: dict[tuple[bytes, ...], list[drive_ops.CommitNotice]] = {}  # by drives
        self._notify_deadline = 0.0
        self._notify_timer: asyncio.TimerHandle | None = None
        self._notify_due = False  # the notifications go with the next commit

    def handle_prepare(
        self, request: messages.PrepareRequest, lock: LockReply | None = None, *, deadline: float
    ) -> asyncio.Future[bytes]:
        """Locks the key and then reads it, so the read is not older than the grant. Returns a PrepareResponse.

        `lock` is the lock server's reply, once it has arrived.
        """
        lock_reply = b""
        if request.lock:
            answer = lock or self._locks.handle_encoded_request(request.lock)
            if isinstance(answer, asyncio.Future):
                resume = partial(self.handle_prepare, request, deadline=deadline)
                return self._resume_after_lock(answer, resume)
            lock_reply = encode_lock(answer)
            if type(answer) is not Granted:
                return _completed_response(messages.PrepareResponse(lock_reply))
        read = drive_ops.encode(drive_ops.Read(request.key))
        if request.stamp:
            read = drive_ops.encode(drive_ops.Placed.wrap(request.stamp, read))
        return self._drives.submit_to_drives(
            [(drive, read) for drive in request.drives],
            lambda states: messages.encode(messages.PrepareResponse(lock_reply, states)),
            operation="Read",
            deadline=deadline,
        )

    def handle_commit(
        self, request: messages.CommitRequest, lock: LockReply | None = None, *, deadline: float
    ) -> asyncio.Future[bytes]:
        """Commits on this node's drives and returns encoded Replies.

        With a lock request, the drives are contacted only if the lock is granted immediately. A commit never queues
        with its data; the coordinator sends it again.
        """
        lock_reply = b""
        if request.lock:
            answer = lock or self._locks.handle_encoded_request(request.lock)
            if isinstance(answer, asyncio.Future):
                resume = partial(self.handle_commit, request, deadline=deadline)
                return self._resume_after_lock(answer, resume)
            lock_reply = encode_lock(answer)
            if type(answer) is not Granted:
                return _completed_response(messages.Replies((), lock_reply))
        if self._notify_due:
            self._flush_notifications()  # the drives are woken anyway
        key, record, view = request.key, request.record, request.view
        calls = [
            (drive, drive_ops.encode(drive_ops.Commit(key, record, shard, view)))
            for drive, shard in request.drives
        ]
        return self._drives.submit_to_drives(
            _add_stamp(calls, "Commit", request.stamp) if request.stamp else calls,
            lambda answers: messages.encode(messages.Replies(answers, lock_reply)),
            operation="Commit",
            deadline=deadline,
        )

    def _resume_after_lock(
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

    def run_drive_ops[T](
        self,
        items: Sequence[tuple[bytes, bytes]],
        combine: Callable[[Replies], T],
        stamp: Stamp = None,
        *,
        deadline: float,
    ) -> asyncio.Future[T]:
        alike = len({op[1:2] for _, op in items}) == 1  # compares the type tags
        name = peek_operation_name(items[0][1]) if alike else None
        if name in _BATCHABLE and len(dict(items)) < len(items):
            return self._run_ops_batched_by_drive(items, combine, name, stamp, deadline)
        if name is not None:
            items = _add_stamp(items, name, stamp) if stamp else items
            return self._drives.submit_to_drives(items, combine, operation=name, deadline=deadline)
        task = asyncio.get_running_loop().create_task(
            self._run_mixed_ops(items, combine, stamp, deadline)
        )
        self._waiting.add(task)
        task.add_done_callback(self._waiting.discard)
        return task

    def _run_ops_batched_by_drive[T](
        self,
        items: Sequence[tuple[bytes, bytes]],
        combine: Callable[[Replies], T],
        name: str,
        stamp: Stamp,
        deadline: float,
    ) -> asyncio.Future[T]:
        places: dict[bytes, list[int]] = {}
        for index, (drive, _) in enumerate(items):
            places.setdefault(drive, []).append(index)

        def split_replies(answers: Replies) -> T:
            found = [b""] * len(items)
            for which, answer in zip(places.values(), answers, strict=True):
                reply = drive_ops.decode_reply(answer)
                batch = reply.replies if isinstance(reply, drive_ops.BatchReply) else repeat(answer)
                for index, one in zip(which, batch, strict=False):
                    found[index] = one
            return combine(tuple(found))

        calls = [
            (drive, drive_ops.encode(drive_ops.Batch(tuple([items[index][1] for index in which]))))
            for drive, which in places.items()
        ]
        return self._drives.submit_to_drives(
            _add_stamp(calls, name, stamp), split_replies, operation=name, deadline=deadline
        )

    async def _run_mixed_ops[T](
        self,
        items: Sequence[tuple[bytes, bytes]],
        combine: Callable[[Replies], T],
        stamp: Stamp,
        deadline: float,
    ) -> T:
        """Runs operations of several kinds, each under its own timeout policy."""
        found = [_UNKNOWN_OP] * len(items)
        kinds: dict[str, list[int]] = {}
        for index, (_, op) in enumerate(items):
            name = peek_operation_name(op)
            if name is not None:
                kinds.setdefault(name, []).append(index)
        asked = [
            self._drives.submit_to_drives(
                _add_stamp([items[i] for i in which], name, stamp),
                tuple,
                operation=name,
                deadline=deadline,
            )
            for name, which in kinds.items()
        ]
        for which, answers in zip(kinds.values(), await asyncio.gather(*asked), strict=True):
            for index, answer in zip(which, answers, strict=True):
                found[index] = answer
        return combine(tuple(found))

    # ---- commit notifications --------------------------------------------------------------------
    def handle_commit_notification(
        self, request: messages.CommitNotification, *, deadline: float
    ) -> None:
        """Handles a one-way FINISH message. The resolver recovers a lost one.

        The lock is released immediately. Notifications are batched for a few milliseconds into one operation per
        drive, and travel with a commit if one arrives soon.
        """
        if request.release:
            self._locks.handle_one_way_request(request.release)
        if request.epoch:
            self._epochs.record_commit_notification(
                request.set_index, request.key, request.epoch, is_object=request.is_object
            )
        if not request.epoch or not request.drives:
            return
        marks = self._notices.setdefault(request.drives, [])
        marks.append(drive_ops.CommitNotice(request.key, request.epoch, request.missed))
        self._notify_deadline = max(self._notify_deadline, deadline)
        if len(marks) >= NOTIFY_BATCH_SIZE:
            self._flush_notifications()
        elif self._notify_timer is None:
            self._notify_timer = asyncio.get_running_loop().call_later(
                NOTIFY_BATCH_DELAY_S, self._mark_notifications_due
            )

    def _mark_notifications_due(self, delays: int = 1) -> None:
        """Waits once for each erasure set with notifications, because each is a separate write on the drives."""
        if delays < min(len(self._notices), _MAX_NOTIFY_DELAYS):
            self._notify_timer = asyncio.get_running_loop().call_later(
                NOTIFY_BATCH_DELAY_S, self._mark_notifications_due, delays + 1
            )
            return
        self._notify_due = True
        self._notify_timer = asyncio.get_running_loop().call_later(
            NOTIFY_PIGGYBACK_S, self._flush_notifications
        )

    def _flush_notifications(self) -> None:
        self._notify_due = False
        if self._notify_timer is not None:
            self._notify_timer.cancel()
            self._notify_timer = None
        gathered, self._notices = self._notices, {}
        for drives, marks in gathered.items():
            op = drive_ops.encode(drive_ops.MarkCommitted.from_notices(marks))
            calls = [(drive, op) for drive in drives]
            self._drives.submit_to_drives(
                calls, len, operation="Decided", deadline=self._notify_deadline
            )


def _add_stamp(
    calls: Sequence[tuple[bytes, bytes]], name: str, stamp: Stamp
) -> Sequence[tuple[bytes, bytes]]:
    if not stamp or name not in _PLACED:
        return calls
    return [(drive, drive_ops.encode(drive_ops.Placed.wrap(stamp, op))) for drive, op in calls]


def _completed_response(
    answer: messages.PrepareResponse | messages.Replies,
) -> asyncio.Future[bytes]:
    future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    future.set_result(messages.encode(answer))
    return future
