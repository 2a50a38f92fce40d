"""Decides which change of a version's tags, retention or legal hold wins if two clusters have both made one.

Each change has a time, which is stored with the value and sent with it. A cluster that sends its own changes keeps the
newer value, and any other takes what it receives. A COMPLIANCE retention beats every other, and the longest wins.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple
from urllib.parse import parse_qsl, urlencode

from node.base.model.config_xml import invalid_argument_error
from node.base.model.object_lock_rules import UNPROTECTED, ObjectLockState, RetentionMode
from node.base.model.objects import Subresource
from node.base.model.replication import check_not_in_future

CHANGE_TIME_HEADER = "x-holdfast-changed"  # marks a replicated change, and carries its time
# Marks a change that was made on a replica. Release 0.3.0 would echo it forever, but rejects unknown x-amz-if headers.
RETURNED_HEADER = "x-amz-if-holdfast-newer"
_TIMES = "changed"  # annotation of a record (tags) or of its lock document


class Verdict(Enum):
    """What becomes of a replicated change."""

    APPLIED = auto()
    KNOWN = auto()  # this cluster has the value already
    SUPERSEDED = auto()  # this cluster has a value that wins


@dataclass(frozen=True, slots=True)
class IncomingChange:
    """A change that another cluster has made. `protection` has its retention or legal hold, if it changes one."""

    time_ns: int
    is_returned: bool = False
    protection: ObjectLockState = UNPROTECTED


class RankedValue(NamedTuple):
    """A value of a subresource. The greater one wins, so `text` also breaks a tie."""

    compliance_ms: int
    time_ns: int
    text: str


def parse_change_headers(headers: Mapping[str, str], now_s: float) -> IncomingChange | None:
    """Returns None for a client's own change. Raises InvalidArgument."""
    text = headers.get(CHANGE_TIME_HEADER)
    if text is None and RETURNED_HEADER not in headers:
        return None
    if not re.fullmatch(r"[0-9]{1,19}", text or ""):
        raise invalid_argument_error(f"{CHANGE_TIME_HEADER} must contain a time in nanoseconds")
    time_ns = int(text or "")
    check_not_in_future(time_ns / 1e9, now_s)
    return IncomingChange(time_ns, RETURNED_HEADER in headers)


def change_times(annotations: Mapping[str, str]) -> dict[str, int]:
    """Returns the time of the last change by subresource. One that was never changed is absent."""
    return {name: int(text) for name, text in parse_qsl(annotations.get(_TIMES, ""))}


def with_change_time(
    annotations: Mapping[str, str], subresource: Subresource, time_ns: int
) -> dict[str, str]:
    return {**annotations, _TIMES: urlencode(change_times(annotations) | {subresource: time_ns})}


def with_next_change_time(
    annotations: Mapping[str, str], subresource: Subresource, now_ns: int
) -> dict[str, str]:
    """A client's change beats the value that it replaces, even if that came from a cluster whose clock is ahead."""
    previous_ns = change_times(annotations).get(subresource, 0)
    return with_change_time(annotations, subresource, max(now_ns, previous_ns + 1))


def rank_tags(tags: Mapping[str, str], time_ns: int) -> RankedValue:
    return RankedValue(0, time_ns, urlencode(sorted(tags.items())))


def rank_protection(
    protection: ObjectLockState, subresource: Subresource, time_ns: int, now_ns: int
) -> RankedValue:
    if subresource is Subresource.LEGAL_HOLD:
        return RankedValue(0, time_ns, {None: "", False: "OFF", True: "ON"}[protection.legal_hold])
    if not protection.is_retained(now_ns):
        return RankedValue(0, time_ns, "")
    until_ms = protection.until_ns // 1_000_000  # the precision of a date in a request
    is_compliance = protection.mode is RetentionMode.COMPLIANCE
    return RankedValue(until_ms if is_compliance else 0, time_ns, f"{protection.mode} {until_ms}")


def judge_change(ours: RankedValue, theirs: RankedValue, *, keeps_newer: bool) -> Verdict:
    is_same = ours.text == theirs.text
    if ours.compliance_ms and is_same:
        return Verdict.KNOWN
    if theirs > ours or not (keeps_newer or ours.compliance_ms or ours == theirs):
        return Verdict.APPLIED
    return Verdict.KNOWN if is_same else Verdict.SUPERSEDED
