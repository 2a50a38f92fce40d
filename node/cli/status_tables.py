"""Prints the tables of nodes, drives and erasure sets, for `holdfast status` and `holdfast drive list`."""

from __future__ import annotations

import re
from collections.abc import Sequence

from node.base.model.quantities import format_count, format_duration, format_size
from node.base.model.single_node import omit_single_node
from node.cli import responses
from node.cli.terminal_output import Console, Text, make_table, make_text

_BAD = frozenset({"offline", "condemned", "hung", "foreign", "wrong", "corrupt", "lost"})
# Display names of the admin API's node states.
_STATES = {"up": "online", "dead": "offline"}


def is_single_node(nodes: Sequence[responses.Node]) -> bool:
    return len(nodes) == 1 and nodes[0].this


def print_nodes(nodes: Sequence[responses.Node], console: Console) -> None:
    heads = ["node", "state", "for", "round trip", "drives online"]
    breakers = [_format_circuit_breakers(node.breakers) for node in nodes]
    with_sites = any(node.site for node in nodes)
    shown = make_table(*heads, *["site"] * with_sites, *["circuit breakers"] * any(breakers))
    for node, tripped in zip(nodes, breakers, strict=True):
        online = sum(drive.state == "online" for drive in node.drives)
        shown.add_row(
            _format_node_name(node),
            _format_state("slow" if node.slow and node.state == "up" else node.state),
            format_duration(node.since_s),
            "" if node.rtt_ms is None or node.this else f"{node.rtt_ms:.1f} ms",
            f"{online}/{len(node.drives)}",
            *[node.site] * with_sites,
            *[make_text(tripped, style="red")] * any(breakers),
        )
    console.print(shown)


def _format_node_name(node: responses.Node) -> str:
    name = node.name
    notes = ["this"] if node.this else []
    if (node.address or name) != name:
        notes.append(f"at {node.address}")
    if node.membership != "active":
        notes.append(node.membership)
    return f"{name} ({', '.join(notes)})" if notes else name


def _format_circuit_breakers(breakers: dict[str, str]) -> str:
    return ", ".join(
        f"{name} {state}" for name, state in sorted(breakers.items()) if state != "closed"
    )


def print_drives(
    nodes: Sequence[responses.Node], console: Console, *, with_problems: bool = True
) -> None:
    names, is_single = [node.name for node in nodes], is_single_node(nodes)
    drives = [(omit_single_node(n.name + d.path, names), d) for n in nodes for d in n.drives]
    if not drives:
        console.print("No drives are known yet.")
        return
    use = "role" if is_single else "erasure set"
    shown = make_table("drive", use, "state", "free", "size", "data", "being freed", "last scrub")
    for name, drive in drives:
        shown.add_row(
            name,
            drive.role if is_single else _format_drive_use(drive),
            _format_drive_state(drive),
            format_size(drive.free_bytes) + (", full" if drive.full else ""),
            format_size(drive.total_bytes),
            format_size(drive.live_bytes) or "unknown",
            format_size(drive.reclaimable_bytes) or "unknown",
            _format_scrub_status(drive),
        )
    console.print(shown)
    for name, drive in drives:
        if with_problems and drive.state == "unformatted":
            console.print(_format_empty_drive_advice(name))
        elif drive.problem and (with_problems or drive.state in ("online", "starting")):
            console.print(f"  ! {name}: {_complete_commands(drive.problem, name)}")
        if drive.full:
            console.print(f"  ! {name} is full{_format_full_drive_outlook(drive)}")
    if delays_s := [drive.delay_s or 0 for _, drive in drives if drive.saturated]:
        console.print(
            f"saturated: {len(delays_s)} of {len(drives)} drives work at their limit, so clients "
            f"are slowed down (operations wait up to {max(delays_s):.1f} s)"
        )


def _complete_commands(text: str, drive: str) -> str:
    return re.sub(r"(`holdfast drive \w+)`", lambda found: f"{found[1]} {drive}`", text)


def _format_drive_use(drive: responses.Drive) -> str:
    sets = drive.sets
    parts = (f"{len(sets)} sets" if sets[1:] else drive.set, drive.role)
    return ", ".join(str(part) for part in parts if part not in (None, "active", "lost"))


def _format_drive_state(drive: responses.Drive) -> Text:
    state, delay_s = drive.state, drive.delay_s
    if state != "online" or not (delay_s or drive.saturated):
        return _format_state(state)
    load = "saturated" if drive.saturated else "slow"
    return make_text(f"{load} ({delay_s or 0:.1f} s)", style="yellow")


def _format_full_drive_outlook(drive: responses.Drive) -> str:
    reclaimable = drive.reclaimable_bytes
    if reclaimable is None:
        return ""
    if not reclaimable:
        return " and has no deleted data to free: delete objects or add capacity"
    return f": {format_size(reclaimable)} of deleted data will be freed"


def _format_empty_drive_advice(drive: str) -> str:
    return (
        f"  ! {drive} is empty: mount the drive, or accept the directory as a new drive with "
        f"`holdfast drive accept {drive}`"
    )


def _format_scrub_status(drive: responses.Drive) -> str:
    found = f", {format_count(drive.scrub_faults, 'error')}" if drive.scrub_faults else ""
    if drive.scrubbing:
        return f"in progress{found}"
    since = format_duration(drive.scrub_age_s)
    return f"{since} ago{found}" if since else ""


def print_erasure_sets(sets: Sequence[responses.ErasureSet], console: Console) -> None:
    shown = make_table(
        "erasure set", "drives online", "data+parity", "reads survive", "writes survive"
    )
    for row in sets:
        shown.add_row(
            str(row.index),
            f"{row.online}/{row.n}" + (f", {row.rebuilding} rebuilding" if row.rebuilding else ""),
            f"{row.k}+{row.n - row.k}",
            _format_tolerance(row.read_tolerance),
            _format_tolerance(row.write_tolerance),
        )
    console.print(shown)


def _format_tolerance(drives: int) -> str | Text:
    if drives < 0:
        return make_text(f"stopped: {format_count(-drives, 'drive')} short", style="red")
    return format_count(drives, "failed drive") if drives else "no failed drive"


def _format_state(state: str) -> Text:
    name = _STATES.get(state.lower(), state.lower())
    return make_text(
        name, style="green" if name == "online" else "red" if name in _BAD else "yellow"
    )
