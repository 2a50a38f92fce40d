"""Lists the object versions that cannot be read.

The list is not stored. A read, a scrub or a redundancy scan that finds damage queues a repair on the drives, and an
entry that cannot be repaired stays there, as does an in-doubt write that cannot be resolved. Those keys are the
suspects. Each is looked up before it is listed, so one that was overwritten, deleted or repaired is left out.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal

from node.base.errors import DataCorrupt, QuorumLost, Undecided
from node.base.limits import RESOLVE_AFTER_S
from node.base.protocol import drive_ops
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.quorum.slot_requests import run_ops_on_slots
from node.runtime.observe.metrics.repair import RepairMetrics
from node.services.repair.verify import verify_part
from node.services.repair.work_assignment import measure_age_s

MAX_SUSPECTS = 20_000
READ_ENTRIES = 1000  # of one drive at a time
LOOKUP_KEYS = 64
VERIFY_S = 1.0  # for one object
MAX_COUNTED = 1000
COUNT_PAUSE_FACTOR = 20.0  # times the duration of the last count
STUCK_AFTER_S = 3 * RESOLVE_AFTER_S  # by then the resolver has tried an in-doubt write

Reason = Literal["too few shards", "damaged data", "damaged metadata", "in doubt", "drives offline"]


@dataclass(frozen=True, slots=True)
class UnreadableKey:
    """A catalog key, and its version if that could be determined."""

    key: bytes
    reason: Reason
    record: Record | None = None


@dataclass(slots=True)
class UnreadablePage:
    """Keys in order. `gaps` says why others may be missing from the whole list."""

    keys: list[UnreadableKey] = field(default_factory=list)
    next_after: bytes | None = None
    gaps: set[str] = field(default_factory=set)


@dataclass(slots=True)
class _Suspect:
    view: SetView
    entry: drive_ops.RepairEntry | None = None
    missed: tuple[int, ...] = ()
    is_in_doubt: bool = False


class UnreadableFinder:
    """Finds the unreadable versions of the whole cluster. `count` is their number, up to MAX_COUNTED."""

    def __init__(self, cluster: Cluster, lookup: QuorumLookup, observer: RepairMetrics) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._observer = observer
        self._count_at = 0.0
        self.count = 0

    async def refresh_count(self, deadline: float) -> list[UnreadableKey]:
        """Returns the keys that it counted, or none if no count is due."""
        if (began := self._clock.monotonic()) < self._count_at:
            return []
        try:
            page = await self.list_page(b"", MAX_COUNTED, deadline=deadline)
        finally:
            self._count_at = began + COUNT_PAUSE_FACTOR * (self._clock.monotonic() - began)
        # Drives that cannot be asked do not make lost objects readable.
        self.count = max(len(page.keys), self.count if page.gaps else 0)
        self._observer.set_unreadable_objects(self.count)
        return page.keys

    async def list_page(self, after: bytes, limit: int, *, deadline: float) -> UnreadablePage:
        """Returns up to `limit` keys after `after`, and fewer if half of the time has passed."""
        until = (self._clock.monotonic() + deadline) / 2
        collector = _SuspectCollector(self._cluster, deadline)
        for view in self._cluster.views:
            await collector.add_set(view)
        suspects, page = collector.suspects, UnreadablePage(gaps=collector.gaps)
        keys = sorted(key for key in suspects if key > after)
        for at in range(0, len(keys), LOOKUP_KEYS):
            batch = keys[at : at + LOOKUP_KEYS]
            versions: dict[bytes, LookupResult] = {}
            for view in dict.fromkeys(suspects[key].view for key in batch):
                some = [key for key in batch if suspects[key].view is view]
                versions |= await self._lookup.find_many_on_all_drives(
                    view, some, deadline=deadline
                )
            for key in batch:
                if found := await self._examine(key, suspects[key], versions.get(key), deadline):
                    page.keys.append(found)
                is_late = self._clock.monotonic() >= until
                if key != keys[-1] and (len(page.keys) == limit or is_late):
                    page.next_after = key
                    return page
        return page

    async def _examine(
        self, key: bytes, suspect: _Suspect, found: LookupResult | None, deadline: float
    ) -> UnreadableKey | None:
        view = suspect.view
        offline = set(view.occupied) - self._cluster.online_slots(view)
        try:
            found = found or await self._lookup.find(view, key, everywhere=True, deadline=deadline)
        except (Undecided, QuorumLost, DataCorrupt) as error:
            if suspect.is_in_doubt or isinstance(error, Undecided):
                return UnreadableKey(key, "in doubt")
            return UnreadableKey(key, "drives offline" if offline else "damaged metadata")
        record, entry = found.record, suspect.entry
        if record is None or record.kind != RecordKind.OBJECT or not (record.size and record.parts):
            return None
        missed = set(suspect.missed)
        if entry is not None and entry.epoch != record.epoch:
            # An overwrite has new data, but a change of tags keeps the damaged data.
            missed -= await self._find_intact_slots(found, deadline)
        if len(found.holders - missed) >= record.k:
            return None
        unknown = set(view.occupied) - found.responses.keys() - self._cluster.rebuilding_slots(view)
        # A failed repair queues the offline drives too, although they may have their shards.
        if len((found.holders | unknown) - (missed - offline)) >= record.k:
            return UnreadableKey(key, "drives offline", record)
        is_held = len(found.holders) >= record.k
        return UnreadableKey(key, "damaged data" if is_held else "too few shards", record)

    async def _find_intact_slots(self, found: LookupResult, deadline: float) -> frozenset[int]:
        """Returns the slots whose shards pass their checksums in time. Repair decides about larger ones."""
        if found.record is not None and found.record.inline:
            found = await self._lookup.find(
                found.view, found.key, inline=True, everywhere=True, deadline=deadline
            )
        intact, until = found.holders, min(deadline, self._clock.monotonic() + VERIFY_S)
        for part in found.record.parts if found.record else ():
            if part.size and intact:
                intact &= (await verify_part(self._cluster, found, part, deadline=until))[0]
        return intact


class _SuspectCollector:
    """Reads the suspects from every drive, because an entry may have reached only one."""

    def __init__(self, cluster: Cluster, deadline: float) -> None:
        self._cluster = cluster
        self._deadline = deadline
        self.suspects: dict[bytes, _Suspect] = {}
        self.gaps: set[str] = set()

    async def add_set(self, view: SetView) -> None:
        online = self._cluster.online_slots(view)
        usable = online - self._cluster.rebuilding_slots(view)
        if len(usable) < count_drives_to_read(view):
            self.gaps.add(
                f"erasure set {view.index} has too few drives for reads, and its objects are not listed"
            )
            return
        op = drive_ops.ReadBacklog()
        summaries = await self._ask(view, sorted(online), op, drive_ops.BacklogSummary)
        for slot, summary in sorted(summaries.items()):
            if not summary.is_counted:
                self.gaps.add("a drive is still counting its repair queue")
            for group in summary.groups:
                if len(usable.difference(group.missed)) < count_drives_to_read(view):
                    await self._add_group(view, slot, group)
            if summary.in_doubt_keys and self._is_stuck(summary.oldest_in_doubt_s):
                await self._add_in_doubt_writes(view, slot)

    async def _add_group(self, view: SetView, slot: int, group: drive_ops.RepairGroup) -> None:
        position = group.head
        while position < group.tail and self._has_room():
            op = drive_ops.ListRepairs(group.missed, position, group.tail, READ_ENTRIES)
            page = (await self._ask(view, [slot], op, drive_ops.RepairEntryPage)).get(slot)
            if page is None:
                return
            for entry in page.entries:
                known = self.suspects.setdefault(entry.key, _Suspect(view))
                rank = entry.epoch, len(group.missed)
                if known.entry is None or rank > (known.entry.epoch, len(known.missed)):
                    known.view, known.entry, known.missed = view, entry, group.missed
            position = page.next_position

    async def _add_in_doubt_writes(self, view: SetView, slot: int) -> None:
        after = b""
        while self._has_room():
            op = drive_ops.ListPending(after, READ_ENTRIES)
            page = (await self._ask(view, [slot], op, drive_ops.PendingPage)).get(slot)
            if page is None:
                return
            for entry in page.entries:
                if self._is_stuck(entry.since_s):
                    self.suspects.setdefault(entry.key, _Suspect(view)).is_in_doubt = True
            if not page.more:
                return
            after = page.entries[-1].key

    def _is_stuck(self, since_s: float) -> bool:
        return measure_age_s(self._cluster.clock, since_s) >= STUCK_AFTER_S

    def _has_room(self) -> bool:
        if len(self.suspects) < MAX_SUSPECTS:
            return True
        self.gaps.add(
            f"only about {MAX_SUSPECTS:,} damaged keys are examined at a time; "
            "more appear as these are restored or deleted"
        )
        return False

    async def _ask[R](
        self, view: SetView, slots: Sequence[int], op: drive_ops.DriveOp, kind: type[R]
    ) -> dict[int, R]:
        cluster, ops = self._cluster, dict.fromkeys(slots, (op,))
        replies = await run_ops_on_slots(
            cluster, view, ops, deadline=self._deadline, without=cluster.is_unresponsive
        )
        found: dict[int, R] = {
            slot: reply for slot, (reply,) in replies.items() if isinstance(reply, kind)
        }
        if len(found) < len(slots):
            self.gaps.add(f"a drive of erasure set {view.index} did not respond")
        return found


def count_drives_to_read(view: SetView) -> int:
    """Returns how many intact drives suffice for both the record and the data."""
    return max(view.geometry.k, view.read_quorum)
