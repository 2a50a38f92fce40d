"""The request loop of a drive process, which handles all frames from one socket read as one write batch.

    frame := length (u32, big endian, of what follows) call (u32) drive id (16 bytes) operation
    reply := length (u32, big endian, of what follows) call (u32) encoded reply

The drive id ensures that a frame meant for a replaced drive is rejected. FormatRead, FormatWrite and HealthCheck accept
the zero id, because the caller may not know the id yet. The process exits when its socket closes.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import select
import socket
import sys
import threading
from collections.abc import Iterable, Sequence
from dataclasses import replace

import msgspec

from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine import drive_reset, format_copy, layout
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog.rocksdb import CatalogLockedError, RocksDatabase
from node.storage_engine.catalog.wal_flusher import EncodedReply
from node.storage_engine.catalog.watermarks import accept_lost_writes
from node.storage_engine.drive_opening import DriveOptions
from node.storage_engine.errors import CATALOG_DAMAGE, DriveError, add_remedy
from node.storage_engine.message_reader import HEAD, Message, MessageReader
from node.storage_engine.store import DriveStore, ReplyChannel

DRIVE_ID_BYTES = 16
NO_DRIVE = bytes(DRIVE_ID_BYTES)
_DIRECTORY_OPS = frozenset(
    {
        drive_ops.FormatRead,
        drive_ops.FormatWrite,
        drive_ops.VotesRead,
        drive_ops.VotesWrite,
        drive_ops.RetireContents,
        drive_ops.ResetContents,
        drive_ops.AcceptRollback,
    }
)
_CLOSE_S = 2.0


class DriveServer:
    """Serves one drive over one socket. Call `run`, or drive it with `try_open_drive`, `handle_batch` and `close`."""

    def __init__(
        self,
        options: DriveOptions,
        connection: socket.socket,
        arena: mmap.mmap,
        ack_record: AckRecord | None = None,
    ) -> None:
        self._options = options
        self._socket = connection
        self._arena = arena
        self._ack_record = ack_record or AckRecord()
        self._sending = threading.Lock()
        self._serving = threading.Lock()
        self._replies = ReplyChannel(self._send_replies, self._mark_drive_failed, self._serving)
        self.store: DriveStore | None = None
        self._closed: DriveError = DriveError(DriveFault.UNFORMATTED)  # why the store is not open
        self.condemned: DriveError | None = None
        self._is_locked_out = False  # another process serves the drive
        self._swept_id = b""

    def run(self) -> None:
        """Serves until the node closes the socket."""
        self.try_open_drive()
        inbox = MessageReader(self._socket, DRIVE_ID_BYTES)
        # A thread that blocks in recv is also woken whenever the node reads a reply. One that blocks in poll is not.
        readable = select.poll()
        readable.register(self._socket, select.POLLIN)
        with contextlib.suppress(EOFError, ConnectionError):
            while readable.poll():
                self.handle_batch(inbox.receive())
        self.close()

    def close(self) -> None:
        with self._serving:
            if self.store is not None and self.condemned is None:
                self.store.close(_CLOSE_S)

    # ---- frames ------------------------------------------------------------------------------------
    def handle_batch(self, frames: Iterable[Message]) -> None:
        """Handles one batch of frames. No view of them is kept afterwards."""
        with self._serving:
            replies = self._run_batch(frames)
        if replies:
            self._send_replies(replies)

    def _run_batch(self, frames: Iterable[Message]) -> list[EncodedReply]:
        """Runs the operations, and returns the replies that need not wait."""
        now: list[EncodedReply] = []
        waiting: list[EncodedReply] = []
        for call, frame in frames:
            waits, store = False, self.store
            try:
                op = drive_ops.decode_op(frame[DRIVE_ID_BYTES:])
                drive_id = frame[:DRIVE_ID_BYTES].tobytes()
                result = None
                if store is not None and drive_id == store.drive_id and self.condemned is None:
                    result = store.run_catalog_op(op)
                if result is not None:
                    reply, waits = result
                elif (other := self._handle_non_catalog_op(call, drive_id, op)) is not None:
                    reply = other
                else:
                    continue
            except DriveError as error:
                if error.condemns:
                    self._mark_drive_failed(error)
                reply = error.to_reply()
            except msgspec.MsgspecError as error:
                reply = drive_ops.Failed(DriveFault.BAD_REQUEST, str(error))
            if store is not self.store:  # the next store's sync does not cover these writes
                failed = drive_ops.encode(drive_ops.Failed(DriveFault.IO, "the drive was reopened"))
                now += [(earlier, failed) for earlier, _ in waiting]
                waiting.clear()
            (waiting if waits else now).append((call, drive_ops.encode(reply)))
        if self.store is not None and self.condemned is None:
            try:
                self.store.write_batch_and_route_replies(waiting, now)
            except DriveError as error:
                self._mark_drive_failed(error)
        if self.condemned is not None:
            # Acknowledge nothing from a batch that may not have been written.
            failed = drive_ops.encode(
                drive_ops.Failed(self._fault_to_report(), self.condemned.detail)
            )
            now = [(call, failed) for call, _ in (*now, *waiting)]
        return now

    def _handle_non_catalog_op(
        self, call: int, drive_id: bytes, op: drive_ops.DriveOp
    ) -> drive_ops.Reply | None:
        """Handles an operation that is not for the catalog. Returns None if the reply is sent later."""
        if self.condemned is not None and not isinstance(
            op, drive_ops.RetireContents | drive_ops.AcceptRollback
        ):
            raise DriveError(self._fault_to_report(), self.condemned.detail)
        if isinstance(op, drive_ops.HealthCheck | drive_ops.FormatRead):
            if self.store is None:
                self.try_open_drive()
            else:
                self._restore_format()
        store = self.store
        if store is None or type(op) in _DIRECTORY_OPS:
            return self._handle_format_or_recovery_op(drive_id, op)
        if drive_id != store.drive_id and not (
            drive_id == NO_DRIVE and isinstance(op, drive_ops.HealthCheck)
        ):
            raise DriveError(
                DriveFault.WRONG_DRIVE, f"this is {store.drive_id.hex()}, not {drive_id.hex()}"
            )
        store.start_file_op(call, op)
        return None

    def _send_replies(self, replies: Sequence[EncodedReply]) -> None:
        parts: list[bytes] = []
        for call, reply in replies:
            parts += HEAD.pack(len(reply) + 4, call), reply
        data = b"".join(parts)
        try:
            with self._sending:
                self._socket.sendall(data)
        except OSError:
            return  # the node has exited, which the serving thread also detects

    def _mark_drive_failed(self, error: DriveError) -> None:
        if self.condemned is None:
            self.condemned = self._add_remedy(error)
            self._ack_record.record_sync_failure()

    def _add_remedy(self, error: DriveError) -> DriveError:
        return add_remedy(error, self._options.path, no_parity=self._options.no_parity)

    def _fault_to_report(self) -> DriveFault:
        """Returns the fault that a condemned drive reports. Catalog damage is kept: a restart would not fix it."""
        damaged = self.condemned is not None and self.condemned.fault in CATALOG_DAMAGE
        return self.condemned.fault if self.condemned and damaged else DriveFault.CONDEMNED

    def _close_if_damaged(self) -> None:
        """Closes a store whose catalog is damaged, so that the drive can be rebuilt."""
        damage = self.condemned if self._fault_to_report() in CATALOG_DAMAGE else None
        if self.store is None or (damage := damage or self.store.corruption_error) is None:
            return
        store, self.store = self.store, None
        self._closed, self.condemned = damage, None
        with contextlib.suppress(DriveError):  # expected with a damaged catalog
            store.close(_CLOSE_S)

    # ---- operations without an open store ----
    def try_open_drive(self, *, fresh: bool = False) -> None:
        """Opens the drive if it is formatted, and otherwise records why not."""
        self._is_locked_out = False
        try:
            self._restore_format()
            data = layout.read_format(self._options.path)
            if not data:
                raise DriveError(DriveFault.UNFORMATTED)
            drive_id = layout.parse_drive_id(data)
            layout.check_format_version(data)
        except DriveError as error:
            self._closed = error
            return
        self._options = replace(self._options, no_parity=layout.has_no_parity(data))
        if self._swept_id != drive_id:  # before the catalog opens, which may need the space
            self._swept_id = drive_id
            drive_reset.start_deleting_discarded_data(self._options.path)
        try:
            self.store = DriveStore(
                self._options,
                drive_id,
                self._arena,
                self._replies,
                self._ack_record,
                slot=layout.parse_slot(data),
                new_cluster=not layout.is_cluster_bootstrapped(data),
                fresh=fresh
                or drive_reset.is_candidate(data)
                or not layout.is_cluster_bootstrapped(data),
            )
        except DriveError as error:
            self._is_locked_out = isinstance(error, CatalogLockedError)
            self._closed = self._add_remedy(error)
        else:
            format_copy.save_format_copy(self._options.path, data)

    def _restore_format(self) -> None:
        if format_copy.restore_format(path := self._options.path):
            message = f"drive {path}: format.json was damaged or missing; restored it from its copy"
            print(message, file=sys.stderr, flush=True)

    def _handle_format_or_recovery_op(
        self, drive_id: bytes, op: drive_ops.DriveOp
    ) -> drive_ops.Reply:
        match op:
            case drive_ops.FormatRead():
                return drive_ops.FileContents(self._read_format())
            case drive_ops.ResetContents():
                return self._reset_contents(op)
            case drive_ops.FormatWrite():
                return self._write_format(drive_id, op.data)
            case drive_ops.VotesRead() | drive_ops.VotesWrite() if self.store is not None:
                return self._access_votes(self.store, op)
            case drive_ops.RetireContents() | drive_ops.AcceptRollback() if self._options.no_parity:
                raise DriveError(DriveFault.BAD_REQUEST, "no other drive has this drive's data")
            case drive_ops.RetireContents():
                self._close_if_damaged()
                if self.store is not None or self._closed.fault not in CATALOG_DAMAGE:
                    why = "it can be opened" if self.store is not None else str(self._closed)
                    raise DriveError(DriveFault.BAD_REQUEST, f"not a damaged drive: {why}")
                layout.move_drive_data_aside(self._options.path)
                self._closed = DriveError(DriveFault.UNFORMATTED)
                return drive_ops.Done()
            case drive_ops.AcceptRollback():
                return self._accept_lost_writes(op)
            case drive_ops.HealthCheck() if drive_id == NO_DRIVE and self._is_unformatted():
                # Write nothing to an unformatted drive.
                space = layout.FreeSpace(self._options.path, self._options.reserve)
                total, free = space.refresh()
                return drive_ops.DriveHealthReport(
                    total, free, 0, 0, 0, 0.0, reserve_bytes=space.reserve_bytes, formatted=False
                )
        raise self._closed

    def _access_votes(
        self, store: DriveStore, op: drive_ops.VotesRead | drive_ops.VotesWrite
    ) -> drive_ops.Reply:
        """Runs in the request loop, so that a write that timed out cannot overtake a later one."""
        path = self._options.path
        there = layout.read_format(path)
        if not there or layout.parse_drive_id(there).hex() != op.drive_id:
            raise DriveError(DriveFault.WRONG_DRIVE, "the drive is no longer at its path")
        if isinstance(op, drive_ops.VotesRead):
            return drive_ops.FileContents(layout.read_votes(path))
        store.write_using_ballast(layout.VOTES_NAME, op.data)
        return drive_ops.Done()

    def _accept_lost_writes(self, op: drive_ops.AcceptRollback) -> drive_ops.Reply:
        self._close_if_damaged()
        is_open = self.store is not None
        if is_open or self._closed.fault is not DriveFault.ROLLED_BACK:
            raise DriveError(DriveFault.BAD_REQUEST, "this drive has not lost acknowledged writes")
        engine = RocksDatabase(os.path.join(self._options.path, layout.CATALOG))
        try:
            accept_lost_writes(engine, op.watermarks)
        finally:
            engine.close()
        self._ack_record.bind_to_drive(NO_DRIVE, empty=True)  # clear the acknowledgement record too
        self._closed = DriveError(DriveFault.UNFORMATTED)
        self.try_open_drive()
        if self.store is None:
            raise self._closed
        return drive_ops.Done()

    def _is_unformatted(self) -> bool:
        return self._closed.fault is DriveFault.UNFORMATTED

    def _read_format(self) -> bytes:
        """Condemns an open store if another drive is now at its path, where even closing it would write."""
        data = layout.read_format(self._options.path)
        try:
            found = layout.parse_drive_id(data)
        except DriveError:
            return data
        if self.store is not None and self.store.drive_id != found:
            raise DriveError(DriveFault.WRONG_DRIVE, "another drive is at its path", condemns=True)
        return data

    def _require_sole_access(self) -> None:
        if self._is_locked_out:
            self.try_open_drive()
        if self._is_locked_out:
            raise self._closed

    def _close_for_reopening(self) -> None:
        store, self.store = self.store, None
        if store is not None:
            self._closed = DriveError(DriveFault.REBUILDING, "the drive is being reopened")
            store.close_for_reopening(_CLOSE_S)

    def _reset_contents(self, op: drive_ops.ResetContents) -> drive_ops.Reply:
        path = self._options.path
        self._require_sole_access()
        is_released = drive_reset.check_reset(self._read_format(), op.old_id, op.data)
        with contextlib.suppress(DriveError):  # the catalog is no longer needed
            self._close_for_reopening()
        drive_reset.move_data_away(path, op.old_id, is_released=is_released)
        layout.write_format(path, op.data)
        self.try_open_drive()
        if self.store is None:
            raise self._closed
        return drive_ops.Done()

    def _write_format(self, drive_id: bytes, data: bytes) -> drive_ops.Reply:
        path = self._options.path
        wanted = layout.parse_drive_id(data)
        if drive_id not in (NO_DRIVE, wanted):
            raise DriveError(DriveFault.WRONG_DRIVE, "format.json is for another drive id")
        self._require_sole_access()
        there = self._read_format()
        if there and layout.parse_drive_id(there) != wanted:
            raise DriveError(
                DriveFault.WRONG_DRIVE,
                f"the drive is already formatted as {layout.parse_drive_id(there).hex()}",
            )
        if not there and self.store is not None and self.store.drive_id == wanted:
            raise DriveError(DriveFault.WRONG_DRIVE, "the drive is no longer at its path")
        if self.store is not None and self.store.drive_id != wanted:
            # The directory was emptied while the store was open. Errors from closing it concern deleted files.
            gone, self.store = self.store, None
            with contextlib.suppress(Exception):
                gone.close(_CLOSE_S)
        if there != data:
            format_copy.remove_format_copy(path)
            if self.store is None:
                layout.write_format(path, data)
            else:  # a full drive must be able to store the layout that adds space
                self.store.write_using_ballast(layout.FORMAT_NAME, data)
                format_copy.save_format_copy(path, data)
                self.store.catalog.slot = layout.parse_slot(data)
        if self.store is not None and layout.has_no_parity(data) != self._options.no_parity:
            self._close_for_reopening()  # to start the journal
        if self.store is None:
            self.try_open_drive(fresh=not there)
        if self.store is None:
            raise self._closed
        return drive_ops.Done()
