"""Caches the parts of the status that need planning, which can take seconds and runs in a thread."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from node.app.status.drive_facts import derive_facts
from node.app.status.layout import suggestions
from node.app.status.layout.summary import name_drives, omit_lost_drives
from node.app.status.reports import DriveReport
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.layout.advice import list_missing_room
from node.cluster.layout.assessment import Facts
from node.cluster.layout.drive_watch import DriveWatch
from node.cluster.layout.move_steps import list_targets
from node.cluster.layout.recovery import (
    can_rebuild,
    has_write_quorum,
    list_absent_slots,
    list_lost_drives,
    list_needed_drives,
    recover,
)
from node.runtime.interfaces import Clock, CpuExecutor

_TIMEOUT_S = 10.0
_MAX_AGE_S = 60.0  # free space changes a result too
_COST_FACTOR = 100  # an open console spends at most this fraction of a core on repetitions
_RESIZE_COST_FACTOR = 10  # the same while the drives' sizes or fill keep changing
_RESIZE_SHARE = 0.02


class CachedResult[T]:
    """Runs one computation at a time, and keeps the result for as long as its key stays the same."""

    def __init__(self, cpu: CpuExecutor, clock: Clock, default: T) -> None:
        self._cpu, self._clock = cpu, clock
        self._default = self._value = default
        self._key: object = None
        self._facts: Facts = {}
        self._began = self._took_s = 0.0
        self._task: asyncio.Task[None] | None = None

    def get(self, key: object, facts: Facts, compute: Callable[[], T]) -> T:
        """Returns the default until the result for `key` is known. Other `facts` only refresh it."""
        max_age_s = max(_MAX_AGE_S, self._took_s * _COST_FACTOR)
        if _is_resized(self._facts, facts):
            max_age_s = self._took_s * _RESIZE_COST_FACTOR
        is_due = key != self._key or self._clock.monotonic() - self._began >= max_age_s
        if is_due and self._task is None:
            self._facts = facts
            self._task = asyncio.ensure_future(self._update(key, compute))
        return self._value if key == self._key else self._default

    async def wait(self, timeout_s: float) -> None:
        if self._task is not None:
            await asyncio.wait([self._task], timeout=timeout_s)

    async def _update(self, key: object, compute: Callable[[], T]) -> None:
        began, value = self._clock.monotonic(), self._default
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(_TIMEOUT_S):
                    value = await self._cpu.run(compute)
        finally:
            self._began, self._took_s = began, self._clock.monotonic() - began
            self._key, self._value, self._task = key, value, None


def _is_resized(before: Facts, after: Facts) -> bool:
    return any(
        abs(change) > old.capacity_bytes * _RESIZE_SHARE
        for old, new in ((before[drive], after[drive]) for drive in before.keys() & after.keys())
        for change in (new.capacity_bytes - old.capacity_bytes, new.stored_bytes - old.stored_bytes)
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Outlook:
    recoverable: frozenset[str] = frozenset()  # the failed drives whose data fits on the others
    missing: tuple[str, ...] = ()  # for the drives that are no longer expected back
    hints: tuple[str, ...] = ()


class LayoutAdvisor:
    def __init__(self, cpu: CpuExecutor, clock: Clock) -> None:
        self._outlook = CachedResult(cpu, clock, Outlook())
        self._advice = CachedResult[tuple[str, ...]](cpu, clock, ())

    def get_outlook(
        self, layout: ClusterLayout, drives: Sequence[DriveReport], watch: DriveWatch
    ) -> Outlook:
        # A drive whose report is merely late has not failed.
        failed = watch.failed.intersection(layout.drives_by_id) - {d.drive_id for d in drives}
        due = {d for d in failed if watch.seconds_until_recovery(d) == 0} | list_lost_drives(layout)
        due |= failed - layout.planned_drives  # a drive outside the plan is not expected back
        key = _build_key(layout, drives), failed, due, list_absent_slots(layout, failed)
        needed = list_needed_drives(layout, derive_facts(drives))
        compute = partial(_compute_outlook, layout, drives, failed, due)
        return self._outlook.get((key, needed), derive_facts(drives), compute)

    def get_advice(self, layout: ClusterLayout, drives: Sequence[DriveReport]) -> tuple[str, ...]:
        compute = partial(suggestions.list_advice, layout, drives)
        return self._advice.get(_build_key(layout, drives), derive_facts(drives), compute)

    async def wait(self, timeout_s: float) -> None:
        """Waits for the results that were last requested."""
        await asyncio.gather(self._outlook.wait(timeout_s), self._advice.wait(timeout_s))


def _build_key(layout: ClusterLayout, drives: Sequence[DriveReport]) -> object:
    """The steps of a change leave it as it is."""
    online = {drive.drive_id for drive in drives}
    listed = [replace(drive, incoming_bytes=0) for drive in layout.drives]
    return layout.final_plan, bool(layout.plan), layout.members, listed, online


def _compute_outlook(
    layout: ClusterLayout,
    drives: Sequence[DriveReport],
    failed: frozenset[str],
    due: Collection[str],
) -> Outlook:
    if not failed and not due:
        is_settled = not layout.plan and not any(drive.is_new for drive in layout.drives)
        return Outlook(hints=suggestions.suggest_spreading(layout, drives) if is_settled else ())
    facts = omit_lost_drives(layout, derive_facts(drives))
    # Until its delay has passed, a drive is expected back, and has a remedy of its own.
    awaited = layout.drives_by_id.keys() - due
    after = recover(layout, facts, failed)
    stuck = (s.drives for s in after.sets_with_keys if not has_write_quorum(after, facts, s))
    needed = list_needed_drives(layout, facts) & failed
    missing = list_missing_room(layout, facts, awaited) if due else []
    # node.app.status.layout.lost_targets has the remedy for the targets of a step.
    others = (s for s in layout.sets_with_keys if s.index not in list_targets(layout))
    short = (each for each in others if not can_rebuild(layout, facts, each))
    if wanted := needed.intersection(drive for each in short for drive in each.drives):
        names = name_drives(layout, wanted)
        remedy = f"too few drives are left to read or rebuild some objects: bring back {names}"
        if any(d.id in wanted and d.node not in layout.nodes for d in layout.drives):
            remedy += (
                ". A removed node cannot rejoin: stop it, mount its drives at new paths on a member, and run "
                "`holdfast drive accept NODE:PATH` for each"
            )
        missing.insert(0, remedy)
    return Outlook(
        recoverable=failed.difference(after.planned_drives, needed, *stuck), missing=tuple(missing)
    )
