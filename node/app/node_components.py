"""Declares the node components (drives, peer connections, clock) that the object store and jobs are built on."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from node.api.status import interfaces
from node.api.status.reports import StatusExchange
from node.app.machine import ClosableCpuPool, Machine
from node.cluster.quorum.epoch_cache import EpochCache
from node.cluster.state.bootstrap_rpc import RpcFormatFileClient
from node.cluster.state.lock_server import LockServer
from node.cluster.state.topology import Topology
from node.runtime.guard.targets import RequestCounts
from node.runtime.interfaces import Rng
from node.runtime.system.arena import Arena
from node.services.events.event_listeners import EventListeners


class NodeComponents(interfaces.NodeStatusSource, Protocol):
    """The components that a node has before cluster bootstrap. The `Node` class implements it."""

    machine: Machine
    rng: Rng
    cpu: ClosableCpuPool
    arena: Arena
    drives: RpcFormatFileClient
    status_exchange: StatusExchange
    epochs: EpochCache
    listeners: EventListeners
    number: int  # of this process within the node; 0 is the main process
    # These notify the node's other processes before a deadline. They are None if there are no workers.
    notify_bucket_change: Callable[[bytes, float], Awaitable[object]] | None
    notify_identity_change: Callable[[bytes, float], Awaitable[object]] | None

    def count_requests(self) -> RequestCounts: ...

    def measure_utilization(self) -> float:
        """Returns how busy the busiest resource or event loop has recently been, from 0 to 1."""
        ...

    def build_lock_server(self, topology: Topology) -> LockServer: ...

    def oldest_worker_topology_revisions(self) -> tuple[int, int]:
        """Returns the oldest view and placement revision that a worker still uses."""
        ...
