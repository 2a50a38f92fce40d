"""Prints the tables of `holdfast status`."""

from __future__ import annotations

import re
from collections.abc import Sequence

from rich.console import Console
from rich.text import Text

from node.base.model.quantities import format_duration, format_size
from node.cli import responses
from node.cli.terminal_output import make_table, make_text

_BAD = frozenset({"offline", "condemned", "hung", "foreign", "wrong", "corrupt", "lost"})
# Display names of the admin API's node states.
_STATES = {"up": "online", "dead": "offline"}


def print_status(status: responses.ClusterStatus, console: Console) -> None:
    """Prints a response of GET /admin/v1/cluster."""
    _print_summary(status, console)
    nodes = status.nodes
    _print_nodes(nodes, console)
    print_drives(nodes, console, with_problems=status.actions is None)
    _print_erasure_sets(status.sets, console)
    if usage := status.holds:
        console.print(_format_usage(usage))
    if capacity := status.capacity:
        free, protected = capacity.free_bytes, capacity.protected_free_bytes
        detail = ""
        if free - protected > free / 100:
            detail = f", and {format_size(free - protected)} more" if protected else ""
            detail += " with less or no redundancy"
        if (more := capacity.reclaimable_bytes) > free / 100:
            detail += f"; {format_size(more)} more once deleted and moved data is freed"
        console.print(f"free: clients can store {format_size(protected or free)}{detail}")
    repair = status.repair
    console.print(
        f"repair: {repair.queue} queued, {repair.undecided} in-doubt writes"
        + (f", oldest {format_duration(repair.oldest_s)}" if repair.oldest_s else "")
        + (f", blocked: {repair.problem}" if repair.problem else "")
    )
    if layout := status.layout:
        # They are printed above, except by a node of 0.3.0 that has lost nothing.
        problems = () if layout.lost or status.problems else layout.problems
        for line in (*layout.pending, *problems, *layout.notes, *layout.advice):
            console.print(f"layout: {line}")
    _print_lifecycle_progress(status.lifecycle, console)
    if link := status.standby:
        lag = "" if link.lag_s is None else f" The lag is {format_duration(link.lag_s)}."
        console.print(f"standby: {link.summary}{lag}")
    if status.upgrade.finalized is not None:
        for line in format_upgrade_status(status.upgrade):
            console.print(line)


def list_actions(status: responses.ClusterStatus) -> list[str]:
    """Returns a line for each problem that needs action. Older nodes send only `actions`, or only `notices`."""
    if status.problems:
        return [
            f"{p.summary}. Remedy: {p.remedy} [{p.code}]" for p in status.problems if p.needs_action
        ]
    if status.actions is None:
        return list(status.notices)
    return [": ".join(filter(None, (each.problem, each.remedy))) for each in status.actions]


def describe_passed_check(status: responses.ClusterStatus) -> str:
    """Returns the result of `status --check` if no problem needs action."""
    codes = ", ".join(dict.fromkeys(each.code for each in status.problems))
    return "no action is needed" + (f", but `holdfast status` lists {codes}" if codes else "")


def _format_usage(usage: responses.ClusterUsage) -> str:
    if usage.older_versions is None:  # from an older node
        return f"usage: {usage.objects:,} objects, {format_size(usage.size_bytes)}"
    older, older_bytes = usage.older_versions, usage.older_bytes
    uploads = "incomplete uploads not counted yet"
    if usage.uploads is not None:
        uploads = f"{usage.uploads:,} incomplete uploads, {format_size(usage.upload_bytes)}"
    return (
        f"usage: {usage.objects - older:,} objects, {format_size(usage.size_bytes - older_bytes)}; "
        f"{older:,} noncurrent versions, {format_size(older_bytes)}; {uploads}"
    )


def format_upgrade_status(upgrade: responses.Upgrade) -> list[str]:
    """Returns a line for each step in a response of GET /admin/v1/upgrade."""
    lines = [_format_segments_step(upgrade)]
    blockers = ", ".join(upgrade.layout_blockers)
    if upgrade.layout == "starting":
        lines.append("stored layout: starting" + (f", but {blockers}" if blockers else ""))
    elif upgrade.layout == "off":
        lines.append(
            "stored layout: not started; when you need no downgrade to 0.2.0, run `holdfast upgrade finalize`"
            + (f". It cannot start while {blockers}" if blockers else "")
            + (": upgrade, or unset HOLDFAST_FEATURE_LEVEL" if "feature level" in blockers else "")
        )
    return lines


def _format_segments_step(upgrade: responses.Upgrade) -> str:
    if upgrade.finalized is None:
        return "upgrade: unknown, because the node is waiting for its cluster"
    if blockers := upgrade.blockers:
        return (
            "upgrade: not finalized; every node must first be online and run this version "
            f"without HOLDFAST_FEATURE_LEVEL, but {', '.join(blockers)}"
        )
    if not upgrade.finalized:
        return "upgrade: not finalized; when you need no downgrade, run `holdfast upgrade finalize`"
    converted, drives, left = (upgrade.converted_drives, upgrade.drives, upgrade.unconverted_bytes)
    state = "partly finalized" if upgrade.layout in ("off", "starting") else "finalized"
    if converted < drives and not left:
        return f"upgrade: {state}"  # the others are offline, or have yet to report
    line = f"upgrade: {state}, {converted} of {drives} drives converted"
    return line + (f", {format_size(left)} left" if left else "")


