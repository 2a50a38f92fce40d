"""Decides which drives, code and spread a change is planned with. Planning is slow, so keep it off the event loop."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from erasure.geometry import Geometry
from erasure.planning.capacity import measure_loads
from erasure.planning.model import Drive, Plan
from erasure.planning.planner import plan_sets
from erasure.planning.spread import Option, choose_option, list_options
from node.base.errors import ClientError
from node.base.model.quantities import format_size
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.members import MemberState
from node.cluster.drives.set_edits import set_plan
from node.cluster.layout.assessment import (
    Assessment,
    Facts,
    assess,
    format_code,
    measure_intended_spread,
)

MAX_FILL_AFTER_SHRINKING = 0.9  # clients keep writing while the keys move
_RESERVE_SHARE = 0.25  # less than a step may borrow
ADD_DRIVES = "`holdfast drive add` or `holdfast node invite`"


def list_usable_drives(
    layout: ClusterLayout, facts: Facts, without: Collection[str] = ()
) -> list[Drive]:
    """An offline drive counts as just large enough for its share, so that it gets no more than it has."""
    loads, usable_bytes = measure_loads(layout.final_plan), assess(layout, facts).usable_bytes
    order, found = list(layout.nodes_by_id), []
    for drive in sorted(layout.drives, key=lambda d: (order.index(d.node), d.number)):
        node, known = layout.nodes_by_id[drive.node], facts.get(drive.id)
        size = known.capacity_bytes if known else int(loads.get(drive.id, 0) * usable_bytes)
        if size > 0 and drive.state is node.state is MemberState.ACTIVE and drive.id not in without:
            found.append(Drive(id=drive.id, node=node.id, site=node.site, capacity_bytes=size))
    return found


def require_one_code(layout: ClusterLayout) -> Geometry:
    codes = list(dict.fromkeys(each.geometry for each in layout.final_plan))
    if codes[1:]:
        raise ClientError(
            f"the erasure sets have the codes {' and '.join(map(format_code, codes))}: choose one "
            "first, with `holdfast layout set K+M`"
        )
    return codes[0]


def choose_for_code(
    layout: ClusterLayout, facts: Facts, geometry: Geometry
) -> tuple[list[Drive], Option]:
    """Returns the drives and the widest spread for a code that the operator has chosen."""
    drives = _limit_without_parity(layout, facts, list_usable_drives(layout, facts), geometry)
    options = _list_fitting_options(layout, facts, drives, geometry, MAX_FILL_AFTER_SHRINKING)
    spread = measure_intended_spread(layout)
    return drives, choose_option(
        [each for each in options if each.spread.covers(spread)] or options
    )


def plan_code(layout: ClusterLayout, facts: Facts, geometry: Geometry) -> ClusterLayout:
    drives, option = choose_for_code(layout, facts, geometry)
    planned = _adopt_plan(layout, drives, geometry, option)
    return _require_room(layout, planned, facts, MAX_FILL_AFTER_SHRINKING)


def plan_growth(
    layout: ClusterLayout, facts: Facts, without: Collection[str] = ()
) -> ClusterLayout:
    """Uses more drives if that adds capacity or tolerance and lowers neither. The code stays."""
    drives = list_usable_drives(layout, facts, without)
    unchanged = _mark_considered(layout, {drive.id for drive in drives if drive.id in facts})
    geometry, *others = dict.fromkeys(each.geometry for each in layout.final_plan)
    if others or not geometry.m:  # without parity, every further drive adds to the risk
        return unchanged
    spread, now = measure_intended_spread(layout), assess(layout, facts)
    # More nodes fail more often, so they are used only if one of them may fail.
    attempts = [
        (drives, each)
        for each in list_options(drives, geometry)
        if each.spread.write_nodes or spread.read_nodes
    ]
    nearby = _select_on_present_nodes(layout, drives)
    attempts += [(nearby, each) for each in list_options(nearby, geometry)]
    attempts.sort(key=lambda each: (each[1].spread.essentials, each[1].bound_bytes), reverse=True)
    for chosen, option in attempts:
        if option.spread.covers(spread) and option.bound_bytes >= now.usable_bytes:
            planned = _adopt_plan(unchanged, chosen, geometry, option)
            if assess(planned, facts).usable_bytes >= now.usable_bytes:
                return planned
    return unchanged


def plan_shrinking(
    layout: ClusterLayout,
    facts: Facts,
    without: Collection[str] = (),
    *,
    may_weaken: bool = False,
    max_fill: float = MAX_FILL_AFTER_SHRINKING,
) -> ClusterLayout:
    """Plans without the drives that are not active, keeping the code and the spread. Raises ClientError."""
    geometry, spread = require_one_code(layout), measure_intended_spread(layout)
    drives = _limit_without_parity(
        layout, facts, list_usable_drives(layout, facts, without), geometry
    )
    options = _list_fitting_options(layout, facts, drives, geometry, max_fill)
    if safe := [each for each in options if each.spread.covers(spread)]:
        option = max(safe, key=lambda each: each.bound_bytes)
    elif may_weaken:
        option = choose_option(options)
    else:
        raise ClientError("the other drives have no room that would tolerate as many failed nodes")
    if not option.spread.read_nodes:
        nearby = _select_on_present_nodes(layout, drives)
        stored_bytes = assess(layout, facts).stored_bytes
        if any(
            each.bound_bytes * max_fill > stored_bytes for each in list_options(nearby, geometry)
        ):
            drives = nearby
        elif not may_weaken:
            raise ClientError("the objects would depend on more nodes than they do now")
    return _require_room(layout, _adopt_plan(layout, drives, geometry, option), facts, max_fill)


def is_plan_outdated(layout: ClusterLayout) -> bool:
    """Returns whether the plan would move keys to a drive that is not active."""
    active = {drive.id for drive in layout.drives if drive.state is MemberState.ACTIVE}
    shares = {each.shape: each.share for each in layout.current_plan}
    growing = (each for each in layout.plan if each.share > shares.get(each.shape, 0))
    return not all(active.issuperset(each.drives) for each in growing)


def _select_on_present_nodes(layout: ClusterLayout, drives: Sequence[Drive]) -> list[Drive]:
    nodes = {layout.drives_by_id[drive].node for drive in layout.planned_drives}
    return [drive for drive in drives if drive.node in nodes]


def _limit_without_parity(
    layout: ClusterLayout, facts: Facts, drives: list[Drive], code: Geometry
) -> list[Drive]:
    """Without parity, uses only the largest online drives of one set, because any failure loses objects."""
    if code.m:
        return drives
    used = layout.planned_drives
    if all(p.geometry == code for p in layout.final_plan) and used <= {d.id for d in drives}:
        return [drive for drive in drives if drive.id in used]
    return sorted(drives, key=lambda drive: (drive.id not in facts, -drive.capacity_bytes))[
        : code.n
    ]


def _list_fitting_options(
    layout: ClusterLayout, facts: Facts, drives: list[Drive], geometry: Geometry, max_fill: float
) -> list[Option]:
    if not (options := list_options(drives, geometry)):
        narrower = ", or a narrower code (`holdfast layout set K+M`)" if drives else ""
        known = {*facts, *(drive.id for drive in drives)}
        absent = [d for d in layout.drives if d.state is MemberState.ACTIVE and d.id not in known]
        first = f"bring back {absent[0]}, or " if absent else ""
        raise ClientError(
            f"{format_code(geometry)} needs {geometry.n} usable {'drives' if geometry.n > 1 else 'drive'}, "
            f"and would have {len(drives)}: {first}use {ADD_DRIVES}{narrower}"
        )
    now = assess(layout, facts)
    needed_bytes = _measure_needed_bytes(now, facts, max_fill)
    if fitting := [each for each in options if each.bound_bytes >= needed_bytes]:
        return fitting
    raise _too_full_error(now.stored_bytes, options[-1].bound_bytes, max_fill)


def _adopt_plan(
    layout: ClusterLayout, drives: list[Drive], geometry: Geometry, option: Option
) -> ClusterLayout:
    # A running change continues if its goal is still good.
    plan: Plan = plan_sets(drives, geometry, option.limits, layout.final_plan)
    if layout.plan and plan != layout.plan:
        plan = plan_sets(drives, geometry, option.limits, layout.current_plan)
    return _mark_considered(
        set_plan(layout, plan), {d.id for d in drives if layout.drives_by_id[d.id].is_new}
    )


def _mark_considered(layout: ClusterLayout, ids: Collection[str]) -> ClusterLayout:
    drives = (
        replace(d, is_new=False, is_evicted=False) if d.id in ids else d for d in layout.drives
    )
    return replace(layout, drives=tuple(drives))


def _require_room(
    layout: ClusterLayout, planned: ClusterLayout, facts: Facts, max_fill: float
) -> ClusterLayout:
    before, after = assess(layout, facts), assess(planned, facts)
    if after.usable_bytes < _measure_needed_bytes(before, facts, max_fill):
        raise _too_full_error(after.stored_bytes, after.usable_bytes, max_fill)
    return planned


def _measure_needed_bytes(now: Assessment, facts: Facts, max_fill: float) -> float:
    """A change may always keep the capacity. Equal drives report slightly different ones, which the reserve absorbs."""
    reserve_bytes = min((each.reserve_bytes for each in facts.values()), default=0)
    return min(now.stored_bytes / max_fill, now.usable_bytes - reserve_bytes * _RESERVE_SHARE)


def _too_full_error(stored_bytes: int, usable_bytes: int, max_fill: float) -> ClientError:
    return ClientError(
        f"the objects take {format_size(stored_bytes)}, which is more than {max_fill:.0%} of the "
        f"{format_size(usable_bytes)} that would remain: delete some, or use {ADD_DRIVES}"
    )
