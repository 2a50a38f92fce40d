"""Prints the tables of `holdfast status`, and formats durations and sizes."""

from __future__ import annotations

import re
from typing import Any

from rich.console import Console
from rich.text import Text

from node.cli.terminal_output import make_table, make_text

_BAD = frozenset({"offline", "condemned", "hung", "foreign", "wrong", "corrupt", "lost"})
# Display names of the admin API's node states.
_STATES = {"up": "online", "dead": "offline"}


def print_status(answer: dict[str, Any], console: Console) -> None:
    """Prints a response of GET /admin/v1/cluster. Missing fields are skipped."""
    _print_summary(answer, console)
    nodes = answer.get("nodes", [])
    _print_nodes(nodes, console)
    print_drives(nodes, console, with_problems="actions" not in answer)
    _print_erasure_sets(answer.get("sets", []), console)
    if usage := answer.get("holds"):
        console.print(_format_usage(usage))
    if capacity := answer.get("capacity"):
        free, protected = capacity["free_bytes"], capacity["protected_free_bytes"]
        detail = ""
        if free - protected > free / 100:
            detail = f", and {format_bytes(free - protected)} more" if protected else ""
            detail += " with less or no redundancy"
        if (more := capacity.get("reclaimable_bytes", 0)) > free / 100:
            detail += f"; {format_bytes(more)} more once deleted and moved data is freed"
        console.print(f"free: clients can store {format_bytes(protected or free)}{detail}")
    repair = answer.get("repair")
    if repair:
        console.print(
            f"repair: {repair.get('queue', 0)} queued, {repair.get('undecided', 0)} in-doubt writes"
            + (f", oldest {format_duration(repair['oldest_s'])}" if repair.get("oldest_s") else "")
            + (f", blocked: {repair['problem']}" if repair.get("problem") else "")
        )
    if layout := answer.get("layout"):
        # The problems of lost members are printed above, as their remedy.
        problems = [] if layout["lost"] else layout["problems"]
        for line in (*layout["pending"], *problems, *layout["notes"], *layout["advice"]):
            console.print(f"layout: {line}")
    _print_lifecycle_progress(answer.get("lifecycle") or {}, console)
    if (upgrade := answer.get("upgrade")) and upgrade["finalized"] is not None:
        for line in format_upgrade_status(upgrade):
            console.print(line)


def format_action(action: dict[str, str]) -> str:
    return ": ".join(filter(None, (action["problem"], action["remedy"])))


def _format_usage(usage: dict[str, Any]) -> str:
    if "older_versions" not in usage:  # from an older node
        return f"usage: {usage['objects']:,} objects, {format_bytes(usage['size_bytes'])}"
    older, older_bytes = usage["older_versions"], usage["older_bytes"]
    uploads = "incomplete uploads not counted yet"
    if usage["uploads"] is not None:
        uploads = f"{usage['uploads']:,} incomplete uploads, {format_bytes(usage['upload_bytes'])}"
    return (
        f"usage: {usage['objects'] - older:,} objects, {format_bytes(usage['size_bytes'] - older_bytes)}; "
        f"{older:,} noncurrent versions, {format_bytes(older_bytes)}; {uploads}"
    )


def format_upgrade_status(upgrade: dict[str, Any]) -> list[str]:
    """Returns a line for each step in a response of GET /admin/v1/upgrade."""
    lines = [_format_segments_step(upgrade)]
    blockers = ", ".join(upgrade.get("layout_blockers", ()))
    if upgrade.get("layout") == "starting":
        lines.append("stored layout: starting" + (f", but {blockers}" if blockers else ""))
    elif upgrade.get("layout") == "off":
        lines.append(
            "stored layout: not started; when you need no downgrade to 0.2.0, run `holdfast upgrade finalize`"
            + (f". It cannot start while {blockers}" if blockers else "")
        )
    return lines


def _format_segments_step(upgrade: dict[str, Any]) -> str:
    if upgrade["finalized"] is None:
        return "upgrade: unknown, because the node is waiting for its cluster"
    if blockers := upgrade["blockers"]:
        return (
            "upgrade: not finalized; every node must first be online and run this version "
            f"without HOLDFAST_FEATURE_LEVEL, but {', '.join(blockers)}"
        )
    if not upgrade["finalized"]:
        return "upgrade: not finalized; when you need no downgrade, run `holdfast upgrade finalize`"
    converted, drives, left = (
        upgrade[name] for name in ("converted_drives", "drives", "unconverted_bytes")
    )
    state = "partly finalized" if upgrade.get("layout") in ("off", "starting") else "finalized"
    if converted < drives and not left:
        return f"upgrade: {state}"  # the others are offline, or have yet to report
    line = f"upgrade: {state}, {converted} of {drives} drives converted"
    return line + (f", {format_bytes(left)} left" if left else "")


