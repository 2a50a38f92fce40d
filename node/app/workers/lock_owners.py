"""Gives each process of a node its own range of lock owner IDs, because the processes share the node's name."""

from __future__ import annotations

_BITS = 40
LOCK_SERVICE_OWNERS = 1 << 62  # keeps the lock service's numbers apart from the coordinator's


def first_lock_owner_id(number: int) -> int:
    return number << _BITS


def process_for_lock_owner(attempt: int) -> int:
    return (attempt & (LOCK_SERVICE_OWNERS - 1)) >> _BITS
