"""Finds the problems of the stored data in the cluster's status."""

from __future__ import annotations

from collections.abc import Iterator

from node.api.admin.models import ClusterStatus
from node.base.limits import RESOLVE_AFTER_S
from node.base.model.quantities import format_count, format_duration
from node.runtime.observe.failure_streaks import LASTING_S
from node.runtime.observe.problems import Problem, make_problem
from node.services.repair.unreadable import MAX_COUNTED

FIND_UNREADABLE = "run `holdfast heal unreadable --scan`, and see `holdfast logs`"


def list_data_problems(status: ClusterStatus, *, has_hardware_fault: bool) -> Iterator[Problem]:
    repair = status.repair
    if count := status.unreadable:
        summary = (
            f"{'at least ' * (count >= MAX_COUNTED)}{format_count(count, 'object')} cannot be read"
        )
        remedy = "`holdfast heal unreadable` names each one and its remedy"
        yield make_problem("ObjectsUnreadable", "", summary, remedy, kind="unreadable")
    for subject, summary in _list_running_repairs(status):
        yield make_problem("RedundancyReduced", subject, summary)
    # Every write is briefly in doubt, so only old ones are reported.
    if repair.undecided and repair.undecided_oldest_s >= RESOLVE_AFTER_S:
        is_explained = has_hardware_fault or repair.paused or status.unreadable
        is_stuck = repair.undecided_oldest_s >= LASTING_S and not is_explained
        summary, remedy = (
            f"{format_count(repair.undecided, 'write')} in doubt",
            FIND_UNREADABLE if is_stuck else "",
        )
        yield make_problem(
            "UndecidedWritesOld", "", summary, remedy, kind="repair", needs_action=is_stuck
        )
    if status.durability == "relaxed":
        summary = (
            "durability is relaxed: a power failure on several nodes can lose acknowledged writes"
        )
        yield make_problem("DurabilityRelaxed", "", summary)


def _list_running_repairs(status: ClusterStatus) -> Iterator[tuple[str, str]]:
    """Yields a subject and a summary for each."""
    repair = status.repair
    if repair.queue:
        left = "" if repair.paused else _describe_time_left(repair.eta_s)
        yield "", f"{format_count(repair.queue, 'write')} queued for repair{left}"
    for rebuild in repair.fills:
        name = rebuild.node + rebuild.path
        yield name, f"{name} is being rebuilt{_describe_time_left(rebuild.eta_s)}"
    # Heartbeats report a replaced drive before its node reports the progress.
    if not repair.fills and (rebuilding := sum(each.rebuilding for each in status.sets)):
        if status.layout and status.layout.rebuilding:  # a drive may be in several sets
            rebuilding = len(status.layout.rebuilding)
        yield "", f"{format_count(rebuilding, 'drive')} being rebuilt"
    scan = repair.census
    if scan is not None and scan.finished_s and not scan.whole and not repair.queue:
        yield (
            "",
            "the last redundancy scan found objects with missing shards; `holdfast heal --scan` checks again",
        )


def _describe_time_left(eta_s: float | None) -> str:
    return "" if eta_s is None else f", about {format_duration(eta_s)} left"
