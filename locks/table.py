"""One lock server: a table of leases with lines of waiters, as a pure state machine.

Theory of operation. A lock is held by a requester that has grants for it from a quorum of servers; a
server only looks after its own grants. Per resource it keeps the holders (one writer or many readers)
and a line of waiters, first come first served: nobody passes a line, so nobody starves. A request for
several resources is granted whole or not at all, and waits in the lines of all of them; it gets them
when it is at the head of every line, and since lines are in order of arrival this cannot block for ever.

    (none) --acquire--> GRANTED --release, lease over, newer incarnation, suspicion, force--> (none)
       |                   ^
       +--acquire, taken-> QUEUED --deadline, release, newer incarnation--> (none), refused late

A grant ends by itself after a lease without a refresh. A waiter whose deadline has passed is refused,
never granted: its caller has stopped listening. Who asks again before that keeps its place. A holder
whose node came back with a newer incarnation is gone and loses its grants at once. A holder whose node
this server suspects is passed by whoever wants the resource; each server decides that for itself, and
since a requester needs a quorum of grants, a holder is only passed when a quorum suspects it.

A restarted server refuses all until it is sure about what it granted before (`locks.recovery`). In the
meantime it takes in what peers tell, and the refreshes of living holders; these may contradict each
other (a holder that is over at some servers), so an entry may then have several holders.

An Acquire that arrives after its own Release (they may travel on different channels) would stay for a
lease with nobody to want it, so releases of unknown attempts are remembered for a while. A recovering server
remembers all: another peer's table, or a refresh, that still has the lock may be on its way.

Here are the rules; who holds what and who waits is kept by `locks.claims`, so that a step does not depend on
how many locks there are. Time is the server's monotonic clock, handed in with each step.
"""

from __future__ import annotations

import heapq
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from itertools import chain, islice

from locks.claims import Claims
from locks.entries import AttemptKey, Entry, Grant, Late, Queued, Waiter
from locks.messages import (
    Acquire,
    ForceRelease,
    Granted,
    LockEntry,
    LockMode,
    Locks,
    Owner,
    Refresh,
    Refreshed,
    RefusalReason,
    Refused,
    Release,
)
from locks.recovery import Recovery

__all__ = ["Late", "LockTable", "Queued"]

_MAX_RESOURCES = 1024  # of one request; DeleteObjects names 1,000 keys
_MAX_REMEMBERED = 10_000  # releases that may have overtaken their request


