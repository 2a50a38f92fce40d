"""Explicit-state model of the repair queue (node.services.repair.queue.drain, queue_groups and queue_pages).

`python -m tests.model.queue_model` explores every scenario, and prints a counterexample for each missing rule.

The drives run the product's own queue (tests.model.queue_drive), and the coordinator keeps its cursors in the product's
QueueGroup. The order of its reads and the steps of a page are restated here. Slots 0 and 1 accept every write and hold
the queue, and slots 2 and 3 may miss writes. Commit notifications arrive late and in any order. A read returns one
or two entries, in order of arrival or by a sweep in key order, which may end early. Pages run in any order, twice, or
stop at any step, and they outlive their pass and their coordinator. A target may acknowledge a shard that it did not
store. Backoff only delays steps, so time is left out.

Invariants:
- If a slot is missing a key's newest version, each drive that holds the queue has an entry for that version and slot,
  or still has the write in doubt.
- From every state, the queue can drain without a further write or fault. A restart would hide a stuck cursor.
"""

from __future__ import annotations

import functools
import sys
from collections import defaultdict
from collections.abc import Iterator
from types import SimpleNamespace
from typing import NamedTuple

from node.base.protocol.drive_ops import RepairGroup, SweepRepairs
from node.services.repair.queue.groups import DriveCursors, QueueGroup, Sweep
from tests.model import queue_drive
from tests.model.queue_drive import Entry, Rows, Slots

TARGETS = (2, 3)
LATE_SLOT = 3  # offline at first in a scenario with an outage
LAST_EPOCH = 99
VIEW = SimpleNamespace(read_quorum=2, vacant=frozenset())

LOST = "a missed write is neither repaired nor queued"
STUCK = "the queue cannot drain"


class Rules(NamedTuple):
    counts_shards: bool = True  # an acknowledgement is not enough to remove an entry
    dequeues_own_epoch: bool = True  # not the entry of a newer write
    dequeues_own_slots: bool = True  # not the whole entry
    ignores_older_epoch: bool = True  # a late notification does not replace a newer entry
    notifies_atomically: bool = True  # the entry replaces the in-doubt row in one batch
    retries_behind_cursor: bool = True


class Scenario(NamedTuple):
    writes: tuple[tuple[int, Slots], ...]  # the key and the slots that miss it, in order of epochs
    drives: int = 1  # that hold the queue
    pages: int = 1  # that run at once
    has_drive_power_offs: bool = False
    has_outage: bool = False
    has_sweeps: bool = False


SCENARIOS = {
    "overwrite": Scenario(((0, (2,)), (0, (2,))), pages=2),
    "other slots": Scenario(((0, (2,)), (0, (3,))), has_drive_power_offs=True),
    "two keys": Scenario(((1, (2,)), (0, (2,))), pages=2),
    "sweep": Scenario(((1, (2,)), (0, (2,))), has_sweeps=True),
    "two drives": Scenario(((0, (2,)),), drives=2, has_drive_power_offs=True),
    "outage": Scenario(((0, (2, 3)),), has_outage=True),
}
LARGE_SCENARIOS = {
    "power-off in a sweep": Scenario(
        ((1, (2,)), (0, (2,))), has_drive_power_offs=True, has_sweeps=True
    ),
    "overwrite in a sweep": Scenario(((1, (2,)), (0, (2,)), (1, (2,))), has_sweeps=True),
    "overwrite on two drives": Scenario(((0, (2,)), (0, (2,))), drives=2),
}


class Contents(NamedTuple):
    rows: Rows = ()
    in_doubt: frozenset[int] = frozenset()  # epochs


class Drive(NamedTuple):
    current: Contents = Contents()
    synced: Contents | None = None  # None in a scenario without power-offs of drives


class Cursors(NamedTuple):
    drive: int
    reported: RepairGroup
    tried: int
    retried: int
    had_last_turn: bool
    sweep: Sweep | None


class Group(NamedTuple):
    """The coordinator's memory of a group. `drive` and `retry_end` belong to the current pass."""

    missed: Slots
    cursors: tuple[Cursors, ...] = ()
    targets: Slots = ()
    drive: int | None = None
    retry_end: int = 0
    unstarted: tuple[tuple[Entry, ...], ...] = ()


class Page(NamedTuple):
    """A running page. `step` is its next one, and the fields that no later step needs are empty."""

    step: str
    entries: tuple[Entry, ...]
    targets: Slots = ()
    versions: tuple[int, ...] = ()  # that its lookup found
    changes: tuple[tuple[Slots, Slots], ...] = ()  # for each entry, slots to add and to remove
    drives_left: tuple[int, ...] = ()


