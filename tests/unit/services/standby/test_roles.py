"""Explores every order of commands, timeouts, and delayed or repeated messages between two stores."""

from contextlib import suppress

import pytest
from msgspec.structs import replace

from node.base.model.standby import Role, StandbyLink
from node.services.standby import roles
from node.services.standby.interfaces import LinkRefused

START = (
    StandbyLink(secret=b"", role=Role.PRIMARY, peer_id="1"),
    StandbyLink(secret=b"", role=Role.STANDBY, peer_id="0"),
)


def list_steps(links, sent, commands, may_fail_over):
    """Yields (store, its new link, a new message or None, commands used). Any sent message can arrive at any time."""
    for me, own in enumerate(links):
        now_s = max(each.since_s for each in links) + 1
        if own.role is Role.PAUSED:
            yield me, roles.resume(own, own.switch_id, now_s), None, 0
        if own.role is Role.STANDBY and commands:
            yield me, own, (me, own.term, "pause", f"s{commands}", links[1 - me].since_s), 1
            if may_fail_over:
                yield me, roles.fail_over(own, 0.0, now_s), None, 1
        yield me, roles.meet(own, roles.describe_side(links[1 - me], "", now_s), now_s), None, 0
        for sender, term, kind, switch_id, since_s in sent:
            if term != own.term:
                continue
            if sender == me:
                if kind == "pause" and own.role is Role.STANDBY:
                    yield (
                        me,
                        replace(own, switch_id=switch_id),
                        (me, term, "hand over", switch_id, 0),
                        0,
                    )
            elif own.role is not Role.STANDBY:
                with suppress(LinkRefused):
                    if kind == "pause":
                        yield me, roles.pause(own, switch_id, since_s, now_s), None, 0
                    else:
                        yield me, roles.hand_over(own, switch_id, now_s, is_equal=True), None, 0


def explore(may_fail_over):
    seen, todo = set(), [(START, frozenset(), 3)]
    while todo:
        links, sent, commands = state = todo.pop()
        if state not in seen:
            seen.add(state)
            for me, link, message, used in list_steps(links, sent, commands, may_fail_over):
                assert link.term >= links[me].term
                after = (link, links[1]) if me == 0 else (links[0], link)
                todo.append((after, sent | {message} if message else sent, commands - used))
    return {links for links, _, _ in seen}


def count_writers(links):
    return sum(each.role is not Role.STANDBY for each in links)


def test_planned_switches_never_leave_two_primaries():
    states = explore(may_fail_over=False)
    assert max(each.term for links in states for each in links) == 4
    assert max(map(count_writers, states)) == 1


@pytest.mark.parametrize("may_fail_over", [False, True])
def test_one_exchange_leaves_at_most_one_primary_and_a_term_never_has_two(may_fail_over):
    for a, b in explore(may_fail_over):
        assert count_writers((a, b)) < 2 or a.term != b.term
        b = roles.meet(b, roles.describe_side(a, "", 99.0), 99.0)
        a = roles.meet(a, roles.describe_side(b, "", 99.0), 99.0)
        assert count_writers((a, b)) <= 1
