"""Summarizes the cluster status for the Health page: overall state, fault tolerance and notes.

The summary is a pure function of the status, so that it is independent of the page layout.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from node.api.admin.models import ClusterStatus, ErasureSet
from node.base.model.quantities import format_count, format_size

STALE_S = 10.0  # older status reports are shown with their age


class Severity(StrEnum):
    GOOD = "good"
    DEGRADED = "degraded"
    BAD = "bad"


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthSummary:
    """The text at the top of the Health page.

    `scan_outdated` means that the last redundancy scan found every object healthy, which is no longer true.
    `notes` describe conditions that do not make the cluster degraded.
    """

    level: Severity
    headline: str
    tolerance: str
    notes: tuple[str, ...]
    scan_outdated: bool


def summarize_health(status: ClusterStatus) -> HealthSummary:
    if not status.ready:
        level, headline = Severity.BAD, "Not ready: this node cannot serve reads"
    elif status.capacity and status.capacity.full:
        level, headline = Severity.BAD, "Full: uploads are rejected"
    elif not status.write_ready:
        level, headline = Severity.BAD, "Read-only: writes are rejected"
    elif status.unreadable:
        level, headline = Severity.BAD, "Damaged: some objects cannot be read"
    elif any(each.needs_action or each.severity != "info" for each in status.problems):
        is_standby = status.standby is not None and status.standby.role == "standby"
        served = "reads" if is_standby else "reads and writes"
        level, headline = Severity.DEGRADED, f"Degraded: {served} are available"
    elif _list_evicted(status):
        level, headline = Severity.GOOD, "Healthy: redundancy is restored"
    else:
        level, headline = Severity.GOOD, "Healthy: all nodes and drives are online"
    return HealthSummary(
        level=level,
        headline=headline,
        tolerance=_describe_cluster_fault_tolerance(status.sets),
        notes=(
            *_list_layout_notes(status),
            *_list_disk_notes(status),
            *_list_load_notes(status),
            *_list_upgrade_notes(status),
        ),
        scan_outdated=_is_redundancy_scan_outdated(status),
    )


def _list_layout_notes(status: ClusterStatus) -> list[str]:
    if (layout := status.layout) is None:
        return []
    change = [f"The layout is changing: {'; '.join(layout.pending)}"] if layout.pending else []
    return [f"{line}.".replace("`", "") for line in (*change, *layout.notes, *layout.advice)]


def _list_evicted(status: ClusterStatus) -> tuple[str, ...]:
    return status.layout.evicted if status.layout else ()


def _list_disk_notes(status: ClusterStatus) -> list[str]:
    if any(each.shares_disk for each in status.sets):
        return ["Several drives are on the same disk. If it fails, they all fail."]
    return []


def _list_load_notes(status: ClusterStatus) -> list[str]:
    drives = [drive for node in status.nodes for drive in node.drives]
    delays_s = [drive.delay_s or 0.0 for drive in drives if drive.saturated]
    if not delays_s:
        return []
    return [
        f"Saturated: {len(delays_s)} of {len(drives)} drives work at their limit, so clients are "
        f"slowed down. Operations wait up to {max(delays_s):.1f} s."
    ]


def _list_upgrade_notes(status: ClusterStatus) -> list[str]:
    upgrade = status.upgrade
    if upgrade.finalized is False or (upgrade.layout == "off" and not upgrade.unconverted_bytes):
        blockers = upgrade.layout_blockers if upgrade.finalized else upgrade.blockers
        blocked = f" It would be refused now: {', '.join(blockers)}."
        return [
            "The upgrade is not finalized. When you no longer need a downgrade, run "
            f"holdfast upgrade finalize.{blocked if blockers else ''}"
        ]
    if upgrade.unconverted_bytes:
        return [
            f"The upgrade is finalized: {upgrade.converted_drives} of {upgrade.drives} drives are "
            f"converted, and {format_size(upgrade.unconverted_bytes)} are left."
        ]
    return []


def _is_redundancy_scan_outdated(status: ClusterStatus) -> bool:
    repair = status.repair
    if repair.census is None or not repair.census.whole:
        return False
    short = any(each.online - each.rebuilding < each.n for each in status.sets)
    return short or bool(repair.queue or repair.fills)


def _describe_cluster_fault_tolerance(sets: tuple[ErasureSet, ...]) -> str:
    if not sets:
        return "erasure set status is not available yet"
    if any(each.k == each.n == each.online for each in sets):
        return "there is no parity, so a failed drive loses data"
    reads = _format_tolerated_failures([(s.read_tolerance, s.drives_per_node) for s in sets])
    writes = _format_tolerated_failures([(s.write_tolerance, s.drives_per_node) for s in sets])
    return f"reads {reads}; writes {writes}"


def _format_tolerated_failures(sets: list[tuple[int, int]]) -> str:
    """Takes each set's tolerance, and the most drives that it has on one node."""
    drives = min(tolerance for tolerance, _ in sets)
    if drives < 0:
        return f"need {format_count(-drives, 'more drive')}"
    if drives == 0:
        return "tolerate no further failure"
    nodes = min(tolerance // max(per_node, 1) for tolerance, per_node in sets)
    if nodes in (0, drives):
        return f"tolerate {format_count(drives, 'drive failure')}"
    return f"tolerate {format_count(nodes, 'node failure')} ({format_count(drives, 'drive')})"
