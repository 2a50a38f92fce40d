"""The rules by which two linked stores change their roles. No I/O.

A term has one primary. Each rule returns the store's new side of the link, and may be applied twice.
"""

from __future__ import annotations

from typing import TypeGuard

import msgspec
from msgspec.structs import replace

from node.base.model.standby import Role, StandbyLink
from node.services.standby.interfaces import LinkRefused


class Side(msgspec.Struct, frozen=True, kw_only=True):
    """What a store says about itself in every message."""

    cluster_id: str
    role: Role
    term: int
    since_s: float
    switch_id: str
    fork_s: float
    now_s: float


def describe_side(link: StandbyLink, cluster_id: str, now_s: float) -> Side:
    return Side(
        cluster_id=cluster_id,
        role=link.role,
        term=link.term,
        since_s=link.since_s,
        switch_id=link.switch_id,
        fork_s=link.fork_s,
        now_s=now_s,
    )


def meet(own: StandbyLink, peer: Side, now_s: float) -> StandbyLink:
    """Steps down before a newer primary, or completes a planned switch that the former primary has accepted."""
    if peer.role is Role.STANDBY:
        was_handed_over = bool(own.switch_id) and peer.switch_id == own.switch_id
        if own.role is Role.STANDBY and was_handed_over and peer.term > own.term:
            return replace(
                own, role=Role.PRIMARY, term=peer.term, since_s=now_s, fork_s=peer.fork_s
            )
        return own
    # Two primaries share a term only if a store was rolled back. Then the later promotion wins.
    is_rival = own.role is not Role.STANDBY and peer.term == own.term
    if peer.term > own.term or (is_rival and peer.since_s > own.since_s):
        fork_s = 0.0 if is_rival else peer.fork_s
        return replace(
            own,
            role=Role.STANDBY,
            term=peer.term,
            since_s=now_s,
            switch_id="",
            fork_s=fork_s,
            has_handed_over=False,
            was_equal=False,
        )
    return own


def pause(own: StandbyLink, switch_id: str, seen_since_s: float, now_s: float) -> StandbyLink:
    """`seen_since_s` changes with every pause, so a delayed or replayed request cannot stop the primary again."""
    if own.role is Role.PAUSED and own.switch_id == switch_id:
        return own
    if own.role is not Role.PRIMARY or own.since_s != seen_since_s:
        raise LinkRefused("Another switch is in progress. Try again in half a minute.")
    return replace(own, role=Role.PAUSED, since_s=now_s, switch_id=switch_id)


def resume(own: StandbyLink, switch_id: str, now_s: float) -> StandbyLink:
    if own.role is Role.PAUSED and own.switch_id == switch_id:
        return replace(own, role=Role.PRIMARY, since_s=now_s, switch_id="")
    return own


def hand_over(own: StandbyLink, switch_id: str, now_s: float, *, is_equal: bool) -> StandbyLink:
    """The standby has every acknowledged write only if the primary has stayed paused since it asked."""
    if own.switch_id != switch_id or own.role is Role.PRIMARY:
        raise LinkRefused("The switch took too long, and the primary takes writes again.")
    if own.role is Role.STANDBY:
        return own
    return replace(
        own,
        role=Role.STANDBY,
        term=own.term + 1,
        since_s=now_s,
        fork_s=now_s,
        has_handed_over=True,
        was_equal=is_equal,
    )


def fail_over(own: StandbyLink, fork_s: float, now_s: float) -> StandbyLink:
    if own.role is not Role.STANDBY:
        return own
    # An unanswered planned switch may have given the other store the next term.
    term = own.term + (2 if own.switch_id else 1)
    return replace(own, role=Role.PRIMARY, term=term, since_s=now_s, switch_id="", fork_s=fork_s)


def follows_in_same_term(now: StandbyLink | None, then: StandbyLink) -> TypeGuard[StandbyLink]:
    return now is not None and (now.role, now.secret, now.term) == (
        Role.STANDBY,
        then.secret,
        then.term,
    )
