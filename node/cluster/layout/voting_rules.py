"""The rules by which voters choose one revision of the layout, as pure functions (decision 0050).

They are single-decree Paxos, extended for voters that lose their drives and with them their votes.
tests/model/agreement_model.py runs them in every order of events.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

import msgspec
from msgspec.structs import replace

Ballot = tuple[int, int]  # a counter, and a random number that makes the ballot unique
NO_BALLOT: Ballot = (0, 0)


class Votes(msgspec.Struct, frozen=True, array_like=True):
    """One node's votes on `revision`. Unless they are intact, the node may have cast others and lost them.

    A ballot names the `session` that it found when it began. A node that starts has a new one.
    """

    revision: int = 0
    promised: Ballot = NO_BALLOT
    accepted: Ballot = NO_BALLOT
    value: bytes = b""
    is_intact: bool = False
    session: int = 0


def advance(votes: Votes, revision: int) -> Votes:
    """Drops the votes on revisions before `revision`, which have been chosen."""
    if revision <= votes.revision:
        return votes
    return Votes(revision, is_intact=votes.is_intact, session=votes.session)


def vote(votes: Votes, revision: int, session: int, ballot: Ballot, value: bytes) -> Votes | None:
    """Promises a ballot or, if there is a value, accepts it. Returns None to refuse."""
    if (revision, session) != (votes.revision, votes.session) or ballot < votes.promised:
        return None
    if not value:
        return replace(votes, promised=ballot)
    return replace(votes, promised=ballot, accepted=ballot, value=value)


def find_accepted_value(responses: Iterable[Votes]) -> bytes:
    """Returns the only value that may have been chosen, or b"" if the proposer is free."""
    return max(responses, key=lambda votes: votes.accepted).value


def is_quorum(
    voters: Collection[str], lost: Collection[str], responses: Mapping[str, Votes]
) -> bool:
    """Returns whether the responses suffice for any phase.

    A majority does if half of all voters have intact votes, because that half overlaps every majority. So do all
    voters that are not lost, if they are at least half: waiting could not reveal more.
    """
    remaining = [voter for voter in voters if voter not in lost]
    found = [responses[voter] for voter in remaining if voter in responses]
    if len(found) == len(remaining):
        return 2 * len(found) >= len(voters)
    intact = sum(votes.is_intact for votes in found)
    return 2 * len(found) > len(voters) and 2 * intact >= len(voters)


def cancel_unseen_ballots(votes: Votes, new_session: int) -> Votes:
    """Answers a recovering node. A ballot that has not arrived here yet may rely on a promise which that node lost."""
    return replace(votes, session=new_session) if votes.promised == NO_BALLOT else votes


def may_recover(responses: Iterable[Votes]) -> bool:
    """Returns whether a quorum's answers to a recovering node prove that none of its lost votes can matter."""
    return all(votes.promised == NO_BALLOT for votes in responses)


def combine(one: Votes, other: Votes) -> Votes:
    """Returns `one` with the votes of another copy added."""
    one, other = advance(one, other.revision), advance(other, one.revision)
    newest = max(one, other, key=lambda votes: votes.accepted)
    promised = max(one.promised, other.promised)
    return replace(one, promised=promised, accepted=newest.accepted, value=newest.value)
