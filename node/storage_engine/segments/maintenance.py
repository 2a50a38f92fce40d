"""Chooses and paces a drive's background work on segments, one job at a time.

    state of the drive      segments that are compacted
    clients are writing     those that are at least half garbage
    space is low            the one with the most garbage, using the reserve; writes slow down if it falls behind
    idle                    all with garbage: holes are punched, and a segment is copied if that frees too little

Without room for copies, holes are punched too. Conversion and the audit of the counters take the remaining time.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from node.base import limits
from node.base.limits import MIB
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.segment_table import SegmentUsage
from node.storage_engine.catalog.wal_flusher import EncodedReply
from node.storage_engine.errors import DriveError
from node.storage_engine.folder_files import FreeSpace
from node.storage_engine.segments.audit import SegmentAuditor
from node.storage_engine.segments.compaction import Compactor
from node.storage_engine.segments.conversion import BlobConverter
from node.storage_engine.segments.copier import ShardCopier
from node.storage_engine.segments.holes import HolePuncher, survey_index
from node.storage_engine.segments.ranking import GarbageRanking
from node.storage_engine.segments.worker import MaintenanceThread, Step, Steps

BUSY_GARBAGE_SHARE = 0.5  # copying then writes at most one byte for each that it frees
IDLE_GARBAGE_SHARE = 0.05
MIN_GARBAGE_SHARE = 0.01  # even when space is low
# Of a segment's garbage. Holes free only whole blocks, and the tombstones take some of the freed space.
MIN_PUNCHED_SHARE = 0.93
IDLE_AFTER_S = 5.0  # without a shard being stored or released
# Space is low below this much above the reserve. More would leave less room for garbage, and so raise the copying.
LOW_SPACE_FRACTION = 0.02
LOW_SPACE_SEGMENTS = 4
CLIENT_SPACE_FRACTION = 0.01  # above the reserve; conversion leaves it to the clients
THROTTLE_SHORTAGE = 0.25  # the rest of the low space absorbs the writes in flight
THROTTLE_GARBAGE_SHARE = (
    0.1  # with less, the drive is really full, and delaying writes would not help
)
MAX_WRITE_DELAY_S = 1.0
PAUSE_FACTOR = 3.0  # times a step's duration, if clients are active
RETRY_AFTER_S = 60.0
_SEARCH_PAUSE_S = 20e-6  # for each segment, after a search that found nothing
_CONVERSION, _AUDIT = -1, -2  # in place of a segment number, for jobs that have none


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveHooks:
    """What maintenance needs from the open drive. The functions are thread-safe."""

    serving_lock: threading.Lock
    may_run: Callable[[], bool]
    reply_after_flush: Callable[[Sequence[EncodedReply]], None]
    schedule_flush: Callable[[], None]
    condemn: Callable[[DriveError], None]
    log: Callable[[str], None]
    # The bytes that each slot's job may copy, since all use one reserve. Needs the serving lock.
    copying: dict[object, int] = field(default_factory=dict)


class SegmentMaintenance:
    """Callers hold the serving lock, except for `run_step`. They set `has_clients` for every batch of operations."""

    def __init__(self, catalog: Catalog, space: FreeSpace, hooks: DriveHooks) -> None:
        self._catalog = catalog
        self._segments = catalog.segments
        self._space = space
        self._hooks = hooks
        self._copier = ShardCopier(catalog, time.monotonic)
        self._compactor = Compactor(catalog, self._copier)
        self._ranking = GarbageRanking(catalog.segments.table)
        self._puncher = HolePuncher(catalog)
        self._converter = BlobConverter(catalog, self._copier, self._measure_room_to_convert)
        self._auditor = SegmentAuditor(catalog, self._copier, hooks.log)
        self.has_clients = False
        self._job: Steps | None = None
        self._subject = _AUDIT  # of the job
        self._result: Any = None  # of the job's last step
        self._in_step = threading.Lock()
        self._is_stopped = False
        self._retry_at: dict[int, float] = {}  # by subject
        self._idle_from = time.monotonic() + IDLE_AFTER_S
        self._next_file_check = 0.0
        self._next_search = 0.0
        self._searched: object = None  # the state in which nothing was found
        self._may_throttle = False  # the job frees enough space to be worth waiting for
        self._noted_bytes = 0
        self._owed_progress = 0  # the compactor's progress at which delayed replies are sent
        self._delayed: list[EncodedReply] = []
        self._delayed_until = 0.0
        self._thread = MaintenanceThread(self.run_step)

    # ---- the serving thread ----
    @property
    def has_work(self) -> bool:
        return self._job is not None or bool(self._retry_at)

    def wake(self) -> None:
        """Looks for work. Every health check calls this, so an idle drive needs no other traffic."""
        if self._catalog.uses_segments:
            self._thread.wake()

    def note_writes(self, waiting: list[EncodedReply]) -> None:
        """Notes a batch that stored or released shards. Takes over its `waiting` replies if compaction is behind."""
        now = time.monotonic()
        self._idle_from = now + IDLE_AFTER_S
        appended = self._segments.appended_bytes - self._noted_bytes
        self._noted_bytes += appended
        shortage = self._measure_shortage()
        if shortage > 0 and self._job is None and now >= self._next_search:
            self._thread.wake()
        if shortage > THROTTLE_SHORTAGE and self._may_throttle and appended and waiting:
            # Writers that outran compaction would reach the reserve and be refused. They get half of what it frees.
            progress = self._compactor.progress_bytes
            self._owed_progress = max(self._owed_progress, progress) + 2 * appended
            if not self._delayed:
                self._delayed_until = now + MAX_WRITE_DELAY_S
            self._delayed += waiting
            waiting.clear()

    def stop(self, timeout_s: float) -> bool:
        """Ends all work. Returns False if a step is stuck in the device."""
        self._is_stopped = True
        self._hooks.copying.pop(self, None)
        self._thread.stop()
        self._send_delayed_replies()
        if not self._in_step.acquire(timeout=timeout_s):
            return False
        self._in_step.release()
        return True

    # ---- the maintenance thread ----
    def run_step(self) -> float | None:
        """Continues the work by one step. Returns the pause before the next, or None if there is nothing to do."""
        with self._hooks.serving_lock:
            if self._is_stopped:
                return None
            began = time.monotonic()
            step = self._find_next_step() if self._hooks.may_run() else None
            self._may_throttle &= step is not None
            is_paid = self._compactor.progress_bytes >= self._owed_progress
            if is_paid or not self._may_throttle or began >= self._delayed_until:
                self._send_delayed_replies()
            if step is None:
                return None
            # A job that frees little keeps its pace, so that a full drive still serves reads.
            hurries = self._measure_shortage() > 0 and (self._may_throttle or self._subject < 0)
            yields, self.has_clients = self.has_clients and not hurries, False
            self._in_step.acquire()
        try:
            self._result = step()
        except DriveError as error:
            self._result = error
            if error.condemns:
                self._hooks.condemn(error)
        finally:
            self._in_step.release()
        return PAUSE_FACTOR * (time.monotonic() - began) if yields else 0.0

    def _send_delayed_replies(self) -> None:
        self._owed_progress = 0
        if self._delayed:
            replies, self._delayed = self._delayed, []
            self._hooks.reply_after_flush(replies)

    def _find_next_step(self) -> Step | None:
        """Runs jobs up to their next step, and writes their changes to the catalog."""
        try:
            while self._job is not None or self._start_job():
                step = self._resume_job()
                if self._catalog.write_pending_batch():
                    self._hooks.schedule_flush()
                if step is not None:
                    return step
        except DriveError as error:  # a write or statvfs failed
            self._hooks.log(f"segment maintenance stopped: {error}")
            if error.condemns:
                self._hooks.condemn(error)
        return None

    def _resume_job(self) -> Step | None:
        assert self._job is not None
        result, self._result = self._result, None
        try:
            is_error = isinstance(result, DriveError)
            return self._job.throw(result) if is_error else self._job.send(result)
        except StopIteration:
            self._job = None
        except DriveError as error:
            self._job = None
            if error.condemns:
                raise
            self._retry_at[self._subject] = time.monotonic() + RETRY_AFTER_S
            names = {_CONVERSION: "conversion", _AUDIT: "segment audit"}
            name = names.get(self._subject, f"compaction of segment {self._subject}")
            self._hooks.log(f"{name} postponed: {error}")
        return None

    # ---- the choice of work ----
    def _start_job(self) -> bool:
        self._may_throttle = False
        self._hooks.copying.pop(self, None)
        if self._catalog.engine.damage:
            return False  # rows may be missing, so nothing can be known to be garbage
        now = time.monotonic()
        for subject in [subject for subject, at in self._retry_at.items() if at <= now]:
            del self._retry_at[subject]
            self._searched = None
        self._space.refresh()
        is_low = self._measure_shortage() > 0
        audit_from = None if _AUDIT in self._retry_at else self._segments.audit_from
        if now >= self._next_file_check or self._segments.needs_file_check:
            self._next_file_check = now + limits.DRIVE_HOUSEKEEPING_S
            self._subject, self._job = _AUDIT, self._auditor.check_files()
        elif (found := self._choose_reclamation(now, is_low)) is not None:
            self._subject, self._job = found
            self._hooks.copying[self] = self._segments.table.get(self._subject).live
        elif self._may_convert():
            self._subject, self._job = _CONVERSION, self._converter.convert_next_page()
        elif audit_from is not None:
            self._subject, self._job = _AUDIT, self._auditor.audit_next_counter(audit_from)
        return self._job is not None

    def _may_convert(self) -> bool:
        is_due = self._catalog.is_converting and _CONVERSION not in self._retry_at
        return is_due and self._measure_room_to_convert() > 0

    def _measure_room_to_convert(self) -> int:
        """Returns how much conversion may write now. The converted blobs are freed later, in bulk."""
        total_bytes, free_bytes = self._space.refresh()
        return free_bytes - self._space.reserve_bytes - int(CLIENT_SPACE_FRACTION * total_bytes)

    def _measure_shortage(self) -> float:
        """Returns 0 where space becomes low, and 1 where it reaches the reserve."""
        space = self._space
        wanted = max(
            LOW_SPACE_FRACTION * space.total_bytes,
            LOW_SPACE_SEGMENTS * self._segments.segment_bytes,
        )
        return 1 - (space.free_bytes - space.reserve_bytes) / wanted

    def _choose_reclamation(self, now: float, is_low: bool) -> tuple[int, Steps] | None:
        table, is_idle = self._segments.table, now >= self._idle_from
        state = (table.version, is_low, is_idle, self._measure_unclaimed_space().bit_length())
        if state == self._searched or now < self._next_search:
            return None
        best = self._find_most_garbage(MIN_GARBAGE_SHARE if is_low else BUSY_GARBAGE_SHARE)
        usage = None if best is None else table.get(best)
        lacks_room = usage is not None and not self._has_room_to_copy(usage.live)
        number = self._find_most_garbage(0.0, only_new=True) if is_idle or lacks_room else None
        if number is not None:
            return number, self._punch_or_compact(number)
        if best is None or usage is None or lacks_room:
            self._searched, self._next_search = state, now + _SEARCH_PAUSE_S * len(table)
            return None
        share = usage.garbage / max(1, usage.size - usage.holes)
        self._may_throttle = share >= THROTTLE_GARBAGE_SHARE
        return best, self._compactor.compact_segment(best)

    def _find_most_garbage(self, min_share: float, *, only_new: bool = False) -> int | None:
        segments = self._segments
        growing = () if only_new else (segments.active_number, self._copier.output)

        def is_eligible(number: int, usage: SegmentUsage) -> bool:
            if usage.live and number in segments.missing:
                return False  # repair empties it
            if number in growing and usage.garbage < segments.segment_bytes // 4:
                return False  # it would only be replaced by another small segment
            return number not in self._retry_at

        return self._ranking.find_most_garbage(min_share, is_eligible, only_new=only_new)

    def _measure_unclaimed_space(self) -> int:
        claims = self._hooks.copying
        return max(0, self._space.free_bytes - sum(claims.values()) + claims.get(self, 0))

    def _has_room_to_copy(self, live: int) -> bool:
        """Returns whether copies fit, with some of the reserve left for the catalog."""
        left = self._measure_unclaimed_space() - live
        return not live or left >= max(MIB, self._space.reserve_bytes // 4)

    def _punch_or_compact(self, number: int) -> Steps:
        """Punches holes in a segment, or compacts it if it is mostly garbage or holes would free too little."""
        usage = self._segments.table.get(number)
        dead = usage.size - usage.live
        may_copy = self._has_room_to_copy(usage.live) and dead >= IDLE_GARBAGE_SHARE * usage.size
        if usage.live and not (may_copy and dead >= BUSY_GARBAGE_SHARE * usage.size):
            survey = yield from survey_index(self._segments.table, number)
            can_punch = self._puncher.is_supported and survey.is_consistent
            if not may_copy or (can_punch and survey.hole_bytes >= MIN_PUNCHED_SHARE * dead):
                yield from self._puncher.punch_holes(number, survey)
                return
        yield from self._compactor.compact_segment(number)
