"""An open slot of a drive, which routes each drive operation to its metadata catalog or its shard files."""

from __future__ import annotations

import contextlib
import math
import os
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from erasure.frame import DATA_ID_LENGTHS
from node.base import limits
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault, DriveHealthReport
from node.storage_engine import folder_files
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.batched_ops import OpResult, run_batch_as_page
from node.storage_engine.catalog.commit_pages import accept_plain_commits
from node.storage_engine.catalog.handlers import build_catalog_handlers
from node.storage_engine.catalog.placement_gate import PlacementGate
from node.storage_engine.catalog.reclaimer import CatalogReclaimer
from node.storage_engine.catalog.wal_flusher import EncodedReply, WalFlusher
from node.storage_engine.drive_opening import DriveOptions, open_drive
from node.storage_engine.drive_resources import DriveResources
from node.storage_engine.errors import CATALOG_DAMAGE, DriveError, mentions_no_space
from node.storage_engine.salvage.journaled_database import get_journal_upkeep
from node.storage_engine.segments.maintenance import DriveHooks, SegmentMaintenance
from node.storage_engine.shards import direct_io, orphan_sweep
from node.storage_engine.shards.file_reclaimer import FileReclaimer
from node.storage_engine.shards.files import ResultCallback, ShardFiles
from node.storage_engine.shards.link import check_link, require_linkable
from node.storage_engine.write_throttle import WATCH_BELOW_BYTES, WriteThrottle

# With relaxed durability, this much is appended between background syncs. It limits the check at the next start.
RELAXED_UNSYNCED_BYTES = 32 * limits.MIB
DRIVE_RETIRED_KEEP_S = 7 * 86400.0  # how long retired data is kept after a rebuild finishes

IDENTITY_OPS = (  # any store of the drive can run these
    drive_ops.IdentityRead,
    drive_ops.IdentityWrite,
    drive_ops.IdentityLogList,
    drive_ops.IdentityLogRead,
    drive_ops.IdentityLogWrite,
    drive_ops.IdentityLogDelete,
)
_ALLOWED_BEFORE_ROLLBACK_CHECK = (
    drive_ops.StoreWatermarks,
    drive_ops.HealthCheck,
    drive_ops.FormatRead,
    drive_ops.FormatWrite,
    drive_ops.VotesRead,
    drive_ops.VotesWrite,
    drive_ops.RetireContents,
    drive_ops.ResetContents,
    *IDENTITY_OPS,
)
_ALLOWED_WITHOUT_SET = (
    drive_ops.EnableSegments,
    drive_ops.ScanCheckpoint,
    drive_ops.AcceptRollback,
)


@dataclass(frozen=True, slots=True)
class ReplyChannel:
    """Thread-safe callbacks that send replies and take the drive out of service after a failed write.

    The server holds `serving_lock` during each batch of operations. Background jobs take it to use the catalog.
    """

    send: Callable[[Sequence[EncodedReply]], None]
    condemn: Callable[[DriveError], None]
    serving_lock: threading.Lock