class LockTable:
    """See the module's theory of operation. Times are seconds of one monotonic clock.

    `writes_only`: nobody takes READ locks here, which lets a restarted server open sooner.
    `peers`: the other lock servers. `settle_s`: see `locks.recovery`. `max_entries` bounds resources held
    plus resources waited for; `max_waiters` the line of one resource.
    """

    def __init__(
        self,
        now_s: float,
        incarnation: int,
        lease_s: float = 9.0,
        *,
        peers: Iterable[str] = (),
        settle_s: float = 2.0,
        writes_only: bool = False,
        max_entries: int = 200_000,
        max_waiters: int = 256,
    ) -> None:
        self.incarnation = incarnation
        self.lease_s = lease_s
        self.broken = 0  # grants taken from their holders, by the rules above or by force
        self._max_entries = max_entries
        self._max_waiters = max_waiters
        self._recovery: Recovery | None = Recovery(
            now_s,
            lease_s=lease_s,
            settle_s=settle_s,
            peers=frozenset(peers),
            writes_only=writes_only,
        )
        self._writes_only = writes_only
        self.claims = Claims()
        self._released_early: OrderedDict[AttemptKey, float] = OrderedDict()  # until when
        self._incarnations: dict[str, int] = {}
        self._suspected: set[str] = set()
        self._late: list[Late] = []
        self._granted = Granted(lease_s)

    # ---- what requesters ask ---------------------------------------------------------------------

    def acquire(self, msg: Acquire, now_s: float) -> Granted | Refused | Queued:
        """Grant, refuse or queue. What it means for others comes with the next step that returns results."""
        owner = msg.owner
        if self._incarnations.get(owner.node) != owner.incarnation and not self._meet(owner, now_s):
            return _STALE
        if self._recovery is not None and not self._try_open(now_s):
            return _RECOVERING
        assert not (self._writes_only and msg.mode is LockMode.READ), "this table has no read locks"
        if msg.deadline_s <= 0.0:
            return _EXPIRED
        resources = msg.resources
        key = (owner, resources)
        if self._released_early and key in self._released_early:
            return _RELEASED
        if len(resources) == 1 and resources[0] not in self.claims.entries:
            if self.claims.size >= self._max_entries:
                return _FULL
            self.claims.grant(key, msg.mode, now_s, now_s + self.lease_s)
            return self._granted
        return self._acquire_contended(key, msg, now_s)

    def release(self, msg: Release, now_s: float) -> list[Late]:
        """Give back, or stop waiting. Returns what became of waiters."""
        key = (msg.owner, msg.resources)
        known = True
        if (grant := self.claims.find(key)) is not None:
            if self.claims.drop(grant):
                self._promote(msg.resources, now_s)
        elif (waiter := self.claims.waiters.get(key)) is not None:
            self._refuse_waiter(waiter, now_s, _RELEASED)
            self._promote(msg.resources, now_s)
        else:
            known = self._release_one_by_one(msg.owner, msg.resources, now_s)
        if not known or self._recovery is not None:
            self._released_early[key] = now_s + self.lease_s
            if len(self._released_early) > _MAX_REMEMBERED:
                self._released_early.popitem(last=False)
        return self._take_late() if self._late else []

    def refresh(self, msg: Refresh, now_s: float) -> Refreshed:
        """Begin a new lease for what the owner holds here; says what it does not hold (any more)."""
        owner = msg.owner
        if self._incarnations.get(owner.node) != owner.incarnation and not self._meet(owner, now_s):
            return Refreshed(False, msg.resources)
        lost: list[str] = []
        for resource in msg.resources:
            grant = self.claims.held_by(owner, resource)
            if grant is None or grant.expires_s <= now_s:
                lost.append(resource)
            elif grant.expires_s < now_s + self.lease_s:
                self.claims.extend(grant, now_s + self.lease_s)
        if lost and self._recovery is not None and not self._try_open(now_s):
            lost = self._take_in(owner, msg.mode, tuple(lost), now_s)
        return Refreshed(False, tuple(lost)) if lost else _REFRESHED

    def force_release(self, msg: ForceRelease, now_s: float) -> list[Late]:
        """Take one resource from its holders; what else they hold stays theirs."""
        entry = self.claims.entries.get(msg.resource)
        if entry is not None:
            for grant in list(entry.holders):
                self.claims.take(grant, msg.resource)
                self.broken += 1
            self._promote((msg.resource,), now_s)
        return self._take_late()

    # ---- what time and membership tell -----------------------------------------------------------

    def tick(self, now_s: float) -> list[Late]:
        """End what is over. Returns what became of waiters since results were last returned."""
        if self._recovery is not None:
            self._try_open(now_s)
        while (waiter := self.claims.overdue(now_s)) is not None:
            self._refuse_waiter(waiter, now_s)
            self._promote(waiter.resources, now_s)
        while (grant := self.claims.expired(now_s)) is not None:
            self._break(grant, now_s)
        early = self._released_early
        while early and next(iter(early.values())) <= now_s:
            early.popitem(last=False)
        return self._take_late()

    def wake_at_s(self) -> float | None:
        """When `tick` has something to do (maybe in the past); None: not before another step."""
        if self._late:
            return float("-inf")
        times = []
        if (end_s := self.claims.next_end_s()) is not None:
            times.append(end_s)
        if self._recovery is not None:
            times.append(self._recovery.opens_s)
        if self._released_early:
            times.append(next(iter(self._released_early.values())))
        return min(times, default=None)

    @property
    def has_results(self) -> bool:
        """Whether the next `tick` has something to tell, whatever the time."""
        return bool(self._late)

    def node_incarnation(self, node: str, incarnation: int, now_s: float) -> list[Late]:
        """A node is known to run as this incarnation: older ones hold nothing and wait for nothing."""
        if incarnation > self._incarnations.get(node, -1):
            self._incarnations[node] = incarnation
            self._forget_older(node, incarnation, now_s)
        return self._take_late()

    def suspected(self, node: str, is_suspected: bool, now_s: float) -> list[Late]:
        """Whether this server suspects the node. Waiters pass a suspected holder at once."""
        if is_suspected:
            self._suspected.add(node)
            for grant in self.claims.grants_of(node):
                if self.claims.wanted(grant):
                    self._break(grant, now_s)
        else:
            self._suspected.discard(node)
        return self._take_late()

    # ---- restart ---------------------------------------------------------------------------------

    def learn(
        self,
        peer: str,
        entries: Iterable[LockEntry],
        now_s: float,
        *,
        asked_s: float | None = None,
        complete: bool = True,
    ) -> None:
        """A peer told what it granted. `complete`: its list was whole and it does not recover itself.

        `asked_s`: when it was asked, by default `now_s`; the table may be as old as that.
        """
        if self._recovery is None or not self._recovery.counts(
            now_s if asked_s is None else asked_s
        ):
            return
        told: dict[tuple[Owner, LockMode], list[str]] = {}
        for entry in entries:
            told.setdefault((entry.owner, entry.mode), []).append(entry.resource)
        for (owner, mode), resources in told.items():
            if self._incarnations.get(owner.node) == owner.incarnation or self._meet(owner, now_s):
                self._take_in(owner, mode, tuple(sorted(set(resources))), now_s)
        if complete:
            self._recovery.told(peer)
        self._try_open(now_s)

    def all_fresh(self) -> None:
        """All lock servers have new incarnations: no lock from before has a quorum."""
        self._recovery = None

    def open_now(self) -> None:
        """Grant from now on, whatever is unknown (a person's decision)."""
        self._recovery = None

    @property
    def recovering(self) -> bool:
        """Whether requests were still refused because of the restart, as of the last step."""
        return self._recovery is not None

    def tell(self, now_s: float, *, max_entries: int = 50_000) -> Locks:
        """The answer to a peer that restarted."""
        whole = self.claims.size <= max_entries and self._recovery is None
        return Locks(tuple(self.snapshot(now_s, limit=max_entries)), whole)

    # ---- for people ------------------------------------------------------------------------------

    def snapshot(self, now_s: float, *, limit: int = 1000) -> list[LockEntry]:
        """What is held, one entry for each holder of each resource, oldest resources first."""
        every = (_shown(*item, now_s) for item in self.claims.entries.items())
        return list(islice(chain.from_iterable(every), limit))

    def by_name(self, now_s: float, begin: str, *, limit: int) -> list[LockEntry]:
        """The same in order of the resources' names, from `begin` on; at most `limit` resources, none cut in two."""
        entries = self.claims.entries
        held = (name for name, entry in entries.items() if name >= begin and entry.holders)
        names = heapq.nsmallest(limit, held)
        return [shown for name in names for shown in _shown(name, entries[name], now_s)]

    @property
    def size(self) -> int:
        """Resources held (counted for each holder) plus resources waited for."""
        return self.claims.size

    @property
    def waiters(self) -> int:
        return len(self.claims.waiters)

    # ---- inside: requests ------------------------------------------------------------------------

    def _acquire_contended(
        self, key: AttemptKey, msg: Acquire, now_s: float
    ) -> Granted | Refused | Queued:
        owner, resources = key
        claims = self.claims
        if (mine := claims.find(key)) is not None:
            if mine.mode is msg.mode and mine.expires_s > now_s and claims.whole(mine):
                if blocker := claims.blocker(owner, msg.mode, resources):
                    # Both were taken in from peers, and only one of them can have had a quorum. Neither is
                    # granted anew here, and neither is forgotten: it may be the one.
                    return _held_by(blocker, now_s)
                claims.extend(mine, now_s + self.lease_s)  # the same request once more
                return self._granted
            self._drop(mine, now_s)
        if (waiter := claims.waiters.get(key)) is not None:
            waiter.deadline_s = max(waiter.deadline_s, now_s + msg.deadline_s)
            return Queued(waiter.ticket)
        if not resources or len(resources) > _MAX_RESOURCES:
            return _FULL
        self._pass_dead_holders(owner, msg.mode, resources, now_s)
        if claims.size + len(resources) > self._max_entries:
            return _FULL
        blocker = claims.blocker(owner, msg.mode, resources)
        longest = claims.longest_line(resources)
        if blocker is None and not longest:
            self._grant(key, msg.mode, now_s)
            return self._granted
        if not msg.wait:
            return _held_by(blocker, now_s)
        if longest >= self._max_waiters:
            return _FULL
        if claims.closes_circle(owner, msg.mode, resources):
            return _DEADLOCK
        return Queued(claims.enqueue(key, msg.mode, now_s + msg.deadline_s).ticket)

    def _pass_dead_holders(
        self, owner: Owner, mode: LockMode, resources: tuple[str, ...], now_s: float
    ) -> None:
        """Drop the holders in the way whose lease is over or whose node is suspected."""
        for resource in resources:
            entry = self.claims.entries.get(resource)
            for grant in entry.blockers(owner, mode) if entry is not None else ():
                if grant.expires_s <= now_s or grant.owner.node in self._suspected:
                    self._break(grant, now_s)

    def _release_one_by_one(self, owner: Owner, resources: tuple[str, ...], now_s: float) -> bool:
        """For a grant that was taken in from peers in other portions than it was asked for."""
        found = False
        for resource in resources:
            grant = self.claims.held_by(owner, resource)
            if grant is not None:
                found = True
                self.claims.take(grant, resource)
        if found:
            self._promote(resources, now_s)
        return found

    def _take_in(
        self, owner: Owner, mode: LockMode, resources: tuple[str, ...], now_s: float
    ) -> list[str]:
        """While recovering: a lock that is said to be held. Returns what was not taken in."""
        if (owner, resources) in self._released_early:
            return list(resources)
        unknown = tuple(r for r in resources if self.claims.held_by(owner, r) is None)
        if not unknown:
            return []
        key = (owner, unknown)
        too_many = self.claims.size + len(unknown) > self._max_entries
        if too_many or self.claims.find(key) is not None:
            return list(unknown)
        self._grant(key, mode, now_s)
        return []

    # ---- inside: from hand to hand ---------------------------------------------------------------

    def _grant(self, key: AttemptKey, mode: LockMode, now_s: float) -> None:
        self.claims.grant(key, mode, now_s, now_s + self.lease_s)

    def _drop(self, grant: Grant, now_s: float) -> None:
        """End a grant and let others have what it held."""
        if self.claims.drop(grant):
            self._promote(grant.key[1], now_s)

    def _break(self, grant: Grant, now_s: float) -> None:
        """Its holder has not given it back, and is gone, silent or late."""
        self.broken += 1
        self._drop(grant, now_s)

    def _refuse_waiter(self, waiter: Waiter, now_s: float, reply: Refused | None = None) -> None:
        if reply is None:
            reply = _held_by(
                self.claims.blocker(waiter.owner, waiter.mode, waiter.resources), now_s
            )
        self.claims.dequeue(waiter)
        self._late.append(Late(waiter.ticket, waiter.owner, waiter.resources, reply))

    def _promote(self, resources: Iterable[str], now_s: float) -> None:
        """Grant to the heads of lines as far as they go, and remove entries that nobody needs."""
        entries = self.claims.entries
        unsettled = list(resources)
        while unsettled:
            resource = unsettled.pop()
            entry = entries.get(resource)
            if entry is None:
                continue
            while entry.line:
                head = next(iter(entry.line))
                silent = head.owner.node in self._suspected and len(entry.line) > 1
                if head.deadline_s <= now_s or silent:
                    self._refuse_waiter(head, now_s)
                elif self.claims.grantable(head):
                    self._admit(head, now_s)
                else:
                    break
                unsettled.extend(other for other in head.resources if other != resource)
            if not entry.line:
                entry.line = None
                if not entry.holders:
                    del entries[resource]

    def _admit(self, waiter: Waiter, now_s: float) -> None:
        self.claims.admit(waiter, now_s, now_s + self.lease_s)
        self._late.append(Late(waiter.ticket, waiter.owner, waiter.resources, self._granted))

    # ---- inside: incarnations, opening, results --------------------------------------------------

    def _meet(self, owner: Owner, now_s: float) -> bool:
        """An owner of an incarnation that is not the known one; false if a newer one has replaced it."""
        if owner.incarnation < self._incarnations.get(owner.node, -1):
            return False
        self._incarnations[owner.node] = owner.incarnation
        self._forget_older(owner.node, owner.incarnation, now_s)
        return True

    def _forget_older(self, node: str, incarnation: int, now_s: float) -> None:
        gone = [
            waiter
            for waiter in self.claims.waiters.values()
            if waiter.owner.node == node and waiter.owner.incarnation < incarnation
        ]
        for waiter in gone:
            self._refuse_waiter(waiter, now_s, _STALE)
        for grant in self.claims.grants_of(node):
            if grant.owner.incarnation < incarnation:
                self._break(grant, now_s)
        for waiter in gone:
            self._promote(waiter.resources, now_s)

    def _try_open(self, now_s: float) -> bool:
        if self._recovery is not None and self._recovery.over(now_s):
            self._recovery = None
        return self._recovery is None

    def _take_late(self) -> list[Late]:
        if not self._late:
            return []
        late = self._late
        self._late = []
        return late


def _shown(resource: str, entry: Entry, now_s: float) -> Iterator[LockEntry]:
    waiters = len(entry.line) if entry.line else 0
    for grant in entry.holders:
        yield LockEntry(resource, grant.mode, grant.owner, now_s - grant.granted_s, waiters)


def _held_by(blocker: Grant | None, now_s: float) -> Refused:
    if blocker is None:
        return _IN_LINE
    return Refused(RefusalReason.HELD, blocker.owner, now_s - blocker.granted_s)


_IN_LINE = Refused(RefusalReason.HELD)
_FULL = Refused(RefusalReason.FULL)
_STALE = Refused(RefusalReason.STALE_INCARNATION)
_RECOVERING = Refused(RefusalReason.RECOVERING)
_EXPIRED = Refused(RefusalReason.EXPIRED)
_RELEASED = Refused(RefusalReason.RELEASED)
_DEADLOCK = Refused(RefusalReason.DEADLOCK)
_REFRESHED = Refreshed(True)
