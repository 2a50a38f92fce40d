"""Limits the stripes that all uploads of a node to remote targets read ahead, which take the clients' buffers."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from node.base.limits import MIB

READ_AHEAD_BYTES = 48 * MIB


@dataclass(slots=True)
class ReadAheadBudget:
    free_bytes: int = READ_AHEAD_BYTES

    def open_loan(self) -> ReadAheadLoan:
        return ReadAheadLoan(self)


@dataclass(slots=True)
class ReadAheadLoan:
    """Implements `MemoryCredit` for one reader. A reader that is refused reads one row of a stripe at a time."""

    budget: ReadAheadBudget
    held_bytes: int = 0

    def borrow(self, nbytes: int, recall: Callable[[], None]) -> bool:
        if nbytes > self.budget.free_bytes:
            return False
        self.budget.free_bytes -= nbytes
        self.held_bytes += nbytes
        return True

    def shrink_loan_to(self, nbytes: int) -> None:
        returned = max(self.held_bytes - nbytes, 0)
        self.budget.free_bytes += returned
        self.held_bytes -= returned
