"""Checks that each revision of the layout has one value, and that every rule and assumption is needed for it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from node.cluster.layout import voting_rules as rules
from node.cluster.layout.voting_rules import NO_BALLOT, is_quorum, vote
from tests.model.agreement_model import Model, Proposer, Violation


def rivals(voters: str, **limits: int) -> Model:
    return Model(voters, (Proposer(voters),) * 2, **limits)


HALF_LOST = (Proposer("a", lost="b"), Proposer("ab"))
QUICK = {
    "two nodes": rivals("ab", losses=2, recoveries=1),
    "three nodes": rivals("abc", losses=1),
    "new cluster": rivals("ab", starts_intact=False, recoveries=2),
    "changing voters": Model("ab", (Proposer("abc"), Proposer("b")), 2, losses=1),
    "half lost": Model("ab", HALF_LOST, 2, losses=1),
    "half lost, higher ballot": Model("ab", HALF_LOST[::-1], 2, losses=1),
}
LONG = {
    "recovery": rivals("abc", losses=1, recoveries=1),
    "four nodes": rivals("abcd", losses=1),
    "recovery and changing voters": Model("abc", (Proposer("ab"), Proposer("bc")), 2, 1, 1),
    "three proposers": Model("ab", (Proposer("abc"), Proposer("b"), Proposer("ab")), 2),
    "two of four lost": Model("abcd", (Proposer("ab", lost="cd"), Proposer("abcd")), 2),
}


@pytest.mark.parametrize(
    "name", [*QUICK, *(pytest.param(name, marks=pytest.mark.full) for name in LONG)]
)
def test_the_rules_hold(name: str) -> None:
    model = (QUICK | LONG)[name]
    outcomes = {state.chosen for state in model.explore() if len(state.chosen) == model.revisions}
    assert len({chosen[0] for chosen in outcomes}) == len(model.proposers)


def _trust_lost_votes(voters, lost, found):
    return is_quorum(voters, lost, {n: replace(v, is_intact=True) for n, v in found.items()})


def _accept_any_remainder(voters, lost, found):
    return set(voters) - set(lost) <= found.keys() or is_quorum(voters, lost, found)


# The function to replace, a version of it without the rule, and a model that needs the rule.
WITHOUT = {
    "promises": (
        "vote",
        lambda v, *rest: vote(replace(v, promised=NO_BALLOT), *rest),
        rivals("abc"),
    ),
    "sessions": ("vote", lambda v, r, _, *rest: vote(v, r, v.session, *rest), LONG["recovery"]),
    "revisions": (
        "vote",
        lambda v, _, *rest: vote(v, v.revision, *rest),
        rivals("ab", revisions=2),
    ),
    "highest ballot": (
        "find_accepted_value",
        lambda found: min((v.value for v in found if v.value), default=b""),
        rivals("abc"),
    ),
    "majority": ("is_quorum", lambda voters, _, found: 2 * len(found) >= len(voters), rivals("ab")),
    "intact half": ("is_quorum", _trust_lost_votes, QUICK["three nodes"]),
    "remaining half": (
        "is_quorum",
        _accept_any_remainder,
        Model("abc", (Proposer("a", lost="bc"), Proposer("abc"))),
    ),
    "recovery cancels ballots": ("cancel_unseen_ballots", lambda votes, _: votes, LONG["recovery"]),
    "recovery waits for ballots": (
        "may_recover",
        lambda _: True,
        rivals("ab", losses=2, recoveries=1),
    ),
}


@pytest.mark.parametrize("rule", WITHOUT)
def test_without_the_rule_a_counterexample_is_found(rule: str, monkeypatch) -> None:
    name, replacement, model = WITHOUT[rule]
    monkeypatch.setattr(rules, name, replacement)
    with pytest.raises(Violation):
        model.explore()


def test_halves_that_declare_each_other_lost_diverge() -> None:
    with pytest.raises(Violation):
        Model("ab", (Proposer("a", lost="b"), Proposer("b", lost="a"))).explore()


@pytest.mark.parametrize("name", ["two nodes", "half lost"])
def test_losing_more_votes_than_assumed_can_lose_a_revision(name: str, monkeypatch) -> None:
    monkeypatch.setattr(Model, "is_loss_tolerated", lambda *_: True)
    with pytest.raises(Violation):
        QUICK[name].explore()