class DriveStore:
    """The open slot at `options.path`. Construction raises DriveError if it cannot be opened."""

    def __init__(
        self,
        options: DriveOptions,
        drive_id: bytes,
        shared: DriveResources,
        siblings: Mapping[bytes, DriveStore],
        replies: ReplyChannel,
        ack_record: AckRecord,
        *,
        slot: int | None = None,
        new_cluster: bool = True,
        fresh: bool = True,
    ) -> None:
        """`drive_id` is the slot's id. See Catalog for `slot`, `new_cluster` and `fresh`."""
        self.drive_id = drive_id
        self.path = options.path
        self.siblings = siblings  # the drive's open stores, by id; needs the serving lock
        self.serves_keys = True
        self.failure: DriveError | None = None  # it must acknowledge nothing more
        self._shared = shared
        self._is_detached = False
        self._detaching = threading.Lock()
        self._options = options
        self._replies = replies
        self._ack_record = ack_record
        opened = open_drive(
            options,
            drive_id,
            shared,
            ack_record,
            self.log,
            slot=slot,
            new_cluster=new_cluster,
            fresh=fresh,
        )
        self.catalog = opened.catalog
        self._directory, self._watermarks = opened.directory, opened.watermarks
        self._journal_upkeep = get_journal_upkeep(self.catalog.engine)
        self._space = shared.space
        is_direct = options.direct_io and not options.relaxed
        self.files = ShardFiles(
            options.path,
            shared.arena,
            self._space,
            relaxed=options.relaxed,
            direct_block_bytes=direct_io.direct_io_block_size(options.path) if is_direct else 0,
            threads=shared.threads,
        )
        self.files.arenas = shared.worker_arenas
        self._flusher = WalFlusher(self.catalog, replies.send, self._on_sync_failure, ack_record)
        self._accepts_all_ops = False
        self._gate = PlacementGate(self.catalog)
        handlers = build_catalog_handlers(self.catalog, self._space, time.monotonic)
        self._handlers: dict[type, Callable[..., OpResult]] = handlers | {
            drive_ops.FinishRebuild: partial(
                self._finish_rebuild, handlers[drive_ops.FinishRebuild]
            ),
            drive_ops.Placed: partial(self._gate.run_placed_op, self.run_catalog_op),
            drive_ops.ShardPin: self._postpone_shard_deletion,
            drive_ops.StoreWatermarks: self._watermarks.store_watermarks,
        }
        self._identity = shared.identity
        self._file_reclaimer = FileReclaimer(
            options.path, self.catalog, self.files, self._space, options.unlink_after_s
        )
        self._reclaimer = CatalogReclaimer(
            self.catalog, self._space, self.log, time.monotonic, lambda: shared.slot_count
        )
        self._throttle = WriteThrottle(self.catalog, self._space, shared.ballast, self._compact)
        self._maintenance = self._start_maintenance()
        self._sweeping = False
        self._next_housekeeping = 0.0
        self._checking = threading.Lock()
        self._written_at_upkeep = 0
        if not self.catalog.was_clean:
            self._start_orphan_sweep()

    def _start_maintenance(self) -> SegmentMaintenance:
        record = self._ack_record
        hooks = DriveHooks(
            serving_lock=self._replies.serving_lock,
            # A catalog that may be outdated, or a drive that was condemned, must stay as it is.
            may_run=lambda: (
                record.has_passed_rollback_check and not (record.has_sync_failure or self.failure)
            ),
            reply_after_flush=self._flusher.reply_after_flush,
            schedule_flush=self._flusher.schedule_flush,
            condemn=self._condemn,
            log=self.log,
            copying=self._shared.copying,
        )
        return SegmentMaintenance(self.catalog, self._space, hooks)

    # ---- the serving thread ------------------------------------------------------------------------
    def run_catalog_op(self, op: drive_ops.DriveOp) -> tuple[drive_ops.Reply, bool] | None:
        """Runs a catalog operation and returns (reply, wait for flush), or None for a file operation."""
        if type(op) is drive_ops.Batch:
            return run_batch_as_page(self.run_catalog_op, self._accept_plain_commits, op)
        function = self._handlers.get(type(op))
        if not self._accepts_all_ops and not isinstance(op, _ALLOWED_BEFORE_ROLLBACK_CHECK):
            if not self.serves_keys and not isinstance(op, _ALLOWED_WITHOUT_SET):
                raise DriveError(DriveFault.WRONG_DRIVE, "the slot is in no erasure set")
            if not self._ack_record.has_passed_rollback_check:
                if function and isinstance(op, drive_ops.ReadBacklog) and op.is_unchecked:
                    return function(op)
                raise DriveError(DriveFault.REBUILDING, "the rollback check has not finished")
            self._accepts_all_ops = self.serves_keys
        if self.catalog.placement:
            self._gate.check(op)
        return None if function is None else function(op)

    def _accept_plain_commits(self, commits: Sequence[drive_ops.Commit]) -> dict[bytes, bytes]:
        if not self._accepts_all_ops:
            return {}
        self._gate.check(commits[0])
        return accept_plain_commits(self.catalog, self._space, commits)

    def set_serving(self, serves_keys: bool) -> None:
        """The top store stays open when it is in no erasure set."""
        self.serves_keys = self._watermarks.checks_own = serves_keys
        self._accepts_all_ops = False

    def note_busy_drive(self) -> None:
        self._maintenance.has_clients = True

    def start_file_op(self, call: int, op: drive_ops.DriveOp) -> None:
        """Starts a file operation, which sends its own reply."""
        finish = partial(self._send_reply, call)
        match op:
            case drive_ops.StageOpen():
                data = self.catalog.get_shard_file_row(_validate_data_id(op.data_id))
                # In this order, because a file thread may be completing the file.
                staged = (
                    self.files.is_being_written(op.data_id) or op.data_id in self.catalog.staged
                )
                self.files.open(op, referenced=data is not None, staged=staged, finish=finish)
            case drive_ops.StageFile(sync=sync):
                exists = self.catalog.is_file_referenced(_validate_data_id(sync.data_id))
                on_durable = partial(self._on_file_synced, sync.data_id, sync.size)
                self.files.write_whole_file(op, on_durable, finish, rebuild=exists)
            case drive_ops.StageWrite():
                self.files.write(op, finish)
            case drive_ops.StageSync():
                on_durable = partial(self._on_file_synced, op.data_id, op.size)
                self.files.sync(op, on_durable, partial(self._reply_after_flush, call))
            case drive_ops.StageLink():
                source = self._find_link_source(op).files.file_path(op.source_id)
                on_durable = partial(self._on_file_synced, _validate_data_id(op.data_id), op.size)
                self.files.link(op, source, on_durable, partial(self._reply_after_flush, call))
            case drive_ops.LinkCheck(link):
                other = self._find_link_source(link)
                other.catalog.file_space.note_link(link.source_id)
                paths = other.files.file_path(link.source_id), self.files.file_path(link.data_id)
                self.files.submit_io(partial(check_link, *paths), finish)
            case drive_ops.StageDrop():
                self._drop_staged_file(op.data_id, finish)
            case drive_ops.ShardRead():
                self.files.read(op, finish)
            case drive_ops.ShardCheck():
                if (
                    not self.catalog.is_file_referenced(op.data_id)
                    and self.catalog.rebuilding
                    and op.deep
                ):
                    on_durable = partial(self._on_file_synced, op.data_id, op.size)
                    self.files.restore_from_old_data(
                        op, on_durable, partial(self._reply_after_flush, call)
                    )
                elif not self.catalog.is_file_referenced(op.data_id):
                    # Left by an aborted upload or awaiting deletion: possibly intact, but unreferenced.
                    raise DriveError(DriveFault.NOT_FOUND, f"{op.data_id.hex()} is not stored here")
                else:
                    self.files.verify_whole_file(op, finish)
            case drive_ops.ShardScan():
                self.files.verify_file_range(op, finish)
            case drive_ops.IdentityRead():
                self.files.submit_io(self._identity.read, finish)
            case drive_ops.IdentityWrite():
                self.files.submit_io(partial(self._identity.write, op, self._space), finish)
            case drive_ops.IdentityLogList():
                self.files.submit_io(self._identity.list_segments, finish)
            case drive_ops.IdentityLogRead():
                self.files.submit_io(partial(self._identity.read_segment, op.name), finish)
            case drive_ops.IdentityLogWrite():
                self.files.submit_io(partial(self._identity.write_segment, op, self._space), finish)
            case drive_ops.IdentityLogDelete():
                self.files.submit_io(partial(self._identity.delete_segments, op.names), finish)
            case _:
                raise DriveError(
                    DriveFault.BAD_REQUEST, f"unknown drive operation {type(op).__name__}"
                )

    def _find_link_source(self, op: drive_ops.StageLink) -> DriveStore:
        source = self.siblings.get(op.source_slot)
        if source is None:
            raise DriveError(DriveFault.NOT_FOUND, "the source slot is not on this drive")
        require_linkable(source.catalog, op)
        return source

    def write_batch_and_route_replies(
        self, waiting: list[EncodedReply], now: list[EncodedReply], *, syncs: int = 1
    ) -> None:
        """Writes the pending batch. The caller then sends `now`; replies left in `waiting` follow the flush.

        `syncs` counts the slots of the batch that need a flush. They take turns only if all together are quick.
        """
        self.files.new_batch = self._maintenance.has_clients = True
        if self._space.free_bytes < WATCH_BELOW_BYTES:
            self._throttle.wait_for_space()
        changed = self.catalog.write_pending_batch()
        segments = self.catalog.segments
        if segments.was_changed:
            segments.was_changed = False
            self._maintenance.note_writes(waiting)
        flushed = self._file_reclaimer.queue_released_files() if self.catalog.unlinks else None
        if self._options.relaxed:
            self.catalog.durable = self.catalog.written  # no reply waits for a sync
            if segments.appended_bytes - segments.synced_bytes > RELAXED_UNSYNCED_BYTES:
                self._flusher.schedule_flush()
            now.extend(waiting)
            waiting.clear()
            if flushed is not None:
                flushed()
            return
        here = bool(waiting) and syncs < self._flusher.inline_flushes
        if here:
            self._flusher.flush(answers=True)
            now.extend(waiting)
            waiting.clear()
        elif waiting:
            self._flusher.reply_after_flush(waiting)
        if flushed is not None and here:
            flushed()
        elif flushed is not None:
            self._flusher.schedule_flush([flushed])
        elif changed and not waiting and not here:
            self._flusher.schedule_flush()

    def _finish_rebuild(self, finish: Callable[..., OpResult], op: drive_ops.DriveOp) -> OpResult:
        answer = finish(op)
        # Otherwise the retired files may be the only copy of what the rebuild did not find.
        slots = [each for each in self.siblings.values() if each.is_intact_member]
        if len(slots) >= self._shared.slot_count and not any(
            each.catalog.rebuilding or each.catalog.lacks_data for each in slots
        ):
            folder_files.mark_old_data_obsolete(self._shared.path)
        return answer

    def _postpone_shard_deletion(self, op: drive_ops.ShardPin) -> tuple[drive_ops.Reply, bool]:
        self._file_reclaimer.pin(op.data_ids)
        for data_id in op.data_ids:
            if (staged := self.catalog.staged.get(data_id)) is not None:
                self.catalog.add_staged_file(data_id, staged.size)  # restarts its retention
        return drive_ops.Done(), False

    def _is_catalog_trusted(self) -> bool:
        """Returns False if the catalog is damaged or may be outdated, so that nothing is known to be garbage."""
        return self._ack_record.has_passed_rollback_check and not self.corruption_error

    def _compact(self, timeout_s: float) -> None:
        if self._is_catalog_trusted():
            self._reclaimer.start_and_wait(timeout_s)

    def run_upkeep(self, *, has_turn: bool) -> None:
        """Continues to free deleted data. Every full health check calls this, so it needs no other traffic."""
        is_due = has_turn or self._written_at_upkeep != self.catalog.written
        self._written_at_upkeep = self.catalog.written
        if self._is_catalog_trusted():
            self._file_reclaimer.unlink_due_files()
            if self._space.is_low():
                is_due = True
                self._file_reclaimer.start_quarantine_purge()
            self.catalog.file_space.count_next_page(self.catalog.usage.counted_s)
            if is_due:
                self._reclaimer.start_if_idle()
            self._run_housekeeping()
        if is_due:
            self._maintenance.wake()

    @property
    def has_upkeep(self) -> bool:
        """Whether background work is running, or waits for a later `run_upkeep`."""
        return (
            self._sweeping
            or bool(self.catalog.file_space.released or self._shared.discarded_bytes)
            or self._reclaimer.has_work
            or self._maintenance.has_work
            or (self._journal_upkeep is not None and self._journal_upkeep.has_work)
        )

    def set_resting(self, is_resting: bool) -> None:
        self.catalog.engine.is_resting = is_resting
        if self._journal_upkeep is not None:
            self._journal_upkeep.set_resting(is_resting)

    def _measure_space(self) -> tuple[int, int]:
        """Returns the drive's (live, reclaimable) bytes, from counters."""
        files, segments = self.catalog.file_space, self.catalog.segments.table
        shares = [
            (files.live_bytes, files.released_bytes),
            (segments.live_bytes, segments.garbage_bytes),
            self._reclaimer.measure_space(),
        ]
        return sum(live for live, _ in shares), sum(reclaimable for _, reclaimable in shares)

    def _drop_staged_file(self, data_id: bytes, finish: ResultCallback) -> None:
        referenced = self.catalog.get_shard_file_row(data_id) is not None
        if (staged := self.catalog.staged.get(data_id)) is not None:
            self.catalog.drop_staged_file(data_id)
            if not referenced:
                self.catalog.release_shard_file(data_id, staged.size)
        if not self.files.discard_staged(data_id, finish):
            finish(drive_ops.Done())

    def _run_housekeeping(self) -> None:
        now = time.monotonic()
        if now < self._next_housekeeping:
            return
        self._next_housekeeping = now + limits.DRIVE_HOUSEKEEPING_S
        for data_id in self.files.list_idle_open_files(limits.DRIVE_STAGE_IDLE_S):
            self.files.discard_staged(data_id, lambda _: None)
        find_cutoff_s = self._file_reclaimer.find_cutoff_s
        if not self._options.no_parity:
            folder_files.quarantine_old_data(
                self._options.path, find_cutoff_s(DRIVE_RETIRED_KEEP_S)
            )
        old = find_cutoff_s(limits.DRIVE_STAGED_KEEP_S)
        for data_id, staged in list(self.catalog.staged.items()):
            if staged.since_s < old:
                self._drop_staged_file(data_id, lambda _: None)
        self._file_reclaimer.start_quarantine_purge()

    def detach(self) -> None:
        """Takes the store out of service without waiting. Operations in progress fail, but do not condemn the drive."""
        with self._detaching:
            self._is_detached = True
        self._maintenance.stop(0)
        for data_id in self.files.list_idle_open_files(-math.inf):
            self.files.discard_staged(data_id, lambda _: None)

    def close_detached(self, timeout_s: float) -> None:
        """Needs no serving lock. Errors are left to the next opening, if there is one."""
        with self._checking:
            self.close_or_log(timeout_s)

    def close_or_log(self, timeout_s: float) -> None:
        """Closing fails on a drive that is broken, full or unmounted."""
        try:
            self.close(timeout_s)
        except Exception as error:  # rocksdict raises plain exceptions
            self.log(f"not closed cleanly: {error}")

    def close(self, timeout_s: float) -> None:
        """Closes cleanly if that is possible within the timeout. Otherwise the next start runs a sweep."""
        is_maintenance_stopped = self._maintenance.stop(timeout_s)
        with contextlib.suppress(DriveError):  # the next start reports what could not be saved
            self._check_open_files()
        self._reclaimer.stop(timeout_s)
        tidy = (
            self._flusher.stop(timeout_s)
            and is_maintenance_stopped
            and not (self._sweeping or self.failure)
            and not self.files.count_open_files()
        )
        written = False
        try:
            if tidy:
                self.catalog.write_pending_batch()
                self.catalog.engine.sync_wal()
                if (
                    not self._is_detached
                ):  # after a move there are many, and requests may be waiting
                    self._file_reclaimer.unlink_all_files()
                written = True
        finally:
            try:
                self.catalog.close(clean=written)
            finally:
                os.close(self._directory)

    # ---- other threads ------------------------------------------------------------------------------
    def _send_reply(self, call: int, result: drive_ops.Reply | DriveError) -> None:
        self._replies.send([(call, self._encode_result(result))])

    def _reply_after_flush(self, call: int, result: drive_ops.Reply | DriveError) -> None:
        answer = (call, self._encode_result(result))
        if isinstance(result, DriveError) or self._options.relaxed:
            self._replies.send([answer])
            return
        with self._detaching:
            if not (self._is_detached or self.failure):
                self._flusher.reply_after_flush([answer])
                return
        self._send_reply(call, DriveError(DriveFault.WRONG_DRIVE, "the slot was closed"))

    def _condemn(self, error: DriveError) -> None:
        if not self._is_detached:
            self.fail(error)

    def fail(self, error: DriveError) -> None:
        """Takes this slot out of service, or the drive if the device may be at fault or no other slot is intact."""
        others = (each for each in list(self.siblings.values()) if each is not self)
        if error.fault in CATALOG_DAMAGE and any(each.is_intact_member for each in others):
            self.failure = self.failure or DriveError(error.fault, error.detail)
        else:
            self._replies.condemn(error)

    def _encode_result(self, result: drive_ops.Reply | DriveError) -> bytes:
        if isinstance(result, DriveError):
            if mentions_no_space(result.detail):
                self._space.was_refused = True
            if result.condemns:
                self._condemn(result)
            return drive_ops.encode(result.to_reply())
        return drive_ops.encode(result)

    def _on_sync_failure(self, error: DriveError, replies: Sequence[EncodedReply]) -> None:
        self.fail(error)
        failed = drive_ops.encode(error.to_reply())
        self._replies.send([(call, failed) for call, _ in replies])

    def _on_file_synced(self, data_id: bytes, size: int) -> None:
        self.catalog.add_staged_file(data_id, size)
        self._ack_record.record_file_sync(data_id)

    @property
    def is_intact_member(self) -> bool:
        return self.serves_keys and not self.corruption_error

    @property
    def corruption_error(self) -> DriveError | None:
        """Returns the `failure`, or an error if part of the catalog is unreadable. Then the rest is still served."""
        damage = self.catalog.engine.damage
        if self.failure or not damage:
            return self.failure
        return DriveError(DriveFault.CORRUPT, f"part of the catalog is unreadable ({damage})")

    def require_in_place(self) -> None:
        try:
            opened, there = os.fstat(self._directory), os.stat(self._options.path)
            if (opened.st_dev, opened.st_ino) == (there.st_dev, there.st_ino):
                return
            fault, detail = DriveFault.WRONG_DRIVE, "the path now refers to another directory"
        except OSError as error:
            fault, detail = DriveFault.IO, str(error)
        if not self._is_detached:
            raise DriveError(fault, detail, condemns=True)

    def check_health(self, drive: DriveHealthReport) -> DriveHealthReport | None:
        """Adds this slot's figures to the drive's. Returns None if it was detached. Raises DriveError."""
        if self._is_detached:  # without waiting until it is closed
            return None
        with self._checking:
            return None if self._is_detached else self._check_files_and_report(drive)

    def _check_files_and_report(self, drive: DriveHealthReport) -> DriveHealthReport:
        self._check_open_files()
        catalog = self.catalog
        live_bytes, reclaimable_bytes = self._measure_space()
        return replace(
            drive,
            keys_estimate=catalog.engine.estimate_key_count(),
            undecided=len(catalog.in_doubt),
            repair_queue=catalog.queue_depth,
            rebuilding=catalog.rebuilding,
            scrub=catalog.scrub,
            counted_s=catalog.usage.counted_s,
            rollback_checked=self._ack_record.has_passed_rollback_check,
            lacks_data=catalog.lacks_data,
            live_bytes=live_bytes,
            reclaimable_bytes=reclaimable_bytes,
            needs_recount=catalog.usage.needs_checksums,
            uses_segments=catalog.uses_segments,
            unconverted_bytes=catalog.estimate_unconverted_bytes(),
            journal_problem=self._journal_upkeep.problem if self._journal_upkeep else "",
        )

    def _check_open_files(self) -> None:
        for owner in (self.catalog.segments, self.catalog.engine):
            for message in owner.check_open_files():
                self.log(f"{message}. Keep other programs out of the drive's folder")

    def log(self, message: str) -> None:
        log_for_drive(self._options.path, message)

    def _start_orphan_sweep(self) -> None:
        """Starts a thread that quarantines files that were unknown to the catalog when it was opened."""
        self._sweeping = True
        known = frozenset((*self.catalog.staged, *self.catalog.file_space.released))
        seen: set[bytes] = set()
        self.files.seen = seen
        engine = self.catalog.engine

        def owned(data_id: bytes) -> bool:
            return (
                data_id in seen
                or data_id in known
                or any(
                    engine.get(kind + data_id) is not None
                    for kind in (row_format.DATA, row_format.RELEASED)
                )
            )

        def run() -> None:
            try:
                moved = orphan_sweep.quarantine_orphans(
                    self._options.path, owned, seen.__contains__
                )
            except (OSError, DriveError) as error:
                self.log(f"sweep: {error}")
                return
            finally:
                self.files.seen = None
            self._sweeping = False
            if moved and self._options.no_parity:
                self.log(
                    f"{moved} orphaned shard files quarantined; complete ones stay in "
                    f"{folder_files.QUARANTINE}/ until you delete them"
                )
            elif moved:
                self.log(f"{moved} orphaned shard files quarantined")

        threading.Thread(target=run, name="sweep", daemon=True).start()


def log_for_drive(path: str, message: str) -> None:
    print(f"drive {path}: {message}", file=sys.stderr, flush=True)


def _validate_data_id(data_id: bytes) -> bytes:
    if len(data_id) not in DATA_ID_LENGTHS:
        raise DriveError(DriveFault.BAD_REQUEST, f"invalid data id length: {len(data_id)} bytes")
    return data_id
