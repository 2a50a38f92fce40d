"""The request loop of a drive process, which handles all frames from one socket read as one write batch per slot.

    frame := length (u32, big endian, of what follows) call (u32) slot id (16 bytes) operation
    reply := length (u32, big endian, of what follows) call (u32) encoded reply

The top slot has the drive's id. A frame for any unknown id is rejected. FormatRead, FormatWrite and HealthCheck accept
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
from node.base.protocol.unverified_slots import DeleteVerified, ListUnverified
from node.storage_engine import drive_reset, folder_files, format_copy, slot_guard
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog.rocksdb import CatalogLockedError, RocksDatabase
from node.storage_engine.catalog.wal_flusher import EncodedReply
from node.storage_engine.catalog.watermarks import accept_lost_writes
from node.storage_engine.drive_health import check_drive
from node.storage_engine.drive_opening import DriveOptions
from node.storage_engine.drive_resources import DriveResources
from node.storage_engine.errors import CATALOG_DAMAGE, DriveError, add_remedy, release_frames
from node.storage_engine.message_reader import HEAD, Message, MessageReader
from node.storage_engine.rest import DriveRest, is_poll
from node.storage_engine.slot_list import parse_slot_list
from node.storage_engine.slot_stores import SlotStores
from node.storage_engine.store import IDENTITY_OPS, DriveStore, ReplyChannel

DRIVE_ID_BYTES = 16
NO_DRIVE = bytes(DRIVE_ID_BYTES)
MAX_DEFERRED_CALLS = 64
_CHANGING_OPS = frozenset(
    {
        drive_ops.FormatWrite,
        drive_ops.RetireContents,
        drive_ops.ResetContents,
        drive_ops.AcceptRollback,
    }
)
_DIRECTORY_OPS = _CHANGING_OPS | {drive_ops.FormatRead, drive_ops.VotesRead, drive_ops.VotesWrite}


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
        self._writing_check_file = threading.Lock()
        self._replies = ReplyChannel(self._send_replies, self._mark_drive_failed, self._serving)
        self.arenas: dict[int, memoryview] = {}  # the workers', by number
        self._drive: SlotStores | None = None
        self.stores: dict[bytes, DriveStore] = {}  # by slot id
        self._batch: dict[DriveStore, list[EncodedReply]] = {}  # the replies that wait for a sync
        self._is_reconciling = False
        self._deferred: list[Message] = []  # until that ends
        self._failed_slot = b""
        self._damage_at_close: dict[bytes, DriveError] = {}  # by slot id
        self._closed: DriveError = DriveError(DriveFault.UNFORMATTED)  # why the store is not open
        self.condemned: DriveError | None = None
        self._is_locked_out = False  # another process serves the drive
        self._swept_id = self._retired_id = b""
        self._rest = DriveRest()

    @property
    def store(self) -> DriveStore | None:
        """The top store, if it is open."""
        return None if self._drive is None else self._drive.top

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
            if self._drive is not None and self.condemned is None:
                self._deferred.clear()
                self._drive.close()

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
        batch = self._batch = {}
        rest = self._rest
        for call, frame in frames:
            replies, store = now, None
            try:
                op = drive_ops.decode_op(frame[DRIVE_ID_BYTES:])
                drive_id = frame[:DRIVE_ID_BYTES].tobytes()
                if not rest.was_used and not is_poll(op):
                    rest.was_used = True
                result = None
                store = self.stores.get(drive_id)
                if store is not None and store.failure is None and self.condemned is None:
                    if store not in batch:
                        batch[store] = []
                    if (result := store.run_catalog_op(op)) is not None and result[1]:
                        replies = batch[store]
                if result is not None:
                    reply = result[0]
                elif self._is_reconciling and self._must_wait(drive_id, op):
                    self._defer(call, frame)
                    continue
                elif (other := self._handle_non_catalog_op(call, drive_id, op)) is not None:
                    reply = other
                else:
                    continue
            except DriveError as error:
                if error.condemns:
                    (store.fail if store else self._mark_drive_failed)(error)
                rest.was_used = True  # the next check must test the disk
                reply = error.to_reply()
            except msgspec.MsgspecError as error:
                reply = drive_ops.Failed(DriveFault.BAD_REQUEST, str(error))
            replies.append((call, drive_ops.encode(reply)))
        syncs, has_failed = 1, False
        if len(self.stores) > 1:
            syncs = sum(map(bool, batch.values()))
            for store in self.stores.values():
                store.note_busy_drive()
        for store, waiting in batch.items():
            if not (self.condemned or store.failure) and self.stores.get(store.drive_id) is store:
                try:
                    store.write_batch_and_route_replies(waiting, now, syncs=syncs)
                    continue
                except DriveError as error:
                    store.fail(error)
            has_failed |= store.failure is not None
            # No later sync covers these writes.
            failed = drive_ops.encode(drive_ops.Failed(DriveFault.IO, "the drive was reopened"))
            now += [(call, failed) for call, _ in waiting]
        if self.condemned is not None:
            # Acknowledge nothing from a batch that may not have been written.
            failed = drive_ops.encode(
                drive_ops.Failed(self._fault_to_report(), self.condemned.detail)
            )
            now = [(call, failed) for call, _ in now]
        elif has_failed:  # the replies do not show which slot they are from
            failed = drive_ops.encode(drive_ops.Failed(DriveFault.IO, "a slot has failed"))
            now = [(call, reply if _is_failure(reply) else failed) for call, reply in now]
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
            if self._drive is None:
                self.try_open_drive()
            elif (reply := self._reply_if_resting(drive_id, op)) is not None:
                return reply
            else:
                self._restore_format()
        if isinstance(op, drive_ops.FormatWrite):
            return self._write_format(call, drive_id, op.data)
        if (drive := self._drive) is None or type(op) in _DIRECTORY_OPS:
            return self._handle_format_or_recovery_op(drive_id, op)
        store = self.stores.get(drive_id)
        if isinstance(op, drive_ops.HealthCheck) and (
            store or drive_id in (NO_DRIVE, drive.drive_id)
        ):
            self._start_health_check(call, drive)
        elif isinstance(op, ListUnverified | DeleteVerified):
            threading.Thread(target=self._run_guard_op, args=(call, op), daemon=True).start()
        elif store is not None and store.failure is None:
            store.start_file_op(call, op)
        elif drive_id == drive.drive_id and isinstance(op, IDENTITY_OPS) and self.stores:
            next(iter(self.stores.values())).start_file_op(call, op)
        elif (damage := drive.list_damage().get(drive_id)) and damage.fault in CATALOG_DAMAGE:
            raise DriveError(damage.fault, damage.detail)
        else:
            detail = f"drive {drive.drive_id.hex()} does not serve {drive_id.hex()}"
            raise DriveError(DriveFault.WRONG_DRIVE, detail)
        return None

    def _run_guard_op(self, call: int, op: ListUnverified | DeleteVerified) -> None:
        self._send_replies([(call, drive_ops.encode(slot_guard.run_op(self._options.path, op)))])

    def _reply_if_resting(
        self, drive_id: bytes, op: drive_ops.HealthCheck | drive_ops.FormatRead
    ) -> drive_ops.Reply | None:
        drive, rest = self._drive, self._rest
        assert drive is not None
        try:
            if isinstance(op, drive_ops.FormatRead):
                data = rest.get_cached_format(drive.shared)
                return drive_ops.FileContents(data) if data else None
            is_changing = self._is_reconciling or drive.lacks_space
            if is_changing or drive_id != drive.drive_id or drive.list_damage():
                rest.was_used = True
            return rest.check(drive.shared, self.stores.values())
        except DriveError:  # the full operation finds the cause, and the right fault for it
            rest.was_used = True
            return None

    def _start_health_check(self, call: int, drive: SlotStores) -> None:
        stores = [each for each in self.stores.values() if not each.corruption_error]
        for store in stores:
            self._batch.setdefault(store, [])
        drive.run_upkeep()
        if (damage := drive.find_corruption()) is not None:
            raise self._add_remedy(damage)
        damaged = tuple((slot, error.to_reply()) for slot, error in drive.list_damage().items())
        if drive.is_retry_due and not self._is_reconciling:
            self._start_reconciling(drive, [])

        def check() -> None:
            reply: drive_ops.Reply
            try:
                with self._writing_check_file:
                    if drive is not self._drive:
                        raise _reopening_error()
                    reply = check_drive(drive.drive_id, drive.shared, stores, damaged)
                    self._rest.passed_check = reply
            except DriveError as error:
                if error.condemns:
                    self._mark_drive_failed(error)
                reply = error.to_reply()
            self._send_replies([(call, drive_ops.encode(reply))])

        threading.Thread(target=check, name="check", daemon=True).start()

    def _start_reconciling(self, drive: SlotStores, calls: list[int]) -> None:
        """Creates and drops slots while the others serve, and then replies to `calls`."""

        def reconcile() -> None:
            reply: drive_ops.Reply = drive_ops.Done()
            try:
                drive.reconcile(self._serving)
            except DriveError as error:  # any other ends the process, and the next one continues
                self._mark_drive_failed(error)
                reply = error.to_reply()
            with self._serving:
                self._is_reconciling = False
                frames, self._deferred = self._deferred, []
                replies = self._run_batch(frames)
            self._send_replies([(call, drive_ops.encode(reply)) for call in calls] + replies)

        self._is_reconciling = True
        threading.Thread(target=reconcile, name="slots", daemon=True).start()

    def _defer(self, call: int, frame: memoryview) -> None:
        if len(self._deferred) >= MAX_DEFERRED_CALLS:
            raise DriveError(DriveFault.REBUILDING, "the drive's slots are changing")
        self._deferred.append((call, memoryview(frame.tobytes())))

    def _must_wait(self, drive_id: bytes, op: drive_ops.DriveOp) -> bool:
        """Returns whether an operation conflicts with the reconciliation, or needs a store that it is creating."""
        drive = self._drive
        assert drive is not None and drive.listed is not None
        if type(op) in _DIRECTORY_OPS or isinstance(op, drive_ops.HealthCheck):
            return type(op) in _CHANGING_OPS
        is_expected = drive_id == drive.drive_id or drive_id in drive.listed.serving
        return is_expected and drive_id not in self.stores and drive_id not in drive.list_damage()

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
        if self._drive is None or (damage := damage or self._drive.find_corruption()) is None:
            return
        release_frames(damage)
        self._close_for_reopening()
        self._closed = damage if damage is self.condemned else self._add_remedy(damage)
        self.condemned = None

    # ---- operations without an open store ----
    def try_open_drive(self, *, fresh: bool = False) -> None:
        """Opens the drive if it is formatted, and otherwise records why not."""
        self._is_locked_out = False
        try:
            self._restore_format()
            data = folder_files.read_format(self._options.path)
            if not data:
                raise DriveError(DriveFault.UNFORMATTED)
            drive_id = folder_files.parse_drive_id(data)
            folder_files.check_format_version(data)
        except DriveError as error:
            self._closed = error
            return
        self._options = replace(self._options, no_parity=folder_files.has_no_parity(data))
        if self._swept_id != drive_id:  # before the catalog opens, which may need the space
            self._swept_id = drive_id
            slot_guard.start_deleting_discarded_data(self._options.path)
        options = self._options
        shared = DriveResources(
            options.path, options.reserve, options.cache_bytes, self._arena, self.arenas
        )
        drive = SlotStores(options, data, shared, self._replies, self._ack_record)
        fresh = (
            fresh
            or drive_reset.is_candidate(data)
            or not folder_files.is_cluster_bootstrapped(data)
        )
        try:
            drive.open(fresh=fresh, first=self._failed_slot)
        except DriveError as error:
            self._damage_at_close = drive.list_damage()
            drive.close_for_reopening()
            if error.lacks_space:
                shared.ballast.shrink()  # for the next attempt
            self._failed_slot = drive.last_opened
            self._is_locked_out = isinstance(error, CatalogLockedError)
            self._closed = self._add_remedy(error)
        else:
            self._drive, self.stores = drive, drive.by_id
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
            case drive_ops.VotesRead() | drive_ops.VotesWrite() if self._drive is not None:
                return self._access_votes(self._drive.shared, op)
            case drive_ops.AcceptRollback() if self._is_only_slot_rolled_back(drive_id):
                self._close_for_reopening()
                return self._reopen_with_lost_writes(op, {drive_id})
            case drive_ops.RetireContents() | drive_ops.AcceptRollback() if self._options.no_parity:
                raise DriveError(DriveFault.BAD_REQUEST, "no other drive has this drive's data")
            case drive_ops.RetireContents():
                self._close_if_damaged()
                if self._drive is not None or self._closed.fault not in CATALOG_DAMAGE:
                    why = "it can be opened" if self._drive is not None else str(self._closed)
                    raise DriveError(DriveFault.BAD_REQUEST, f"not a damaged drive: {why}")
                folder_files.move_drive_data_aside(self._options.path)
                self._retired_id = self._swept_id
                self._closed = DriveError(DriveFault.UNFORMATTED)
                return drive_ops.Done()
            case drive_ops.AcceptRollback():
                return self._accept_lost_writes(op)
            case drive_ops.HealthCheck() if drive_id == NO_DRIVE and self._is_unformatted():
                # Write nothing to an unformatted drive.
                space = folder_files.FreeSpace(self._options.path, self._options.reserve)
                total, free = space.refresh()
                return drive_ops.DriveHealthReport(
                    total, free, 0, 0, 0, 0.0, reserve_bytes=space.reserve_bytes, formatted=False
                )
        raise self._closed

    def _access_votes(
        self, shared: DriveResources, op: drive_ops.VotesRead | drive_ops.VotesWrite
    ) -> drive_ops.Reply:
        """Runs in the request loop, so that a write that timed out cannot overtake a later one."""
        path = self._options.path
        there = folder_files.read_format(path)
        if not there or folder_files.parse_drive_id(there).hex() != op.drive_id:
            raise DriveError(DriveFault.WRONG_DRIVE, "the drive is no longer at its path")
        if isinstance(op, drive_ops.VotesRead):
            return drive_ops.FileContents(
                folder_files.read_small_file(path, folder_files.VOTES_NAME)
            )
        shared.write_using_ballast(folder_files.VOTES_NAME, op.data)
        return drive_ops.Done()

    def _is_only_slot_rolled_back(self, slot_id: bytes) -> bool:
        """Returns whether this slot has lost writes, on a drive that otherwise works."""
        if (drive := self._drive) is None or drive.listed is None or self.condemned:
            return False
        damage, slot = drive.list_damage().get(slot_id), drive.listed.serving.get(slot_id)
        return bool(
            damage and damage.fault is DriveFault.ROLLED_BACK and slot and not slot.no_parity
        )

    def _accept_lost_writes(self, op: drive_ops.AcceptRollback) -> drive_ops.Reply:
        self._close_if_damaged()
        is_open = self._drive is not None
        if is_open or self._closed.fault is not DriveFault.ROLLED_BACK:
            raise DriveError(DriveFault.BAD_REQUEST, "this drive has not lost acknowledged writes")
        data = folder_files.read_format(self._options.path)
        drive_id, listed = folder_files.parse_drive_id(data), parse_slot_list(data)
        # Opening a corrupt catalog could destroy what a salvage needs.
        corrupt = {
            s for s, e in self._damage_at_close.items() if e.fault is not DriveFault.ROLLED_BACK
        }
        return self._reopen_with_lost_writes(
            op, {drive_id, *(listed.serving if listed else ())} - corrupt
        )

    def _reopen_with_lost_writes(
        self, op: drive_ops.AcceptRollback, slot_ids: set[bytes]
    ) -> drive_ops.Reply:
        path = self._options.path
        drive_id = folder_files.parse_drive_id(folder_files.read_format(path))
        for slot_id in sorted(slot_ids):
            catalog = os.path.join(
                folder_files.slot_path(path, drive_id, slot_id), folder_files.CATALOG
            )
            if RocksDatabase.exists(catalog):
                with contextlib.closing(RocksDatabase(catalog)) as engine:
                    accept_lost_writes(engine, (m for m in op.watermarks if m.drive == slot_id))
            record = self._ack_record if slot_id == drive_id else self._ack_record.for_slot(slot_id)
            record.bind_to_drive(slot_id, empty=True)
        self._closed = DriveError(DriveFault.UNFORMATTED)
        self.try_open_drive()
        if self._drive is None:
            raise self._closed
        return drive_ops.Done()

    def _is_unformatted(self) -> bool:
        return self._closed.fault is DriveFault.UNFORMATTED

    def _read_format(self) -> bytes:
        """Condemns an open store if another drive is now at its path, where even closing it would write."""
        data = folder_files.read_format(self._options.path)
        try:
            found = folder_files.parse_drive_id(data)
        except DriveError:
            return data
        if self._drive is not None and self._drive.drive_id != found:
            raise DriveError(DriveFault.WRONG_DRIVE, "another drive is at its path", condemns=True)
        return data

    def _require_sole_access(self) -> None:
        if self._is_locked_out:
            self.try_open_drive()
        if self._is_locked_out:
            raise self._closed

    def _close_for_reopening(self) -> None:
        with self._writing_check_file:
            drive, self._drive, self.stores = self._drive, None, {}
        if drive is not None:
            self._closed, self._damage_at_close = _reopening_error(), drive.list_damage()
            drive.close_for_reopening()

    def _reset_contents(self, op: drive_ops.ResetContents) -> drive_ops.Reply:
        path = self._options.path
        self._require_sole_access()
        drive_reset.check_reset(self._read_format(), op.old_id, op.data)
        self._close_for_reopening()
        drive_reset.release_contents(path, op.old_id, op.data)
        folder_files.write_format(path, op.data)
        self.try_open_drive()
        if self._drive is None:
            raise self._closed
        return drive_ops.Done()

    def _write_format(self, call: int, drive_id: bytes, data: bytes) -> drive_ops.Reply | None:
        """Returns None if the reply follows once the slots match the layout."""
        path = self._options.path
        wanted = folder_files.parse_drive_id(data)
        if drive_id not in (NO_DRIVE, wanted):
            raise DriveError(DriveFault.WRONG_DRIVE, "format.json is for another drive id")
        self._require_sole_access()
        there = self._read_format()
        if there and folder_files.parse_drive_id(there) != wanted:
            raise DriveError(
                DriveFault.WRONG_DRIVE,
                f"the drive is already formatted as {folder_files.parse_drive_id(there).hex()}",
            )
        if not there and self._drive is not None and self._drive.drive_id == wanted:
            raise DriveError(DriveFault.WRONG_DRIVE, "the drive is no longer at its path")
        if not there and wanted == self._retired_id and parse_slot_list(data):
            # A late layout would give the emptied drive its old id, and so its old votes.
            raise DriveError(DriveFault.WRONG_DRIVE, "the drive was emptied for a rebuild")
        if self._drive is not None and self._drive.drive_id != wanted:
            self._close_for_reopening()  # the directory was emptied while it was open
        drive = self._drive
        if there != data:
            format_copy.remove_format_copy(path)
            if drive is None:
                folder_files.write_format(path, data)
            else:  # a full drive must be able to store the layout that adds space
                drive.shared.write_using_ballast(folder_files.FORMAT_NAME, data)
                format_copy.save_format_copy(path, data)
        if drive is not None:
            self._options = replace(self._options, no_parity=folder_files.has_no_parity(data))
            drive.set_format(data)
            if (top := drive.top) is not None:
                top.catalog.slot = folder_files.parse_slot(data)
            if top and folder_files.has_no_parity(data, wanted) and not top.catalog.no_parity:
                self._close_for_reopening()  # to start the journal
            elif drive.listed is not None:
                self._start_reconciling(drive, [call])
                return None
        if self._drive is None:
            self.try_open_drive(fresh=not there)
        if self._drive is None:
            raise self._closed
        return drive_ops.Done()


def _is_failure(reply: bytes) -> bool:
    return isinstance(drive_ops.decode_reply(reply), drive_ops.Failed)


def _reopening_error() -> DriveError:
    return DriveError(DriveFault.REBUILDING, "the drive is being reopened")
