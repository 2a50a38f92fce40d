"""Derives the problems of the link between a primary and its standby from its status (decision 0080)."""

from __future__ import annotations

from collections.abc import Iterator

from node.base.model.quantities import format_count, format_duration
from node.base.model.standby import Role, StandbyStatus
from node.runtime.guard.policy import DAY_S
from node.runtime.observe.problems import Problem, make_problem

LINK_GRACE_S = 60.0  # longer than a restart of the other store
MAX_LAG_S = 300.0
MAX_VERIFICATION_AGE_S = 2 * DAY_S
_REMEDY_AT_STANDBY = (
    "start the primary or repair the network. If the primary is lost, run `holdfast standby promote` here; "
    "if it has a new address, `holdfast standby address URL`"
)


def _name_peer_role(status: StandbyStatus) -> str:
    return "primary" if status.role is Role.STANDBY else "standby"


def name_peer(status: StandbyStatus) -> str:
    role = _name_peer_role(status)
    return f"the {role} at {status.peer_urls[0]}" if status.peer_urls else f"the {role}"


def name_first_copy(status: StandbyStatus) -> str:
    """A former primary has most of the data, but its lag is unknown too until it has compared all of it."""
    return "the comparison after the change of roles" if status.term > 1 else "the first copy"


def list_standby_problems(status: StandbyStatus) -> Iterator[Problem]:
    """Both stores have the standby's progress, so they report the same problems."""
    progress, is_standby = status.progress, status.role is Role.STANDBY
    if status.own_unsent:
        summary = f"this store keeps {_count_unsent(status.own_unsent)}"
        yield make_problem("StandbyUnsentWrites", "", summary)
    if status.role is None or status.invitation_expires_s:
        return
    if progress.unsent and not is_standby:
        summary = f"{name_peer(status)} keeps {_count_unsent(progress.unsent)}"
        yield make_problem("StandbyUnsentWrites", "standby", summary)
    if fault := _find_fault(status):
        yield fault
    for gap in progress.not_covered:
        yield make_problem("StandbyNotCovered", "", f"the standby does not cover everything: {gap}")
    if progress.retained:
        yield make_problem("StandbyRetained", "", f"the standby keeps {describe_retained(status)}")


def describe_retained(status: StandbyStatus) -> str:
    count, names = status.progress.retained, status.progress.retained_names
    examples = f": {', '.join(names)}{' and others' * (count > len(names))}" if names else ""
    return f"versions of {format_count(count, 'key')} that the primary lacks{examples}"


def _count_unsent(count: int) -> str:
    return f"{format_count(count, 'write')} from before a failover that the new primary lacks"


def _find_fault(status: StandbyStatus) -> Problem | None:
    """Returns only the first cause, because each one leads to those after it."""
    progress, now_s, lag_s = status.progress, status.now_s, status.lag_s
    if progress.is_stopped:
        return make_problem("StandbyStopped", "", progress.error)
    silent_s = now_s - (status.contact_s or status.since_s)
    if silent_s > LINK_GRACE_S:
        cause = f": {status.contact_error}" if status.contact_error else ""
        summary = (
            f"no contact with the {_name_peer_role(status)} for {format_duration(silent_s)}{cause}"
        )
        remedy = _REMEDY_AT_STANDBY if status.role is Role.STANDBY else ""
        return make_problem("StandbyLinkDown", "", summary, remedy)
    behind_s = now_s - status.since_s if lag_s is None else lag_s
    if progress.error and behind_s > LINK_GRACE_S:
        return make_problem("StandbyLagging", "", f"the standby cannot copy: {progress.error}")
    if lag_s is None:
        return make_problem(
            "StandbyCopying",
            "",
            f"the standby is not complete until {name_first_copy(status)} has ended",
        )
    if lag_s > MAX_LAG_S:
        summary = f"the standby is {format_duration(lag_s)} behind the primary"
        return make_problem("StandbyLagging", "", summary)
    verified_s = progress.verification.finished_s if progress.verification else status.since_s
    if now_s - verified_s > MAX_VERIFICATION_AGE_S:
        summary = f"the standby has not been verified for {format_duration(now_s - verified_s)}"
        return make_problem("StandbyUnverified", "", summary)
    return None
