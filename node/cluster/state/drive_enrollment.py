"""Enrolls this node's empty drives in a stored layout, and records where its drives are (docs/decisions/0053).

    1. The drive is formatted as a *candidate*: it gets a new id, and names the drive that it replaces, if any.
    2. A majority agrees on a layout that lists the new id. That waits while the old drive is needed (decision 0069).
    3. That layout is written to the drive, which ends its candidacy. Only then does it serve.

So a candidate never holds data, and a drive that has held data is never a candidate. Each step can be repeated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from msgspec.structs import replace

from node.base.errors import ClientError
from node.cluster.drives import layout_edits
from node.cluster.drives.format_file import ID_BYTES, ClusterLayout, LayoutEdit
from node.cluster.drives.members import LayoutDrive, MemberState
from node.cluster.drives.startup_classification import DriveClassification, DriveStartupState
from node.cluster.state.drive_finder import DriveFinder
from node.cluster.state.format_files import MultiDriveFormatClient
from node.runtime.interfaces import Rng
from node.runtime.observe.log import Log

_BLANK = (DriveStartupState.EMPTY, DriveStartupState.CANDIDATE)


class DriveEnrollment:
    def __init__(
        self,
        *,
        node: str,
        finder: DriveFinder,
        formats: MultiDriveFormatClient,
        may_format: Callable[[DriveClassification], Awaitable[bool]],
        prepare_drive: Callable[[str], Awaitable[str]] | None,
        rng: Rng,
        log: Log,
    ) -> None:
        self._node = node
        self._finder = finder
        self._formats = formats
        self._may_format = may_format
        self._prepare_drive = prepare_drive
        self._rng = rng
        self._log = log
        self.adding: set[str] = set()  # the paths that are being added
        self.reusable: set[str] = set()  # the ids of former drives that the operator adds again
        self.failures: dict[str, str] = {}  # by path: why it could not be formatted
        # Takes a drive's id, and returns whether one of its sets cannot be rebuilt without it.
        self.is_needed: Callable[[str], bool] = lambda _: False
        self.approved: set[str] = set()  # the ids of drives that a command gives up regardless
        self._held: set[str] = set()

    def may_give_up(self, drive_id: str, path: str) -> bool:
        """Returns whether the empty drive at `path` may replace this one now."""
        self._held.discard(path)
        if drive_id not in self.approved and self.is_needed(drive_id):
            self._held.add(path)
        return path not in self._held

    @property
    def held(self) -> set[str]:
        """The paths whose empty drive waits, because the original is needed."""
        return self._held & {p.path for p in self._finder.probes if p.kind in _BLANK}

    def add_first_drives(self, layout: ClusterLayout, *, has_just_joined: bool) -> None:
        """Adds the listed paths of a new node. A candidate shows that an earlier start began to."""
        probes = self._finder.probes
        has_begun = any(p.format is not None and p.format.replaces == "" for p in probes)
        if (has_just_joined or has_begun) and not layout.drives_of(self._node):
            self.adding.update(p.path for p in probes if p.kind is not DriveStartupState.FORMER)

    async def format_candidates(self, layout: ClusterLayout) -> None:
        """Call it right after a probe."""
        if self._node in layout.nodes:
            await asyncio.gather(*(self._format_if_due(layout, p) for p in self._finder.probes))

    async def _format_if_due(self, layout: ClusterLayout, probe: DriveClassification) -> None:
        if (replaces := await self._choose_predecessor(layout, probe)) is None:
            return
        number = probe.member.number if probe.member else 0
        drive_id = self._rng.bytes(ID_BYTES).hex()
        candidate = self._finder.build_format(layout, drive_id, number, replaces)
        failed = await self._prepare_drive(probe.path) if self._prepare_drive else ""
        if failed := failed or await self._formats.write_candidate(probe, candidate):
            if self.failures.get(probe.path) != failed:
                self._log.warning("empty drive enrollment failed", reason=failed)
            self.failures[probe.path] = failed
            return
        self.failures.pop(probe.path, None)
        self._finder.record_format(probe.drive, candidate)
        self._log.info("drive formatted", path=probe.path, drive_id=drive_id, replaces=replaces)

    async def _choose_predecessor(
        self, layout: ClusterLayout, probe: DriveClassification
    ) -> str | None:
        """Returns the id that a new candidate at this path replaces, "" for none, or None to leave the path alone."""
        drive, stored = probe.member, probe.format or probe.excluded_format
        is_reused = (probe.kind is DriveStartupState.FORMER or probe.is_diverged) and (
            stored is not None and stored.drive_id in self.reusable
        )
        if not (probe.kind in _BLANK or is_reused) or self.is_waiting(probe):
            return None
        if drive is None:
            return "" if probe.path in self.adding else None
        if layout.is_alone_in_set(drive.node, drive.number):
            return None  # nothing could rebuild it
        return drive.id if drive.is_awaited or await self._may_format(probe) else None

    def is_waiting(self, probe: DriveClassification) -> bool:
        """Returns whether the path holds a candidate that is still wanted."""
        stored, drive = probe.format, probe.member
        if probe.kind is not DriveStartupState.CANDIDATE or stored is None:
            return False
        if drive is None:
            return not stored.replaces and probe.path in self.adding
        return drive.id in (stored.replaces, stored.drive_id)

    def forget_added_paths(self) -> None:
        self.adding -= {probe.path for probe in self._finder.probes if probe.member}

    def build_edit(self) -> LayoutEdit | None:
        """Returns one edit with all that the layout lacks about this node's drives, or None."""
        probes = self._finder.probes
        candidates = [(p.path, p.format) for p in probes if p.format and self.is_waiting(p)]
        candidates = [
            (path, new)
            for path, new in candidates
            if not new.replaces or self.may_give_up(new.replaces, path)
        ]
        moved = {p.member.id: p.path for p in probes if p.member and p.member.path != p.path}
        return partial(_edit_layout, self._node, candidates, moved) if candidates or moved else None

    def describe_problems(self, layout: ClusterLayout, agreement_problem: str) -> tuple[str, ...]:
        found = [self._describe(layout, probe) for probe in self._finder.probes]
        if agreement_problem and self.build_edit() is not None:
            found.append(
                f"{self._node}: its new or moved drives are not in the layout yet ({agreement_problem})"
            )
        found += (
            self._finder.describe_original(layout, drive.path)
            or f"{drive.node}{drive.path}: its drive was not found: mount it and run `holdfast drive add` with its path"
            for drive in self._finder.list_unplaced_drives(layout)
        )
        return tuple(filter(None, found))

    def _describe(self, layout: ClusterLayout, probe: DriveClassification) -> str:
        if probe.path in self.held:
            return describe_held_drive(probe)
        is_settled = probe.kind in (DriveStartupState.OURS, DriveStartupState.CLOSED)
        if is_settled or probe.is_diverged or self.is_waiting(probe):
            return ""
        if probe.kind is DriveStartupState.SILENT and probe.path not in self.adding:
            return str(probe) if self._finder.is_any_drive_missing(layout) else ""
        if probe.kind not in _BLANK:
            return str(probe)
        if failed := self.failures.get(probe.path):
            return failed
        if probe.member is None:
            return (
                f"{probe.node}{probe.path}: is listed but not part of the cluster: to use it, run "
                f"`holdfast drive add {probe.node}{probe.path}`"
            )
        return describe_empty_drive(probe, layout.is_alone_in_set(probe.node, probe.member.number))


