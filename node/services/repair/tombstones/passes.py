"""Plans the ranges of one pass over an erasure set's tombstones, and stores the cursor from which it resumes."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from node.base.errors import QuorumLost
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.repair.tombstones import ranges as tombstone_ranges
from node.services.repair.tombstones.ranges import (
    COLLECT_DEADLINE_S,
    COLLECT_PAGE,
    RangeOutcome,
    TombstoneRange,
)

CATCH_UP_RANGE = 8 * COLLECT_PAGE  # tombstones per range while clients delete in bulk
CURSOR_PREFIX = "tombstones/"
_EMPTY_PAGES = 16  # read for one range, before the cursor moves without finding anything


class PassCursor(msgspec.Struct, frozen=True):
    """The drives whose index a pass has yet to read, and the last key on the first of them.

    The pass collects tombstones written until `before_s`, so it ends even if clients keep deleting.
    """

    slots: tuple[int, ...]
    before_s: float
    after: bytes = b""


class CursorStore:
    """Keeps the cursor of one set in a system document. Only a pass that takes several seconds writes it."""

    def __init__(self, cluster: Cluster, documents: DocumentStore, set_index: int) -> None:
        self._clock = cluster.clock
        self._documents = documents
        self._name = f"{CURSOR_PREFIX}{set_index}"
        self._is_loaded = False
        self._cursor: PassCursor | None = None

    async def load(self) -> PassCursor | None:
        """Returns the cursor of the unfinished pass, if there is one."""
        if not self._is_loaded:
            document = await self._documents.read(self._name, deadline=self._new_deadline())
            if document is not None:
                self._cursor = msgspec.json.decode(document.data, type=PassCursor | None)
            self._is_loaded = True
        return self._cursor

    async def save(self, cursor: PassCursor | None) -> None:
        if cursor != self._cursor:
            self._cursor, data = cursor, msgspec.json.encode(cursor)
            deadline = self._new_deadline()
            await self._documents.write(self._name, data, expected=None, deadline=deadline)

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + COLLECT_DEADLINE_S


class TombstonePass:
    """The RangeSource of one run. It finds tombstones on one drive: collectable ones are on all or nearly all."""

    def __init__(
        self,
        cluster: Cluster,
        job: JobHandle,
        view: SetView,
        cursors: CursorStore,
        depth: int,
        on_outcome: Callable[[RangeOutcome], None],
    ) -> None:
        """`depth` is the number of tombstones on one drive at the start."""
        self._cluster = cluster
        self._job = job
        self._view = view
        self._cursors = cursors
        self._on_outcome = on_outcome
        self._first_depth = self._depth = depth
        self._collected = 0

    async def plan_range(self, cursor: PassCursor) -> tuple[bytes, PassCursor | None]:
        # Reading a range is part of its step. Only the search among young tombstones needs steps of its own.
        found, following = await self._read_page(cursor)
        for _ in range(_EMPTY_PAGES):
            if found or following is None:
                break
            async with self._job.step():
                found, following = await self._read_page(following)
        return tombstone_ranges.encode(TombstoneRange(self._view.index, found)), following

    async def record_result(self, request: bytes, result: bytes) -> None:
        outcome = tombstone_ranges.decode_outcome(result)
        self._collected += outcome.collected
        self._on_outcome(outcome)

    async def save_cursor(self, cursor: PassCursor) -> None:
        await self._cursors.save(cursor)

    def _choose_range_size(self) -> int:
        """Returns a larger size while clients create tombstones at more than half the rate of their collection.

        Busy drives serve in order of arrival, so the job keeps up only if it queues as much work as the clients do.
        """
        created = self._depth - self._first_depth + self._collected
        return CATCH_UP_RANGE if 2 * created > self._collected + COLLECT_PAGE else COLLECT_PAGE

    async def _read_page(
        self, cursor: PassCursor
    ) -> tuple[list[tombstone_ranges.Tombstone], PassCursor | None]:
        op = drive_ops.ListTombstones(cursor.after, self._choose_range_size(), cursor.before_s)
        slot, view = cursor.slots[0], self._view
        if slot in view.vacant:  # since the pass began
            slot = view.occupied[0]
        page = await list_tombstones(self._cluster, view, slot, op)
        self._depth = page.depth
        found = [(key, epoch) for key, epoch, _ in page.entries]
        found = tombstone_ranges.omit_needed_by_move(self._cluster, view, found)
        slots = cursor.slots if page.next_after else cursor.slots[1:]
        return found, PassCursor(slots, cursor.before_s, page.next_after) if slots else None


async def list_tombstones(
    cluster: Cluster, view: SetView, slot: int, op: drive_ops.ListTombstones
) -> drive_ops.TombstonePage:
    deadline = cluster.clock.monotonic() + COLLECT_DEADLINE_S
    replies = await run_ops_on_slots(cluster, view, {slot: (op,)}, deadline=deadline)
    for reply in replies.get(slot, ()):
        if isinstance(reply, drive_ops.TombstonePage):
            return reply
    drive = view.slots[slot]
    raise QuorumLost(f"cannot list the tombstones of {drive.node}{drive.path}")
