"""Computes the capacity and tolerance of a layout, and the data that a change moves."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from erasure.geometry import Geometry
from erasure.key_ranges import POINTS
from erasure.planning.capacity import measure_loads
from erasure.planning.model import Plan
from erasure.planning.spread import Spread, find_lowest_spread, measure_spread
from erasure.planning.transfers import list_transfers, measure_movement
from erasure.survival import ClusterTolerance
from node.base.model.redundancy import Failures
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_sets import LayoutSet, Slot
from node.cluster.drives.members import LayoutDrive, MemberState


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotFacts:
    stored_bytes: int = 0
    is_rebuilding: bool = False
    lacks_data: bool = False  # its rebuild could not restore every object


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveFacts:
    """What an online drive reports. `capacity_bytes` is the space for shards, of which `stored_bytes` is in use."""

    capacity_bytes: int
    stored_bytes: int = 0
    reserve_bytes: int = 0  # beyond the capacity; moves may borrow it
    slots: Mapping[str, SlotFacts] = field(default_factory=dict)  # the open ones, by id


Facts = Mapping[str, DriveFacts]  # by id, of the online drives only


@dataclass(frozen=True, slots=True, kw_only=True)
class Assessment:
    """A layout once its change has ended. Sizes count object data, and vacant slots lower the tolerance."""

    codes: tuple[str, ...]
    sets: int
    usable_bytes: int
    stored_bytes: int
    tolerance: ClusterTolerance
    spread: Spread
    limiting_drive: LayoutDrive | None  # the first one to fill up

    @property
    def read_failures(self) -> Failures:
        return Failures(self.tolerance.read_drives, self.spread.read_nodes, self.spread.read_sites)

    @property
    def write_failures(self) -> Failures:
        spread = self.spread
        return Failures(self.tolerance.write_drives, spread.write_nodes, spread.write_sites)


def assess(layout: ClusterLayout, facts: Facts) -> Assessment:
    plan = layout.final_plan
    present = {drive.id for drive in layout.drives if drive.state is not MemberState.LOST}
    loads = {d: load for d, load in measure_loads(plan).items() if d in facts and d in present}
    # Keys cannot avoid the drive that fills first.
    limiting = min(loads, key=lambda d: facts[d].capacity_bytes / loads[d], default="")
    sets = [(each.geometry, present.intersection(each.drives)) for each in plan]
    spread = find_lowest_spread(measure_set_spread(layout, *each) for each in sets)
    return Assessment(
        codes=tuple(dict.fromkeys(format_code(geometry) for geometry, _ in sets)),
        sets=len(plan),
        usable_bytes=round(facts[limiting].capacity_bytes / loads[limiting]) if loads else 0,
        stored_bytes=measure_stored_bytes(layout, facts),
        tolerance=ClusterTolerance(
            read_nodes=spread.read_nodes,
            read_drives=min(max(len(ids) - code.k, 0) for code, ids in sets),
            write_nodes=spread.write_nodes,
            write_drives=min(max(len(ids) - code.write_quorum, 0) for code, ids in sets),
        ),
        spread=spread,
        limiting_drive=layout.drives_by_id.get(limiting),
    )


def format_code(geometry: Geometry) -> str:
    return f"{geometry.k}+{geometry.m}"


def measure_set_spread(layout: ClusterLayout, geometry: Geometry, drives: Iterable[str]) -> Spread:
    nodes = (layout.nodes_by_id[layout.drives_by_id[drive].node] for drive in drives)
    return measure_spread(geometry, [(node.site, node.id) for node in nodes])


def measure_intended_spread(layout: ClusterLayout) -> Spread:
    """Returns the spread at the end of the change, if no drive were lost."""
    plan = layout.final_plan
    return find_lowest_spread(measure_set_spread(layout, p.geometry, p.drives) for p in plan)


def find_slot_facts(slot: Slot, facts: Facts) -> SlotFacts | None:
    return facts[slot.drive].slots.get(slot.id) if slot.drive in facts else None


def is_slot_complete(slot: Slot, facts: Facts) -> bool:
    return (found := find_slot_facts(slot, facts)) is not None and not found.is_rebuilding


def measure_slot_bytes(erasure_set: LayoutSet, facts: Facts) -> int:
    """Returns what each slot of a set has to store."""
    found = filter(None, (find_slot_facts(slot, facts) for slot in erasure_set.slots))
    return max((each.stored_bytes for each in found), default=0)


def measure_committed_bytes(layout: ClusterLayout, facts: Facts) -> dict[str, int]:
    """Returns what each online drive will store once its slots are rebuilt."""
    found = {drive: each.stored_bytes for drive, each in facts.items()}
    for each in layout.sets_with_keys:
        slot_bytes = measure_slot_bytes(each, facts)
        for slot in each.slots:
            if slot.drive in facts and not is_slot_complete(slot, facts):
                stored = find_slot_facts(slot, facts) or SlotFacts()
                found[slot.drive] += slot_bytes - stored.stored_bytes
    return found


def measure_stored_bytes(layout: ClusterLayout, facts: Facts) -> int:
    return sum(each.geometry.k * measure_slot_bytes(each, facts) for each in layout.sets_with_keys)


def measure_moving_share(current: Plan, planned: Plan) -> float:
    """Returns the fraction of the keys that change their set."""
    return sum(each.share for each in list_transfers(current, planned)) / POINTS


def estimate_bytes_to_move(before: ClusterLayout, after: ClusterLayout, facts: Facts) -> int:
    """Returns the size of the shards that the remaining steps write if objects are large, and of new rebuilds."""
    moved = measure_movement(after.current_plan, after.final_plan)
    rebuilt_bytes = sum(
        measure_slot_bytes(each, facts)
        * (after.sets_by_index.get(each.index, each).view - each.view)
        for each in before.sets_with_keys
    )
    return round(measure_stored_bytes(before, facts) * moved) + rebuilt_bytes
