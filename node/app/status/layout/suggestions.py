"""Suggests commands and hardware that would improve a layout. This plans, so keep it off the event loop."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from contextlib import suppress

from erasure.geometry import Geometry
from erasure.planning.capacity import compute_capacity_bound
from erasure.planning.model import Drive
from erasure.planning.spread import list_options
from node.app.status.drive_facts import derive_facts
from node.app.status.layout.summary import (
    describe_tolerance_as_clause,
    is_weaker,
    join_names,
    summarize,
)
from node.app.status.reports import DriveReport
from node.base.errors import ClientError
from node.base.model.quantities import format_size
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.layout import changes, planning
from node.cluster.layout.advice import suggest_code
from node.cluster.layout.assessment import Facts, assess, measure_intended_spread
from node.cluster.layout.recovery import list_lost_drives, list_lost_target_slots

_MUCH_MORE = 1.2
_MIN_USED_SHARE = 0.25  # of the space of an addition that helps
_NEARLY_BEST = 0.95


def list_advice(layout: ClusterLayout, drives: Sequence[DriveReport]) -> tuple[str, ...]:
    facts = derive_facts(drives)
    is_about_to_change = any(drive.is_new and drive.id in facts for drive in layout.drives)
    if is_about_to_change or _lacks_sizes(layout, facts):
        return ()
    return *suggest_codes(layout, drives), *suggest_addition(layout, facts)


def _lacks_sizes(layout: ClusterLayout, facts: Facts) -> bool:
    return bool(layout.planned_drives - facts.keys() - list_lost_drives(layout))


def suggest_codes(layout: ClusterLayout, drives: Sequence[DriveReport]) -> tuple[str, ...]:
    facts = derive_facts(drives)
    if _lacks_sizes(layout, facts) or list_lost_target_slots(layout):  # that has its own remedy
        return ()
    if (best := suggest_code(layout, facts)) is None:
        return suggest_spreading(layout, drives)
    size, survived = format_size(best.usable_bytes), best.read_failures
    line = (
        f"`holdfast layout set {best.codes[0]}` gives a capacity of {size}, "
        f"and objects then survive the failure of {survived}"
    )
    command = f"set {best.codes[0]}`"
    return *(each for each in suggest_spreading(layout, drives) if command not in each), line


def suggest_spreading(layout: ClusterLayout, drives: Sequence[DriveReport]) -> tuple[str, ...]:
    """Notes if the drives could hold much more, as in a new cluster on unequal drives."""
    facts, now = derive_facts(drives), summarize(layout, drives)
    wanted_bytes = now.capacity_bytes * _MUCH_MORE
    if now.codes[1:] or not layout.planned_drives <= facts.keys():
        return ()
    if not layout.final_plan[0].parity:
        return _suggest_larger_drive(layout, facts, wanted_bytes)
    for code in _list_similar_codes(layout.final_plan[0].geometry):
        with suppress(ClientError):
            if planning.choose_for_code(layout, facts, code)[1].bound_bytes <= wanted_bytes:
                continue
            planned = planning.plan_code(layout, facts, code)
            found = assess(planned, facts)
            flag = cost = ""
            if is_weaker(planned, layout):
                flag, cost = (
                    " --weaker",
                    f", but with less redundancy: {describe_tolerance_as_clause(planned, found)}",
                )
            line = (
                f"`holdfast layout set {found.codes[0]}{flag}` uses the drives by their size, and raises the "
                f"capacity from {format_size(now.capacity_bytes)} to {format_size(found.usable_bytes)}{cost}"
            )
            return (line,) if found.usable_bytes > now.capacity_bytes else ()
    return ()


def _suggest_larger_drive(
    layout: ClusterLayout, facts: Facts, wanted_bytes: float
) -> tuple[str, ...]:
    """Without parity, further drives stay unused, so only a larger one adds capacity."""
    used = layout.drives_by_id[min(layout.planned_drives)]
    with suppress(ClientError):
        found = assess(changes.remove_drive(layout, facts, used.id), facts)
        if found.usable_bytes > wanted_bytes:
            size = format_size(found.usable_bytes)
            return (
                f"`holdfast drive remove {used}` moves the objects to {found.limiting_drive}, and gives {size}",
            )
    return ()


def _list_similar_codes(code: Geometry) -> Iterator[Geometry]:
    """Yields it, and narrower ones with no less overhead. A set that spans all drives cannot favor the large ones."""
    for n in range(code.n, 1, -1):
        if n <= 2 * (k := n * code.k // code.n):
            yield Geometry(k=k, n=n)


def suggest_addition(layout: ClusterLayout, facts: Facts) -> Iterator[str]:
    """Names the smallest addition of drives like the largest one that adds capacity at the same tolerance."""
    code, *others = {each.geometry for each in layout.final_plan}
    spread, drives = measure_intended_spread(layout), planning.list_usable_drives(layout, facts)
    if not code.m and len(drives) == 1:
        yield "for a mirror, add a second drive with `holdfast drive add PATH`, and run `holdfast layout set 1+1`"
    if not spread.read_nodes:
        used = {layout.drives_by_id[drive].node for drive in layout.planned_drives}
        drives = [drive for drive in drives if drive.node in used]
    options = [each for each in list_options(drives, code) if each.spread.covers(spread)]
    if others or not code.m or not options:
        return
    now = max(options, key=lambda each: each.bound_bytes)
    size_bytes = max(drive.capacity_bytes for drive in drives)

    def measure_gain(*added: Drive) -> int:
        return compute_capacity_bound([*drives, *added], code, now.limits) - now.bound_bytes

    new = {d.node: dataclasses.replace(d, id="", capacity_bytes=size_bytes) for d in drives}
    gains = {node: measure_gain(drive) for node, drive in new.items()}
    gain_bytes, helpful_bytes = max(gains.values()), size_bytes * code.k / code.n * _MIN_USED_SHARE
    best = [node for node, gain in gains.items() if gain >= gain_bytes * _NEARLY_BEST]
    place = f"one of {join_names(best)}" if best[1:] else best[0]
    if gain_bytes < helpful_bytes and len(new) > 1:
        place, gain_bytes = "every node", measure_gain(*new.values())
    elif best[1:] and len(best) == len(new):
        place = "any node"
    where = f" on {place}" if len(layout.nodes) > 1 else ""
    line = f"another drive of {format_size(size_bytes)}{where} adds up to {format_size(gain_bytes)} of capacity"
    if place == "every node" and spread.read_nodes and not spread.read_sites:
        gain_bytes = measure_gain(dataclasses.replace(new[best[0]], node=""))
        line += f"; a new node with one such drive adds up to {format_size(gain_bytes)}"
    yield line