def _print_lifecycle_progress(lifecycle: responses.LifecycleStatus, console: Console) -> None:
    """Prints lifecycle progress, or nothing if no bucket has rules."""
    bucket, problem = lifecycle.bucket, lifecycle.problem
    if not (bucket or problem or lifecycle.finished_s):
        return
    line = f"lifecycle: {lifecycle.expired} expired, {lifecycle.protected} protected"
    if cold := lifecycle.cold_objects:
        size = format_size(lifecycle.cold_bytes)
        line += f", {cold:,} objects in cold storage ({size})"
    line += f", scanning {bucket}" if bucket else ""
    console.print(line + (f", blocked: {problem}" if problem else ""))


def _print_summary(status: responses.ClusterStatus, console: Console) -> None:
    if status.write_ready and status.standby and status.standby.role == "standby":
        state = "ready for reads, as a standby"
    elif status.write_ready:
        state = "ready for reads and writes"
    elif status.capacity and status.capacity.full:
        state = "full, uploads are rejected"
    else:
        state = "read-only, writes are rejected" if status.ready else "not ready"
    console.print(
        f"cluster {status.cluster_id} as seen by {status.node}: {state}"
        f" (parity {status.parity}, durability {status.durability})"
    )
    for line in list_actions(status):
        console.print(f"  ! {line}")
    for each in status.problems:
        if not each.needs_action:
            remedy = f". To end that: {each.remedy}" if each.code == "JobWaiting" else ""
            console.print(f"  - {each.summary}{remedy} [{each.code}]")
    if status.problems:
        console.print("  Each [code] has a runbook at /manual/ALERTS in the console.")


def _print_nodes(nodes: Sequence[responses.Node], console: Console) -> None:
    heads = ["node", "state", "since", "round trip", "breakers", "drives"]
    with_sites = any(node.site for node in nodes)
    shown = make_table(*heads, *(["site"] if with_sites else []))
    for node in nodes:
        drives = node.drives
        online = sum(drive.state == "online" for drive in drives)
        round_trip = node.rtt_ms
        is_slow = node.slow and node.state == "up"
        shown.add_row(
            make_text(_format_node_name(node)),
            _format_state("slow" if is_slow else node.state),
            format_duration(node.since_s),
            "" if round_trip is None else f"{round_trip:.1f} ms",
            _format_circuit_breakers(node.breakers),
            f"{online}/{len(drives)}",
            *([node.site] if with_sites else []),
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


def _format_drive_use(drive: responses.Drive) -> str:
    sets = drive.sets
    parts = (f"{len(sets)} sets" if sets[1:] else drive.set, drive.role)
    return ", ".join(str(part) for part in parts if part not in (None, "active", "lost"))


def print_drives(
    nodes: Sequence[responses.Node], console: Console, *, with_problems: bool = True
) -> None:
    shown = make_table(
        "drive", "set", "state", "free", "total", "live", "reclaimable", "last scrub"
    )
    for node in nodes:
        for drive in node.drives:
            shown.add_row(
                make_text(f"{node.name}{drive.path}"),
                _format_drive_use(drive),
                _format_drive_state(drive),
                format_size(drive.free_bytes) + (", full" if drive.full else ""),
                format_size(drive.total_bytes),
                format_size(drive.live_bytes) or "unknown",
                format_size(drive.reclaimable_bytes) or "unknown",
                _format_scrub_status(drive),
            )
    if shown.row_count:
        console.print(shown)
    for node in nodes:
        for drive in node.drives:
            name = f"{node.name}{drive.path}"
            if with_problems and drive.state == "unformatted":
                console.print(_format_empty_drive_advice(name))
            elif drive.problem and (with_problems or drive.state in ("online", "starting")):
                named = re.sub(r"(`holdfast drive \w+)`", rf"\1 {name}`", drive.problem)
                console.print(f"  ! {name}: {named}")
            if drive.full:
                console.print(f"  ! {name} is full{_format_full_drive_outlook(drive)}")
    _print_saturation([drive for node in nodes for drive in node.drives], console)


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


def _print_saturation(drives: Sequence[responses.Drive], console: Console) -> None:
    if delays_s := [drive.delay_s or 0 for drive in drives if drive.saturated]:
        console.print(
            f"saturated: {len(delays_s)} of {len(drives)} drives work at their limit, so clients "
            f"are slowed down (operations wait up to {max(delays_s):.1f} s)"
        )


def _format_empty_drive_advice(drive: str) -> str:
    return (
        f"  ! {drive} is empty: mount the drive, or accept the directory as a new drive with "
        f"`holdfast drive accept {drive}`"
    )


def _format_scrub_status(drive: responses.Drive) -> str:
    faults = drive.scrub_faults
    found = f", {faults} errors" if faults else ""
    if drive.scrubbing:
        return f"in progress{found}"
    since = format_duration(drive.scrub_age_s)
    return f"{since} ago{found}" if since else ""


def _print_erasure_sets(sets: Sequence[responses.ErasureSet], console: Console) -> None:
    shown = make_table(
        "set", "online", "stripe", "read tolerance", "write tolerance", "spare shards"
    )
    for row in sets:
        k, n = row.k, row.n
        shown.add_row(
            str(row.index),
            f"{row.online}/{n}" + (f", {row.rebuilding} rebuilding" if row.rebuilding else ""),
            f"{k}+{n - k}",
            str(row.read_tolerance),
            str(row.write_tolerance),
            str(row.margin),
        )
    if shown.row_count:
        console.print(shown)
    if any(row.k and row.k == row.n for row in sets):
        console.print("fault tolerance: none; without parity, a failed drive loses data")
    elif any(row.shares_disk for row in sets):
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
