"""The request loop of a drive process on a node with several worker processes, each with its own connection.

The main process passes each worker's descriptors over a handoff socket. One thread serves all callers, and the
upper bits of call ids and arena offsets identify the caller. A disconnected worker's arena stays mapped until its
last call ends, and is never reused.

Only one health check runs at a time, and concurrent callers share its reply.
"""

from __future__ import annotations

import math
import mmap
import os
import selectors
import socket
import threading
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain

import msgspec

from node.base.protocol import drive_ops
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog.wal_flusher import EncodedReply
from node.storage_engine.drive_opening import DriveOptions
from node.storage_engine.message_reader import HEAD, Message, MessageReader
from node.storage_engine.reply_sender import MAX_UNSENT_BYTES, ReplySender
from node.storage_engine.server import DRIVE_ID_BYTES, DriveServer
from node.storage_engine.worker_handoff import HANDOFF_MESSAGE

_CALL_BITS = 32
_CALL = (1 << _CALL_BITS) - 1
_CHECK = int(drive_ops.HealthCheck.__struct_config__.tag)  # type: ignore[arg-type]
_STAGES = frozenset(
    int(op.__struct_config__.tag)  # type: ignore[arg-type]
    for op in (drive_ops.StageOpen, drive_ops.StageSync, drive_ops.StageDrop)
)


class _ClientConnection:
    """The connection of a worker, or of the main process (number 0)."""

    def __init__(self, number: int, connection: socket.socket) -> None:
        self.number = number
        self.connection = connection
        self.inbox = MessageReader(connection, DRIVE_ID_BYTES)
        self.replies = ReplySender(connection, MAX_UNSENT_BYTES if number else math.inf)


class MultiWorkerServer(DriveServer):
    """Serves one drive to the main process and its workers, until the main process disconnects."""

    def __init__(
        self,
        options: DriveOptions,
        connection: socket.socket,
        arena: mmap.mmap,
        ack_record: AckRecord,
        handoff: socket.socket,
    ) -> None:
        super().__init__(options, connection, arena, ack_record)
        self._handoff = handoff
        self._node = _ClientConnection(0, connection)
        self._callers = {0: self._node}
        # Calls waiting for a check, by drive id. Only the first was executed.
        self._checks: dict[bytes, list[int]] = {}
        self._checking = threading.Lock()
        # The slot and data ids of open shard files, by caller.
        self._unfinished = defaultdict[int, set[tuple[bytes, bytes]]](set)

    def run(self) -> None:
        self.try_open_drive()
        with selectors.DefaultSelector() as selector:
            selector.register(self._node.connection, selectors.EVENT_READ, self._node)
            selector.register(self._handoff, selectors.EVENT_READ)
            while 0 in self._callers:
                self._serve_ready_callers(selector)
        self.close()

    def _accept_worker(self, selector: selectors.BaseSelector) -> None:
        try:
            data, descriptors, _, _ = socket.recv_fds(self._handoff, HANDOFF_MESSAGE.size, 2)
        except OSError:
            return
        if len(data) != HANDOFF_MESSAGE.size or len(descriptors) != 2:
            if not data:  # the main process has exited
                selector.unregister(self._handoff)
            return
        number, arena_bytes = HANDOFF_MESSAGE.unpack(data)
        caller = _ClientConnection(number, socket.socket(fileno=descriptors[0]))
        self.arenas[number] = memoryview(mmap.mmap(descriptors[1], arena_bytes))
        os.close(descriptors[1])
        self._callers[number] = caller
        selector.register(caller.connection, selectors.EVENT_READ, caller)

    def _serve_ready_callers(self, selector: selectors.BaseSelector) -> None:
        """Handles the frames of all callers as one batch, so that more workers need no more writes and syncs."""
        received = []
        for key, _ in selector.select():
            if (caller := key.data) is None:
                self._accept_worker(selector)
                continue
            try:
                if frames := caller.inbox.receive():
                    received.append(self._tag_frames_with_caller(caller.number, frames))
            except OSError, EOFError:
                selector.unregister(caller.connection)
                self._disconnect(caller)
        if received:
            self.handle_batch(chain.from_iterable(received))

    def _disconnect(self, caller: _ClientConnection) -> None:
        del self._callers[caller.number]
        self.arenas.pop(caller.number, None)
        caller.replies.close()
        for slot_id, data_id in self._unfinished.pop(caller.number, ()):
            if (store := self.stores.get(slot_id)) is not None:
                store.files.discard_staged(data_id, lambda _: None)

    # ---- multiplexing callers ----
    def _tag_frames_with_caller(self, caller: int, frames: list[Message]) -> Iterator[Message]:
        """Tags a caller's frames with its number, and holds back duplicate checks."""
        for call, frame in frames:
            call_id = caller << _CALL_BITS | call
            tag = frame[DRIVE_ID_BYTES + 1] if len(frame) > DRIVE_ID_BYTES + 1 else None
            if tag == _CHECK:
                with self._checking:
                    selector = self._checks.setdefault(frame[:DRIVE_ID_BYTES].tobytes(), [])
                    selector.append(call_id)
                    if len(selector) > 1:
                        continue
            elif caller and tag in _STAGES:
                self._track_staged_file(caller, frame)
            yield call_id, frame

    def _track_staged_file(self, caller: int, frame: memoryview) -> None:
        """Tracks a worker's open shard files, so that they can be dropped if it exits during an upload."""
        try:
            op = drive_ops.decode_op(frame[DRIVE_ID_BYTES:])
        except msgspec.MsgspecError:
            return  # `handle_batch` reports the error
        slot_id = frame[:DRIVE_ID_BYTES].tobytes()
        if isinstance(op, drive_ops.StageOpen):
            self._unfinished[caller].add((slot_id, op.data_id))
        elif isinstance(op, drive_ops.StageSync | drive_ops.StageDrop):
            self._unfinished[caller].discard((slot_id, op.data_id))

    def _fan_out_health_check_replies(self, replies: Sequence[EncodedReply]) -> list[EncodedReply]:
        found: list[EncodedReply] = []
        with self._checking:
            for drive_id, (first, *others) in list(self._checks.items()):
                for call, reply in replies:
                    if call == first:
                        del self._checks[drive_id]
                        found += [(other, reply) for other in others]
        return found

    def _send_replies(self, replies: Sequence[EncodedReply]) -> None:
        by_caller: defaultdict[int, list[EncodedReply]] = defaultdict(list)
        for call, reply in (
            (*replies, *self._fan_out_health_check_replies(replies)) if self._checks else replies
        ):
            by_caller[call >> _CALL_BITS].append((call & _CALL, reply))
        for number, mine in by_caller.items():
            caller = self._callers.get(number)
            if caller is None:
                continue  # disconnected
            parts = [
                part for call, reply in mine for part in (HEAD.pack(len(reply) + 4, call), reply)
            ]
            caller.replies.send(b"".join(parts))
