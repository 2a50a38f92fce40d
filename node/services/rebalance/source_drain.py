"""Coordinates the scans and deletions that empty one source of a move (node.services.rebalance.job).

A scan's cursor is stored. Pending deletions are not: after a crash, the next scan finds those keys again.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from node.base.errors import HoldfastError, QuorumLost
from node.base.limits import (
    DRIVE_UNLINK_AFTER_S,
    GIB,
    MAX_PENDING_MOVE_DELETES,
    MIB,
    MOVE_GRACE_S,
    REDUNDANCY_SCAN_PAGE,
)
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.placement import find_voting_slots
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.jobs.key_ranges import find_range_end
from node.services.jobs.progress import Progress
from node.services.rebalance import key_mover
from node.services.rebalance.key_mover import DeleteRequest, MisplacedKey, MoveRequest, MoveResult

# With a stored layout, listings scan previous sets first and need no grace. This covers commit notifications.
DELETE_DELAY_S = 0.25
RESCAN_S = 60.0  # after a scan that found nothing, while earlier requests may still add keys
DELETE_RANGE_KEYS = REDUNDANCY_SCAN_PAGE
BUSY_RANGE_KEYS = 128  # clients wait while a drive lists a range
CURSOR_DEADLINE_S = 10.0
CURSOR_PREFIX = "rebalance/set-"
MAX_PENDING_BYTES = 16 * GIB
_PENDING_SHARE = 1 / 16  # of a drive's free space, which several ranges and sources use at once


@dataclass(slots=True)
class RebalanceStatus:
    """What this node has moved since the placement changed."""

    revision: int = 0  # 0: not rebalancing
    moved: int = 0
    moved_bytes: int = 0
    problem: str = ""


class _Scan(msgspec.Struct):
    """One scan of an erasure set, as it is stored. The counts cover at least the keys up to `after`."""

    revision: int
    proof: bool  # started when no key could arrive in a previous set
    began_s: float  # wall clock
    after: bytes = b""
    seen: int = 0
    misplaced: int = 0
    failed: str = ""  # a key that could not be moved, and why
    shard_bytes: dict[int, int] = {}  # see MoveResult


class SourceDrain:
    """The state of one source during one move. It is the RangeSource of its scans."""

    def __init__(
        self,
        cluster: Cluster,
        drives: DriveDispatcher,
        documents: DocumentStore,
        job: JobHandle,
        status: RebalanceStatus,
        index: int,
    ) -> None:
        self._cluster, self._clock = cluster, cluster.clock
        self._drives, self._documents, self._job = drives, documents, job
        self._status, self.index = status, index
        self._cursor_name = f"{CURSOR_PREFIX}{index}"
        self._scan: _Scan | None = None
        self._may_resume = True
        self._knows_all_copies = False  # each that the scan has found is deleted, pending or held
        self._stopped_at: bytes | None = None  # the scan continues here after the pending deletions
        self._total_keys = 0  # the first estimate
        self._rescan_at = 0.0
        self._copied_at = -math.inf
        self._pending: dict[MisplacedKey, float] = {}  # monotonic deletion times
        self._pending_bytes = 0
        self._held: dict[MisplacedKey, float] = {}  # the same for documents
        self._holds_documents = False
        self.subject = f"erasure set {index}"
        self.is_proven = False
        self.has_moved_objects = False
        self.failed = ""  # from the last complete scan
        self.shard_bytes: dict[int, int] = {}  # from the same
        self.kept = ""  # a previous copy that the latest deletions had to keep, and why
        self._has_kept_copies = False

    @property
    def _view(self) -> SetView:
        """It is not kept, because a view counts as a request under its placement."""
        return key_mover.get_source_view(self._cluster, self._status.revision, self.index)

    @property
    def is_idle(self) -> bool:
        return bool(self._rescan_at) and not self._scan and not self._pending

    def track(self, done: int = 0) -> Progress:
        known = self._cluster.topology.sets_by_index.get(self.index)
        ids = {slot.slot_id for slot in known.slots} if known else set()
        reports = [each.usage for each in self._drives.local_slots() if each.slot_id in ids]
        total = max((report.keys_estimate for report in reports if report), default=0)
        # The catalog's estimate grows with the move's own writes, although no key is added.
        self._total_keys = self._total_keys or total
        return self._job.track(self.subject, total=min(total, self._total_keys), done=done)

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + CURSOR_DEADLINE_S

    async def advance(self, until: float, *, is_closed: bool, holds_documents: bool) -> None:
        """Deletes the copies that are due, or else scans. `is_closed`: no key can arrive in a previous set."""
        now, self._holds_documents = self._clock.monotonic(), holds_documents
        if not holds_documents:
            self._pending, self._held = self._pending | self._held, {}
        if due := [key for key, at in self._pending.items() if at <= now]:
            await self._delete(due, until)
        elif self._is_scan_due(is_closed):
            self._scan = self._scan or await self._begin_or_resume_scan(is_closed)
            await self._continue_scan(self._scan, until)
        if self._knows_all_copies and not (self._scan or self._pending or self.failed):
            self.has_moved_objects = True

    def _is_scan_due(self, is_closed: bool) -> bool:
        if self.is_proven or self._job.paused or len(self._pending) >= MAX_PENDING_MOVE_DELETES:
            return False
        if self._scan is not None:
            return True
        if self._pending or (self._held and self.has_moved_objects):
            return False  # a scan would only find these keys again
        return is_closed or self._clock.monotonic() >= self._rescan_at

    async def _delete(self, due: list[MisplacedKey], until: float) -> None:
        deletions = _DeleteRanges(self._status.revision, self.index, self._pending, due)
        try:
            await self._job.run_ranges(deletions, 0, until=until)
        finally:
            self._pending_bytes = 0
            if deletions.failure:
                self.kept, self._knows_all_copies = deletions.failure, False
                self._has_kept_copies = True
            elif self._pending.keys().isdisjoint(due):
                self.kept = ""  # the next scan shows whether its cause remains

    async def _begin_or_resume_scan(self, is_proof: bool) -> _Scan:
        if is_proof and self._cluster.topology.has_layout:
            await self._store_seal()
        scan = _Scan(self._status.revision, is_proof, self._clock.now())
        if self._may_resume:
            self._may_resume = False
            with suppress(HoldfastError):  # the document may be in a set that is offline
                found = await self._documents.read(self._cursor_name, deadline=self._new_deadline())
                stored = found and msgspec.json.decode(found.data, type=_Scan)
                if stored and stored.revision == scan.revision:
                    scan = stored
        self._knows_all_copies = not scan.misplaced
        self.track().finish()
        self.track(scan.seen)
        return scan

    async def _store_seal(self) -> None:
        """Raises QuorumLost unless every read quorum of the set now includes a sealed drive."""
        view = self._view
        sealed = len(await find_voting_slots(self._cluster, view))
        if sealed <= view.n // 2:
            raise QuorumLost(
                f"cannot seal erasure set {view.index}: {sealed} of {view.n} drives are available, "
                f"{view.n // 2 + 1} needed; reconnect or replace the others"
            )

    async def _continue_scan(self, scan: _Scan, until: float) -> None:
        try:
            has_ended = await self._job.run_ranges(self, scan.after, until=until)
        finally:
            stopped_at, self._stopped_at = self._stopped_at, None
        if not has_ended:
            return
        if stopped_at is not None:
            await self.save_cursor(stopped_at)
            return
        self._scan, self.failed, self.shard_bytes = None, scan.failed, scan.shard_bytes
        if scan.after:
            with suppress(HoldfastError):  # otherwise the next coordinator repeats its end
                deadline = self._new_deadline()
                await self._documents.delete(self._cursor_name, expected=None, deadline=deadline)
        if not scan.misplaced:
            self.kept, self._rescan_at = "", self._clock.monotonic() + RESCAN_S
            self.is_proven, self._has_kept_copies = scan.proof, False

    def _measure_pending_limit(self) -> int:
        """Returns how many object bytes may exist twice, or 0 for any amount. Sets may share their drives."""
        view = self._view
        if not view.stamp:
            return 0
        ids, limit = {slot.drive_id for slot in view.slots}, MAX_PENDING_BYTES
        for drive in self._drives.local_drives():
            if drive.drive_id in ids and (usage := drive.usage):
                # Slow down while deleted copies await their unlink.
                room = max(usage.free_bytes - usage.reclaimable_bytes, usage.free_bytes // 4)
                limit = min(limit, int(room * _PENDING_SHARE) * view.geometry.k)
        return max(limit, MIB)

    def _stop_at(self, cursor: bytes) -> None:
        self._stopped_at = cursor if self._stopped_at is None else min(cursor, self._stopped_at)

    # ---- the ranges of a scan ----
    async def plan_range(self, cursor: bytes) -> tuple[bytes, bytes | None]:
        scan, view = self._scan, self._view
        keys = BUSY_RANGE_KEYS if self._job.are_clients_busy else REDUNDANCY_SCAN_PAGE
        assert scan is not None
        limit = self._measure_pending_limit()
        is_over = len(self._pending) >= MAX_PENDING_MOVE_DELETES or 0 < limit <= self._pending_bytes
        end: bytes | None
        if is_over or self._stopped_at is not None:
            self._stop_at(cursor)
            end, following, keys = cursor, None, 1  # an empty range ends the run
        else:
            end = following = await find_range_end(self._cluster, view, cursor, keys=keys)
        # A process that knows the seal passes it to every drive that it scans.
        sealed = scan.revision if scan.proof and view.stamp else 0
        request = MoveRequest(
            scan.revision, view.index, scan.began_s, cursor, end, keys, sealed, limit
        )
        return key_mover.encode(request), following

    async def record_result(self, request: bytes, result: bytes) -> bytes | None:
        asked, moved = key_mover.decode_request(request), key_mover.decode_move_result(result)
        scan = self._scan
        assert scan is not None and isinstance(asked, MoveRequest)
        self._schedule_deletions(moved)
        scan.misplaced += moved.misplaced
        # The latest deletions may yet free space. After that, other keys and targets get their turn.
        expects_space = self._clock.monotonic() < self._copied_at + DRIVE_UNLINK_AFTER_S
        if moved.is_cut_short or (moved.lacks_space and expects_space and asked.max_bytes):
            self._stop_at(asked.after)
        if self._stopped_at is not None and self._stopped_at <= asked.after:
            self.track().add(0, moved.moved_bytes)
            return None  # the range is repeated
        scan.seen += moved.seen
        scan.failed = moved.failed or scan.failed
        for target, size in moved.shard_bytes.items():
            scan.shard_bytes[target] = max(size, scan.shard_bytes.get(target, 0))
        self.track().add(moved.seen, moved.moved_bytes)
        if moved.rest_after is None:
            return None
        return key_mover.encode(msgspec.structs.replace(asked, after=moved.rest_after))

    def _schedule_deletions(self, result: MoveResult) -> None:
        now = self._clock.monotonic()
        due = now + (DELETE_DELAY_S if self._cluster.topology.has_layout else MOVE_GRACE_S)
        for one in result.moved:
            if not self._has_kept_copies and one not in self._held:  # each scan finds those again
                self._status.moved += 1
            if not (self._holds_documents and one.is_document):
                self._pending[one] = due
            elif len(self._held) < MAX_PENDING_MOVE_DELETES:
                self._held[one] = due
        if result.moved_bytes:
            self._copied_at = now
            self._status.moved_bytes += result.moved_bytes
            self._pending_bytes += result.moved_bytes if self._pending else 0

    async def save_cursor(self, cursor: bytes) -> None:
        assert self._scan is not None
        cursor = cursor if self._stopped_at is None else min(cursor, self._stopped_at)
        if cursor != self._scan.after:
            self._scan.after, name = cursor, self._cursor_name
            with suppress(HoldfastError):  # losing it only repeats work
                data, deadline = msgspec.json.encode(self._scan), self._new_deadline()
                await self._documents.write(name, data, expected=None, deadline=deadline)


@dataclass(slots=True)
class _DeleteRanges:
    """Plans the deletion of previous copies, and removes them from `pending`. The cursor is an index into `due`."""

    revision: int
    set_index: int
    pending: dict[MisplacedKey, float]
    due: list[MisplacedKey]
    failure: str = ""

    async def plan_range(self, cursor: int) -> tuple[bytes, int | None]:
        end = cursor + DELETE_RANGE_KEYS
        request = DeleteRequest(self.revision, self.set_index, self.due[cursor:end])
        return key_mover.encode(request), end if end < len(self.due) else None

    async def record_result(self, request: bytes, result: bytes) -> None:
        self.failure = result.decode() or self.failure
        deleted = key_mover.decode_request(request)
        assert isinstance(deleted, DeleteRequest)
        for key in deleted.keys:
            self.pending.pop(key, None)

    async def save_cursor(self, cursor: int) -> None:
        """Stores nothing, because a scan finds the copies that remain."""
