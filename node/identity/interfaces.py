"""Interfaces that the IAM directory replica depends on. `node.app.storage_node` supplies the implementations."""

from __future__ import annotations

from typing import Protocol


class VersionBroadcaster(Protocol):
    """Notifies the other nodes of a new directory version and counts their confirmations."""

    async def broadcast(self, version: int, *, needed: int, deadline: float) -> int:
        """Returns how many peers confirmed the version before the deadline.
        Never raises for an unresponsive peer, and does not wait for one once `needed` peers have confirmed.
        """


class DirectoryCopyStore(Protocol):
    """Copies of the encrypted directory on this node's drives, used when the node starts without a quorum."""

    async def read(self) -> tuple[bytes, ...]:
        """Returns the copies on the drives that respond in time. Never raises."""

    async def write(self, version: int, data: bytes) -> None:
        """Writes the copy durably to every online drive that lacks it, with a timeout.
        Never raises: a later call retries the writes that failed.
        """
