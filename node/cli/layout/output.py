"""Prints the layout, and the plan of a change."""

from __future__ import annotations

from collections.abc import Sequence

from node.base.model.quantities import format_duration, format_size
from node.cli import responses
from node.cli.terminal_output import make_plain_console, make_table, print_line


def print_layout(layout: responses.Layout) -> None:
    nodes = make_table("node", "address", "role", "state")
    drives = make_table("drive", "role", "state", "size", "used", "free", "share", "id")
    for node in layout.nodes:
        state = "online" if node.online else "offline"
        nodes.add_row(node.id, node.address, node.membership, state)
        for drive in node.drives:
            drives.add_row(
                f"{node.id}{drive.path}",
                drive.role,
                drive.state,
                format_size(drive.total_bytes),
                format_size(drive.live_bytes),
                format_size(drive.free_bytes),
                f"{drive.share:.1%}",
                drive.id[:8],
            )
    make_plain_console().print(nodes, drives)
    print_summary(layout)


def print_summary(layout: responses.Layout) -> None:
    for line in format_progress(layout):
        print_line(f"in progress: {line}")
    if layout.pending:
        print_line("when the change has ended:")
    for name, value in _describe_summary(layout.summary).items():
        print_line(f"{name + ':':<14}{value}")
    for line in _format_remarks(layout.summary, layout.problems, layout.advice):
        print_line(line)


def format_progress(layout: responses.Layout) -> list[str]:
    lines = list(layout.pending)
    if progress := layout.progress:
        # The final scans follow the last byte.
        done = "" if progress.done is None else f"{min(progress.done, 0.99):.0%} done; "
        size, share = format_size(progress.bytes_left), progress.share_left
        if progress.bytes_left:
            lines.append(f"{done}about {size} left to move, in {share:.0%} of the objects")
        else:  # shards that keep their drive are not copied
            lines.append(f"{done}{share:.0%} of the objects left to move")
    if (move := layout.move) and move.problem:
        lines.append(f"this step: {move.problem}")
    elif move and move.left:
        eta = f", about {format_duration(move.eta_s)}" if move.eta_s else ""
        lines.append(f"this scan: at most {move.left:,} keys left{eta}")
    for each in layout.rebuilds:
        name = f"the rebuild of {each.node}{each.path}"
        if each.problem:
            lines.append(f"{name} is blocked: {each.problem}")
        elif each.eta_s:
            lines.append(f"{name} needs about {format_duration(each.eta_s)}")
    return lines


def format_plan(plan: responses.LayoutPlan) -> list[str]:
    lines = ["Plan:", *(f"  - {step}" for step in plan.steps)]
    before, after = _describe_summary(plan.before), _describe_summary(plan.after)
    for name, value in after.items():
        notes = [] if before[name] == value else [f"before: {before[name]}"]
        if name == "tolerance" and plan.tolerance_note:
            notes.append(plan.tolerance_note)
        former = "; ".join(notes) or "unchanged"
        lines.append(f"{name + ':':<14}{value} ({former})")
    size, share = plan.bytes_to_move, plan.share_to_move
    amount = f"about {format_size(size)}" if size else "none"
    objects = f", in {share:.0%} of the objects" if size and share else ""
    lines.append(f"data to move: {amount}{objects}")
    return lines + _format_remarks(plan.after, plan.warnings, plan.advice)


def _describe_summary(summary: responses.LayoutSummary) -> dict[str, str]:
    return {
        "code": ", ".join(summary.codes),
        "capacity": format_size(summary.capacity_bytes),
        "tolerance": summary.tolerance.description,
    }


def _format_remarks(
    summary: responses.LayoutSummary, warnings: Sequence[str], advice: Sequence[str]
) -> list[str]:
    remarks = {"limit:": summary.limits, "warning:": warnings, "advice:": advice}
    return [f"{name:<14}{line}" for name, lines in remarks.items() for line in lines]
