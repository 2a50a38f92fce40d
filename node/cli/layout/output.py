"""Prints the layout, and the plan of a change."""

from __future__ import annotations

from collections.abc import Sequence

from node.base.model.quantities import format_duration, format_size
from node.base.model.single_node import omit_single_node
from node.cli import responses
from node.cli.terminal_output import make_plain_console, make_table, print_line


def print_layout(layout: responses.Layout) -> None:
    console, names = make_plain_console(), [node.id for node in layout.nodes]
    print_summary(layout)
    if names != [layout.node]:
        nodes = make_table("node", "address", "role", "state")
        for node in layout.nodes:
            state = "online" if node.online else "offline"
            nodes.add_row(node.id, node.address, node.membership, state)
        print_line()
        console.print(nodes)
    drives = make_table("drive", "role", "state", "size", "data", "free", "share of data", "id")
    for node in layout.nodes:
        for drive in node.drives:
            drives.add_row(
                omit_single_node(f"{node.id}{drive.path}", names),
                drive.role,
                drive.state,
                format_size(drive.total_bytes),
                format_size(drive.live_bytes),
                format_size(drive.free_bytes),
                f"{drive.share:.1%}",
                drive.id[:8],
            )
    print_line()
    console.print(drives)


def print_summary(layout: responses.Layout) -> None:
    for line in format_progress(layout):
        print_line(_format_row("In progress", line))
    if layout.pending:
        print_line("When the change is complete:")
    for name, value in _describe_summary(layout.summary).items():
        print_line(_format_row(name, value))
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
        lines.append(f"this step: at most {move.left:,} keys left to check{eta}")
    for each in layout.rebuilds:
        name = omit_single_node(
            f"the rebuild of {each.node}{each.path}", (node.id for node in layout.nodes)
        )
        if each.problem:
            lines.append(f"{name} is blocked: {each.problem}")
        elif each.eta_s:
            lines.append(f"{name} needs about {format_duration(each.eta_s)}")
    return lines


def format_plan(plan: responses.LayoutPlan) -> list[str]:
    lines = ["Plan:", *(f"  - {step}" for step in plan.steps), "After the change:"]
    before, after = _describe_summary(plan.before), _describe_summary(plan.after)
    for name, value in after.items():
        if before[name] == value:
            is_noted = name == "Redundancy" and plan.tolerance_note
            lines.append(_format_row(name, value if is_noted else f"{value} (unchanged)"))
        elif name == "Redundancy":
            lines += [_format_row(name, value), _format_row("", f"(now: {before[name]})")]
        else:
            lines.append(_format_row(name, f"{value} (now: {before[name]})"))
    if plan.tolerance_note:
        lines.append(_format_row("Note", plan.tolerance_note))
    size, share = plan.bytes_to_move, plan.share_to_move
    amount = f"about {format_size(size)}" if size else "none"
    objects = f", in {share:.0%} of the objects" if size and share else ""
    lines.append(_format_row("Data to move", amount + objects))
    return lines + _format_remarks(plan.after, plan.warnings, plan.advice)


def _describe_summary(summary: responses.LayoutSummary) -> dict[str, str]:
    redundancy = summary.tolerance.description
    return {
        "Erasure code": ", ".join(map(_explain_code, summary.codes)),
        "Capacity": format_size(summary.capacity_bytes),
        # An older node sends only a phrase.
        "Redundancy": redundancy if redundancy.endswith(".") else f"tolerates {redundancy}",
    }


def _explain_code(code: str) -> str:
    data, _, parity = code.partition("+")
    if data != "1":
        return f"{code}, {data} data and {parity} parity shards"
    return f"{code}, " + {"0": "a single copy", "1": "a mirror"}.get(parity, "whole copies")


def _format_remarks(
    summary: responses.LayoutSummary, warnings: Sequence[str], advice: Sequence[str]
) -> list[str]:
    remarks = {"Note": summary.limits, "Warning": warnings, "Tip": advice}
    return [_format_row(name, line) for name, lines in remarks.items() for line in lines]


def _format_row(label: str, text: str) -> str:
    return f"{label and label + ':':<14}{text}"
