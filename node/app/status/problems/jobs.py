"""Lists the jobs that cannot continue, and decides whether another problem explains that."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from msgspec.structs import replace

from node.api.admin.models import ClusterStatus
from node.app.status.problems.data import FIND_UNREADABLE
from node.app.status.reports import NodeReport
from node.base.model.standby import Role
from node.runtime.observe.failure_streaks import LASTING_S
from node.runtime.observe.problems import Problem, make_problem
from node.services.jobs.catalog import SCHEDULES

JOB_CODES = ("JobBlocked", "JobFailing")
_REPAIR_JOBS = ("rebuild", "repair", "in-doubt")


def list_job_problems(
    status: ClusterStatus,
    reports: Mapping[str, NodeReport],
    reported: Collection[Problem],
    *,
    has_hardware_fault: bool,
) -> Iterator[Problem]:
    """Yields one problem per job. `reported` has those that the nodes have found, whichever the job."""
    if status.repair.paused:
        yield make_problem(
            "JobPaused", "repair", "repair is paused", "run `holdfast heal resume`", kind="repair"
        )
    by_job: dict[str, Problem] = {}
    in_status = _list_problems_in_status(status, reports.values())
    for each in (*in_status, *reported, *_list_problems_of_old_nodes(status, reports)):
        by_job.setdefault(each.subject, each)
    for job, each in by_job.items():
        is_explained = _is_explained(status, job, has_hardware_fault=has_hardware_fault)
        yield replace(each, needs_action=not is_explained)


def _list_problems_in_status(
    status: ClusterStatus, reports: Collection[NodeReport]
) -> Iterator[Problem]:
    """Yields what the status has fields for. Those show a fault without delay, and also on nodes of 0.3.0."""
    repair, move = status.repair, status.placement.move
    for each in repair.fills:
        if each.problem:
            summary = f"the rebuild of {each.node}{each.path} is blocked ({each.problem})"
            yield make_problem("JobBlocked", "rebuild", summary, FIND_UNREADABLE, kind="repair")
    if repair.problem and repair.oldest_s >= LASTING_S:
        yield make_problem(
            "JobBlocked",
            "repair",
            f"repair is blocked ({repair.problem})",
            FIND_UNREADABLE,
            kind="repair",
        )
    if move and move.problem and not _is_move_advancing(status):
        yield make_problem(
            "JobBlocked", "rebalance", f"rebalancing is blocked ({move.problem})", kind="job"
        )
    if any(report.standby and report.standby.role is Role.STANDBY for report in reports):
        return  # the remaining jobs do not run here, and their faults are from before a switch
    if reason := status.lifecycle.problem:
        yield make_problem(
            "JobBlocked", "lifecycle", f"lifecycle is blocked ({reason})", kind="job"
        )
    for report in reports:
        if reason := report.replication_problem:
            yield make_problem("JobBlocked", "replication", f"replication is blocked: {reason}")
        if reason := report.inventory_problem:
            yield make_problem(
                "JobBlocked", "inventory", f"an inventory report is blocked: {reason}"
            )


def _list_problems_of_old_nodes(
    status: ClusterStatus, reports: Mapping[str, NodeReport]
) -> Iterator[Problem]:
    """Yields the blocked jobs of 0.3.0. It does not report since when, so those that often wait are omitted."""
    for node, report in reports.items():
        if node != status.node and report.problems is None:
            for run in report.jobs or ():
                if run.blocked and not SCHEDULES[run.job].waits_for_drives:
                    summary = f"the job {run.job} is blocked on {node} ({run.blocked})"
                    yield make_problem("JobBlocked", run.job, summary, kind="job")


def _is_move_advancing(status: ClusterStatus) -> bool:
    """Returns whether the move waits only briefly, as every step does for older requests."""
    move, layout = status.placement.move, status.layout
    return bool(move and move.problem and layout and layout.stalled_s < LASTING_S)


def _is_explained(status: ClusterStatus, job: str, *, has_hardware_fault: bool) -> bool:
    """Returns whether the job is expected to wait, for a cause that is listed too."""
    if not status.write_ready and has_hardware_fault:
        return True
    if job not in SCHEDULES or not SCHEDULES[job].waits_for_drives:
        return False
    is_rebuilding = bool(status.repair.fills) or any(each.rebuilding for each in status.sets)
    return (
        has_hardware_fault
        or (is_rebuilding and job != "rebuild")
        or (job in _REPAIR_JOBS and bool(status.repair.paused or status.unreadable))
        or (job == "rebalance" and _is_move_advancing(status))
    )
