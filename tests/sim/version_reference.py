"""A sequential reference for the version history of one key, and a linearizability check. It uses no product code."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from math import inf
from typing import Any, NamedTuple

UNKNOWN = "unknown"  # the result of a request that may take effect at any later time, or never
MARKER, NULL, UPLOAD = "marker", "null", "upload"
# The versions that exist at the start, and the replicas between them. Other versions are newer.
AGES = ("r0", "a", "r1", "b", "r2", "c", "r3")


class Version(NamedTuple):
    label: str
    is_null: bool = False
    tag: str = ""
    is_retained: bool = False
    is_held: bool = False


class State(NamedTuple):
    versioning: str  # "", Enabled or Suspended
    versions: tuple[Version, ...] = ()  # the newest first
    is_upload_open: bool = True


@dataclass
class Event:
    action: str
    target: str
    value: Any
    began: int
    ended: float = inf
    result: Any = UNKNOWN


def _rank(version):
    return AGES.index(version.label) if version.label in AGES else len(AGES)


def _add(state, label):
    if state.versioning == "Enabled":
        return state._replace(versions=(Version(label), *state.versions))
    new = () if label == MARKER and not state.versioning else (Version(label, True),)
    return state._replace(versions=(*new, *(v for v in state.versions if not v.is_null)))


def _apply_to_key(state, event):
    """Returns the allowed pairs of result and next state, or None for an action on one version."""
    versions = state.versions
    current = versions[0].label if versions else MARKER
    closed = state._replace(is_upload_open=False)
    match event.action:
        case "put":
            return [("ok", _add(state, event.value))]
        case "mark":
            return [("ok", _add(state, MARKER))]
        case "expire-current":
            is_due = current != MARKER and not versions[0].tag
            return [("ok", _add(state, MARKER)) if is_due else ("refused", state)]
        case "replicate":
            new = [] if any(v.label == event.target for v in versions) else [Version(event.target)]
            ordered = sorted([*versions, *new], key=_rank, reverse=True)
            return [("ok", state._replace(versions=tuple(ordered)))]
        case "complete":  # followed by "close", as the product closes the upload after the commit
            found = [("ok", state)] if current == UPLOAD else [("refused", state)]
            return found + [("ok", _add(state, UPLOAD))] * state.is_upload_open
        case "close":
            return [("ok", closed), ("refused", state)]
        case "abort":
            return [("refused", state)] + [("ok", closed)] * (current != UPLOAD)
        case "versioning":
            return [("ok", state._replace(versioning=event.target))]
        case "list":
            return [(versions, state)]
    return None


def apply_event(state, event):
    if (found := _apply_to_key(state, event)) is not None:
        return found
    versions = state.versions
    places = [
        at for at, v in enumerate(versions) if event.target == (NULL if v.is_null else v.label)
    ]
    if not places:
        return [("ok" if event.action == "delete" else "refused", state)]
    at, version = places[0], versions[places[0]]

    def replace_with(*new):
        return [("ok", state._replace(versions=(*versions[:at], *new, *versions[at + 1 :])))]

    refused, is_locked = [("refused", state)], version.is_held or version.is_retained
    match event.action:
        case "delete":
            return refused if is_locked else replace_with()
        case "expire":
            return refused if is_locked or not at or version.tag else replace_with()
        case _ if version.label == MARKER:
            return refused
        case "tag":
            return replace_with(version._replace(tag=event.value))
        case "retain":
            return replace_with(version._replace(is_retained=True))
        case "hold" | "release":
            return replace_with(version._replace(is_held=event.action == "hold"))
        case "head":
            return [((version.label, version.tag), state)]
    raise ValueError(event.action)


def _is_refused_by_failed_protection(event, events):
    """A hold or retention refuses new deletes while it is being set, even if an earlier delete then wins."""
    return (event.action, event.result) in (("delete", "refused"), ("expire", "refused")) and any(
        other.action in ("hold", "retain")
        and other.result != "ok"
        and other.target == event.target
        and other.began < event.ended
        and event.began < other.ended
        for other in events
    )


def is_linearizable(state, events):
    """Returns whether some order of the events that respects real time explains every result."""
    events = [event for event in events if not _is_refused_by_failed_protection(event, events)]

    @cache
    def search(state, left):
        horizon = min((events[n].ended for n in left), default=inf)
        return horizon == inf or any(
            events[n].result in (UNKNOWN, result) and search(after, left - {n})
            for n in left
            if events[n].began < horizon
            for result, after in apply_event(state, events[n])
        )

    return search(state, frozenset(range(len(events))))