class State(NamedTuple):
    drives: tuple[Drive, ...]
    written: int = 0  # the last epoch
    missing: frozenset[tuple[int, int]] = frozenset()  # (key, slot) without the newest version
    offline: Slots = ()
    groups: tuple[Group, ...] = ()
    pages: tuple[Page, ...] = ()


class Result(NamedTuple):
    states: int
    violation: str = ""
    trace: tuple[str, ...] = ()


# A label, the next state, and whether the step is ordinary progress, as opposed to a write or a fault.
Step = tuple[str, State, bool]


def _replace_item(items: tuple, at: int, *new: object) -> tuple:
    return (*items[:at], *new, *items[at + 1 :])


def _load_group(group: Group) -> QueueGroup:
    drives = {
        each.drive: DriveCursors(*each[:4], finished_at=float(each.had_last_turn), sweep=each.sweep)
        for each in group.cursors
    }
    return QueueGroup(VIEW, group.missed, drives)


def _save_cursors(loaded: QueueGroup) -> tuple[Cursors, ...]:
    first = min(each.finished_at for each in loaded.drives.values())
    return tuple(
        Cursors(at, each.reported, each.tried, each.retried, each.finished_at > first, each.sweep)
        for at, each in sorted(loaded.drives.items())
    )


class Model:
    def __init__(self, scenario: Scenario, rules: Rules) -> None:
        self.scenario, self.rules = scenario, rules
        # Many states share their rows and groups. A cache for each model lets tests mutate the product.
        self.enqueue = functools.cache(queue_drive.enqueue)
        self.dequeue = functools.cache(queue_drive.dequeue)
        self.list_queued = functools.cache(queue_drive.list_queued)
        self.start_pass = functools.cache(self._start_pass)
        self.read_page = functools.cache(self._read_page)

    def start(self) -> State:
        drive = Drive(synced=Contents() if self.scenario.has_drive_power_offs else None)
        return State(
            (drive,) * self.scenario.drives, offline=(LATE_SLOT,) * self.scenario.has_outage
        )

    def list_steps(self, state: State) -> Iterator[Step]:
        if state.written < len(self.scenario.writes):
            yield f"write {state.written + 1} commits", self._commit_write(state), False
        if state.offline:
            yield f"slot {LATE_SLOT} returns", state._replace(offline=()), True
        for at, drive in enumerate(state.drives):
            for label, changed, is_progress in self._list_drive_steps(drive):
                drives = _replace_item(state.drives, at, changed)
                yield f"drive {at} {label}", state._replace(drives=drives), is_progress
        yield from self._list_coordinator_steps(state)
        for at in range(len(state.pages)):
            yield from self._list_page_steps(state, at)

    # ---- writes and drives ----
    def _find_newest_epoch(self, state: State, key: int) -> int:
        writes = self.scenario.writes[: state.written]
        return max(epoch for epoch, write in enumerate(writes, 1) if write[0] == key)

    def _commit_write(self, state: State) -> State:
        key, missed = self.scenario.writes[state.written]
        epoch, drives = state.written + 1, []
        for current, synced in state.drives:
            after = current._replace(in_doubt=current.in_doubt | {epoch})
            drives.append(Drive(after, synced and after))  # a commit syncs all earlier changes too
        missing = {each for each in state.missing if each[0] != key} | {(key, s) for s in missed}
        return state._replace(drives=tuple(drives), written=epoch, missing=frozenset(missing))

    def _list_drive_steps(self, drive: Drive) -> Iterator[tuple[str, Drive, bool]]:
        current, synced = drive
        for epoch in current.in_doubt:
            # If a power-off has undone the notification, the in-doubt resolver repeats it.
            key, missed = self.scenario.writes[epoch - 1]
            rows, left = current.rows, current.in_doubt - {epoch}
            if not self.rules.ignores_older_epoch:
                rows = self.dequeue(rows, (key, LAST_EPOCH), ())
            after = Drive(Contents(self.enqueue(rows, (key, epoch), missed), left), synced)
            if synced and not self.rules.notifies_atomically:
                after = after._replace(synced=Contents(rows, left))
            yield f"is notified of write {epoch}", after, True
        if synced and synced != current:
            yield "syncs", Drive(current, current), True
            yield "loses power", Drive(synced, synced), False

    # ---- the coordinator ----
    def _list_coordinator_steps(self, state: State) -> Iterator[Step]:
        if state.groups:
            yield "the coordinator loses power", state._replace(groups=()), False
        rows = tuple(drive.current.rows for drive in state.drives)
        changed, groups = self.start_pass(rows, state.groups, state.offline)
        drives = tuple(map(_replace_rows, state.drives, changed, strict=False))
        yield "a pass starts", state._replace(drives=drives, groups=groups), True
        for at, group in enumerate(state.groups):
            if group.unstarted and group.targets:
                yield from self._list_page_starts(state, at)
            elif group.drive is not None:
                for label, after in self.read_page(rows[group.drive], group):
                    yield label, state._replace(groups=_replace_item(state.groups, at, after)), True

    def _start_pass(
        self, rows: tuple[Rows, ...], groups: tuple[Group, ...], offline: Slots
    ) -> tuple[tuple[Rows, ...], tuple[Group, ...]]:
        """Returns the rows, which reading the counters may change, and the groups."""
        summaries = [queue_drive.read_summary(each) for each in rows]
        found: dict[Slots, dict[int, RepairGroup]] = defaultdict(dict)
        for at, (_, reported) in enumerate(summaries):
            for each in reported:
                found[each.missed][at] = each
        known, following = {group.missed: group for group in groups}, []
        for missed, by_drive in sorted(found.items()):
            group = known.get(missed, Group(missed))
            loaded = _load_group(group)
            loaded.update_entries(by_drive, 0.0)
            loaded.update_slots(frozenset(range(4)).difference(offline), frozenset(), 0.0)
            drive = loaded.choose_drive(0.0) if loaded.targets else None
            has_retries = drive is not None and self.rules.retries_behind_cursor
            following.append(
                group._replace(
                    cursors=_save_cursors(loaded),
                    targets=tuple(sorted(loaded.targets)),
                    drive=drive and drive.slot_id,
                    retry_end=drive.tried if has_retries else 0,
                )
            )
        return tuple(changed for changed, _ in summaries), tuple(following)

    def _read_page(self, rows: Rows, group: Group) -> list[tuple[str, Group]]:
        """Returns each way in which the coordinator may continue to read the group."""
        steps = []
        # A limit of 0 stands for a sweep that gives up at a run of deleted rows.
        sweeps = [(0, True), (1, True), (2, True)] * self.scenario.has_sweeps
        for limit, starts_sweep in [(1, False), (2, False), *sweeps]:
            loaded = _load_group(group)
            drive, after, entries = loaded.drives[group.drive], group, ()
            if drive.retried < group.retry_end:
                entries, drive.retried = queue_drive.list_repairs(
                    rows, group.missed, drive.retried, group.retry_end, limit
                )
                if drive.retried >= group.retry_end:
                    drive.retried, after = 0, group._replace(retry_end=0)
            elif drive.has_untried and (drive.sweep or starts_sweep):
                sweep = drive.sweep or Sweep(drive.reported.tail)
                op = SweepRepairs(group.missed, drive.tried, sweep.end, limit, sweep.next_key)
                entries, next_key = queue_drive.sweep(rows, op) if limit else ((), None)
                drive.advance_sweep(sweep, next_key)
            elif drive.has_untried:
                entries, drive.tried = queue_drive.list_repairs(
                    rows, group.missed, drive.tried, drive.reported.tail, limit
                )
            else:
                loaded.finish_reading(drive, 2.0)
                after = group._replace(drive=None, retry_end=0)
            page = tuple(sorted(entries))
            after = after._replace(cursors=_save_cursors(loaded), unstarted=(page,) if page else ())
            if all(after != other for _, other in steps):
                steps.append((f"the coordinator reads {page} in group {group.missed}", after))
        return steps

    def _list_page_starts(self, state: State, at: int) -> Iterator[Step]:
        if len(state.pages) == self.scenario.pages:
            return
        group = state.groups[at]
        for number, entries in enumerate(group.unstarted):
            versions = tuple(self._find_newest_epoch(state, key) for key, _ in entries)
            page = Page("write", entries, group.targets, versions)
            started = state._replace(pages=tuple(sorted((*state.pages, page))))
            rest = group._replace(unstarted=_replace_item(group.unstarted, number))
            groups = _replace_item(state.groups, at, rest)
            yield f"page {entries} starts", started._replace(groups=groups), True
            yield f"page {entries} starts, and will start again", started, False

    # ---- pages ----
    def _list_page_steps(self, state: State, at: int) -> Iterator[Step]:
        page = state.pages[at]
        name = f"page {page.entries}"

        def continue_as(*following: Page, **changes: object) -> State:
            pages = tuple(sorted(_replace_item(state.pages, at, *following)))
            return state._replace(pages=pages, **changes)

        yield f"{name} stops", continue_as(), False
        if page.step == "write":
            counting = Page("count", page.entries, page.targets)
            shards = {
                (key, slot)
                for (key, _), version in zip(page.entries, page.versions, strict=True)
                for slot in page.targets
                if version == self._find_newest_epoch(state, key)
            }
            stored = state.missing - shards
            yield f"{name} writes", continue_as(counting, missing=stored), True
            for shard in shards & state.missing:
                after = continue_as(counting, missing=stored | {shard})
                yield f"{name} writes, but (key, slot) {shard} is not stored", after, False
        elif page.step == "count":
            changes = tuple(self._count_shards(state, page, entry) for entry in page.entries)
            drives = tuple(range(len(state.drives)))
            dequeuing = Page("dequeue", page.entries, changes=changes, drives_left=drives)
            yield f"{name} counts shards", continue_as(dequeuing), True
        for number, index in enumerate(page.drives_left):
            left = _replace_item(page.drives_left, number)
            following = [page._replace(drives_left=left)] if left else []
            drives = _replace_item(state.drives, index, self._dequeue(state.drives[index], page))
            yield f"{name} dequeues on drive {index}", continue_as(*following, drives=drives), True

    def _count_shards(self, state: State, page: Page, entry: Entry) -> tuple[Slots, Slots]:
        """Returns the further slots to queue, and the verified ones."""
        key, epoch = entry
        absent = [s for s in TARGETS if (key, s) in state.missing and self.rules.counts_shards]
        is_current = epoch == self._find_newest_epoch(state, key)
        further = (s for s in absent if is_current and s not in (*page.targets, *state.offline))
        return tuple(further), tuple(slot for slot in page.targets if slot not in absent)

    def _dequeue(self, drive: Drive, page: Page) -> Drive:
        rows, rules = drive.current.rows, self.rules
        for (key, epoch), (further, verified) in zip(page.entries, page.changes, strict=True):
            if further:
                rows = self.enqueue(rows, (key, epoch), further)
            if verified:
                entry = key, epoch if rules.dequeues_own_epoch else LAST_EPOCH
                rows = self.dequeue(rows, entry, verified if rules.dequeues_own_slots else ())
        return _replace_rows(drive, rows)

    # ---- invariants ----
    def has_lost_write(self, state: State) -> bool:
        for key, slot in state.missing:
            epoch = self._find_newest_epoch(state, key)
            for (rows, in_doubt), _ in state.drives:
                if epoch not in in_doubt and (key, epoch, slot) not in self.list_queued(rows):
                    return True
        return False

    def is_drained(self, state: State) -> bool:
        return not state.missing and not any(
            in_doubt or self.list_queued(rows) for (rows, in_doubt), _ in state.drives
        )


