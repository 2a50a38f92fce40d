"""The state machine of one lock server: a table of leases and wait queues, without I/O.

A client holds a lock when a quorum of servers has granted it; each server manages only its own grants. A resource
has holders (one writer or many readers) and a FIFO queue that no request bypasses, so none starves. A request for
several resources is granted completely or not at all. It waits in all their queues until it is first in each, which
cannot block forever because all queues are in arrival order.

    (none) --acquire--> GRANTED --release, expiry, newer incarnation, suspicion, force--> (none)
       |                   ^
       +--acquire, taken-> QUEUED --deadline, release, newer incarnation--> (none), refused late

A grant expires after one lease without a refresh. A waiter whose deadline has passed is always refused, because its
caller has stopped listening; repeating the request earlier keeps its position. A holder loses its grants
immediately when its node returns with a newer incarnation. A holder on a suspect node loses a grant when another
client wants the resource. Each server decides that alone, so the lock changes hands only when a quorum suspects the
holder.

A restarted server refuses all requests until it has recovered (`locks.recovery`). Meanwhile it adopts locks from
its peers' tables and from refreshes. These may disagree if a lease has expired on some servers, so an entry may
then have several holders.

An Acquire can arrive after its own Release, because they may use different channels, and would then block others
for a lease. Releases of unknown attempts are therefore remembered for a while. A recovering server remembers every
release, because a peer's table or a refresh that still contains the lock may be in flight.

`locks.claims` holds the data, indexed so that operations do not depend on the number of locks. The caller passes
the server's monotonic time to each operation.
"""

from __future__ import annotations

import heapq
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from itertools import chain, islice

from locks.claims import LockIndex
from locks.entries import AttemptKey, Entry, Grant, Queued, Waiter, WaitResult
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

__all__ = ["Late", "LockTable", "Queued", "WaitResult"]

_MAX_RESOURCES = 1024  # per request; DeleteObjects names up to 1,000 keys
_MAX_REMEMBERED = 10_000  # releases that may have overtaken their request


