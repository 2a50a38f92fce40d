"""Indexes the lock holders and waiters of each resource for one lock server (`LockTable`).

A grant or waiter may cover several resources; it is stored once and referenced from each one's entry. Operations do
not depend on the number of locks: each node's grants are ordered by expiry (all leases are equally long), so expiry
checks only the first per node, and waiters' deadlines are in a heap.
"""

from __future__ import annotations

import heapq
from collections import OrderedDict

from locks.deadlock import WaitGraph
from locks.entries import AttemptKey, Entry, Grant, Waiter
from locks.messages import LockMode, Owner


class LockIndex:
    """Indexes one server's grants and waiters. `size` counts resources held (per holder) and waited for."""

    __slots__ = ("_deadlines", "_grants", "_next_ticket", "entries", "graph", "size", "waiters")

    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        self.waiters: dict[AttemptKey, Waiter] = {}
        self.size = 0
        self._grants: dict[str, OrderedDict[AttemptKey, Grant]] = {}  # by node, in order of expiry
        self.graph = WaitGraph(self.entries)
        self._deadlines: list[tuple[float, int, Waiter]] = []  # heap; may contain stale entries
        self._next_ticket = 1

    def find_grant(self, key: AttemptKey) -> Grant | None:
        grants = self._grants.get(key[0].node)
        return grants.get(key) if grants is not None else None

    def grants_of(self, node: str) -> list[Grant]:
        return list(self._grants.get(node, {}).values())

    def held_by(self, owner: Owner, resource: str) -> Grant | None:
        entry = self.entries.get(resource)
        return entry.held_by(owner) if entry is not None else None

    def is_grant_intact(self, grant: Grant) -> bool:
        entries = self.entries
        return all(r in entries and grant in entries[r].holders for r in grant.key[1])

    def find_blocker(
        self, owner: Owner, mode: LockMode, resources: tuple[str, ...]
    ) -> Grant | None:
        for resource in resources:
            entry = self.entries.get(resource)
            if entry is not None and (blockers := entry.blockers(owner, mode)):
                return blockers[0]
        return None

    def grant(self, key: AttemptKey, mode: LockMode, now_s: float, expires_s: float) -> None:
        owner, resources = key
        grant = Grant(key, mode, now_s, expires_s)
        grants = self._grants.get(owner.node)
        if grants is None:
            grants = self._grants[owner.node] = OrderedDict()
        grants[key] = grant
        entries = self.entries
        for resource in resources:
            entry = entries.get(resource)
            if entry is None:
                entry = entries[resource] = Entry()
            entry.holders[grant] = None
        self.size += len(resources)

    def extend_lease(self, grant: Grant, expires_s: float) -> None:
        """Extends a lease. `expires_s` must not be earlier than that of any other grant."""
        grant.expires_s = expires_s
        self._grants[grant.owner.node].move_to_end(grant.key)

    def drop_grant(self, grant: Grant) -> bool:
        """Ends a grant. Returns True if its resources have waiters, which the caller must then promote."""
        self._remove_grant(grant)
        waited_for = False
        entries = self.entries
        for resource in grant.key[1]:
            entry = entries.get(resource)
            if entry is not None and grant in entry.holders:
                del entry.holders[grant]
                self.size -= 1
                if entry.line:
                    waited_for = True
                elif not entry.holders:
                    del entries[resource]
        return waited_for

    def remove_resource(self, grant: Grant, resource: str) -> None:
        """Removes one resource from a grant. The caller must promote that resource's waiters."""
        entries = self.entries
        del entries[resource].holders[grant]
        self.size -= 1
        if not any(r in entries and grant in entries[r].holders for r in grant.key[1]):
            self._remove_grant(grant)

    def _remove_grant(self, grant: Grant) -> None:
        del self._grants[grant.owner.node][grant.key]
        if grant.waited_for:
            self.graph.clear_waited_for(grant)

    def has_waiters(self, grant: Grant) -> bool:
        for resource in grant.key[1]:
            entry = self.entries.get(resource)
            if entry is not None and entry.line and grant in entry.holders:
                return True
        return False

    def max_queue_length(self, resources: tuple[str, ...]) -> int:
        entries = self.entries
        lines = (entries[r].line for r in resources if r in entries)
        return max((len(line) for line in lines if line), default=0)

    def would_deadlock(self, owner: Owner, mode: LockMode, resources: tuple[str, ...]) -> bool:
        return self.graph.would_deadlock(owner, mode, resources)

    def enqueue(self, key: AttemptKey, mode: LockMode, deadline_s: float) -> Waiter:
        waiter = Waiter(self._next_ticket, key, mode, deadline_s)
        self._next_ticket += 1
        self.waiters[key] = waiter
        for resource in waiter.resources:
            entry = self.entries.get(resource)
            if entry is None:
                entry = self.entries[resource] = Entry()
            if entry.line is None:
                entry.line = {}
            entry.line[waiter] = None
        self.graph.add(waiter)
        self.size += len(waiter.resources)
        heapq.heappush(self._deadlines, (deadline_s, waiter.ticket, waiter))
        if len(self._deadlines) > 64 + 2 * len(self.waiters):
            self._deadlines = [d for d in self._deadlines if self.waiters.get(d[2].key) is d[2]]
            heapq.heapify(self._deadlines)
        return waiter

    def dequeue(self, waiter: Waiter) -> None:
        """Removes a waiter from all its queues. The caller must promote those behind it."""
        del self.waiters[waiter.key]
        self.graph.remove(waiter)
        for resource in waiter.resources:
            line = self.entries[resource].line
            assert line is not None, "a waiter is in the queues of all its resources"
            del line[waiter]
        self.size -= len(waiter.resources)

    def grant_to_waiter(self, waiter: Waiter, now_s: float, expires_s: float) -> None:
        self.dequeue(waiter)
        self.grant(waiter.key, waiter.mode, now_s, expires_s)
        for resource in waiter.resources:
            self.graph.mark_waited_for(self.entries[resource])

    def can_grant(self, waiter: Waiter) -> bool:
        """Returns whether the waiter is first in all its queues and conflicts with no holder."""
        for resource in waiter.resources:
            entry = self.entries[resource]
            assert entry.line, "a waiter is in the queues of all its resources"
            if next(iter(entry.line)) is not waiter or entry.blockers(waiter.owner, waiter.mode):
                return False
        return True

    def find_overdue_waiter(self, now_s: float) -> Waiter | None:
        """Returns a waiter whose deadline has passed, or None. The caller must dequeue it."""
        while self._deadlines and self._deadlines[0][0] <= now_s:
            waiter = heapq.heappop(self._deadlines)[2]
            if self.waiters.get(waiter.key) is not waiter:
                continue
            if waiter.deadline_s <= now_s:
                return waiter
            heapq.heappush(self._deadlines, (waiter.deadline_s, waiter.ticket, waiter))
        return None

    def find_expired_grant(self, now_s: float) -> Grant | None:
        """Returns a grant whose lease has expired, or None. The caller must drop it."""
        for node, grants in list(self._grants.items()):
            if not grants:
                del self._grants[node]
                continue
            first = next(iter(grants.values()))
            if first.expires_s <= now_s:
                return first
        return None

    def next_expiry_s(self) -> float | None:
        """Returns the time of the next lease expiry or waiter deadline."""
        times = [next(iter(held.values())).expires_s for held in self._grants.values() if held]
        if self._deadlines:
            times.append(self._deadlines[0][0])
        return min(times, default=None)

    # Former names, kept for code that calls them.
    whole = is_grant_intact
    blocker = find_blocker
    take = remove_resource
    wanted = has_waiters
    longest_line = max_queue_length
    closes_circle = would_deadlock
    grantable = can_grant
    overdue = find_overdue_waiter
    expired = find_expired_grant
    next_end_s = next_expiry_s
    find = find_grant
    admit = grant_to_waiter
    drop = drop_grant
    extend = extend_lease


# Former names, kept for code that imports them.
Claims = LockIndex
