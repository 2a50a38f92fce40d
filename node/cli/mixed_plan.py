"""`holdfast plan --node`: the capacity and fault tolerance of drives of any sizes."""

from __future__ import annotations

import re
from collections.abc import Sequence

from erasure.geometry import MAX_SET_DRIVES, Geometry
from erasure.planning.capacity import measure_capacity
from erasure.planning.model import Drive
from erasure.planning.planner import plan_sets
from erasure.planning.spread import choose_option, find_lowest_spread, list_options, measure_spread
from node.base.config.sizes import parse_decimal_or_binary_size
from node.base.limits import MAX_NODE_DRIVES, MIB
from node.base.model.quantities import format_count, format_size
from node.cli.terminal_output import make_plain_console, make_table, print_line

_USUAL_CODES = ((1, 1), (2, 1), (2, 2), (4, 2), (6, 3), (8, 4), (12, 4), (8, 8))


def print_mixed_plan(nodes: Sequence[str], code: str | None, parity: int | None) -> None:
    """Prints what `holdfast layout set` would make of empty drives. Raises ValueError or ErasureError."""
    drives = [drive for number, text in enumerate(nodes) for drive in _parse_node(number, text)]
    if len({bool(drive.site) for drive in drives}) > 1:
        raise ValueError("name a site for every node, or for none")
    raw_bytes = sum(drive.capacity_bytes for drive in drives)
    shown = make_table(
        "data+parity", "usable", "erasure sets", "objects survive losing", "writes survive losing"
    )
    for geometry in _list_codes(len(drives), code, parity):
        shown.add_row(*_describe_code(drives, geometry, raw_bytes))
    print_line(
        f"{format_count(len(nodes), 'node')} with {format_count(len(drives), 'drive')} in total: "
        f"{format_size(raw_bytes)} before parity"
    )
    make_plain_console().print(shown)
    print_line("`holdfast layout set K+M` arranges a cluster's drives in this way.")


def _parse_node(node: int, text: str) -> list[Drive]:
    site, _, listed = text.rpartition("=")
    sizes = []
    for part in map(str.strip, listed.split(",")):
        repeated = re.fullmatch(r"([0-9]{1,4})x(.*)", part)
        count, size = (int(repeated[1]), repeated[2]) if repeated else (1, part)
        sizes += [parse_decimal_or_binary_size(size)] * count
    if not 0 < len(sizes) <= MAX_NODE_DRIVES:
        raise ValueError(f"{text!r}: a node has 1 to {MAX_NODE_DRIVES} drives")
    if min(sizes) < MIB:
        raise ValueError(f"{text!r}: a drive has at least 1MiB; give a unit, such as 4TB")
    return [
        Drive(id=f"{node}/{number}", node=str(node), site=site.strip(), capacity_bytes=size)
        for number, size in enumerate(sizes)
    ]


def _list_codes(drives: int, code: str | None, parity: int | None) -> list[Geometry]:
    if code is not None:
        if parity is not None:
            raise ValueError("--code includes the parity: omit --parity")
        if not (match := re.fullmatch(r"([0-9]{1,3})\+([0-9]{1,3})", code)):
            raise ValueError(f"{code!r}: expected the numbers of data and parity shards, as in 4+2")
        return [Geometry(k=int(match[1]), n=int(match[1]) + int(match[2]))]
    if parity is not None:
        narrowest = max(2 * parity, 1)
        widths = range(narrowest, max(min(drives, MAX_SET_DRIVES), narrowest) + 1)
        return [Geometry(k=n - parity, n=n) for n in widths]
    return [Geometry(k=k, n=k + m) for k, m in _USUAL_CODES if k + m <= drives] or [
        Geometry(k=1, n=1)
    ]


def _describe_code(drives: list[Drive], geometry: Geometry, raw_bytes: int) -> list[str]:
    name = f"{geometry.k}+{geometry.m}"
    if geometry.n > len(drives):
        raise ValueError(f"{name} needs {geometry.n} drives, not {len(drives)}")
    if not geometry.m:  # a cluster without parity uses only one set
        drives = sorted(drives, key=lambda drive: -drive.capacity_bytes)[: geometry.n]
    plan = plan_sets(drives, geometry, choose_option(list_options(drives, geometry)).limits)
    places = {drive.id: (drive.site, drive.node) for drive in drives}
    spread = find_lowest_spread(
        measure_spread(geometry, [places[d] for d in s.drives]) for s in plan
    )
    usable_bytes = measure_capacity(drives, plan)
    return [
        name,
        f"{format_size(usable_bytes)} ({usable_bytes / raw_bytes:.0%})",
        str(len(plan)),
        _format_tolerance(spread.read_sites, spread.read_nodes, geometry.m),
        _format_tolerance(
            spread.write_sites, spread.write_nodes, geometry.n - geometry.write_quorum
        ),
    ]


def _format_tolerance(sites: int, nodes: int, drives: int) -> str:
    counts = {"site": sites, "node": nodes, "drive": drives}
    return " or ".join(format_count(n, what) for what, n in counts.items() if n) or "nothing"
