"""The parts of a node that exist before cluster bootstrap and that the engine is built on."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from node.app.machine import Machine, OwnedCpu
from node.cluster.drive_access import ClusterDriveAccess
from node.quorum.epoch_cache import EpochCache
from node.runtime.arena import Arena
from node.runtime.ports import Rng
from node.status import ports
from node.status.reports import StatusExchange


class Host(ports.Node, Protocol):
    """What the engine is built on: node.app.compose.Node."""

    machine: Machine
    rng: Rng
    cpu: OwnedCpu
    arena: Arena
    drives: ClusterDriveAccess
    facts: StatusExchange
    epochs: EpochCache
    number: int  # of this process among those of the node, 0: its own
    # These tell the other processes of the node, by a deadline; None: there are none.
    notify_bucket_change: Callable[[bytes, float], Awaitable[object]] | None
    notify_identity_change: Callable[[bytes, float], Awaitable[object]] | None

    def activity(self) -> tuple[int, int]:
        """Client requests under way at the node, and how many there were since its start."""
        ...

    def worker_revisions(self) -> tuple[int, int]:
        """See node.quorum.sets.Cluster."""
        ...
