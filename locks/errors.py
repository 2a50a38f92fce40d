"""Exceptions raised by lock operations.

None contains a resource name, because object keys must not appear in logs or metrics.
"""

from __future__ import annotations

from typing import Protocol


class Owner(Protocol):
    """Identifies the holder of a lock, with the fields of `locks.messages.Owner`."""

    @property
    def node(self) -> str: ...
    @property
    def incarnation(self) -> int: ...
    @property
    def attempt(self) -> int: ...


class LockError(Exception):
    """Base class of this package's errors."""


class LockMessageError(LockError):
    """A peer sent bytes that are not a valid lock message."""


class LockFailure(LockError):
    """A lock could not be acquired, or was lost."""

    def __init__(self, text: str, *, resource_class: str, attempts: int) -> None:
        super().__init__(f"{text} (class {resource_class}, attempts {attempts})")
        self.resource_class = resource_class
        self.attempts = attempts


class LockBusy(LockFailure):
    """The lock was held by others during all attempts, or a limit was reached. The client should slow down.

    `holder` is one of the holders, if a server named one.
    """

    def __init__(self, *, resource_class: str, attempts: int, holder: Owner | None = None) -> None:
        super().__init__("lock is busy", resource_class=resource_class, attempts=attempts)
        self.holder = holder


class LockTimeout(LockFailure):
    """No quorum of lock servers responded in time, and no holder is known."""

    def __init__(self, *, resource_class: str, attempts: int) -> None:
        super().__init__(
            "no quorum of lock servers", resource_class=resource_class, attempts=attempts
        )


class LockLost(LockFailure):
    """The lease of a held lock expired or was broken. The holder must stop."""

    def __init__(self, *, resource_class: str, attempts: int) -> None:
        super().__init__("lock is lost", resource_class=resource_class, attempts=attempts)
