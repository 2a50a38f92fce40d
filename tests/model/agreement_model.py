"""Runs the product's rules for choosing layouts (node.cluster.layout.voting_rules) in every order of events.

Each proposer makes one attempt, with its own ballot and value, on any layout chosen so far. Any message may be late
or lost, and a proposer may stop anywhere. A node may lose its votes with its layout, and then recover.

A value is chosen once its proposer has the acceptances of a quorum. No revision may get two. In place of further
proposers, every state is checked for a quorum that would overlook a chosen value.

The model assumes that:

- a node notices that it has lost votes, so a restored snapshot of its drives is excluded (see vote_files.py);
- no loss leaves fewer than half of the voters with intact votes;
- when half of the voters are declared lost, they do not declare the other half lost, and that half keeps its votes.
  The declared nodes may well be running, and proposing.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from itertools import combinations
from typing import NamedTuple

from msgspec.structs import replace

from node.cluster.layout import voting_rules as rules
from node.cluster.layout.voting_rules import Votes

NAMES = "abcde"
WAITING, PROMISING, ACCEPTING, DONE = range(4)
Responses = frozenset[tuple[str, Votes]]


class Proposer(NamedTuple):
    """`voters` are those of the proposed layout, and `lost` those that it declares lost."""

    voters: str
    lost: str = ""


class Attempt(NamedTuple):
    phase: int = WAITING
    revision: int = 0
    sessions: tuple[tuple[str, int], ...] = ()  # of the nodes that have yet to respond
    responses: Responses = frozenset()
    value: bytes = b""


class State(NamedTuple):
    nodes: tuple[Votes, ...]
    attempts: tuple[Attempt, ...]
    losses: int
    recoveries: int
    chosen: tuple[bytes, ...] = ()  # by revision; a value is its proposer's number
    recovery: tuple[str, int, Responses] | None = None  # node, revision, answers


class Violation(Exception):
    pass


def _put(items: tuple, index: int, item: object) -> tuple:
    return (*items[:index], item, *items[index + 1 :])


@dataclass
class Model:
    voters: str
    proposers: tuple[Proposer, ...]
    revisions: int = 1
    losses: int = 0
    recoveries: int = 0
    starts_intact: bool = True

    def explore(self) -> set[State]:
        """Returns the reachable states. Raises Violation, with the steps that lead to it."""
        count = len(set(self.voters).union(*(each.voters for each in self.proposers)))
        nodes = (Votes(is_intact=self.starts_intact),) * count
        start = State(nodes, (Attempt(),) * len(self.proposers), self.losses, self.recoveries)
        parents: dict[State, tuple[State, tuple] | None] = {start: None}
        check, queue = cache(self._check), [start]
        while queue:
            state = queue.pop()
            try:
                check(state.nodes, state.chosen)
                for step, following in self._steps(state):
                    if following not in parents:
                        parents[following] = (state, step)
                        queue.append(following)
            except Violation as violation:
                steps = []
                while parent := parents[state]:
                    state, step = parent
                    steps.append(" ".join(map(str, step)))
                raise Violation("\n".join([*reversed(steps), str(violation)])) from None
        return set(parents)

    def voters_on(self, chosen: tuple[bytes, ...], revision: int) -> str:
        return self.proposers[chosen[revision - 1][0]].voters if revision else self.voters

    def _check(self, nodes: tuple[Votes, ...], chosen: tuple[bytes, ...]) -> None:
        for revision, value in enumerate(chosen):
            voters = self.voters_on(chosen, revision)
            unaware = [
                (name, rules.advance(votes, revision))
                for name, votes in zip(NAMES, nodes, strict=False)
                if name in voters and votes.revision <= revision
            ]
            for size in range(1, len(unaware) + 1):
                for found in map(dict, combinations(unaware, size)):
                    is_quorum = any(rules.is_quorum(voters, p.lost, found) for p in self.proposers)
                    if is_quorum and rules.find_accepted_value(found.values()) != value:
                        raise Violation(f"{''.join(found)} would overlook revision {revision}")

    def _steps(self, state: State) -> Iterator[tuple[tuple, State]]:
        for number in range(len(self.proposers)):
            yield from self._propose(state, number)
        yield from self._recover(state)
        newest = min(len(state.chosen), self.revisions - 1)
        for at, votes in enumerate(state.nodes):
            if votes.revision < newest:
                nodes = _put(state.nodes, at, rules.advance(votes, votes.revision + 1))
                yield (NAMES[at], "learns a revision"), state._replace(nodes=nodes)
            if state.losses:
                nodes = _put(state.nodes, at, Votes(session=votes.session + 1))
                if self.is_loss_tolerated(nodes):
                    is_own = state.recovery and state.recovery[0] == NAMES[at]
                    lost = state._replace(nodes=nodes, losses=state.losses - 1)
                    yield (
                        (NAMES[at], "loses votes"),
                        lost._replace(recovery=None) if is_own else lost,
                    )

    def is_loss_tolerated(self, nodes: tuple[Votes, ...]) -> bool:
        intact = {name for name, votes in zip(NAMES, nodes, strict=False) if votes.is_intact}
        return all(
            2 * len(intact & set(voters) - set(proposer.lost)) >= len(voters)
            for proposer in self.proposers
            for voters in (self.voters, proposer.voters)
        )

    def _propose(self, state: State, number: int) -> Iterator[tuple[tuple, State]]:
        def become(attempt: Attempt, **changes: object) -> State:
            return state._replace(attempts=_put(state.attempts, number, attempt), **changes)

        phase, revision, sessions, responses, value = state.attempts[number]
        if phase == WAITING:
            # The query is one step: a session that ends during it is refused later, like a lost message.
            for revision in range(min(len(state.chosen) + 1, self.revisions)):
                voters = self.voters_on(state.chosen, revision)
                sessions = tuple((name, state.nodes[NAMES.index(name)].session) for name in voters)
                yield (number, "begins", revision), become(Attempt(PROMISING, revision, sessions))
            return
        for position, (name, session) in enumerate(sessions):
            at = NAMES.index(name)
            if votes := rules.vote(state.nodes[at], revision, session, (1, number), value):
                rest = sessions[:position] + sessions[position + 1 :]
                attempt = Attempt(phase, revision, rest, responses | {(name, votes)}, value)
                step = (name, "accepts" if value else "promises", number)
                yield step, become(attempt, nodes=_put(state.nodes, at, votes))
        voters, found = self.voters_on(state.chosen, revision), dict(responses)
        if not found or not rules.is_quorum(voters, self.proposers[number].lost, found):
            return
        if phase == PROMISING:
            value = rules.find_accepted_value(found.values()) or bytes([number])
            sessions = tuple(sorted((name, votes.session) for name, votes in responses))
            attempt = Attempt(ACCEPTING, revision, sessions, value=value)
            yield (number, "proposes", value[0]), become(attempt)
        elif state.chosen[revision : revision + 1] not in ((), (value,)):
            raise Violation(f"{number} chooses a second value for revision {revision}")
        else:
            chosen = _put(state.chosen, revision, value)
            yield (number, "has chosen"), become(Attempt(DONE), chosen=chosen)

    def _recover(self, state: State) -> Iterator[tuple[tuple, State]]:
        if state.recovery is None:
            for name, votes in zip(NAMES, state.nodes, strict=False):
                if state.recoveries and not votes.is_intact:
                    recovery = (name, votes.revision, frozenset())
                    begun = state._replace(recovery=recovery, recoveries=state.recoveries - 1)
                    yield (name, "begins to recover"), begun
            return
        who, revision, responses = state.recovery
        voters, found = self.voters_on(state.chosen, revision), dict(responses)
        if rules.is_quorum(voters, "", found):
            at = NAMES.index(who)
            nodes = _put(state.nodes, at, replace(state.nodes[at], is_intact=True))
            yield (who, "recovers"), state._replace(nodes=nodes, recovery=None)
        for name in voters:
            votes = state.nodes[at := NAMES.index(name)]
            if name not in found and votes.revision == revision and rules.may_recover([votes]):
                votes = rules.cancel_unseen_ballots(votes, votes.session + 1)
                recovery = (who, revision, responses | {(name, votes)})
                answered = state._replace(nodes=_put(state.nodes, at, votes), recovery=recovery)
                yield (name, "answers", who), answered
