"""Finds the problems of nodes, drives and space in the cluster's status."""

from __future__ import annotations

import re
from collections.abc import Iterator

from node.api.admin.models import ClusterStatus, Drive, Node
from node.base.model.quantities import format_duration
from node.base.protocol.drive_ops import DriveFault
from node.runtime.observe.problems import Problem, make_problem

_FREE_SPACE = (
    "delete objects, old versions or incomplete uploads (`holdfast bucket uploads`), or add space "
    "(`holdfast drive add`; `holdfast layout` shows where)"
)
_CHECK_DISK = "check the disk, its cable and its mount, and that the node's user owns the directory"
_MOUNT_CORRECT_DISK = (
    "mount each disk at its original path (see `holdfast logs`); "
    "a replacement must be empty and owned by the node's user"
)


def has_failed(drive: Drive) -> bool:
    return drive.state not in ("online", "starting", "unknown")


def list_hardware_problems(status: ClusterStatus) -> Iterator[Problem]:
    is_full = status.capacity is not None and status.capacity.full
    if is_full:
        drives = (d for node in status.nodes for d in node.drives if d.full and d.state == "online")
        cause = next((f" ({d.path}: {d.problem})" for d in drives if d.problem), "")
        summary = f"storage is full{cause}, so uploads are rejected; reads and deletes work"
        yield make_problem("StorageFull", "", summary, _suggest_space(status), kind="space")
    yield from _list_layout_problems(status)
    has_layout, full = status.layout is not None, []
    evicted = status.layout.evicted if status.layout else ()  # no object depends on them
    for node in (each for each in status.nodes if each.name not in evicted):
        if node.state in ("dead", "unknown"):
            yield _describe_offline_node(node, has_layout=has_layout)
            continue
        yield from _list_response_problems(node)
        for drive in node.drives:
            name = node.name + drive.path
            if name in evicted:
                continue
            if drive.role == "lost" and drive.set is not None:
                if status.layout and name not in status.layout.lost:
                    yield make_problem(
                        "RedundancyReduced", name, f"{name} is lost, and its objects are moving"
                    )
            elif has_failed(drive):
                code = "HardwareLost" if drive.role == "lost" else "DriveOffline"
                texts = _describe_failed_drive(name, drive, has_layout=has_layout)
                yield make_problem(code, name, *texts, kind="drive")
            elif drive.state == "starting" and drive.role != "spare":
                remedy = "wait; if it does not come online, see `holdfast logs`"
                yield make_problem(
                    "DriveOffline", name, f"{name} is starting", remedy, needs_action=False
                )
            elif drive.full and drive.role in ("active", "leaving"):
                full.append(f"{name}: {drive.problem}" if drive.problem else name)
    if full:
        effect = "" if is_full else "new objects get fewer shards, because "
        summary, remedy = f"{effect}drives are full ({', '.join(full)})", _suggest_space(status)
        yield make_problem("DriveFull", "", summary, remedy, kind="space", needs_action=not is_full)


def _suggest_space(status: ClusterStatus) -> str:
    if status.placement.change and status.capacity and status.capacity.reclaimable_bytes:
        return f"wait, because the copies of moved objects are being freed; if that is not enough, {_FREE_SPACE}"
    return _FREE_SPACE


def _list_layout_problems(status: ClusterStatus) -> Iterator[Problem]:
    if (layout := status.layout) is None:
        return
    remedy = "; ".join(layout.problems)
    if layout.lost:
        summary = f"redundancy is reduced by the loss of {', '.join(layout.lost)}"
        summary += "" if status.write_ready else ", and writes fail"
        yield make_problem("HardwareLost", "", summary, remedy, kind="drive")
    elif status.placement.move and not status.write_ready and remedy:
        yield make_problem(
            "HardwareLost", "", "drives are not online during a change", remedy, kind="drive"
        )
    else:
        for line in layout.problems:
            yield make_problem("RedundancyReduced", "", line, "see `holdfast layout`")


def _describe_offline_node(node: Node, *, has_layout: bool) -> Problem:
    remedy = "start it, check its network, or replace it (`holdfast node replace`)"
    if has_layout:
        remedy = (
            "start it, or check its network; if it is gone for good, run "
            f"`holdfast node remove {node.name} --lost`"
        )
    since = _describe_duration(node) if node.state == "dead" else " (no heartbeat yet)"
    return make_problem(
        "NodeUnreachableExtended", node.name, f"{node.name} is offline{since}", remedy, kind="node"
    )


def _list_response_problems(node: Node) -> Iterator[Problem]:
    if node.state == "suspect":
        yield make_problem(
            "NodeUnresponsive", node.name, f"{node.name} is unresponsive{_describe_duration(node)}"
        )
    elif opened := sorted(name for name, state in node.breakers.items() if state != "closed"):
        summary = f"circuit breakers to {node.name} are not closed: {', '.join(opened)}"
        yield make_problem("NodeUnresponsive", node.name, summary)


def _describe_duration(node: Node) -> str:
    return "" if node.since_s is None else f" (for {format_duration(node.since_s)})"


def _describe_failed_drive(name: str, drive: Drive, *, has_layout: bool) -> tuple[str, str]:
    """Returns the summary and the remedy."""
    summary = f"{name} is {drive.state}"
    moved = "; if it has moved, run `holdfast drive add` with its new path" if has_layout else ""
    if drive.role in ("lost", "spare"):
        remove = f"remove it with `holdfast drive remove {drive.drive_id[:8]}`"
        remedy = remove if drive.role == "lost" else f"{_CHECK_DISK}; or {remove}"
        return f"{summary}, and in no erasure set", remedy
    if drive.state == "unformatted":
        otherwise = (
            "To rebuild into this directory, which may be on the system disk, run "
            f"`holdfast drive accept {name}`"
            if drive.remedy
            else "It has no parity, so if the disk is lost and `holdfast layout` names no remedy, "
            "create a new store and restore your backup"
        )
        remedy = f"mount the disk (then restart the container, if any){moved}. {otherwise}"
        return f"{name} is empty, and no disk is mounted there", remedy
    if drive.problem and (drive.state == "corrupt" or drive.remedy):
        # Only the drive's own process knows what is damaged, so its message has the remedy.
        return summary, re.sub(
            r"(`holdfast drive (?:accept|rebuild))`", lambda m: f"{m[1]} {name}`", drive.problem
        )
    if drive.fault == DriveFault.NO_SPACE:
        remedy = "enlarge it, or delete other programs' files there; the drive then returns automatically"
        return f"{summary}, because its file system is full", remedy
    summary += f" ({drive.problem})" if drive.problem else ""
    if drive.state in ("wrong", "foreign"):
        return summary, _MOUNT_CORRECT_DISK
    replace = "; if the disk has failed, replace it (docs/operate/replace.md)"
    return summary, _CHECK_DISK + replace + (moved if drive.state == "offline" else "")
