"""Decides when a restarted lock server may grant locks again.

A server loses its grants when it restarts. Granting immediately could give away a lock that a client still holds,
so the server waits for one of these conditions:

- One lease has passed.
- Enough peers have sent their tables. A lock has a quorum of q grantors, so q - 1 peers know it, and if at most q -
  2 peers are missing, one of the others has reported it. q is the smallest quorum in use: the read quorum (up to
  four servers, all peers must report), or the write quorum if there are no read locks (of four servers, two peers
  suffice, and two that restart together do not wait for each other). Tables requested within `settle_s` of the
  start are ignored, because a client may still be completing a round that includes a grant from the old process. No
  round may last longer than `settle_s`.
- All lock servers have new incarnations, so no earlier lock has a quorum (`LockTable.skip_recovery`).
"""

from __future__ import annotations

from locks.round import read_quorum, write_quorum


class Recovery:
    """Tracks which peers have sent their lock tables to a restarted server, and when it may grant again."""

    __slots__ = ("_needed", "_peers", "_reported", "_settled_s", "opens_s")

    def __init__(
        self,
        now_s: float,
        *,
        lease_s: float,
        settle_s: float,
        peers: frozenset[str],
        writes_only: bool = False,
    ) -> None:
        servers = len(peers) + 1
        quorum = write_quorum(servers) if writes_only else read_quorum(servers)
        # With a quorum of one, no peer needs to know about a lock.
        self._needed = len(peers) - (quorum - 2) if quorum >= 2 else len(peers) + 1
        self.opens_s = now_s + lease_s
        self._settled_s = now_s + settle_s
        self._peers = peers
        self._reported: set[str] = set()

    def accepts_table(self, asked_s: float) -> bool:
        """Returns whether a table requested at this time is usable. An earlier one may list locks whose holders
        still consider this server offline and would not send it their release.
        """
        return asked_s >= self._settled_s

    def record_table(self, peer: str) -> None:
        if peer in self._peers:
            self._reported.add(peer)

    def is_over(self, now_s: float) -> bool:
        if now_s >= self.opens_s:
            return True
        return len(self._reported) >= self._needed

    # Former names, kept for code that calls them.
    counts = accepts_table
    told = record_table
    over = is_over
