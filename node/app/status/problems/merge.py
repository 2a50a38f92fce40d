"""Merges what the checks and the alert rules have found into the list of problems. It is a pure function."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from node.api.admin import models
from node.app.status.problems.data import list_data_problems
from node.app.status.problems.hardware import has_failed, list_hardware_problems
from node.app.status.problems.jobs import JOB_CODES, list_job_problems
from node.app.status.reports import NodeReport
from node.base.model.quantities import format_count
from node.base.model.single_node import omit_single_node
from node.runtime.observe.problems import CODES, SEVERITIES, Problem, convert_alert, make_problem

# This node checks these for itself, and its alerts would stay until the next evaluation of the rules.
_CHECKED_DIRECTLY = ("VaultTokenExpiring", "VaultUnavailable")


def list_problems(
    status: models.ClusterStatus,
    local: Iterable[Problem],
    reports: Mapping[str, NodeReport],
    *,
    is_resuming: bool = False,
) -> list[Problem]:
    """Returns the problems: first those that need action, then by severity.

    `reports` are those of the online nodes. `is_resuming` means that hardware has just returned, so the jobs that
    waited for it may not have tried again yet.
    """
    of_peers = (replace(p, is_from_peer=True) for r in reports.values() for p in r.problems or ())
    reported = [*local, *of_peers]
    hardware = list(list_hardware_problems(status))
    has_fault = any(each.needs_action for each in hardware)
    has_fault |= any(each.code == "SlotDamaged" for each in reported)
    may_wait = has_fault or (is_resuming and status.write_ready)
    of_jobs = [each for each in reported if each.code in JOB_CODES]
    failed = [f"{n.name}{d.path}: " for n in status.nodes for d in n.drives if has_failed(d)]
    # A diverged drive counts as failed, but nothing is wrong with its disk.
    diverged = {each.subject for each in reported if each.code == "CopiesDiverged" and each.subject}
    found = [
        *list_data_problems(status, has_hardware_fault=may_wait),
        *(_blame_connection(each, reported) for each in hardware if each.subject not in diverged),
        # Several components report a failed drive, but only its own entry has the full remedy.
        *(
            p
            for p in reported
            if p.code == "CopiesDiverged"
            or (p not in of_jobs and not any(name in p.summary for name in failed))
        ),
        *list_job_problems(status, reports, of_jobs, has_hardware_fault=may_wait),
    ]
    if not status.write_ready and status.ready and not has_fault:
        found.append(make_problem("WritesRejected", "", "writes are rejected", kind="writes"))
    for node, report in reports.items():
        if count := sum(drive.is_in_memory for drive in report.drives):
            summary = f"{node} has {format_count(count, 'drive')} in memory, which a power loss or reboot erases"
            found.append(make_problem("DriveInMemory", node, summary))
    found += _list_problems_of_rules(status, reports, found)
    # A drive or node that is likely to fail is avoided too, for the same reason.
    failing = {each.subject for each in found if each.code == "FailurePredicted"}
    found = [p for p in found if not (p.code == "ConditionDegraded" and p.subject in failing)]
    return sorted({(each.subject, each.summary): each for each in found}.values(), key=_rank)


def _blame_connection(problem: Problem, reported: Iterable[Problem]) -> Problem:
    """Corrects the remedy for a node that counts as offline only because its connection is refused."""
    if any(
        (each.code, each.subject) == ("PeerConnectionFailing", problem.subject) for each in reported
    ):
        return replace(problem, remedy="correct the cause that PeerConnectionFailing names")
    return problem


def _rank(problem: Problem) -> tuple[bool, int]:
    return not problem.needs_action, SEVERITIES.index(problem.severity)


def _list_problems_of_rules(
    status: models.ClusterStatus, reports: Mapping[str, NodeReport], known: Collection[Problem]
) -> list[Problem]:
    """Returns the firing alerts, except those that a check describes better. Nodes of 0.3.0 name no subject."""
    found: dict[tuple[str, str], Problem] = {}
    firing = (
        problem
        for node, report in reports.items()
        for problem in (convert_alert(alert) for alert in report.alerts if alert.name not in CODES)
        if not _has_ended(problem, node, status)
    )
    for each in sorted(firing, key=_rank):
        if each.code in _CHECKED_DIRECTLY and each.subject == status.node:
            continue
        subjects = {other.subject for other in known if other.code == each.code}
        if subjects and (not each.subject or subjects & {"", each.subject}):
            continue
        if status.layout and each.subject in status.layout.evicted:
            remedy = "no object depends on it; `holdfast layout` says how to replace or remove it"
            each = replace(each, severity="info", remedy=remedy)
        found.setdefault((each.code, each.subject or each.summary), each)
    return list(found.values())


def _has_ended(alert: Problem, sender: str, status: models.ClusterStatus) -> bool:
    """An alert stays until the next evaluation of the rules, and would contradict the rest of the status."""
    if alert.code == "WriteQuorumLost":  # a peer may have lost it alone
        return sender == status.node and status.write_ready
    return alert.code == "DriveOffline" and any(
        alert.subject == f"{node.name}{drive.path}" and drive.state == "online"
        for node in status.nodes
        for drive in node.drives
    )


def add_problems(
    status: models.ClusterStatus, problems: Collection[Problem]
) -> models.ClusterStatus:
    """Returns the status with `problems`, and with the older fields `actions` and `notices`, which are parts of it."""
    nodes = [node.name for node in status.nodes]
    problems = [
        replace(
            p, summary=omit_single_node(p.summary, nodes), remedy=omit_single_node(p.remedy, nodes)
        )
        for p in problems
    ]
    due = [each for each in problems if each.needs_action]
    update = {
        "problems": tuple(map(_describe_problem, problems)),
        "actions": tuple(map(_describe_action, due)),
        "notices": tuple(f"{each.summary}: {each.remedy}" for each in due if each.kind == "notice"),
    }
    return status.model_copy(update=update)


def _describe_problem(problem: Problem) -> models.Problem:
    severity: Any = problem.severity
    return models.Problem(
        code=problem.code,
        subject=problem.subject,
        severity=severity,
        summary=problem.summary,
        remedy=problem.remedy,
        runbook=f"/manual/ALERTS#{problem.code.lower()}",
        needs_action=problem.needs_action,
    )


def _describe_action(problem: Problem) -> models.RequiredAction:
    kind: Any = problem.kind
    return models.RequiredAction(kind=kind, problem=problem.summary, remedy=problem.remedy)