class LockTable:
    """The grants and wait queues of one lock server. Times are seconds of one monotonic clock.

    `writes_only`: no client takes READ locks, which lets a restarted server recover sooner.
    `peers`: the other lock servers. `settle_s`: see `locks.recovery`. `max_entries` limits the resources held plus
    those waited for, and `max_waiters` the queue of one resource.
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
        self.broken = 0  # grants revoked by expiry, suspicion, a newer incarnation or force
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
        self.claims = LockIndex()
        self._released_early: OrderedDict[AttemptKey, float] = OrderedDict()  # expiry time of each
        self._incarnations: dict[str, int] = {}
        self._suspected: set[str] = set()
        self._results: list[WaitResult] = []
        self._granted = Granted(lease_s)

    # ---- client requests -------------------------------------------------------------------------

    def acquire(self, msg: Acquire, now_s: float) -> Granted | Refused | Queued:
        """Grants, refuses or queues a request. Effects on other waiters come with the next returned results."""
        owner = msg.owner
        if self._incarnations.get(
            owner.node
        ) != owner.incarnation and not self._record_incarnation_if_current(owner, now_s):
            return _STALE
        if self._recovery is not None and not self._try_end_recovery(now_s):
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

    def release(self, msg: Release, now_s: float) -> list[WaitResult]:
        """Releases a grant or cancels a queued request. Returns the outcomes of affected waiters."""
        key = (msg.owner, msg.resources)
        known = True
        if (grant := self.claims.find_grant(key)) is not None:
            if self.claims.drop_grant(grant):
                self._promote_waiters(msg.resources, now_s)
        elif (waiter := self.claims.waiters.get(key)) is not None:
            self._refuse_waiter(waiter, now_s, _RELEASED)
            self._promote_waiters(msg.resources, now_s)
        else:
            known = self._release_resources_separately(msg.owner, msg.resources, now_s)
        if not known or self._recovery is not None:
            self._released_early[key] = now_s + self.lease_s
            if len(self._released_early) > _MAX_REMEMBERED:
                self._released_early.popitem(last=False)
        return self._take_wait_results() if self._results else []

    def refresh(self, msg: Refresh, now_s: float) -> Refreshed:
        """Renews the owner's leases, and reports the resources that it no longer holds here."""
        owner = msg.owner
        if self._incarnations.get(
            owner.node
        ) != owner.incarnation and not self._record_incarnation_if_current(owner, now_s):
            return Refreshed(False, msg.resources)
        lost: list[str] = []
        for resource in msg.resources:
            grant = self.claims.held_by(owner, resource)
            if grant is None or grant.expires_s <= now_s:
                lost.append(resource)
            elif grant.expires_s < now_s + self.lease_s:
                self.claims.extend_lease(grant, now_s + self.lease_s)
        if lost and self._recovery is not None and not self._try_end_recovery(now_s):
            lost = self._adopt_recovered_lock(owner, msg.mode, tuple(lost), now_s)
        return Refreshed(False, tuple(lost)) if lost else _REFRESHED

    def force_release(self, msg: ForceRelease, now_s: float) -> list[WaitResult]:
        """Takes one resource from its holders, which keep their other resources."""
        entry = self.claims.entries.get(msg.resource)
        if entry is not None:
            for grant in list(entry.holders):
                self.claims.remove_resource(grant, msg.resource)
                self.broken += 1
            self._promote_waiters((msg.resource,), now_s)
        return self._take_wait_results()

    def adopt_grant(
        self, resources: tuple[str, ...], owner: Owner, granted_s: float, now_s: float
    ) -> None:
        """Takes over a write lock that this server granted outside the table. Its lease starts now.

        The table must have no entry for the resources. A lock that has been released or superseded is dropped.
        """
        assert self.claims.entries.keys().isdisjoint(resources)
        is_current = self._incarnations.get(
            owner.node
        ) == owner.incarnation or self._record_incarnation_if_current(owner, now_s)
        if is_current and (owner, resources) not in self._released_early:
            self.claims.grant((owner, resources), LockMode.WRITE, granted_s, now_s + self.lease_s)

    # ---- time and membership events --------------------------------------------------------------

    def tick(self, now_s: float) -> list[WaitResult]:
        """Expires leases and waiters. Returns the outcomes of waiters that have not been returned yet."""
        if self._recovery is not None:
            self._try_end_recovery(now_s)
        while (waiter := self.claims.find_overdue_waiter(now_s)) is not None:
            self._refuse_waiter(waiter, now_s)
            self._promote_waiters(waiter.resources, now_s)
        while (grant := self.claims.find_expired_grant(now_s)) is not None:
            self._revoke_grant(grant, now_s)
        early = self._released_early
        while early and next(iter(early.values())) <= now_s:
            early.popitem(last=False)
        return self._take_wait_results()

    def next_tick_s(self) -> float | None:
        """Returns when `tick` next has work, possibly in the past, or None if nothing is scheduled."""
        if self._results:
            return float("-inf")
        times = []
        if (end_s := self.claims.next_expiry_s()) is not None:
            times.append(end_s)
        if self._recovery is not None:
            times.append(self._recovery.opens_s)
        if self._released_early:
            times.append(next(iter(self._released_early.values())))
        return min(times, default=None)

    @property
    def has_wait_results(self) -> bool:
        return bool(self._results)

    def set_incarnation(self, node: str, incarnation: int, now_s: float) -> list[WaitResult]:
        """Records a node's incarnation, and drops the grants and waiters of its older ones."""
        if incarnation > self._incarnations.get(node, -1):
            self._incarnations[node] = incarnation
            self._drop_older_incarnations(node, incarnation, now_s)
        return self._take_wait_results()

    def set_suspected(self, node: str, is_suspected: bool, now_s: float) -> list[WaitResult]:
        """Sets whether the node is suspect. Its grants that have waiters are revoked immediately."""
        if is_suspected:
            self._suspected.add(node)
            for grant in self.claims.grants_of(node):
                if self.claims.has_waiters(grant):
                    self._revoke_grant(grant, now_s)
        else:
            self._suspected.discard(node)
        return self._take_wait_results()

    # ---- restart ---------------------------------------------------------------------------------

    def adopt_table(
        self,
        peer: str,
        entries: Iterable[LockEntry],
        now_s: float,
        *,
        asked_s: float | None = None,
        complete: bool = True,
    ) -> None:
        """Adopts the grants in a peer's table. `complete` is false if it was truncated or the peer is recovering.

        `asked_s` is when the table was requested (default `now_s`); it may be that old.
        """
        if self._recovery is None or not self._recovery.accepts_table(
            now_s if asked_s is None else asked_s
        ):
            return
        reported: dict[tuple[Owner, LockMode], list[str]] = {}
        for entry in entries:
            reported.setdefault((entry.owner, entry.mode), []).append(entry.resource)
        for (owner, mode), resources in reported.items():
            if self._incarnations.get(
                owner.node
            ) == owner.incarnation or self._record_incarnation_if_current(owner, now_s):
                self._adopt_recovered_lock(owner, mode, tuple(sorted(set(resources))), now_s)
        if complete:
            self._recovery.record_table(peer)
        self._try_end_recovery(now_s)

    def skip_recovery(self) -> None:
        """Ends recovery because all lock servers have new incarnations, so no earlier lock has a quorum."""
        self._recovery = None

    def force_end_recovery(self) -> None:
        self._recovery = None

    @property
    def recovering(self) -> bool:
        """Whether the server was still refusing requests after its restart, as of the last operation."""
        return self._recovery is not None

    def export_table(self, now_s: float, *, max_entries: int = 50_000) -> Locks:
        complete = self.claims.size <= max_entries and self._recovery is None
        return Locks(tuple(self.snapshot(now_s, limit=max_entries)), complete)

    # ---- inspection ------------------------------------------------------------------------------

    def snapshot(self, now_s: float, *, limit: int = 1000) -> list[LockEntry]:
        """Returns one entry for each holder of each resource, oldest resources first."""
        every = (_list_holders(*item, now_s) for item in self.claims.entries.items())
        return list(islice(chain.from_iterable(every), limit))

    def list_by_name(self, now_s: float, begin: str, *, limit: int) -> list[LockEntry]:
        """Like `snapshot`, but in name order from `begin`, with all holders of at most `limit` resources."""
        entries = self.claims.entries
        held = (name for name, entry in entries.items() if name >= begin and entry.holders)
        names = heapq.nsmallest(limit, held)
        return [shown for name in names for shown in _list_holders(name, entries[name], now_s)]

    @property
    def size(self) -> int:
        """Resources held (counted for each holder) plus resources waited for."""
        return self.claims.size

    @property
    def waiters(self) -> int:
        return len(self.claims.waiters)

    # ---- internal: requests ----------------------------------------------------------------------

    def _acquire_contended(
        self, key: AttemptKey, msg: Acquire, now_s: float
    ) -> Granted | Refused | Queued:
        owner, resources = key
        claims = self.claims
        if (mine := claims.find_grant(key)) is not None:
            if mine.mode is msg.mode and mine.expires_s > now_s and claims.is_grant_intact(mine):
                if blocker := claims.find_blocker(owner, msg.mode, resources):
                    # Both were adopted from peers, and only one can have had a quorum. It could be either, so
                    # neither is renewed and neither is dropped.
                    return _build_lock_held_refusal(blocker, now_s)
                claims.extend_lease(mine, now_s + self.lease_s)  # a repeated request
                return self._granted
            self._drop_grant_and_promote(mine, now_s)
        if (waiter := claims.waiters.get(key)) is not None:
            waiter.deadline_s = max(waiter.deadline_s, now_s + msg.deadline_s)
            return Queued(waiter.ticket)
        if not resources or len(resources) > _MAX_RESOURCES:
            return _FULL
        self._revoke_stale_holders(owner, msg.mode, resources, now_s)
        if claims.size + len(resources) > self._max_entries:
            return _FULL
        blocker = claims.find_blocker(owner, msg.mode, resources)
        longest = claims.max_queue_length(resources)
        if blocker is None and not longest:
            self._grant(key, msg.mode, now_s)
            return self._granted
        if not msg.wait:
            return _build_lock_held_refusal(blocker, now_s)
        if longest >= self._max_waiters:
            return _FULL
        if claims.would_deadlock(owner, msg.mode, resources):
            return _DEADLOCK
        return Queued(claims.enqueue(key, msg.mode, now_s + msg.deadline_s).ticket)

    def _revoke_stale_holders(
        self, owner: Owner, mode: LockMode, resources: tuple[str, ...], now_s: float
    ) -> None:
        """Drops conflicting holders whose lease has expired or whose node is suspect."""
        for resource in resources:
            entry = self.claims.entries.get(resource)
            for grant in entry.blockers(owner, mode) if entry is not None else ():
                if grant.expires_s <= now_s or grant.owner.node in self._suspected:
                    self._revoke_grant(grant, now_s)

    def _release_resources_separately(
        self, owner: Owner, resources: tuple[str, ...], now_s: float
    ) -> bool:
        """Releases a lock that was adopted from peers as different resource sets than the original request."""
        found = False
        for resource in resources:
            grant = self.claims.held_by(owner, resource)
            if grant is not None:
                found = True
                self.claims.remove_resource(grant, resource)
        if found:
            self._promote_waiters(resources, now_s)
        return found

    def _adopt_recovered_lock(
        self, owner: Owner, mode: LockMode, resources: tuple[str, ...], now_s: float
    ) -> list[str]:
        """Adopts a lock reported during recovery. Returns the resources that were not adopted."""
        if (owner, resources) in self._released_early:
            return list(resources)
        unknown = tuple(r for r in resources if self.claims.held_by(owner, r) is None)
        if not unknown:
            return []
        key = (owner, unknown)
        too_many = self.claims.size + len(unknown) > self._max_entries
        if too_many or self.claims.find_grant(key) is not None:
            return list(unknown)
        self._grant(key, mode, now_s)
        return []

    # ---- internal: granting and revoking ---------------------------------------------------------

    def _grant(self, key: AttemptKey, mode: LockMode, now_s: float) -> None:
        self.claims.grant(key, mode, now_s, now_s + self.lease_s)

    def _drop_grant_and_promote(self, grant: Grant, now_s: float) -> None:
        """Ends a grant and promotes the waiters for its resources."""
        if self.claims.drop_grant(grant):
            self._promote_waiters(grant.key[1], now_s)

    def _revoke_grant(self, grant: Grant, now_s: float) -> None:
        self.broken += 1
        self._drop_grant_and_promote(grant, now_s)

    def _refuse_waiter(self, waiter: Waiter, now_s: float, reply: Refused | None = None) -> None:
        if reply is None:
            reply = _build_lock_held_refusal(
                self.claims.find_blocker(waiter.owner, waiter.mode, waiter.resources), now_s
            )
        self.claims.dequeue(waiter)
        self._results.append(WaitResult(waiter.ticket, waiter.owner, waiter.resources, reply))

    def _promote_waiters(self, resources: Iterable[str], now_s: float) -> None:
        """Grants to as many waiters at the heads of the queues as possible, and removes unused entries."""
        entries = self.claims.entries
        unsettled = list(resources)
        while unsettled:
            resource = unsettled.pop()
            entry = entries.get(resource)
            if entry is None:
                continue
            while entry.line:
                head = next(iter(entry.line))
                suspect = head.owner.node in self._suspected and len(entry.line) > 1
                if head.deadline_s <= now_s or suspect:
                    self._refuse_waiter(head, now_s)
                elif self.claims.can_grant(head):
                    self._grant_to_waiter(head, now_s)
                else:
                    break
                unsettled.extend(other for other in head.resources if other != resource)
            if not entry.line:
                entry.line = None
                if not entry.holders:
                    del entries[resource]

    def _grant_to_waiter(self, waiter: Waiter, now_s: float) -> None:
        self.claims.grant_to_waiter(waiter, now_s, now_s + self.lease_s)
        self._results.append(
            WaitResult(waiter.ticket, waiter.owner, waiter.resources, self._granted)
        )

    # ---- internal: incarnations, recovery, results -----------------------------------------------

    def _record_incarnation_if_current(self, owner: Owner, now_s: float) -> bool:
        """Records an owner's unknown incarnation. Returns False if a newer one has superseded it."""
        if owner.incarnation < self._incarnations.get(owner.node, -1):
            return False
        self._incarnations[owner.node] = owner.incarnation
        self._drop_older_incarnations(owner.node, owner.incarnation, now_s)
        return True

    def _drop_older_incarnations(self, node: str, incarnation: int, now_s: float) -> None:
        gone = [
            waiter
            for waiter in self.claims.waiters.values()
            if waiter.owner.node == node and waiter.owner.incarnation < incarnation
        ]
        for waiter in gone:
            self._refuse_waiter(waiter, now_s, _STALE)
        for grant in self.claims.grants_of(node):
            if grant.owner.incarnation < incarnation:
                self._revoke_grant(grant, now_s)
        for waiter in gone:
            self._promote_waiters(waiter.resources, now_s)

    def _try_end_recovery(self, now_s: float) -> bool:
        if self._recovery is not None and self._recovery.is_over(now_s):
            self._recovery = None
        return self._recovery is None

    def _take_wait_results(self) -> list[WaitResult]:
        if not self._results:
            return []
        late = self._results
        self._results = []
        return late

    # Former names, kept for code that calls them.
    node_incarnation = set_incarnation
    suspected = set_suspected
    learn = adopt_table
    all_fresh = skip_recovery
    tell = export_table
    by_name = list_by_name
    open_now = force_end_recovery
    wake_at_s = next_tick_s
    has_results = has_wait_results


def _list_holders(resource: str, entry: Entry, now_s: float) -> Iterator[LockEntry]:
    waiters = len(entry.line) if entry.line else 0
    for grant in entry.holders:
        yield LockEntry(resource, grant.mode, grant.owner, now_s - grant.granted_s, waiters)


def _build_lock_held_refusal(blocker: Grant | None, now_s: float) -> Refused:
    if blocker is None:
        return _QUEUED_AHEAD
    return Refused(RefusalReason.HELD, blocker.owner, now_s - blocker.granted_s)


_QUEUED_AHEAD = Refused(RefusalReason.HELD)
_FULL = Refused(RefusalReason.FULL)
_STALE = Refused(RefusalReason.STALE_INCARNATION)
_RECOVERING = Refused(RefusalReason.RECOVERING)
_EXPIRED = Refused(RefusalReason.EXPIRED)
_RELEASED = Refused(RefusalReason.RELEASED)
_DEADLOCK = Refused(RefusalReason.DEADLOCK)
_REFRESHED = Refreshed(True)


# Former names, kept for code that imports them.
Late = WaitResult
