"""Tracks how long the holder of a lock may rely on its lease.

A server's lease starts when it grants or refreshes, so it ends no earlier than one lease after the holder *sent*
the request. The holder therefore counts from the start of the last round that a quorum confirmed, less a margin for
clock rate differences and for the time it needs to stop. Within that period no other owner can hold a quorum,
unless servers broke the lock deliberately (suspicion, a newer incarnation, a forced release). The holder learns
that at its next refresh, when too many servers refuse.

An expired lease stays expired, because another owner may have held the lock before a late refresh arrived.

The lease must be at least three refresh intervals, so that one failed round leaves time for the next.
"""

from __future__ import annotations


class LeaseKeeper:
    """The holder's view of one lease. All times are the holder's monotonic seconds.

    `servers`, `quorum`: the number of servers, and how many a lock of this mode needs.
    `start_s`: when the round that won the lock began.
    `clock_rate_error`: the fraction by which a server's clock may run faster than the holder's.
    `margin_s`: the time that the holder needs to stop.
    """

    __slots__ = (
        "_last_refresh_s",
        "_lost",
        "_next_number",
        "_quorum",
        "_refresh_s",
        "_rounds",
        "_servers",
        "_span_s",
        "valid_until_s",
    )

    def __init__(
        self,
        *,
        servers: int,
        quorum: int,
        start_s: float,
        lease_s: float = 9.0,
        refresh_s: float = 3.0,
        clock_rate_error: float = 0.01,
        margin_s: float = 0.2,
    ) -> None:
        assert lease_s >= 3 * refresh_s > 0, "a lease must outlive a refresh round that failed"
        self._servers = servers
        self._quorum = quorum
        self._refresh_s = refresh_s
        self._span_s = lease_s * (1.0 - clock_rate_error) - margin_s
        assert self._span_s > refresh_s, "the margins leave no time to refresh"
        self.valid_until_s = start_s + self._span_s
        self._last_refresh_s = start_s
        self._rounds: dict[int, _RefreshRound] = {}
        self._next_number = 0
        self._lost = False

    def valid(self, now_s: float) -> bool:
        """Returns whether the holder may still act. Once false, it stays false."""
        if now_s >= self.valid_until_s:
            self._lost = True
        return not self._lost

    def next_refresh(self, now_s: float) -> float:
        """Returns when the next refresh should begin, or `now_s` if it is due."""
        return max(now_s, self._last_refresh_s + self._refresh_s)

    def set_quorum(self, servers: int, quorum: int) -> None:
        """Applies a changed list of servers to the refreshes that begin from now on."""
        self._servers, self._quorum = servers, quorum

    def begin_refresh(self, now_s: float) -> int:
        """Records that a refresh is being sent to all servers. Returns its number for `on_answer`."""
        for number in [n for n, r in self._rounds.items() if r.start_s + self._span_s <= now_s]:
            del self._rounds[number]
        number = self._next_number
        self._next_number += 1
        self._rounds[number] = _RefreshRound(now_s, self._servers, self._quorum)
        self._last_refresh_s = now_s
        return number

    def on_answer(self, number: int, server: str, ok: bool, now_s: float) -> None:
        """Records a server's response to refresh `number`. Errors and timeouts need not be reported."""
        refresh = self._rounds.get(number)
        if refresh is None or not self.valid(now_s):
            return
        (refresh.ok if ok else refresh.lost).add(server)
        if len(refresh.ok) >= refresh.quorum:
            self.valid_until_s = max(self.valid_until_s, refresh.start_s + self._span_s)
        elif len(refresh.lost) > refresh.servers - refresh.quorum:
            self._lost = True


class _RefreshRound:
    __slots__ = ("lost", "ok", "quorum", "servers", "start_s")

    def __init__(self, start_s: float, servers: int, quorum: int) -> None:
        self.servers = servers
        self.quorum = quorum
        self.start_s = start_s
        self.ok: set[str] = set()
        self.lost: set[str] = set()
