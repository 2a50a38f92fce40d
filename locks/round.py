"""Tracks one lock request to a quorum of servers: which to ask, whether enough granted it, and what to release.

A *direct* round asks all servers concurrently, without queuing. It is won when a quorum has granted and lost when a
quorum becomes impossible. Two direct rounds that collide may both lose but never wait for each other: each releases
its grants.

A *queued* round is for a lock that was found taken. If clients queued at all servers concurrently, two could each
get half and wait for the other half. They therefore first queue at one server, the *gate*, which is the first in an
order that all clients share. After the gate has granted, the client queues at the others, where it meets only
direct rounds and holders, both of which release eventually. A failed gate is replaced by the next server. Two
clients that disagree about the gate can still block each other until their timeout.

            request               quorum granted
    PENDING ----------> PENDING ----------------> WON
       |  refusals or errors leave no quorum,
       |  or timeout
       +-----------------------------------> LOST

After WON, a late grant also counts as held. After LOST or `close`, every server that granted or has not responded
must be sent a release, because an unwanted grant would block others for a full lease.
"""

from __future__ import annotations

import math
from enum import StrEnum

from locks.messages import Granted, LockMode, Owner, RefusalReason, Refused, Reply


def write_quorum(servers: int) -> int:
    return servers // 2 + 1


def read_quorum(servers: int) -> int:
    """Returns the smallest number of servers that overlaps every write quorum."""
    return servers - servers // 2


def quorum_of(mode: LockMode, servers: int) -> int:
    return write_quorum(servers) if mode is LockMode.WRITE else read_quorum(servers)


class RoundState(StrEnum):
    PENDING = "pending"
    WON = "won"
    LOST = "lost"


class LossCause(StrEnum):
    """Why a round of lock requests did not get a quorum of grants."""

    TAKEN = "taken"  # enough servers reported that others hold it
    OVERLOADED = "overloaded"  # the lock servers are at a limit
    STALE = "stale"  # a newer process of this node has superseded this one
    DEADLOCK = "deadlock"
    UNREACHABLE = "unreachable"  # too few servers responded, or too many are recovering


_CAUSES = {
    RefusalReason.HELD: LossCause.TAKEN,
    RefusalReason.FULL: LossCause.OVERLOADED,
    RefusalReason.STALE_INCARNATION: LossCause.STALE,
    RefusalReason.DEADLOCK: LossCause.DEADLOCK,
    RefusalReason.RECOVERING: LossCause.UNREACHABLE,
    RefusalReason.EXPIRED: LossCause.UNREACHABLE,
    RefusalReason.RELEASED: LossCause.UNREACHABLE,
    RefusalReason.OUTDATED: LossCause.UNREACHABLE,
}
# The cause that decides what the requester does next, strongest first.
_CAUSE_PRIORITY = (
    LossCause.STALE,
    LossCause.DEADLOCK,
    LossCause.OVERLOADED,
    LossCause.TAKEN,
    LossCause.UNREACHABLE,
)


