"""Decides what the owner has to do, for `holdfast status --check` and the console.

Automatic repair, such as a rebuild that makes progress, is not listed.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterator

from node.api.admin.models import Alerts, ClusterStatus, Drive, RequiredAction
from node.services.repair.unreadable import MAX_COUNTED

STUCK_AFTER_S = 60.0
FREE_SPACE = (
    "delete objects, old versions or incomplete uploads (`holdfast bucket uploads`), or add space "
    "(`holdfast drive add`; `holdfast layout` shows where)"
)
_CHECK_DISK = "check the disk, its cable and its mount, and that the node's user owns the directory"
_MOUNT_CORRECT_DISK = (
    "mount each disk at its original path (see `holdfast logs`); "
    "a replacement must be empty and owned by the node's user"
)
# The other alerts describe load or past events, or repeat what the status itself shows.
ALERT_REMEDIES = {
    "CertificateExpiring": "renew the certificate",
    "ClockSkew": "synchronize the clocks of the nodes",
    "DriveFull": FREE_SPACE,
    "FailurePredicted": "check the hardware, and replace it if the warning stays",
    "MemoryBeyondLimit": "raise HOLDFAST_MEMORY_LIMIT, or reduce the load",
    "RepairBacklogOld": "run `holdfast jobs` to see what delays repair",
    "ReplicationBehind": "run `holdfast replication status BUCKET`, and check the target",
    "ScrubOverdue": "run `holdfast heal scrub`",
    "VaultUnavailable": "unseal Vault, or restore the connection to it",
}


def list_required_actions(status: ClusterStatus, alerts: Alerts) -> tuple[RequiredAction, ...]:
    hardware = list(_list_hardware_actions(status))
    found = [*_list_data_actions(status), *hardware]
    found += (RequiredAction(kind="notice", problem=each) for each in list_other_notices(status))
    found += _list_job_actions(status, is_explained=bool(hardware) or _is_full(status))
    is_drive_full = any(drive.full for node in status.nodes for drive in node.drives)
    found += (
        RequiredAction(kind="alert", problem=alert.summary, remedy=ALERT_REMEDIES[alert.name])
        for alert in alerts.alerts
        if alert.name in ALERT_REMEDIES and not (alert.name == "DriveFull" and is_drive_full)
    )
    if not found and not status.write_ready:
        remedy = "wait for any rebuild (`holdfast heal status`); otherwise see `holdfast logs`"
        found.append(RequiredAction(kind="writes", problem="writes are rejected", remedy=remedy))
    return tuple(found)


def list_other_notices(status: ClusterStatus) -> list[str]:
    """Returns the notices, except those that repeat the state of a failed drive."""
    failed = [f"{n.name}{d.path}: " for n in status.nodes for d in n.drives if _has_failed(d)]
    return [notice for notice in status.notices if not any(name in notice for name in failed)]


def _is_full(status: ClusterStatus) -> bool:
    return status.capacity is not None and status.capacity.full


def _suggest_space(status: ClusterStatus) -> str:
    if status.placement.change and status.capacity and status.capacity.reclaimable_bytes:
        return f"wait, because the copies of moved objects are being freed; if that is not enough, {FREE_SPACE}"
    return FREE_SPACE


def _has_failed(drive: Drive) -> bool:
    return drive.state not in ("online", "starting", "unknown")


def _list_data_actions(status: ClusterStatus) -> Iterator[RequiredAction]:
    if count := status.unreadable:
        number = f"at least {count:,}" if count >= MAX_COUNTED else str(count)
        yield RequiredAction(
            kind="unreadable",
            problem=f"{number} {'object' if count == 1 else 'objects'} cannot be read",
            remedy="`holdfast heal unreadable` names each one and its remedy",
        )
    if _is_full(status):
        problem = "storage is full, so uploads are rejected; reads and deletes work"
        yield RequiredAction(kind="space", problem=problem, remedy=_suggest_space(status))


def _list_hardware_actions(status: ClusterStatus) -> Iterator[RequiredAction]:
    full = []
    if (layout := status.layout) and layout.lost:
        problem = f"redundancy is reduced by the loss of {', '.join(layout.lost)}"
        if not status.write_ready:
            problem += ", and writes fail"
        remedy = "; ".join(layout.problems) or "see `holdfast layout`"
        yield RequiredAction(kind="drive", problem=problem, remedy=remedy)
    elif layout and status.placement.move and not status.write_ready and layout.problems:
        problem, remedy = "drives are not online during a change", "; ".join(layout.problems)
        yield RequiredAction(kind="drive", problem=problem, remedy=remedy)
    evicted = layout.evicted if layout else ()  # no object depends on them
    for node in (each for each in status.nodes if each.name not in evicted):
        if node.state in ("dead", "unknown"):
            remedy = "start it, check its network, or replace it (`holdfast node replace`)"
            if layout:
                remedy = (
                    "start it, or check its network; if it is gone for good, run "
                    f"`holdfast node remove {node.name} --lost`"
                )
            yield RequiredAction(kind="node", problem=f"{node.name} is offline", remedy=remedy)
            continue
        for drive in (d for d in node.drives if f"{node.name}{d.path}" not in evicted):
            name = f"{node.name}{drive.path}"
            if drive.role == "lost" and drive.set is not None:
                continue  # it is named above, or its objects are moving
            if _has_failed(drive):
                yield _describe_failed_drive(name, drive, has_layout=layout is not None)
            elif drive.full and drive.role in ("active", "leaving"):
                full.append(name)
    if full and not _is_full(status):
        problem = f"new objects get fewer shards, because drives are full ({', '.join(full)})"
        yield RequiredAction(kind="space", problem=problem, remedy=_suggest_space(status))


def _describe_failed_drive(name: str, drive: Drive, *, has_layout: bool) -> RequiredAction:
    moved = "; if it has moved, run `holdfast drive add` with its new path" if has_layout else ""
    if drive.role in ("lost", "spare"):
        remove = f"remove it with `holdfast drive remove {drive.drive_id[:8]}`"
        return RequiredAction(
            kind="drive",
            problem=f"{name} is {drive.state}, and in no erasure set",
            remedy=remove if drive.role == "lost" else f"{_CHECK_DISK}; or {remove}",
        )
    if drive.state == "unformatted":
        otherwise = (
            "To rebuild into this directory, which may be on the system disk, run "
            f"`holdfast drive accept {name}`"
            if drive.remedy
            else "It has no parity, so if the disk is lost and `holdfast layout` names no remedy, "
            "create a new store and restore your backup"
        )
        return RequiredAction(
            kind="drive",
            problem=f"{name} is empty, and no disk is mounted there",
            remedy=f"mount the disk (then restart the container, if any){moved}. {otherwise}",
        )
    problem = f"{name} is {drive.state}"
    if "`holdfast " in drive.problem:
        remedy = re.sub(
            r"(`holdfast drive (?:accept|rebuild))`", lambda m: f"{m[1]} {name}`", drive.problem
        )
        return RequiredAction(kind="drive", problem=problem, remedy=remedy)
    if os.strerror(errno.ENOSPC) in drive.problem:
        return RequiredAction(
            kind="drive",
            problem=f"{problem}, because its file system is full",
            remedy="enlarge it, or delete other programs' files there; the drive then returns automatically",
        )
    check = _CHECK_DISK + (moved if os.strerror(errno.ENOENT) in drive.problem else "")
    return RequiredAction(
        kind="drive",
        problem=f"{problem} ({drive.problem})" if drive.problem else problem,
        remedy=_MOUNT_CORRECT_DISK if drive.state == "wrong" else check,
    )


def _list_job_actions(status: ClusterStatus, *, is_explained: bool) -> Iterator[RequiredAction]:
    """`is_explained`: jobs are expected to be blocked, by a cause that is already listed."""
    repair, move = status.repair, status.placement.move
    if repair.paused:
        remedy = "run `holdfast heal resume`"
        yield RequiredAction(kind="repair", problem="repair is paused", remedy=remedy)
    if is_explained:
        return
    if not repair.paused and not status.unreadable:
        stuck = [
            f"the rebuild of {each.node}{each.path} is blocked ({each.problem})"
            for each in repair.fills
            if each.problem
        ]
        if repair.problem and repair.oldest_s >= STUCK_AFTER_S and not repair.fills:
            stuck.append(f"repair is blocked ({repair.problem})")
        if repair.undecided and repair.undecided_oldest_s >= STUCK_AFTER_S:
            stuck.append("interrupted writes stay in doubt")
        remedy = "run `holdfast heal unreadable --scan`, and see `holdfast logs`"
        yield from (RequiredAction(kind="repair", problem=each, remedy=remedy) for each in stuck)
    if status.layout and status.layout.stalled_s < STUCK_AFTER_S:
        move = None  # every step waits briefly, as for older requests
    blocked = {"lifecycle": status.lifecycle.problem, "rebalancing": move.problem if move else ""}
    for job, problem in blocked.items():
        if problem:
            remedy = "see `holdfast jobs` and `holdfast logs`"
            yield RequiredAction(kind="job", problem=f"{job} is blocked ({problem})", remedy=remedy)
