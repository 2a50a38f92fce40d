"""Numbers of locks' owners: processes of one node share its name, and each has numbers of its own."""

from __future__ import annotations

_BITS = 40
LOCK_SERVICE_OWNERS = 1 << 62  # those of the engine's lock service lie above the writers'


def first_owner(number: int) -> int:
    """Where the numbers begin of the process with this number among those of the node."""
    return number << _BITS


def owner_process(attempt: int) -> int:
    """Which process a lock's owner belongs to."""
    return (attempt & (LOCK_SERVICE_OWNERS - 1)) >> _BITS