def _print_lifecycle_progress(lifecycle: dict[str, Any], console: Console) -> None:
    """Prints lifecycle progress, or nothing if no bucket has rules."""
    bucket, problem = lifecycle.get("bucket"), lifecycle.get("problem")
    if not (bucket or problem or lifecycle.get("finished_s")):
        return
    line = f"lifecycle: {lifecycle.get('expired', 0)} expired, {lifecycle.get('protected', 0)} protected"
    if cold := lifecycle.get("cold_objects", 0):
        size = format_bytes(lifecycle.get("cold_bytes", 0))
        line += f", {cold:,} objects in cold storage ({size})"
    line += f", scanning {bucket}" if bucket else ""
    console.print(line + (f", blocked: {problem}" if problem else ""))


def _print_summary(response: dict[str, Any], console: Console) -> None:
    if response.get("write_ready"):
        state = "ready for reads and writes"
    elif (response.get("capacity") or {}).get("full"):
        state = "full, uploads are rejected"
    else:
        state = "read-only, writes are rejected" if response.get("ready") else "not ready"
    console.print(
        f"cluster {response.get('cluster_id', '?')} as seen by {response.get('node', '?')}: {state}"
        f" (parity {response.get('parity', '?')}, durability {response.get('durability', '?')})"
    )
    actions = response.get("actions")  # None from an older node
    for notice in response.get("notices", []) if actions is None else map(format_action, actions):
        console.print(f"  ! {notice}")


def _print_nodes(nodes: list[dict[str, Any]], console: Console) -> None:
    heads = ["node", "state", "since", "round trip", "breakers", "drives"]
    with_sites = any(node.get("site") for node in nodes)
    shown = make_table(*heads, *(["site"] if with_sites else []))
    for node in nodes:
        drives = node.get("drives", [])
        online = sum(drive.get("state") == "online" for drive in drives)
        round_trip = node.get("rtt_ms")
        is_slow = node.get("slow") and node["state"] == "up"
        shown.add_row(
            make_text(_format_node_name(node)),
            _format_state("slow" if is_slow else node.get("state", "?")),
            format_duration(node.get("since_s")),
            "" if round_trip is None else f"{round_trip:.1f} ms",
            _format_circuit_breakers(node.get("breakers", {})),
            f"{online}/{len(drives)}",
            *([str(node.get("site", ""))] if with_sites else []),
        )
    console.print(shown)


def _format_node_name(node: dict[str, Any]) -> str:
    name = str(node.get("name", "?"))
    notes = ["this"] if node.get("self") else []
    if (node.get("address") or name) != name:
        notes.append(f"at {node['address']}")
    if node.get("membership", "active") != "active":
        notes.append(node["membership"])
    return f"{name} ({', '.join(notes)})" if notes else name


def _format_drive_use(drive: dict[str, Any]) -> str:
    sets = drive.get("sets", ())
    parts = (f"{len(sets)} sets" if sets[1:] else drive.get("set"), drive.get("role"))
    return ", ".join(str(part) for part in parts if part not in (None, "active", "lost"))


def print_drives(
    nodes: list[dict[str, Any]], console: Console, *, with_problems: bool = True
) -> None:
    shown = make_table(
        "drive", "set", "state", "free", "total", "live", "reclaimable", "last scrub"
    )
    for node in nodes:
        for drive in node.get("drives", []):
            shown.add_row(
                make_text(f"{node.get('name', '?')}{drive.get('path', '')}"),
                _format_drive_use(drive),
                _format_drive_state(drive),
                format_bytes(drive.get("free_bytes")) + (", full" if drive.get("full") else ""),
                format_bytes(drive.get("total_bytes")),
                format_bytes(drive.get("live_bytes")) or "unknown",
                format_bytes(drive.get("reclaimable_bytes")) or "unknown",
                _format_scrub_status(drive),
            )
    if shown.row_count:
        console.print(shown)
    for node in nodes:
        for drive in node.get("drives", []):
            name = f"{node.get('name', '?')}{drive.get('path', '')}"
            if with_problems and drive.get("state") == "unformatted":
                console.print(_format_empty_drive_advice(name))
            elif drive.get("problem") and (
                with_problems or drive["state"] in ("online", "starting")
            ):
                named = re.sub(r"(`holdfast drive \w+)`", rf"\1 {name}`", str(drive["problem"]))
                console.print(f"  ! {name}: {named}")
            if drive.get("full"):
                console.print(f"  ! {name} is full{_format_full_drive_outlook(drive)}")
    _print_saturation([drive for node in nodes for drive in node.get("drives", [])], console)