class Round:
    """Counts the grants and refusals of one lock request until it has a quorum or cannot get one.

    The caller reports events, reads `state` and sends to the servers from `take_servers_to_ask`.
    `servers` lists all lock servers in an order that all clients share. See the module docstring for `queued`.
    """

    __slots__ = (
        "_asked",
        "_closed",
        "_failed",
        "_queued",
        "_refusals",
        "_to_ask",
        "_to_release",
        "granted",
        "lease_s",
        "mode",
        "quorum",
        "servers",
        "state",
    )

    def __init__(self, servers: tuple[str, ...], mode: LockMode, *, queued: bool = False) -> None:
        assert servers, "a round needs a server"
        self.servers = servers
        self.mode = mode
        self.quorum = quorum_of(mode, len(servers))
        self.state = RoundState.PENDING
        self.granted: list[str] = []  # in order of arrival
        self.lease_s = math.inf  # the shortest of the leases granted
        self._refusals: dict[str, Refused] = {}
        self._failed: set[str] = set()
        self._queued = queued
        self._closed = False
        self._to_ask = servers[:1] if queued else servers
        self._asked = 0
        self._to_release: list[str] = []

    def take_servers_to_ask(self) -> tuple[str, ...]:
        """Returns the servers to send the request to now. Each is returned once."""
        asking = self._to_ask
        if asking:
            self._to_ask = ()
            self._asked += len(asking)
        return asking

    def on_reply(self, server: str, reply: Reply) -> RoundState:
        """Records a server's response to Acquire. A duplicate response is ignored."""
        if server in self._refusals or server in self.granted:
            return self.state
        if type(reply) is Granted:
            return self._on_granted(server, reply.lease_s)
        if type(reply) is not Refused:
            return self.on_error(server)
        self._failed.discard(server)
        self._refusals[server] = reply
        return self._on_failure(server, passable=reply.reason is RefusalReason.RECOVERING)

    def on_error(self, server: str) -> RoundState:
        """Records that a request failed or got no response. The server may have granted it anyway."""
        if server in self._failed or server in self._refusals or server in self.granted:
            return self.state
        self._failed.add(server)
        return self._on_failure(server, passable=True)

    def on_timeout(self) -> RoundState:
        if self.state is RoundState.PENDING:
            self._mark_round_lost()
        return self.state

    def close(self) -> tuple[str, ...]:
        """Ends the round and returns the servers to release, including those pending in `take_servers_to_release`.
        Grants that arrive later appear in `take_servers_to_release`.
        """
        if self.state is RoundState.PENDING:
            self._mark_round_lost()
        elif self.state is RoundState.WON and not self._closed:
            self._closed = True
            self._to_release.extend(self._servers_that_may_have_granted())
        return self.take_servers_to_release()

    def take_servers_to_release(self) -> tuple[str, ...]:
        """Returns the servers that may hold an unwanted grant. Each is returned once, and again if its grant
        arrives afterwards, because the release may have overtaken the request.
        """
        releases = tuple(self._to_release)
        self._to_release.clear()
        return releases

    @property
    def gate_server(self) -> str | None:
        """The server at which this round is queued before it asks the others."""
        at_gate = self._queued and self.state is RoundState.PENDING and not self.granted
        return self.servers[self._asked - 1] if at_gate and self._asked else None

    @property
    def contended(self) -> bool:
        return any(
            _CAUSES[refusal.reason] is LossCause.TAKEN for refusal in self._refusals.values()
        )

    @property
    def cause(self) -> LossCause:
        """Why the round was lost. Of several causes, the one that matters most to the client."""
        causes = {_CAUSES[refusal.reason] for refusal in self._refusals.values()}
        return next((cause for cause in _CAUSE_PRIORITY if cause in causes), LossCause.UNREACHABLE)

    @property
    def holder(self) -> Owner | None:
        return next((r.holder for r in self._refusals.values() if r.holder is not None), None)

    def _on_granted(self, server: str, lease_s: float) -> RoundState:
        self._failed.discard(server)
        if self.state is RoundState.LOST or self._closed:
            self._to_release.append(server)
            return self.state
        self.granted.append(server)
        self.lease_s = min(self.lease_s, lease_s)
        if self.state is RoundState.PENDING:
            if len(self.granted) >= self.quorum:
                self.state = RoundState.WON
                self._to_ask = ()
            elif self._queued and len(self.granted) == 1:
                self._to_ask = self.servers[self._asked :]
        return self.state

    def _on_failure(self, server: str, *, passable: bool) -> RoundState:
        if self.state is not RoundState.PENDING:
            return self.state
        at_gate = self._queued and not self.granted
        if (at_gate and not passable) or (
            len(self._failed) + len(self._refusals) > len(self.servers) - self.quorum
        ):
            self._mark_round_lost()
        elif at_gate:
            self._to_ask = self.servers[self._asked : self._asked + 1]
        return self.state

    def _mark_round_lost(self) -> None:
        self.state = RoundState.LOST
        self._to_ask = ()
        self._to_release.extend(self._servers_that_may_have_granted())

    def _servers_that_may_have_granted(self) -> list[str]:
        """Returns the servers that granted or may still grant. A recovering server may adopt the lock from its
        peers.
        """
        refusals = self._refusals
        return [
            server
            for server in self.servers[: self._asked]
            if server not in refusals or refusals[server].reason is RefusalReason.RECOVERING
        ]

    # Former names, kept for code that calls them.
    to_ask = take_servers_to_ask
    gate = gate_server
    take_releases = take_servers_to_release
