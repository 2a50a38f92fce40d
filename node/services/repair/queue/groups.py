"""Keeps a node's cursors in one group of the repair queue: the entries of a set that name the same missed slots.

New entries arrive at the end of a drive's group, and the first cursor passes each of them once. Entries that are still
there behind it have failed. A second cursor retries them, for at most a tenth of the time while they keep failing.
The first cursor passes a long stretch by a sweep in key order, and leaves what the sweep misses to the second.
The cursors need not be stored, because repaired entries are removed.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import SetView

MIN_RETRY_WAIT_S, MAX_RETRY_WAIT_S = 1.0, 30.0  # grows with the time that a group has been failing
FAILURE_WAIT_FACTOR = 9.0  # times the duration of a page that failed


class Sweep(NamedTuple):
    """A read in key order of the entries from the first cursor up to the position `end`."""

    end: int
    next_key: bytes = b""


@dataclass(slots=True)
class DriveCursors:
    """A group as one drive last reported it, and the positions up to which it was read there."""

    slot_id: bytes
    reported: drive_ops.RepairGroup
    tried: int = 0
    retried: int = 0
    finished_at: float = -math.inf  # when its last turn ended (monotonic)
    sweep: Sweep | None = None

    @property
    def has_untried(self) -> bool:
        return self.tried < self.reported.tail

    @property
    def has_failed(self) -> bool:
        return self.reported.head < self.tried

    def count_untried(self) -> int:
        """Returns the most entries that can be ahead of the first cursor."""
        return min(self.reported.count, self.reported.tail - self.tried)

    def advance_sweep(self, sweep: Sweep, next_key: bytes | None) -> None:
        """Moves a sweep to `next_key`, or ends it if that is None."""
        self.sweep = None if next_key is None else Sweep(sweep.end, next_key)
        if next_key is None:
            self.tried = min(sweep.end, self.reported.tail)


@dataclass(slots=True, eq=False)
class QueueGroup:
    """One group, with its entries on each drive of this node. All times are monotonic."""

    view: SetView
    missed: tuple[int, ...]
    drives: dict[bytes, DriveCursors] = field(default_factory=dict)
    online: frozenset[int] = frozenset()
    targets: frozenset[int] = frozenset()  # the missed slots that can be repaired now
    unstarted: deque[tuple[drive_ops.RepairEntry, ...]] = field(default_factory=deque)
    waiting_since: float = -math.inf  # when it last was blocked, or an entry was removed
    failing_since: float | None = None
    retry_at: float = 0.0
    is_demoted: bool = False  # its last page failed

    @property
    def count(self) -> int:
        return max(drive.reported.count for drive in self.drives.values())

    @property
    def oldest_s(self) -> float:
        return min(drive.reported.oldest_s for drive in self.drives.values())

    @property
    def spare_shards(self) -> int:
        return len(self.online.difference(self.missed)) - self.view.geometry.k

    def update_entries(self, reported: dict[bytes, drive_ops.RepairGroup], now: float) -> None:
        """Takes the group's current counters on each drive."""
        self.drives = {name: self.drives[name] for name in reported if name in self.drives}
        for slot_id, group in reported.items():
            drive = self.drives.setdefault(slot_id, DriveCursors(slot_id, group))
            if group.tail - group.count != drive.reported.tail - drive.reported.count:
                self.waiting_since = now
            drive.reported = group
            drive.tried = min(drive.tried, group.tail)  # a power-off may have undone entries
            if drive.retried >= drive.tried:
                drive.retried = 0

    def update_slots(self, online: frozenset[int], rebuilding: frozenset[int], now: float) -> None:
        """Takes the state of the set's drives. A change may end the cause of failures, so it ends the backoff."""
        # A drive that is being rebuilt gets its data from the rebuild. Writes that it misses wait until that ends.
        targets = online.intersection(self.missed) - rebuilding
        # Vacant slots are first removed from the entries, which moves them to another group or ends them.
        targets = self.view.vacant.intersection(self.missed) or targets
        if len(online) < self.view.read_quorum:
            targets = frozenset()
        if (online, targets) != (self.online, self.targets):
            self.failing_since, self.retry_at, self.is_demoted = None, 0.0, False
        self.online, self.targets = online, targets
        if not targets:
            self.waiting_since = now

    def choose_drive(self, now: float) -> DriveCursors | None:
        """Returns the drive to read now. Drives take turns, because some entries reach only one of them."""
        untried = [drive for drive in self.drives.values() if drive.has_untried]
        failed = [drive for drive in self.drives.values() if drive.has_failed]
        due = untried or (failed if now >= self.retry_at else [])
        return min(due, key=lambda drive: drive.finished_at, default=None)

    def finish_reading(self, drive: DriveCursors, now: float) -> None:
        """Ends a drive's turn. The other drives have the same entries, so theirs count as tried too."""
        drive.finished_at = now
        for other in self.drives.values():
            other.tried, other.sweep = other.reported.tail, None

    def compute_urgency(self, now: float) -> tuple[bool, int, float]:
        """Returns the sort key. Without the demotion, lost objects would delay those that can still be saved."""
        return self.is_demoted and now < self.retry_at, self.spare_shards, self.oldest_s

    def record_page(self, *, has_failed: bool, is_retry: bool, took_s: float, now: float) -> None:
        self.is_demoted = has_failed
        if has_failed and self.failing_since is None:
            self.failing_since = (
                now  # a circuit breaker that is closing, for example, needs no wait
            )
        elif has_failed and self.failing_since is not None:
            wait_s = min(max((now - self.failing_since) / 10, MIN_RETRY_WAIT_S), MAX_RETRY_WAIT_S)
            self.retry_at = max(self.retry_at, now + max(wait_s, FAILURE_WAIT_FACTOR * took_s))
        elif is_retry:
            self.failing_since, self.retry_at = None, 0.0
