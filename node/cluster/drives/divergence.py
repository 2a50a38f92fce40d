"""Tells outdated drives and layouts from those of a copy that has diverged, without doing I/O (decision 0068)."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from erasure.key_ranges import Ranges, measure_moves
from node.cluster.drives.format_file import BootstrapState, ClusterLayout
from node.cluster.drives.layout_edits import derive_layout
from node.cluster.drives.layout_sets import LayoutSet


def have_diverged(one: ClusterLayout, two: ClusterLayout, others: Iterable[ClusterLayout]) -> bool:
    """Compares two formats of a node's drives. `others` are all that the node can read."""
    old, new = sorted((one, two), key=_rank_by_age)
    if not new.has_layout or old.cluster_id != new.cluster_id:
        return False
    if old.state is not BootstrapState.FORMED:
        return False
    has_old_run = len(old.nodes) == 1 and old.lineage.has_run_without(new.lineage)
    if old.find_divergence(new) or (has_old_run and new.lineage.has_run_without(old.lineage)):
        return True
    if _rank_by_age(old) == _rank_by_age(new):
        return False
    if has_old_run and _has_taken_another_course(old, new):
        return True
    unaware = {each.drive_id for each in others if _rank_by_age(each) <= _rank_by_age(old)}
    return discards_writes(old, new, unaware)


def discards_writes(old: ClusterLayout, new: ClusterLayout, unaware: Collection[str]) -> bool:
    """Returns whether `new` has moved keys out of a set that can still accept them under `old`.

    A move ends only after a quorum of its source has taken part. So if a write quorum is `unaware` of it, the keys
    were moved from other copies of these drives.
    """
    if not new.has_layout or _rank_by_age(new) <= _rank_by_age(old) or old.weights != new.weights:
        return False
    old = _with_layout(old)
    sources = _list_sources(old.ranges, new.former_ranges or new.ranges)
    # A step whose target is lost is undone without that target.
    sources -= _list_sources(old.ranges, old.former_ranges or old.ranges)
    return any(_can_write(old.sets_by_index[index], unaware) for index in sources)


def _has_taken_another_course(old: ClusterLayout, new: ClusterLayout) -> bool:
    """Returns whether `new` is from an unknown drive, has given up a slot of `old`, or has begun to empty one."""
    slots = {slot.id for index in old.shares for slot in old.sets_by_index[index].slots}
    is_moving = new.sealed > old.placement and new.ranges != old.ranges
    is_unknown = new.replaces is None and new.drive_id not in old.drives_by_id
    return is_moving or is_unknown or not slots <= new.places_by_slot.keys()


def _list_sources(before: Ranges, after: Ranges) -> set[int]:
    return {source for source, target in measure_moves(before, after) if source != target}


def _can_write(erasure_set: LayoutSet, drives: Collection[str]) -> bool:
    return sum(each in drives for each in erasure_set.drives) >= erasure_set.geometry.write_quorum


def _with_layout(stored: ClusterLayout) -> ClusterLayout:
    return stored if stored.has_layout else derive_layout(stored, ())


def _rank_by_age(stored: ClusterLayout) -> tuple[bool, int]:
    return stored.has_layout, stored.revision


@dataclass(frozen=True, slots=True)
class Copy:
    """Drives that belong together, by path. The first is in no earlier copy; an outdated drive can be in several."""

    formats: Mapping[str, ClusterLayout]

    @property
    def path(self) -> str:
        return next(iter(self.formats))

    @property
    def layout(self) -> ClusterLayout:
        return _with_layout(max(self.formats.values(), key=_rank_by_age))

    @property
    def has_moved(self) -> bool:
        """Whether a drive is at a new path, so that it may have been mounted by mistake."""
        paths = {drive.id: drive.path for drive in self.layout.drives if drive.path}
        return any(paths.get(each.drive_id, at) != at for at, each in self.formats.items())

    @property
    def can_write(self) -> bool:
        drives = {each.drive_id for each in self.formats.values()}
        return any(_can_write(each, drives) for each in self.layout.sets_with_keys)


def group_into_copies(formats: Mapping[str, ClusterLayout]) -> list[Copy]:
    """Takes the formats of a node's paths. The result has one copy unless some drives have diverged."""

    def fits(path: str, group: Mapping[str, ClusterLayout]) -> bool:
        one = formats[path]
        return not any(
            have_diverged(one, two, formats.values()) or _are_used_clones(one, two)
            for two in group.values()
            if one.node == two.node
        )

    def rank(path: str) -> tuple[object, ...]:
        return _rank_by_age(formats[path]), formats[path].lineage.confirmed

    paths, copies = sorted(formats, key=rank, reverse=True), list[Copy]()
    for first in paths:
        if not any(first in copy.formats for copy in copies):
            group = {first: formats[first]}
            for path in paths:
                if fits(path, group):
                    group[path] = formats[path]
            copies.append(Copy(group))
    return copies


def _are_used_clones(one: ClusterLayout, two: ClusterLayout) -> bool:
    """A clone of a running drive has all of its starts, so only the path shows that both may have new writes."""
    here, there = (each.drives_by_id.get(each.drive_id) for each in (one, two))
    is_clone = here and there and here.id == there.id and here.path != there.path
    return bool(is_clone) and one.lineage.confirmed != two.lineage.confirmed


def find_live_copy(copies: Sequence[Copy]) -> Copy | None:
    """Returns the copy to serve, or None if the owner must choose. The others stay as they are in either case."""
    if len(copies) == 1 or all(len(copy.layout.nodes) > 1 for copy in copies):
        return max(copies, key=lambda copy: len(copy.formats))  # the peers check this choice
    writable = [copy for copy in copies if copy.can_write]
    if len(writable) != 1 or writable[0].has_moved:
        return None
    live, rivals = writable[0].layout, (copy.layout for copy in copies if not copy.can_write)
    # Otherwise it is a snapshot that was restored just now, perhaps by mistake.
    is_in_use = all(
        live.revision > rival.revision or live.lineage.has_run_without(rival.lineage)
        for rival in rivals
    )
    return writable[0] if is_in_use else None


def format_choice(path: str, rivals: Iterable[str]) -> str:
    over = (word for rival in rivals for word in ("--over", rival))
    return shlex.join(["holdfast", "drive", "choose", path, *over])


def describe_choice(copies: Sequence[Copy]) -> str:
    paths = [copy.path for copy in copies]
    groups = " and ".join(f"({', '.join(copy.formats)})" for copy in copies)
    commands = (f"`{format_choice(path, (p for p in paths if p != path))}`" for path in paths)
    return (
        f"{groups} are copies of this store that have diverged, and each may hold objects that the other lacks: "
        f"choose the one to serve with {' or '.join(commands)}. The other keeps its data"
    )
