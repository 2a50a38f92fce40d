"""Describes the link to the other store, in the words that the command line and the console show."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import asdict

from node.api.admin import models
from node.app.status.problems.standby import (
    describe_retained,
    list_standby_problems,
    name_first_copy,
    name_peer,
)
from node.base.model.quantities import format_count, format_duration
from node.base.model.standby import Role, StandbyStatus

_NEVER_COPIED = "temporary sessions and unfinished multipart uploads"


def describe_standby(status: StandbyStatus) -> models.Standby:
    progress, found = status.progress, status.progress.verification
    role: Any = status.role.value if status.role else None
    problems = (each for each in list_standby_problems(status) if each.needs_action)
    return models.Standby(
        now_s=status.now_s,
        role=role,
        term=status.term,
        since_s=status.since_s,
        peer_urls=status.peer_urls,
        invitation_expires_s=status.invitation_expires_s,
        contact_s=status.contact_s,
        contact_error=status.contact_error,
        complete_until_s=progress.complete_until_s,
        lag_s=status.lag_s,
        waiting_changes=progress.waiting_changes,
        comparing=bool(progress.comparisons),
        compared_keys=progress.compared_keys,
        verification=models.StandbyVerification(**asdict(found)) if found else None,
        error=progress.error,
        stopped=progress.is_stopped,
        not_covered=progress.not_covered,
        retained=progress.retained,
        retained_names=progress.retained_names,
        unsent=progress.unsent,
        own_unsent=status.own_unsent,
        summary=_summarize(status),
        details=tuple(_list_details(status)),
        actions=tuple(f"{p.summary}. Remedy: {p.remedy} [{p.code}]" for p in problems),
    )


def _summarize(status: StandbyStatus) -> str:
    if status.role is None:
        return "This store has no standby."
    if status.invitation_expires_s:
        left_s = status.invitation_expires_s - status.now_s
        state = f"is valid for {format_duration(left_s)}" if left_s > 0 else "has expired"
        return f"This store has no standby yet. Its invitation {state}."
    if status.role is Role.STANDBY:
        return f"This store is the read-only standby of {name_peer(status)}."
    if status.role is Role.PAUSED:
        return f"This store is the primary, but refuses writes while {name_peer(status)} is being promoted."
    return f"This store is the primary of {name_peer(status)}."


def _list_details(status: StandbyStatus) -> Iterator[tuple[str, str]]:
    progress = status.progress
    if status.role is not None and not status.invitation_expires_s:
        yield "link", _describe_contact(status)
        yield "lag", _describe_lag(status)
        if progress.error:
            yield "stopped" if progress.is_stopped else "error", progress.error
        yield "verified", _describe_verification(status)
        yield from (("not covered", gap) for gap in progress.not_covered)
        yield "never copied", _NEVER_COPIED
        if progress.retained:
            yield "retained", describe_retained(status)
        if progress.unsent and status.role is not Role.STANDBY:
            yield "unsent", f"{format_count(progress.unsent, 'write')}, kept at the standby"
    if status.own_unsent:
        yield "unsent", f"{format_count(status.own_unsent, 'write')}, kept at this store"


def _describe_contact(status: StandbyStatus) -> str:
    if not status.contact_error:
        return "up" if status.contact_s else "no contact yet"
    silent_s = max(status.now_s - (status.contact_s or status.since_s), 0.0)
    return f"down for {format_duration(silent_s)}: {status.contact_error}"


def _describe_lag(status: StandbyStatus) -> str:
    if status.lag_s is None:
        return f"unknown until {name_first_copy(status)} has ended"
    waiting = status.progress.waiting_changes
    text = f"{format_duration(status.lag_s)}; the standby has every write that is older"
    return f"{text}, and {format_count(waiting, 'change')} to copy" if waiting else text


def _describe_verification(status: StandbyStatus) -> str:
    progress, text = status.progress, "not yet"
    if found := progress.verification:
        age = format_duration(max(status.now_s - found.finished_s, 0.0))
        text = f"{age} ago: {format_count(found.keys, 'key')} compared, {found.corrected:,} copied or corrected"
    if progress.comparisons:
        text += f"; a comparison is running: {format_count(progress.compared_keys, 'key')} so far"
    return text
