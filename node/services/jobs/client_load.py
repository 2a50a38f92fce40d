"""Estimates how much of the cluster's capacity clients need, from 0 (none) to 1 (all of it).

Each node measures two figures and publishes them in its heartbeats:

    occupancy     the time that its clients' requests took, per second, up to 1
    utilization   how busy its busiest resource was: the machine's CPUs, the event loop, or a drive

The load is the sum of all occupancies, because every node's requests use every drive. It is discounted while no node
has a resource near its limit: then requests take their time for other reasons, such as slow clients, or have cores
of their own.
"""

from __future__ import annotations

from collections.abc import Callable

from node.cluster.quorum.cluster import CLIENTS
from node.cluster.state.membership import Membership
from node.runtime.guard.targets import RequestCounts
from node.runtime.interfaces import Clock

OCCUPANCY = "client_occupancy"  # heartbeat fields, in percent
UTILIZATION = "utilization"
UNCONTENDED = 0.6  # the utilization up to which background work costs clients little
CONTENDED = 0.9


class ClientLoad:
    """Holds the estimate in `load`. The main process calls `sample` periodically."""

    def __init__(
        self,
        clock: Clock,
        membership: Membership,
        count_requests: Callable[[], RequestCounts],
        measure_utilization: Callable[[], float],
    ) -> None:
        self._clock = clock
        self._membership = membership
        self._count_requests = count_requests
        self._measure_utilization = measure_utilization
        self._counts = RequestCounts()
        self._sampled_at = clock.monotonic()
        self._occupancy = 0.0
        self.load = 0.0

    def sample(self) -> None:
        now, counts, before = self._clock.monotonic(), self._count_requests(), self._counts
        elapsed_s = now - self._sampled_at
        self._counts, self._sampled_at = counts, now
        begun = counts.begun - before.begun
        if counts.running > begun:
            occupancy = 1.0  # a request has run since the last sample
        else:
            occupancy = min(max(counts.busy_s - before.busy_s, 0.0) / max(elapsed_s, 0.01), 1.0)
        # Workers report at their own pace, so one empty sample does not mean that the clients have left.
        self._occupancy, occupancy = occupancy, max(occupancy, self._occupancy)
        publish = self._membership.set_heartbeat_value
        publish(CLIENTS, max(counts.running, begun))
        publish(OCCUPANCY, round(100 * occupancy))

        utilization = 0.0
        for peer in self._membership.online_peers():
            values = self._membership.peer_state(peer).versions
            occupancy += values.get(OCCUPANCY, 0) / 100
            utilization = max(utilization, values.get(UTILIZATION, 100) / 100)
        # Without clients it has no effect, so an idle node publishes the cautious value instead of measuring.
        own = self._measure_utilization() if occupancy else 1.0
        publish(UTILIZATION, round(100 * own))
        contention = (max(own, utilization) - UNCONTENDED) / (CONTENDED - UNCONTENDED)
        self.load = max(min(occupancy, contention, 1.0), 0.0)
