"""Interfaces that the IAM directory replica depends on. `node.app.engine` supplies the implementations."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple, Protocol


class LogSegments(NamedTuple):
    """The segments that a head refers to. `fetch(number)` reads one from the cluster, or raises."""

    origin: int
    numbers: range
    fetch: Callable[[int], Awaitable[bytes]]


class VersionBroadcaster(Protocol):
    """Notifies the other nodes of a new directory version and counts their confirmations."""

    async def broadcast(self, version: int, *, needed: int, deadline: float) -> int:
        """Returns how many peers confirmed the version before the deadline.
        Never raises for an unresponsive peer, and does not wait for one once `needed` peers have confirmed.
        """


class DirectoryCopyStore(Protocol):
    """Copies of the encrypted directory on this node's drives, used when the node starts without a quorum."""

    is_writable: bool  # in one process of each node

    async def read(self) -> tuple[bytes, ...]:
        """Returns the copies on the drives that respond in time. Never raises."""

    async def read_segment[T](
        self, name: str, decode: Callable[[bytes], T], *, check_all: bool = False
    ) -> T | None:
        """Returns the first copy of a log segment for which `decode` raises no IamError, or None.
        The next `write` replaces the bad copies that were read; `check_all` reads every one.
        """

    async def write(self, version: int, data: bytes, segments: LogSegments | None = None) -> None:
        """Writes the copy durably, after its segments, to every online drive that lacks it, with a timeout.
        Never raises: a later call retries the writes that failed.
        """
