"""Explores one lock while its servers change (node.cluster.layout.voters), in every order of events.

Two clients collect grants, each round under any revision that has been chosen. The first also refreshes its lock.
One server may restart. Time is left out: a client counts its lease from before a server accepted its request, so "a
lease has passed at the server" implies that no client still relies on what it accepted earlier. A server drops a grant
as soon as that is true, which is the worst case. Locks that are broken on purpose, as on suspicion, are not modelled.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import combinations
from typing import NamedTuple


class Rules(NamedTuple):
    one_at_a_time: bool = True
    refuses_previous: bool = True  # False: only requests that are two changes old are refused
    waits_a_lease: bool = True  # between refusing the previous revision and reporting "settled"
    majority_settled: bool = True  # False: any one node, such as the leader, suffices
    stores_first: bool = True  # a restarted server still refuses what it refused before
    refresh_needs_new_majority: bool = True
    tables_need_same_revision: bool = True  # otherwise a restarted server waits for a lease


class Claim(NamedTuple):
    """The servers that accepted one round of a client."""

    revision: int
    servers: frozenset[str]


class State(NamedTuple):
    chosen: int = 0
    refusing: frozenset[str] = frozenset()  # of revision 0
    settled: frozenset[str] = frozenset()  # on revision 1
    lease: Claim | None = None  # of the first client
    rounds: tuple[Claim | None, Claim | None] = (None, None)
    restarted: bool = False
    forgotten_by: str = ""  # the server that lost the grant of `lease`


Steps = Iterator[tuple[str, State]]


class Model:
    """`voters` has three consecutive revisions, with a letter for each server."""

    def __init__(self, voters: tuple[str, str, str], rules: Rules) -> None:
        self.voters = voters if rules.one_at_a_time else (voters[0], voters[2], voters[2])
        self.rules = rules

    def find_violation(self) -> tuple[int, list[str]]:
        """Returns the number of states, and the shortest run in which both clients hold the lock, if any."""
        runs: dict[State, tuple[str, ...]] = {State(): ()}
        queue = deque(runs)
        while queue:
            state = queue.popleft()
            if state.lease and self._is_won(state.rounds[1]):
                return len(runs), list(runs[state])
            for steps in (self._change, self._request, self._restart):
                for name, following in steps(state):
                    if following not in runs:
                        runs[following] = (*runs[state], name)
                        queue.append(following)
        return len(runs), []

    def _is_won(self, claim: Claim | None) -> bool:
        return claim is not None and 2 * len(claim.servers) > len(self.voters[claim.revision])

    def _change(self, state: State) -> Steps:
        needed = len(self.voters[1]) // 2 + 1 if self.rules.majority_settled else 1
        if state.chosen == 0 or (state.chosen == 1 and len(state.settled) >= needed):
            yield "the next revision is chosen", state._replace(chosen=state.chosen + 1)
        if state.chosen != 1:
            return
        old = [c.servers for c in (state.lease, *state.rounds) if c and c.revision == 0]
        for server in self.voters[1]:
            if self.rules.refuses_previous and server not in state.refusing:
                yield f"{server} refuses 0", state._replace(refusing=state.refusing | {server})
            elif not (self.rules.waits_a_lease and any(server in each for each in old)):
                yield f"{server} settles", state._replace(settled=state.settled | {server})

    def _request(self, state: State) -> Steps:
        def with_round(client: int, claim: Claim | None) -> State:
            first, second = state.rounds
            return state._replace(rounds=(first, claim) if client else (claim, second))

        lease = state.lease
        if lease:
            yield "the lease ends", with_round(0, None)._replace(lease=None, forgotten_by="")
        for client, claim in enumerate(state.rounds):
            rival = state.rounds[1 - client]
            taken = rival.servers if rival else frozenset()
            if client and lease:
                taken |= lease.servers - {state.forgotten_by}
            granted = claim.servers if claim else frozenset()
            for revision in (claim.revision,) if claim else range(state.chosen + 1):
                for server in self.voters[revision]:
                    if server not in taken and (revision or server not in state.refusing):
                        name = f"{server} accepts client {client} under {revision}"
                        yield name, with_round(client, Claim(revision, granted | {server}))
            yield f"client {client} gives up its round", with_round(client, None)
        counted = claim = state.rounds[0]
        if claim and lease and not self.rules.refresh_needs_new_majority:
            counted = claim._replace(revision=lease.revision)
        if self._is_won(counted):
            yield "client 0 holds", with_round(0, None)._replace(lease=claim, forgotten_by="")

    def _restart(self, state: State) -> Steps:
        """Restarts a server and ends its recovery, which outlasts every round (locks.recovery)."""
        if state.restarted or any(state.rounds):
            return
        lease = state.lease
        for server in sorted(set("".join(self.voters))):
            if not self.rules.stores_first and not lease:
                forgetful = state._replace(restarted=True, refusing=state.refusing - {server})
                yield f"{server} restarts with revision 0", forgetful
            for known in range(state.chosen + 1):
                if not lease or (self.rules.tables_need_same_revision and lease.revision != known):
                    continue
                peers = sorted(set(self.voters[known]) - {server})
                quorum = (len(peers) + 1) // 2 + 1
                for asked in combinations(peers, len(peers) - (quorum - 2)):
                    if lease.servers.isdisjoint(asked):
                        name = f"{server} restarts with revision {known} and asks {asked}"
                        yield name, state._replace(restarted=True, forgotten_by=server)