def _replace_rows(drive: Drive, rows: Rows) -> Drive:
    return Drive(Contents(rows, drive.current.in_doubt), drive.synced)


def explore(scenario: Scenario, rules: Rules, most: int = 1_000_000) -> Result:
    """Visits every state, and returns the first violation with the shortest trace to it."""
    model = Model(scenario, rules)
    states = [model.start()]
    numbers = {states[0]: 0}
    origins = [(0, "")]
    progress_from: dict[int, list[int]] = defaultdict(list)

    def report(violation: str, at: int) -> Result:
        trace = []
        while at:
            at, label = origins[at]
            trace.append(label)
        return Result(len(states), violation, tuple(reversed(trace)))

    for at, state in enumerate(states):
        if model.has_lost_write(state):
            return report(LOST, at)
        assert at < most, "the scenario has too many states"
        for label, following, is_progress in model.list_steps(state):
            number = numbers.setdefault(following, len(states))
            if number == len(states):
                states.append(following)
                origins.append((at, label))
            if is_progress:
                progress_from[number].append(at)
    draining = [at for at, state in enumerate(states) if model.is_drained(state)]
    stuck = set(range(len(states))).difference(draining)
    for at in draining:
        earlier = stuck.intersection(progress_from[at])
        stuck -= earlier
        draining += earlier
    return report(STUCK, min(stuck)) if stuck else Result(len(states))


# For each rule, a scenario that needs it and what happens without it.
COUNTEREXAMPLES = {
    "counts_shards": ("overwrite", LOST),
    "dequeues_own_epoch": ("overwrite", LOST),
    "dequeues_own_slots": ("outage", LOST),
    "ignores_older_epoch": ("other slots", LOST),
    "notifies_atomically": ("two drives", LOST),
    "retries_behind_cursor": ("outage", STUCK),
}


def main() -> int:
    wrong = 0
    runs = [(name, each, "", "") for name, each in (SCENARIOS | LARGE_SCENARIOS).items()]
    for rule, (name, expected) in COUNTEREXAMPLES.items():
        runs.append((f"without {rule}", SCENARIOS[name], rule, expected))
    for name, scenario, rule, expected in runs:
        result = explore(scenario, Rules(**{rule: False} if rule else {}))
        wrong += result.violation != expected
        print(f"{name:32} {result.states:7} states  {result.violation or 'safe'}")
        for step in result.trace:
            print("     ", step)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