def _format_drive_state(drive: dict[str, Any]) -> Text:
    state, delay_s = drive.get("state", "?"), drive.get("delay_s")
    if state != "online" or not (delay_s or drive.get("saturated")):
        return _format_state(state)
    load = "saturated" if drive.get("saturated") else "slow"
    return make_text(f"{load} ({delay_s or 0:.1f} s)", style="yellow")


def _format_full_drive_outlook(drive: dict[str, Any]) -> str:
    reclaimable = drive.get("reclaimable_bytes")
    if reclaimable is None:
        return ""
    if not reclaimable:
        return " and has no deleted data to free: delete objects or add capacity"
    return f": {format_bytes(reclaimable)} of deleted data will be freed"


def _print_saturation(drives: list[dict[str, Any]], console: Console) -> None:
    if delays_s := [drive.get("delay_s") or 0 for drive in drives if drive.get("saturated")]:
        console.print(
            f"saturated: {len(delays_s)} of {len(drives)} drives work at their limit, so clients "
            f"are slowed down (operations wait up to {max(delays_s):.1f} s)"
        )


def _format_empty_drive_advice(drive: str) -> str:
    return (
        f"  ! {drive} is empty: mount the drive, or accept the directory as a new drive with "
        f"`holdfast drive accept {drive}`"
    )


def _format_scrub_status(drive: dict[str, Any]) -> str:
    faults = drive.get("scrub_faults", 0)
    found = f", {faults} errors" if faults else ""
    if drive.get("scrubbing"):
        return f"in progress{found}"
    since = format_duration(drive.get("scrub_age_s"))
    return f"{since} ago{found}" if since else ""


def _print_erasure_sets(sets: list[dict[str, Any]], console: Console) -> None:
    shown = make_table(
        "set", "online", "stripe", "read tolerance", "write tolerance", "spare shards"
    )
    for row in sets:
        k, n = row.get("k", 0), row.get("n", 0)
        shown.add_row(
            str(row.get("index", "")),
            f"{row.get('online', '?')}/{n}"
            + (f", {row['rebuilding']} rebuilding" if row.get("rebuilding") else ""),
            f"{k}+{n - k}",
            str(row.get("read_tolerance", "")),
            str(row.get("write_tolerance", "")),
            str(row.get("margin", "")),
        )
    if shown.row_count:
        console.print(shown)
    if any(row.get("k") and row.get("k") == row.get("n") for row in sets):
        console.print("fault tolerance: none; without parity, a failed drive loses data")
    elif any(row.get("shares_disk") for row in sets):
        console.print("several drives are on the same disk; if it fails, they all fail")


def _format_state(state: str) -> Text:
    name = _STATES.get(state.lower(), state.lower())
    return make_text(
        name, style="green" if name == "online" else "red" if name in _BAD else "yellow"
    )


def _format_circuit_breakers(breakers: dict[str, str]) -> Text:
    """Lists only the circuit breakers that are not closed, to keep a healthy row short."""
    other = [f"{name} {state}" for name, state in sorted(breakers.items()) if state != "closed"]
    return (
        make_text(", ".join(other), style="red")
        if other
        else make_text("closed" if breakers else "")
    )


def format_duration(seconds: float | None) -> str:
    """Formats a duration in the largest unit that gives a value of at least 2."""
    if seconds is None:
        return ""
    for unit, length in (("d", 86400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"


def format_bytes(count: int | None) -> str:
    if count is None:
        return ""
    value, unit = float(count), "B"
    for larger in ("KiB", "MiB", "GiB", "TiB", "PiB", "EiB"):
        if value < 1024:
            break
        value, unit = value / 1024, larger
    return f"{value:.4g} {unit}"
