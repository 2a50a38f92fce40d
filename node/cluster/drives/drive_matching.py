"""Matches the contents of a node's paths with its drives in a stored layout, by id and without doing I/O.

A path that holds one of the node's drives is that drive, wherever it is. A missing drive is expected at its last path,
whose state is reported as the drive's, and where an empty drive replaces it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.members import LayoutDrive, MemberState
from node.cluster.drives.monitored_drive import DriveBinding, SlotBinding
from node.cluster.drives.startup_classification import (
    REPLACED_REASON,
    DriveClassification,
    DriveStartupState,
)

Probes = Sequence[DriveClassification]


def list_expected_drives(layout: ClusterLayout, node: str) -> list[LayoutDrive]:
    return [drive for drive in layout.drives_of(node) if drive.state is not MemberState.LOST]


def match_drives(
    layout: ClusterLayout, node: str, probes: Probes, listed: Sequence[str]
) -> tuple[DriveClassification, ...]:
    """Classifies the paths again. The `member` of each probe is the previous result; `listed` is the volume list."""
    expected = {drive.id: drive for drive in list_expected_drives(layout, node)}
    found = [_classify(layout, probe) for probe in probes]
    members: dict[int, LayoutDrive] = {}
    for drive in expected.values():
        copies = [each for each in found if each.format and each.format.drive_id == drive.id]
        if original := _choose_original(drive, copies, listed):
            members[original.drive] = drive
        for copy in copies:
            if copy is not original:
                found[copy.drive] = _exclude_copy(copy, drive, original)
    _place_missing_drives(expected, found, listed, members)
    return tuple(replace(each, member=members.get(each.drive)) for each in found)


def _classify(layout: ClusterLayout, probe: DriveClassification) -> DriveClassification:
    stored = probe.format or probe.excluded_format
    if stored is None or probe.is_diverged:
        return probe
    drive = layout.drives_by_id.get(stored.drive_id)
    is_candidate = stored.replaces is not None and (drive is not None or stored.node == probe.node)
    kind = DriveStartupState.FOREIGN
    if stored.cluster_id != layout.cluster_id:
        reason = f"belongs to cluster {stored.cluster_id}, not to {layout.cluster_id}: mount the correct drive here"
    elif not layout.is_compatible(stored):
        reason = "was used in a part of this cluster that has since changed separately: mount the correct drive here"
    elif drive.state is MemberState.LOST if drive else not is_candidate:
        kind, reason = DriveStartupState.FORMER, REPLACED_REASON
    elif drive is not None and drive.node != probe.node:
        reason = (
            f"is the drive {drive.path} of {drive.node}: mount it at its original path on that node"
        )
    else:
        kind = DriveStartupState.CANDIDATE if is_candidate else DriveStartupState.OURS
        return replace(probe, kind=kind, reason="", format=stored, excluded_format=None)
    return replace(probe, kind=kind, reason=reason, format=None, excluded_format=stored)


def _choose_original(
    drive: LayoutDrive, copies: Probes, listed: Sequence[str]
) -> DriveClassification | None:
    """Returns None if nothing shows which copy is current. A known copy does not take over when the original fails."""

    def rank(probe: DriveClassification) -> tuple[int, ...]:
        assert probe.format is not None
        is_in_use = probe.member is not None and probe.member.id == drive.id
        return probe.format.revision, is_in_use, probe.path in listed, probe.path == drive.path

    ranked = sorted((each for each in copies if each.copy_of != drive.id), key=rank, reverse=True)
    if not ranked or (ranked[1:] and rank(ranked[0]) == rank(ranked[1])):
        return None
    return ranked[0]


def _exclude_copy(
    copy: DriveClassification, drive: LayoutDrive, original: DriveClassification | None
) -> DriveClassification:
    where = f"at {original.path}" if original else f"that was last used at {drive.path}"
    return replace(
        copy,
        kind=DriveStartupState.FOREIGN,
        reason=f"is a copy of the drive {where}: unmount the outdated one, and restart the node",
        format=None,
        excluded_format=copy.format,
        copy_of=drive.id,
    )


def _place_missing_drives(
    expected: dict[str, LayoutDrive],
    found: Probes,
    listed: Sequence[str],
    members: dict[int, LayoutDrive],
) -> None:
    """Adds the drives that were not found to `members`, at the paths where they are expected."""
    taken = {found[index].path for index in members}
    vacated = {drive.path for drive in members.values()}

    def is_successor(probe: DriveClassification, drive: LayoutDrive) -> bool:
        return probe.format is not None and probe.format.replaces == drive.id

    def was_there(probe: DriveClassification, drive: LayoutDrive) -> bool:
        return probe.member is not None and probe.member.id == drive.id

    def has_path(probe: DriveClassification, drive: LayoutDrive) -> bool:
        return probe.path == drive.path if drive.path else probe.drive == drive.number < len(listed)

    def was_swapped(probe: DriveClassification, drive: LayoutDrive) -> bool:
        return drive.path in taken and probe.path in vacated

    for fits in (is_successor, was_there, has_path, was_swapped):
        placed = {drive.id for drive in members.values()}
        for drive in (each for each in expected.values() if each.id not in placed):
            for probe in found:
                is_free = probe.drive not in members and probe.kind is not DriveStartupState.CLOSED
                if is_free and fits(probe, drive):
                    members[probe.drive] = drive
                    break


def build_bindings(layout: ClusterLayout, probes: Probes) -> tuple[DriveBinding, ...]:
    """Returns what the dispatcher must know about each path."""
    return tuple(_build_binding(layout, probe) for probe in probes)


def _build_binding(layout: ClusterLayout, probe: DriveClassification) -> DriveBinding:
    if (drive := probe.member) is None:
        return DriveBinding(probe.path)
    slots = tuple(_bind_slot(layout, slot.id) for slot in layout.slots_by_drive.get(drive.id, ()))
    if probe.is_wrong_drive:
        return DriveBinding(probe.path, drive.number, slots, problem=probe.reason)
    if probe.kind is DriveStartupState.CANDIDATE:
        return DriveBinding(probe.path, drive.number, slots)
    return DriveBinding(probe.path, drive.number, slots, bytes.fromhex(drive.id))


def _bind_slot(layout: ClusterLayout, slot_id: str) -> SlotBinding:
    erasure_set, position = layout.places_by_slot[slot_id]
    return SlotBinding(bytes.fromhex(slot_id), erasure_set.index, position)
