"""Describes what a layout provides, and what limits its capacity."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict

from erasure.planning.capacity import measure_loads
from node.api.admin import models
from node.app.status.drive_facts import derive_facts
from node.app.status.reports import DriveReport
from node.base.model.quantities import format_count, format_size
from node.base.model.redundancy import describe_redundancy
from node.base.model.single_node import omit_single_node
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_edits import set_drive_states
from node.cluster.drives.members import MemberState
from node.cluster.layout.assessment import Assessment, Facts, assess
from node.cluster.layout.recovery import list_lost_drives

_MAX_NAMES = 4
_WELL_USED = 0.85


def summarize(
    layout: ClusterLayout, drives: Sequence[DriveReport], known: Sequence[DriveReport] = ()
) -> models.LayoutSummary:
    """An absent drive counts as it was last `known`. Otherwise the failure of the smallest would add capacity."""
    newest = {drive.drive_id: drive for drive in (*known, *drives)}
    facts = derive_facts(list(newest.values()), layout.planned_drives)
    found, intact = assess(layout, facts), assess_intact(layout, facts)
    active = (d.id for d in layout.drives if d.state is MemberState.ACTIVE and not d.is_evicted)
    description = describe_tolerance(layout, found, shares_device=_shares_device(layout, newest))
    if absent := layout.planned_drives - list_lost_drives(layout) - {d.drive_id for d in drives}:
        names = omit_single_node(name_drives(layout, absent), layout.nodes)
        description = f"Reduced until {names} {'are' if len(absent) > 1 else 'is'} online. Then: {description}"
    return models.LayoutSummary(
        codes=found.codes,
        capacity_bytes=intact.usable_bytes,
        tolerance=models.Tolerance(
            **asdict(found.tolerance),
            read_sites=found.spread.read_sites,
            write_sites=found.spread.write_sites,
            description=description,
        ),
        spare_drives=len(set(active) - layout.planned_drives),
        limits=shorten_names(layout, _list_limits(layout, facts, intact)),
    )


def assess_intact(layout: ClusterLayout, facts: Facts) -> Assessment:
    """Assesses the layout as if no drive were lost."""
    return assess(set_drive_states(layout, layout.drives_by_id, MemberState.ACTIVE), facts)


def _list_limits(layout: ClusterLayout, facts: Facts, found: Assessment) -> Iterator[str]:
    if lost := layout.planned_drives & list_lost_drives(layout):
        yield f"this capacity needs a replacement for {name_drives(layout, lost)}"
    if unknown := layout.planned_drives - facts.keys() - lost:
        yield f"the size of {name_drives(layout, unknown)} is unknown, so the capacity may be lower"
    if lost or unknown:
        return
    loads = measure_loads(layout.final_plan)
    unused = {
        drive: facts[drive].capacity_bytes - round(load * found.usable_bytes)
        for drive, load in loads.items()
        if load * found.usable_bytes < facts[drive].capacity_bytes * _WELL_USED
    }
    if not unused:
        return
    # The planner fills several drives almost equally, and the very first one need not be the cause.
    yield (
        f"{name_drives(layout, loads.keys() - unused)} will fill first, and leave "
        f"{format_size(sum(unused.values()))} unused on {name_drives(layout, unused)}"
    )


def explain_spare(layout: ClusterLayout, node: str) -> str:
    """Returns why a new drive of `node` gets no data."""
    found = assess(layout, {})
    code = found.codes[0]
    nodes = [Counter(layout.drives_by_id[d].node for d in p.drives) for p in layout.final_plan]
    if found.codes[1:]:
        return "the erasure sets have several codes; choose one with `holdfast layout set K+M`"
    if not layout.final_plan[0].parity:
        return (
            f"the erasure code {code} has no redundancy, so using more drives would add to the risk"
        )
    if found.spread.read_nodes:
        shards = format_count(max(max(each.values()) for each in nodes), "shard")
        return f"with {code}, a node holds at most {shards} of an object, so other nodes limit the capacity"
    if not any(node in each for each in nodes):
        return f"with the erasure code {code}, requests would then depend on one more node"
    return f"with the erasure code {code}, the capacity would hardly grow"


def describe_tolerance(
    layout: ClusterLayout, found: Assessment, *, shares_device: bool = False
) -> str:
    """Returns whole sentences about the layout once its change has ended."""
    used = layout.planned_drives
    return describe_redundancy(
        found.read_failures,
        found.write_failures,
        drives=len(used),
        nodes=len({layout.drives_by_id[drive].node for drive in used}),
        is_degraded=not used.isdisjoint(list_lost_drives(layout)),
        shares_device=shares_device,
    )


def describe_tolerance_as_clause(layout: ClusterLayout, found: Assessment) -> str:
    text = describe_tolerance(layout, found)
    return text[0].lower() + text[1:-1]


def _shares_device(layout: ClusterLayout, drives: Mapping[str, DriveReport]) -> bool:
    for each in layout.final_plan:
        disks = [drives[d].location.disk for d in each.drives if d in drives]
        if any(disk and disks.count(disk) > 1 for disk in disks):
            return True
    return False


def is_weaker(after: ClusterLayout, before: ClusterLayout) -> bool:
    """Ignores vacant slots: they can be filled again, and must not hide that new sets are weaker for good."""
    now, then = assess_intact(before, {}), assess_intact(after, {})
    return then.tolerance.is_less_than(now.tolerance) or not then.spread.covers(now.spread)


def omit_lost_drives(layout: ClusterLayout, facts: Facts) -> Facts:
    usable = (d.id for d in layout.drives if d.state is not MemberState.LOST)
    return {d: facts[d] for d in usable if d in facts}


def shorten_names(layout: ClusterLayout, lines: Iterable[str]) -> tuple[str, ...]:
    return tuple(omit_single_node(line, layout.nodes) for line in lines)


def name_drives(layout: ClusterLayout, ids: Iterable[str]) -> str:
    return join_names(str(layout.drives_by_id[drive]) for drive in ids)


def join_names(names: Iterable[str]) -> str:
    listed = sorted(set(names))
    if len(listed) <= _MAX_NAMES:
        return ", ".join(listed)
    return f"{', '.join(listed[: _MAX_NAMES - 1])} and {len(listed) - _MAX_NAMES + 1} more"
