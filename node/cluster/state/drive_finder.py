"""Finds this node's drives under a stored layout, keeps their format.json current, and closes those that have left.

The node starts with its listed paths, and opens the stored path of each drive that it does not find there. If one is
still missing, it also opens the paths that the others have left. A path keeps its index until the node stops. The
caller serializes the coroutines (node.cluster.state.bootstrap).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from dataclasses import replace

from msgspec.structs import replace as replace_fields

from node.base.config.settings import Settings
from node.base.limits import DRIVE_START_S
from node.cluster.drives.drive_matching import list_expected_drives, match_drives
from node.cluster.drives.format_file import BootstrapState, ClusterLayout
from node.cluster.drives.members import LayoutDrive
from node.cluster.drives.startup_classification import (
    DriveClassification,
    DriveStartupState,
    classify_response,
)
from node.cluster.state.copy_check import CopyCheck, Origin, exclude_diverged
from node.cluster.state.format_files import MultiDriveFormatClient
from node.runtime.interfaces import Clock

# Starts (True) or stops (False) the process of a path. A new path gets the next index.
SetPathOpen = Callable[[str, bool], None]


class DriveFinder:
    def __init__(
        self,
        settings: Settings,
        formats: MultiDriveFormatClient,
        set_path_open: SetPathOpen,
        clock: Clock,
        origin: Origin,
    ) -> None:
        self._node, self._listed = settings.node, settings.local_drive_paths
        self._formats = formats
        self.copies = CopyCheck(self._node, origin, clock)
        self._clock = clock
        self._started_by = clock.monotonic() + DRIVE_START_S
        self._set_path_open = set_path_open
        self._used_paths: set[str] = set()  # every path at which a drive has been expected
        self._last_paths: set[str] = set()
        self.probes: tuple[DriveClassification, ...] = ()  # by index

    def match(self, layout: ClusterLayout) -> None:
        self.probes = match_drives(layout, self._node, self.probes, self._listed)
        self._used_paths.update(probe.path for probe in self.probes if probe.member)

    def list_unplaced_drives(self, layout: ClusterLayout) -> list[LayoutDrive]:
        placed = {probe.member.id for probe in self.probes if probe.member}
        return [d for d in list_expected_drives(layout, self._node) if d.id not in placed]

    def is_any_drive_missing(self, layout: ClusterLayout) -> bool:
        found = sum(bool(probe.member and probe.format) for probe in self.probes)
        return found < len(list_expected_drives(layout, self._node))

    async def probe(
        self,
        layout: ClusterLayout,
        is_saturated: Callable[[int], bool] = lambda _: False,
        *,
        is_listed_known: bool = False,
        adding: Collection[str] = (),
    ) -> ClusterLayout:
        """Reads every open path, and returns the newest layout. `is_listed_known` skips the listed ones."""
        self._reopen_listed_paths_if_needed(layout)
        seen = set(range(len(self._listed) if is_listed_known else 0))
        if is_listed_known or not self._list_open_paths():
            self._open_paths_of_missing_drives(layout)
        while due := self._list_unread(seen) or self._widen_search(layout, seen):
            seen.update(probe.drive for probe in due)
            changed = []
            for probe, response in zip(due, await self._formats.read(due), strict=True):
                old, new = self.probes[probe.drive], classify_response(probe, response)
                if new.kind is DriveStartupState.SILENT and is_saturated(new.drive):
                    continue
                self._update(replace(new, member=old.member, copy_of=old.copy_of))
                if new.format != old.format:
                    changed.append(self.probes[new.drive])
            for probe in changed:
                layout = self._merge_unless_diverged(layout, probe, probe.path in adding)
            self._open_paths_of_missing_drives(layout)
        return layout

    def _merge_unless_diverged(
        self, layout: ClusterLayout, probe: DriveClassification, is_adding: bool
    ) -> ClusterLayout:
        if (stored := probe.format) is None or stored.cluster_id != layout.cluster_id:
            return layout
        # The owner has asked for a spare, and not for the changes that this drive has seen.
        is_unwanted = is_adding and stored.drive_id not in layout.drives_by_id
        is_ahead = stored.revision > layout.revision and stored.replaces is None
        if (is_unwanted and is_ahead) or self.copies.is_rival(layout, stored, self.probes):
            self._update(exclude_diverged(probe))
            return layout
        self.copies.learn(stored)
        return layout.merge(stored)

    def _list_unread(self, seen: Collection[int]) -> list[DriveClassification]:
        return [probe for probe in self._list_open_paths() if probe.drive not in seen]

    def _widen_search(
        self, layout: ClusterLayout, seen: Collection[int]
    ) -> list[DriveClassification]:
        for path in self._list_search_paths(layout):
            self.open_path(path)
        return self._list_unread(seen)

    def _list_search_paths(self, layout: ClusterLayout) -> list[str]:
        """A missing drive may have swapped its mount with any other."""
        if not self.is_any_drive_missing(layout):
            return []
        paths = (drive.path for drive in list_expected_drives(layout, self._node))
        return [path for path in paths if self._may_search(path)]

    def _may_search(self, path: str) -> bool:
        return bool(path) and path not in self.copies.lineage.originals

    def describe_original(self, layout: ClusterLayout, path: str) -> str:
        """Returns why a missing drive's path stays closed, or ""."""
        missing = {drive.path for drive in self.list_unplaced_drives(layout)}
        if path not in missing.intersection(self.copies.lineage.originals):
            return ""
        return (
            f"{self._node}{path}: is not opened, because the node was started on a copy of its drives: add a "
            "copy of this drive to the command line or, if the store has moved for good, the drive itself"
        )

    def _open_paths_of_missing_drives(self, layout: ClusterLayout) -> None:
        self.match(layout)
        # A drive with an old layout at an unexpected path may be a forgotten copy.
        doubtful = [
            p.member
            for p in self.probes
            if p.member and p.format and p.format.revision < layout.revision
        ]
        for drive in (*self.list_unplaced_drives(layout), *doubtful):
            if self._may_search(drive.path):
                self.open_path(drive.path)

    def _reopen_listed_paths_if_needed(self, layout: ClusterLayout) -> None:
        """If only former drives are listed, the next start depends on them to name the current paths."""
        paths = {drive.path for drive in list_expected_drives(layout, self._node)}
        if paths != self._last_paths and paths.isdisjoint(self._listed):
            for probe in self.probes[: len(self._listed)]:
                if probe.left_in_order:
                    self.open_path(probe.path)
        self._last_paths = paths

    def _list_open_paths(self) -> list[DriveClassification]:
        return [probe for probe in self.probes if probe.kind is not DriveStartupState.CLOSED]

    def open_path(self, path: str) -> int:
        """Returns the path's index."""
        index = next((p.drive for p in self.probes if p.path == path), len(self.probes))
        if index == len(self.probes) or self.probes[index].kind is DriveStartupState.CLOSED:
            self._set_path_open(path, True)
            kind = DriveStartupState.SILENT
            self._update(DriveClassification(node=self._node, drive=index, path=path, kind=kind))
        return index

    def _update(self, probe: DriveClassification) -> None:
        self.probes = (*self.probes[: probe.drive], probe, *self.probes[probe.drive + 1 :])

    async def store(self, layout: ClusterLayout) -> tuple[str, ...]:
        """Writes the layout to the outdated drives and candidates. Returns the error messages."""
        writes = []
        for probe in match_drives(layout, self._node, self.probes, self._listed):
            stored = probe.format
            if stored is None and _has_left_in_order(probe, layout):
                stored = probe.excluded_format
            if stored is None:
                if marked := _mark_given_up(probe, layout):
                    writes.append(self.write(probe.drive, marked))
                continue
            if drive := layout.drives_by_id.get(stored.drive_id):
                wanted = self.build_format(layout, drive.id, drive.number, None)
            else:
                wanted = self.build_format(layout, stored.drive_id, stored.drive, stored.replaces)
            if wanted != stored:
                writes.append(self.write(probe.drive, wanted))
        return tuple(filter(None, await asyncio.gather(*writes)))

    def build_format(
        self, layout: ClusterLayout, drive_id: str, number: int, replaces: str | None
    ) -> ClusterLayout:
        return replace_fields(
            layout,
            drive_id=drive_id,
            node=self._node,
            drive=number,
            state=BootstrapState.FORMED,
            replaces=replaces,
            lineage=self.copies.lineage,
        )

    async def write(self, index: int, wanted: ClusterLayout) -> str:
        """Returns the error message, or "". Call `match` afterwards."""
        if not (failed := await self._formats.write_one(self.probes[index], wanted)):
            self.record_format(index, wanted)
        return failed

    def record_format(self, index: int, stored: ClusterLayout) -> None:
        probe = self.probes[index]
        self._update(replace(probe, format=stored, excluded_format=None, is_diverged=False))

    def close_unused_paths(self, layout: ClusterLayout, keep: Collection[str]) -> list[str]:
        """Closes the paths that need no attention, so that they can be unmounted, and returns them."""
        # A missing drive may yet appear at a newly listed path.
        may_appear = self.is_any_drive_missing(layout) or self._clock.monotonic() < self._started_by
        lost = {drive.path for drive in layout.drives_of(self._node)}
        keep = {*keep, *self._list_search_paths(layout)}
        closed = []
        for probe in self._list_open_paths():
            if probe.member is not None or probe.path in keep:
                continue
            if probe.is_diverged and probe.path in self._listed:
                continue  # so that it is reported
            is_former = probe.kind is DriveStartupState.FORMER or probe.path in lost
            is_unused = probe.path not in self._listed or probe.path in self._used_paths
            is_dead = probe.kind is DriveStartupState.SILENT and not may_appear
            if is_former or is_unused or is_dead:
                self._set_path_open(probe.path, False)
                self._update(
                    DriveClassification(
                        node=self._node,
                        drive=probe.drive,
                        path=probe.path,
                        kind=DriveStartupState.CLOSED,
                        left_in_order=_has_left_in_order(probe, layout),
                    )
                )
                closed.append(probe.path)
        return closed


def _mark_given_up(probe: DriveClassification, layout: ClusterLayout) -> ClusterLayout | None:
    """A single node has no peer to tell it that a former drive, found alone, is not the current store."""
    stored = probe.excluded_format
    if (
        probe.kind is not DriveStartupState.FORMER
        or stored is None
        or stored.nodes != (probe.node,)
    ):
        return None
    if (
        not stored.has_layout
        or not stored.lineage.later_revision <= stored.revision < layout.revision
    ):
        return None
    return replace_fields(
        stored, lineage=replace_fields(stored.lineage, later_revision=layout.revision)
    )


def _has_left_in_order(probe: DriveClassification, layout: ClusterLayout) -> bool:
    """Returns whether a former drive left without data. A lost one keeps its format.json, which a salvage needs."""
    stored = probe.excluded_format
    if probe.kind is not DriveStartupState.FORMER or stored is None or stored.node != probe.node:
        return False
    if stored.drive_id in layout.drives_by_id:
        return False
    slots = (slot for each in stored.sets_with_keys for slot in (*each.slots, *each.superseded))
    return stored.has_layout and all(slot.drive != stored.drive_id for slot in slots)
