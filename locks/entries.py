"""The records in a lock table: grants, waiters, and an entry for each resource that has either."""

from __future__ import annotations

from typing import NamedTuple

from locks.messages import Granted, LockMode, Owner, Refused

type AttemptKey = tuple[Owner, tuple[str, ...]]  # owner and resources


class Queued(NamedTuple):
    """A lock request was queued. A `WaitResult` with the same ticket follows."""

    ticket: int


class WaitResult(NamedTuple):
    """The outcome of a queued lock request: granted or refused."""

    ticket: int
    owner: Owner
    resources: tuple[str, ...]
    reply: Granted | Refused


class Grant:
    """The resources granted to one request. `waited_for` is true if a queued request waits for this grant."""

    __slots__ = ("expires_s", "granted_s", "key", "mode", "owner", "waited_for")

    def __init__(self, key: AttemptKey, mode: LockMode, now_s: float, expires_s: float) -> None:
        self.key = key
        self.owner = key[0]
        self.mode = mode
        self.granted_s = now_s
        self.expires_s = expires_s
        self.waited_for = False


class Waiter:
    __slots__ = ("deadline_s", "key", "mode", "owner", "resources", "ticket")

    def __init__(self, ticket: int, key: AttemptKey, mode: LockMode, deadline_s: float) -> None:
        self.ticket = ticket
        self.key = key
        self.owner, self.resources = key
        self.mode = mode
        self.deadline_s = deadline_s


class Entry:
    """The holders and wait queue (`line`, created on demand) of one resource. Dicts serve as ordered sets."""

    __slots__ = ("holders", "line")

    def __init__(self) -> None:
        self.holders: dict[Grant, None] = {}
        self.line: dict[Waiter, None] | None = None

    def blockers(self, owner: Owner, mode: LockMode) -> list[Grant]:
        """Returns the holders that conflict with this request. An owner never conflicts with itself."""
        return [
            grant
            for grant in self.holders
            if (mode is LockMode.WRITE or grant.mode is LockMode.WRITE) and grant.owner != owner
        ]

    def held_by(self, owner: Owner) -> Grant | None:
        return next((grant for grant in self.holders if grant.owner == owner), None)


# Former names, kept for code that imports them.
Late = WaitResult
