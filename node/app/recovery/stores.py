"""Groups slots by the store that they belong to, and finds which are current and which erasure sets lack a quorum.

The layout only rates what was found. No shard is ignored because of it.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from functools import reduce
from itertools import combinations, groupby
from operator import itemgetter

import msgspec

from erasure.key_ranges import find_owner
from node.app.recovery.folders import Folder
from node.app.recovery.slots import Slot
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_edits import derive_layout
from node.cluster.drives.layout_sets import LayoutSet
from node.storage_engine.catalog.row_format import REGISTER, RegisterRow

Rows = list[tuple[bytes, bytes, Slot]]  # the registers of one key, as `Slot.scan` yields them
decode_register = msgspec.msgpack.Decoder(RegisterRow).decode


class Store:
    """The slots with one cluster id. It `is_diverged` if copies of it were used separately."""

    def __init__(self, cluster_id: str, slots: list[Slot], folders: Sequence[Folder]) -> None:
        self.cluster_id, self.slots = cluster_id, slots
        own = [each for each in folders if each.cluster_id == cluster_id]
        layouts = [each.layout for each in own if each.layout and not each.is_set_aside]
        self.layout = _with_sets(reduce(_choose_newer, layouts)) if layouts else None
        self._sets = dict.fromkeys(_list_sets_with_keys(self.layout) if self.layout else ())
        self.is_diverged = any(_have_both_run(*pair) for pair in combinations(layouts, 2))
        self._copies: dict[str, list[Slot]] = {}
        for slot in slots:
            if not slot.folder.is_set_aside:
                self._copies.setdefault(slot.id, []).append(slot)
        for copies in self._copies.values():
            self._classify(copies)
        self._set_of_slot = {slot.id: each for each in self._sets for slot in each.slots}

    def _classify(self, copies: list[Slot]) -> None:
        for slot in copies:
            slot.is_snapshot = any(
                other.continues(slot) and not (slot.continues(other) or other.is_damaged)
                for other in copies
            )
            is_listed = self.layout is None or slot.id in self.layout.places_by_slot
            slot.is_current = not slot.is_snapshot and (self._add_branch(slot) or is_listed)
        self.is_diverged |= any(
            not (one.continues(other) or other.continues(one))
            for one, other in combinations((slot for slot in copies if slot.is_current), 2)
        )

    def _add_branch(self, slot: Slot) -> bool:
        """Returns whether the slot's own layout may have let it take writes that the newest layout knows nothing of."""
        if self.layout is None or slot.folder.layout is None:
            return False
        own = _with_sets(slot.folder.layout)
        if (place := own.places_by_slot.get(slot.id)) is None:
            return False
        given = {each.id for each in place[0].slots} & self._copies.keys()
        unlisted = given - self.layout.places_by_slot.keys()
        is_independent = len(unlisted) >= place[0].geometry.write_quorum
        if not is_independent and own.find_divergence(self.layout) is None:
            return False
        self._sets[place[0]] = None
        self.is_diverged = True
        return True

    def scan(self, prefix: bytes) -> Iterator[tuple[bytes, Rows]]:
        """Yields the catalog keys that begin with `prefix`, in order."""
        scans = (slot.scan(REGISTER + prefix) for slot in self.slots)
        for row, found in groupby(heapq.merge(*scans, key=itemgetter(0)), itemgetter(0)):
            yield row[1:], list(found)

    def get(self, name: bytes) -> Rows:
        row = REGISTER + name
        return [(row, value, slot) for slot in self.slots if (value := slot.get(row))]

    def find_set_of_slot(self, slot: Slot) -> LayoutSet | None:
        return self._set_of_slot.get(slot.id)

    def find_set_of_key(self, bucket: str, key: str) -> LayoutSet | None:
        if (layout := self.layout) is None:
            return None
        point = layout.key_points.point_of(bucket, key) if len(layout.ranges) > 1 else 0
        return layout.sets_by_index[find_owner(layout.ranges, point)]

    def list_voters(self, erasure_set: LayoutSet) -> list[Slot]:
        copies = self._copies
        return [s for each in erasure_set.slots for s in copies.get(each.id, ()) if s.can_vote]

    def has_quorum(self, erasure_set: LayoutSet) -> bool:
        """Returns whether each acknowledged write of the set is in one of the catalogs."""
        voters = {slot.id for slot in self.list_voters(erasure_set)}
        return len(voters) >= erasure_set.geometry.read_quorum

    def describe_incomplete_sets(self) -> Iterator[tuple[str, bool]]:
        """Yields a sentence for each set that lacks a complete catalog, and whether it still has a quorum."""
        drives = self.layout.drives_by_id if self.layout else {}
        for each in self._sets:
            voters = {slot.id for slot in self.list_voters(each)}
            if absent := [slot.drive for slot in each.slots if slot.id not in voters]:
                names = ", ".join(
                    f"{one} ({drives[one].path})" if one in drives and drives[one].path else one
                    for one in absent
                )
                count = f"{len(absent)} of the {len(each.slots)} drives of erasure set {each.index}"
                yield (
                    f"missing, damaged, rolled back or not yet rebuilt: {count}: {names}",
                    self.has_quorum(each),
                )


def _have_both_run(one: ClusterLayout, other: ClusterLayout) -> bool:
    """Finds diverged copies of a single node even if no slot is given twice."""
    mine, theirs = one.lineage, other.lineage
    return mine.has_run_without(theirs) and theirs.has_run_without(mine)


def _choose_newer(one: ClusterLayout, other: ClusterLayout) -> ClusterLayout:
    if one.is_compatible(other) and not (one.has_layout or other.has_layout):
        return one.merge(other)
    return max(one, other, key=lambda each: (each.has_layout, each.revision))


def _with_sets(layout: ClusterLayout) -> ClusterLayout:
    return layout if layout.has_layout else derive_layout(layout, ())


def _list_sets_with_keys(layout: ClusterLayout) -> tuple[LayoutSet, ...]:
    return layout.sets if layout.former_weights else layout.sets_with_keys


def group_into_stores(slots: Sequence[Slot], folders: Sequence[Folder]) -> list[Store]:
    """Slots whose store cannot be determined form one without an id."""
    groups: dict[str, list[Slot]] = {each.cluster_id: [] for each in folders if each.cluster_id}
    known = [slot for slot in slots if slot.folder.cluster_id]
    for slot in slots:
        cluster_id = slot.folder.cluster_id or _infer_cluster_id(slot, known, folders)
        groups.setdefault(cluster_id, []).append(slot)
    return [Store(name, group, folders) for name, group in sorted(groups.items(), reverse=True)]


def _infer_cluster_id(slot: Slot, known: Sequence[Slot], folders: Sequence[Folder]) -> str:
    for folder in folders:
        if folder.layout and slot.id in _with_sets(folder.layout).places_by_slot:
            return folder.cluster_id
    for row, value, _ in slot.scan(REGISTER) if known else ():
        for entry in decode_register(value).entries:
            for other in known:
                if entry.epoch in (other.get(row) or b""):  # epochs are unique across stores
                    return other.folder.cluster_id
    return ""