def describe_held_drive(probe: DriveClassification) -> str:
    return f"{probe.node}{probe.path}: is empty, and waits until enough other drives are online to rebuild it"


def describe_empty_drive(probe: DriveClassification, is_alone_in_set: bool) -> str:
    found = f"{probe.node}{probe.path}: is empty"
    if is_alone_in_set:
        return f"{found}, and no other drive has its data: mount the original drive"
    return (
        f"{found} in a formed cluster and not a whole file system: mount the drive "
        "(then restart the container, if any), or run "
        f"`holdfast drive accept {probe.node}{probe.path}`"
    )


def _edit_layout(
    node: str,
    candidates: Sequence[tuple[str, ClusterLayout]],
    moved: dict[str, str],
    layout: ClusterLayout,
) -> ClusterLayout:
    if node not in layout.nodes:
        raise ClientError(f"{node} is no longer part of the cluster")
    for drive in layout.drives_of(node):
        if drive.id in moved:
            layout = layout_edits.put_drive(layout, replace(drive, path=moved[drive.id]))
    for path, candidate in candidates:
        if candidate.drive_id in layout.drives_by_id:
            continue
        if not candidate.replaces:
            number = layout_edits.find_free_drive_number(layout, node)
            added = LayoutDrive(
                id=candidate.drive_id, node=node, number=number, path=path, is_new=True
            )
            layout = layout_edits.put_drive(layout, added)
        elif _may_replace(layout, node, candidate.replaces):
            layout = layout_edits.replace_drive(
                layout, candidate.replaces, candidate.drive_id, path
            )
    return layout


def _may_replace(layout: ClusterLayout, node: str, drive_id: str) -> bool:
    old = layout.drives_by_id.get(drive_id)
    if old is None or old.node != node or old.state is MemberState.LOST:
        return False
    return not layout.is_alone_in_set(node, old.number)
