"""Divides a limit among accounts, so that none of them can take all of it.

An eighth of the limit is reserved for callers without a `Share`, such as root. An account may hold a fraction of what
the other accounts leave of the rest. So its share depends on the accounts that are active, not on how many exist.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import NamedTuple

from node.base.errors import Shed

RESERVE = 1 / 8
ACCOUNT_FRACTION = 3 / 4


class Share(NamedTuple):
    """An account's claim on every shared limit."""

    account: str
    fraction: float = ACCOUNT_FRACTION

    def has_room(self, limit: int, *, used: int, held: int, amount: int = 1) -> bool:
        """Returns whether the account, which holds `held` of all that is `used`, may take `amount` more."""
        if not used:
            return amount <= limit
        available = limit - max(limit * RESERVE, amount) - (used - held)
        return held + amount <= (available * self.fraction if held else available)


class SharedLimit:
    """A weighted semaphore that keeps each account within its share of the permits and of the queue."""

    def __init__(self, name: str, limit: int, max_waiting: int = 0) -> None:
        self._name = name
        self._limit = limit
        self._max_waiting = max_waiting
        self._used = 0
        self._held: Counter[str] = Counter()
        self._queues: dict[Share | None, dict[asyncio.Future[None], int]] = {}

    def is_available(self, share: Share | None, amount: int) -> bool:
        return share not in self._queues and self._fits(share, amount)

    def try_acquire(self, share: Share | None, amount: int = 1) -> bool:
        return share not in self._queues and self._take(share, amount)

    async def acquire(self, share: Share | None, amount: int = 1) -> None:
        """Waits for permits. Raises Shed if the account's part of the queue is full. The caller sets the timeout."""
        if self.try_acquire(share, amount):
            return
        waiting, queue = sum(map(len, self._queues.values())), self._queues.get(share, {})
        if waiting >= self._max_waiting or not (
            share is None or share.has_room(self._max_waiting, used=waiting, held=len(queue))
        ):
            raise Shed(f"the account has used up its share of {self._name}")
        permit: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._queues.setdefault(share, queue)[permit] = amount
        try:
            await permit
        except asyncio.CancelledError:
            queue.pop(permit, None)
            # It may have been granted at the moment of cancellation.
            self.release(share, 0 if permit.cancelled() else amount)
            raise

    def release(self, share: Share | None, amount: int = 1) -> None:
        self._used -= amount
        if share is not None:
            self._held[share.account] -= amount
            if not self._held[share.account]:
                del self._held[share.account]
        if self._queues:
            self._wake_waiters()

    def count_held(self, share: Share | None) -> int:
        return 0 if share is None else self._held.get(share.account, 0)

    def _fits(self, share: Share | None, amount: int) -> bool:
        if share is None:
            return self._used + amount <= self._limit
        held = self.count_held(share)
        return share.has_room(self._limit, used=self._used, held=held, amount=amount)

    def _take(self, share: Share | None, amount: int) -> bool:
        if not self._fits(share, amount):
            return False
        if share is not None:
            self._held[share.account] += amount
        self._used += amount
        return True

    def _wake_waiters(self) -> None:
        """Serves the accounts that hold the least first, and equal ones in turn."""
        for share in sorted(self._queues, key=self.count_held):
            queue = self._queues[share]
            while queue:
                permit, amount = next(iter(queue.items()))
                if not permit.cancelled():
                    if not self._take(share, amount):
                        break
                    permit.set_result(None)
                    self._queues[share] = self._queues.pop(share)
                del queue[permit]
            if not queue:
                del self._queues[share]
