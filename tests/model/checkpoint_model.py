"""Explicit-state model of a rebuild's checkpoints (node.services.repair.rebuild.scan and rebuild_progress).

Each range is one key. Ranges finish in any order, and a drive may refuse any key. A drive's log holds keys and
checkpoints, and any suffix of it may be lost when the drive is reopened, with or without its node. That is what relaxed
durability allows; strict durability loses less. The second drive may join at any time.

The invariant is that a drive which finishes its rebuild has every key.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

KEYS = 2


class Rules(NamedTuple):
    unbroken_cursor: bool = True  # the cursor passes only an unbroken sequence of finished ranges
    stores_failed_keys: bool = True
    reloads_reopened_drive: bool = True  # it refuses a checkpoint until its own one was loaded
    starts_at_lowest_cursor: bool = True


class Checkpoint(NamedTuple):
    cursor: int = 0  # the first key that is left
    failed: frozenset[int] = frozenset()


class Drive(NamedTuple):
    log: tuple[int | Checkpoint, ...] = ()
    was_loaded: bool = False
    progress: Checkpoint | None = None  # in the coordinator's memory
    is_scanned: bool = False  # takes part in the current round


class State(NamedTuple):
    drives: tuple[Drive, ...]
    finished_ranges: frozenset[int]
    losses_left: int


def find_violation(rules: Rules, *, drives: int, losses: int) -> tuple[int, list[str] | None]:
    """Returns the number of states, and the shortest trace to a drive that finishes without a key."""
    start = State((Drive(),) * drives, frozenset(), losses)
    traces: dict[State, list[str]] = {start: []}
    queue = deque([start])
    while queue:
        state = queue.popleft()
        for drive in state.drives:
            may_finish = drive.progress == Checkpoint(KEYS) and _accepts_checkpoint(rules, drive)
            if may_finish and not set(range(KEYS)) <= set(drive.log):
                return len(traces), traces[state]
        for label, reached in _list_steps(rules, state):
            following = reached if reached.losses_left else _compact_logs(reached)
            if following not in traces:
                traces[following] = [*traces[state], label]
                queue.append(following)
    return len(traces), None


def _compact_logs(state: State) -> State:
    """Merges states that differ only in the order of writes, which matters only while some may be lost."""
    drives = []
    for drive in state.drives:
        keys = sorted(item for item in drive.log if isinstance(item, int))
        checkpoints = [item for item in drive.log if isinstance(item, Checkpoint)]
        drives.append(drive._replace(log=(*keys, *checkpoints[-1:])))
    return state._replace(drives=tuple(drives))


def _accepts_checkpoint(rules: Rules, drive: Drive) -> bool:
    return drive.was_loaded or not rules.reloads_reopened_drive


def _append(drive: Drive, item: int | Checkpoint) -> Drive:
    """Leaves out repetitions, which keeps the log finite."""
    return drive if item in drive.log else drive._replace(log=(*drive.log, item))


def _list_steps(rules: Rules, state: State) -> Iterator[tuple[str, State]]:
    for at, drive in enumerate(state.drives):
        for label, changed, lost in _list_drive_steps(rules, drive, state.losses_left):
            drives = (*state.drives[:at], changed, *state.drives[at + 1 :])
            yield (
                f"drive {at} {label}",
                State(drives, state.finished_ranges, state.losses_left - lost),
            )
    if cursors := [d.progress.cursor for d in state.drives if d.progress is not None]:
        first = min(cursors) if rules.starts_at_lowest_cursor else max(cursors)
        drives = tuple(d._replace(is_scanned=d.progress is not None) for d in state.drives)
        yield "a round starts", State(drives, frozenset(range(first)), state.losses_left)
    for key in set(range(KEYS)) - state.finished_ranges:
        for refusing in (None, *range(len(state.drives))):
            drives = tuple(
                _receive_key(d, key, at == refusing) for at, d in enumerate(state.drives)
            )
            label = f"range {key} ends" + ("" if refusing is None else f", refused by {refusing}")
            yield label, State(drives, state.finished_ranges | {key}, state.losses_left)
    cursor = min(set(range(KEYS + 1)) - state.finished_ranges)
    if not rules.unbroken_cursor:
        cursor = max(state.finished_ranges, default=-1) + 1
    drives = tuple(_advance_cursor(drive, cursor) for drive in state.drives)
    yield f"the cursor moves to {cursor}", state._replace(drives=drives)


def _receive_key(drive: Drive, key: int, refuses: bool) -> Drive:
    if not drive.is_scanned or drive.progress is None or key < drive.progress.cursor:
        return drive
    if refuses:
        return drive._replace(
            progress=drive.progress._replace(failed=drive.progress.failed | {key})
        )
    return _append(drive, key)


def _advance_cursor(drive: Drive, cursor: int) -> Drive:
    if not drive.is_scanned or drive.progress is None or cursor <= drive.progress.cursor:
        return drive
    return drive._replace(progress=drive.progress._replace(cursor=cursor))


def _list_drive_steps(rules: Rules, drive: Drive, losses: int) -> Iterator[tuple[str, Drive, int]]:
    """Yields (label, the drive afterwards, losses used)."""
    progress = drive.progress
    if progress is None:
        stored = [Checkpoint(), *(item for item in drive.log if isinstance(item, Checkpoint))][-1]
        yield "is loaded", Drive(drive.log, True, stored), 0
    else:
        yield "is forgotten by its node", Drive(drive.log, drive.was_loaded), 0
        if _accepts_checkpoint(rules, drive):
            failed = frozenset(k for k in progress.failed if k < progress.cursor)
            saved = Checkpoint(progress.cursor, failed if rules.stores_failed_keys else frozenset())
            yield "stores a checkpoint", _append(drive, saved) if saved.cursor else drive, 0
        for key in progress.failed:
            retried = progress._replace(failed=progress.failed - {key})
            yield f"gets key {key} again", _append(drive, key)._replace(progress=retried), 0
    for kept in range(len(drive.log) if losses else 0):
        yield (
            f"reopens with {kept} writes",
            drive._replace(log=drive.log[:kept], was_loaded=False),
            1,
        )
