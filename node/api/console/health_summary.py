"""Summarizes the cluster status for the Health page: the overall state, and the answers to an owner's questions.

The summary is a pure function of the status, so that it is independent of the page layout.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from node.api.admin.models import ClusterStatus, Problem
from node.base.model.quantities import format_size
from node.base.model.redundancy import describe_current_redundancy
from node.base.model.store_summary import describe_alert_targets, describe_fill

STALE_S = 10.0  # older status reports are shown with their age
NEARLY_FULL = 0.85  # of a drive
_DELIVERY_FAILS = "AlertTargetFailing"


class Severity(StrEnum):
    GOOD = "good"
    DEGRADED = "degraded"
    BAD = "bad"


@dataclass(frozen=True, slots=True)
class Answer:
    """A few words, and the sentences that explain them. Commands and settings in `details` are in backticks."""

    level: Severity
    short: str
    details: tuple[str, ...] = ()
    problems: tuple[Problem, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthSummary:
    """The text at the top of the Health page.

    `scan_outdated` means that the last redundancy scan found every object healthy, which is no longer true.
    `notes` describe conditions that do not make the cluster degraded.
    """

    level: Severity
    headline: str
    safety: Answer
    space: Answer
    notification: Answer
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
    elif len(status.nodes) == 1:
        online = "the drive is" if len(status.nodes[0].drives) == 1 else "all drives are"
        level, headline = Severity.GOOD, f"Healthy: {online} online"
    else:
        level, headline = Severity.GOOD, "Healthy: all nodes and drives are online"
    return HealthSummary(
        level=level,
        headline=headline,
        safety=_answer_safety(status),
        space=_answer_space(status),
        notification=answer_notification(status),
        notes=(
            *_list_layout_notes(status),
            *_list_load_notes(status),
            *_list_upgrade_notes(status),
        ),
        scan_outdated=_is_redundancy_scan_outdated(status),
    )


def _answer_safety(status: ClusterStatus) -> Answer:
    """Is good only if current reports of all nodes show redundancy and no problem."""
    sets = status.sets
    problems = tuple(each for each in status.problems if each.code != _DELIVERY_FAILS)
    details = [describe_current_redundancy(sets, nodes=len(status.nodes))]
    if unreported := _list_unreported_nodes(status):
        details.append(f"There is no current report from {', '.join(unreported)}.")
    tolerance = min((each.read_tolerance for each in sets), default=0)
    if status.unreadable:
        level, short = Severity.BAD, "No: some objects cannot be read"
        details = []  # the redundancy of the others would read as a promise
    elif tolerance < 0:
        level, short = Severity.BAD, "Not available: too many drives are missing"
    elif not sets or not status.ready:
        level, short, details = Severity.BAD, "Not known", ["This node is not ready to check."]
    elif tolerance == 0:
        level, short = Severity.DEGRADED, "Not if a drive fails"
    elif any(each.needs_action for each in problems):
        level, short = Severity.DEGRADED, "It needs your attention"
    elif any(each.shares_disk for each in sets):
        level, short = Severity.DEGRADED, "Not if a shared device fails"
    elif any(each.severity != "info" or each.code == "RedundancyReduced" for each in problems):
        level, short = Severity.DEGRADED, "Less protected than usual"
    elif unreported:
        level, short = Severity.DEGRADED, "Not known"
    else:
        level, short = Severity.GOOD, "Protected against a drive failure"
    return Answer(level, short, tuple(details), problems)


def _list_unreported_nodes(status: ClusterStatus) -> list[str]:
    """Leaves out offline nodes, whose drives already count as missing."""
    return [
        node.name
        for node in status.nodes
        if not node.this
        and node.state != "dead"
        and (node.state != "up" or node.facts_age_s is None or node.facts_age_s > STALE_S)
    ]


def _answer_space(status: ClusterStatus) -> Answer:
    capacity, usage = status.capacity, status.holds
    if capacity is None or not status.ready:
        return Answer(Severity.DEGRADED, "Not known", ("Too few drives have reported.",))
    if not (capacity.free_bytes or capacity.full):
        return Answer(Severity.DEGRADED, "Not known", ("Too few drives are online to tell.",))
    fill = describe_fill(usage.size_bytes if usage else None, capacity.free_bytes)
    short, _, sizes = fill.partition(": ")
    details = [sizes] if sizes else []
    fills = [
        1 - drive.free_bytes / drive.total_bytes
        for node in status.nodes
        for drive in node.drives
        if drive.total_bytes and drive.free_bytes is not None and node.state != "dead"
    ]
    if fullest := max(fills, default=0.0):
        drive = "The fullest drive" if fills[1:] else "The drive"
        details.append(f"{drive} is {fullest:.0%} full, including any other files on it.")
    if capacity.free_bytes and not capacity.protected_free_bytes:
        details.append("New objects get less than full redundancy.")
    elif (protected := format_size(capacity.protected_free_bytes)) != format_size(
        capacity.free_bytes
    ):
        details.append(f"Only {protected} of that room has full redundancy.")
    if capacity.reclaimable_bytes > capacity.free_bytes / 100:
        size = format_size(capacity.reclaimable_bytes)
        details.append(f"{size} more will fit once deleted and moved data is freed.")
    if capacity.full:
        return Answer(Severity.BAD, "Full", ("Uploads are rejected.", *details))
    level = Severity.DEGRADED if fullest >= NEARLY_FULL else Severity.GOOD
    return Answer(level, short[:1].upper() + short[1:], tuple(details))


def answer_notification(status: ClusterStatus) -> Answer:
    targets = status.alert_targets
    failures = tuple(each for each in status.problems if each.code == _DELIVERY_FAILS)
    if failures:
        return Answer(Severity.BAD, "Alerts cannot be delivered", (), failures)
    if targets is None:
        return Answer(
            Severity.DEGRADED, "Not known", ("A node is starting, or runs an older version.",)
        )
    if not targets:
        how = "To get alerts by e-mail, chat or webhook, set `HOLDFAST_ALERT_URLS` and restart."
        return Answer(Severity.DEGRADED, "No one is notified", (how,))
    check = "To check that, run `holdfast alerts test`."
    return Answer(Severity.GOOD, "Notifications are on", (describe_alert_targets(targets), check))


def _list_layout_notes(status: ClusterStatus) -> list[str]:
    if (layout := status.layout) is None:
        return []
    change = [f"The layout is changing: {'; '.join(layout.pending)}"] if layout.pending else []
    return [*change, *layout.notes]


def _list_evicted(status: ClusterStatus) -> tuple[str, ...]:
    return status.layout.evicted if status.layout else ()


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
            f"`holdfast upgrade finalize`.{blocked if blockers else ''}"
        ]
    if upgrade.unconverted_bytes:
        return [
            f"The upgrade is finalized: {upgrade.converted_drives} of {upgrade.drives} drives are "
            f"converted, and {format_size(upgrade.unconverted_bytes)} are left."
        ]
    if upgrade.piece_checksums == "off":
        blocked = ", ".join(upgrade.piece_checksum_blockers)
        return [
            "The upgrade is not finalized. When you no longer need a downgrade to 0.3.0, run "
            "`holdfast upgrade finalize`: short ranges of objects written afterwards read less from the drives."
            + (f" It cannot start while {blocked}." if blocked else "")
        ]
    return []


def _is_redundancy_scan_outdated(status: ClusterStatus) -> bool:
    repair = status.repair
    if repair.census is None or not repair.census.whole:
        return False
    short = any(each.online - each.rebuilding < each.n for each in status.sets)
    return short or bool(repair.queue or repair.fills)
