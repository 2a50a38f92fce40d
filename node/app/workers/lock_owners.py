"""Gives each process of a node its own range of lock owner IDs, because the processes share the node's name."""

from __future__ import annotations

_BITS = 40
LOCK_SERVICE_OWNERS = 1 << 62  # keeps the lock service's numbers apart from the coordinator's


def first_lock_owner_id(process_number: int) -> int:
    return process_number << _BITS


def process_number_of_lock_owner(owner_id: int) -> int:
    return (owner_id & (LOCK_SERVICE_OWNERS - 1)) >> _BITS
