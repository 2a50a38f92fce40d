"""Limits the memory that a port spends on requests before they start or after they end, which admission cannot see."""

from __future__ import annotations

from typing import Protocol

from node.base import limits


class Holder(Protocol):
    def abort(self) -> None: ...


class InputBudget:
    """Counts the bytes that connections or requests hold. Above the limit, it aborts the oldest."""

    def __init__(self, max_bytes: int = limits.WAITING_INPUT_BYTES) -> None:
        self.max_bytes = max_bytes
        self._held: dict[Holder, int] = {}  # oldest first
        self._total = 0

    def hold(self, holder: Holder, size_bytes: int) -> None:
        """Records how much a connection or request holds now."""
        self._total += size_bytes - self._held.get(holder, 0)
        self._held[holder] = size_bytes
        if not size_bytes:
            del self._held[holder]
        while self._total > self.max_bytes:
            oldest = next(iter(self._held))
            self._total -= self._held.pop(oldest)
            oldest.abort()
