"""Deadlock detection for one lock server, using a wait-for graph.

Only an owner that holds some resources while requesting others (nested locks) can be part of a cycle. The search
therefore runs only for an owner that another is waiting for, which is a constant-time check. Uncontended requests
pay nothing.
"""

from __future__ import annotations

from collections.abc import Mapping

from locks.entries import Entry, Grant, Waiter
from locks.messages import LockMode, Owner


class WaitGraph:
    """The wait-for graph. Edges are read from the table's entries; only the starting points are stored here."""

    __slots__ = ("_entries", "_waiting", "waited_for")

    def __init__(self, entries: Mapping[str, Entry]) -> None:
        self._entries = entries
        self._waiting: dict[Owner, dict[Waiter, None]] = {}
        self.waited_for: dict[Owner, int] = {}  # number of each owner's grants that have waiters

    def add(self, waiter: Waiter) -> None:
        self._waiting.setdefault(waiter.owner, {})[waiter] = None
        for resource in waiter.resources:
            self.mark_waited_for(self._entries[resource])

    def remove(self, waiter: Waiter) -> None:
        mine = self._waiting[waiter.owner]
        del mine[waiter]
        if not mine:
            del self._waiting[waiter.owner]

    def mark_waited_for(self, entry: Entry) -> None:
        """Marks the entry's holders as waited for if it has a queue."""
        if not entry.line:
            return
        for grant in entry.holders:
            if not grant.waited_for:
                grant.waited_for = True
                self.waited_for[grant.owner] = self.waited_for.get(grant.owner, 0) + 1

    def clear_waited_for(self, grant: Grant) -> None:
        grant.waited_for = False
        left = self.waited_for[grant.owner] - 1
        if left:
            self.waited_for[grant.owner] = left
        else:
            del self.waited_for[grant.owner]

    def would_deadlock(self, owner: Owner, mode: LockMode, resources: tuple[str, ...]) -> bool:
        """Returns whether queuing this request would create a cycle that leads back to `owner`.

        The last waiter closes a cycle, so refusing the new request always aborts the youngest.
        """
        if owner not in self.waited_for:
            return False
        seen: set[Owner] = set()
        unseen = [
            other for r in resources for other in self._find_blocking_owners(r, owner, mode, None)
        ]
        while unseen:
            other = unseen.pop()
            if other == owner:
                return True
            if other in seen:
                continue
            seen.add(other)
            for waiter in self._waiting.get(other, ()):
                for resource in waiter.resources:
                    unseen.extend(self._find_blocking_owners(resource, other, waiter.mode, waiter))
        return False

    def _find_blocking_owners(
        self, resource: str, owner: Owner, mode: LockMode, until: Waiter | None
    ) -> list[Owner]:
        entry = self._entries.get(resource)
        if entry is None:
            return []
        ahead = [grant.owner for grant in entry.blockers(owner, mode)]
        for waiter in entry.line or ():
            if waiter is until:
                break
            ahead.append(waiter.owner)
        return ahead

    # Former names, kept for code that calls them.
    closes_circle = would_deadlock
    mark = mark_waited_for
    unmark = clear_waited_for
