"""Declares what the engine of one process shares with the other processes of its node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from node.app.core import ProcessCore
from node.app.workers.worker_slot import NO_REVISION
from node.cluster.quorum.epoch_cache import EpochCache
from node.cluster.state.lock_server import LockServer
from node.cluster.state.topology import Topology
from node.runtime.guard.targets import RequestCounts
from node.services.identity.local_copies import LocalDirectoryCopies

Notify = Callable[[bytes, float], Awaitable[object]]  # takes a message and a deadline


def _build_own_lock_server(core: ProcessCore, topology: Topology) -> LockServer:
    return LockServer(topology, core.incarnation, core.clock, core.membership, core.peers)


@dataclass(frozen=True, slots=True, kw_only=True)
class Siblings:
    """The defaults are those of a node without workers."""

    epochs: EpochCache = field(default_factory=EpochCache)
    build_lock_server: Callable[[ProcessCore, Topology], LockServer] = _build_own_lock_server
    notify_bucket_change: Notify | None = None
    # The main process sets these. The figures are those of its workers.
    notify_identity_change: Notify | None = None
    count_requests: Callable[[], RequestCounts] = RequestCounts
    highest_utilization: Callable[[], float] = lambda: 0.0
    oldest_topology_revisions: Callable[[], tuple[int, int, int]] = lambda: (NO_REVISION,) * 3
    list_failing_jobs: Callable[[], dict[str, str]] = dict
    # A worker sets these.
    identity_copies: type[LocalDirectoryCopies] = LocalDirectoryCopies
    announced_identity_version: Callable[[], int] = lambda: 0
