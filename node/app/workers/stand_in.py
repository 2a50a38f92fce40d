"""Lets the main process serve a quiet node alone, and calls for the workers under load (docs/decisions/0027).

It accepts from the socket of each worker that is not serving. All workers start together, so a loaded node has the
limits of one whose workers always run. A burst of connections waits for them in the kernel's backlog, because one
process would have to refuse most of it.
"""

from __future__ import annotations

import asyncio
import itertools
import socket
from collections.abc import Callable, Sequence

from node.app.core import ProcessCore
from node.app.machine import App
from node.app.workers import demand
from node.app.workers.demand import Demand, LoadSample
from node.app.workers.worker_slot import WorkerSlot
from node.runtime.system.scheduling import align_delay_to_tick
from node.runtime.system.system_resources import trim_malloc

# A heartbeat field. A node's requests reach all its peers, so they start their workers with it.
HIGH_DEMAND = "high_demand"
HOLD_S = 10.0  # the longest that connections wait for starting workers


class StandIn:
    """Sets and clears `wanted`. `count_ranges` returns how many key ranges of jobs the node is running."""

    def __init__(
        self,
        core: ProcessCore,
        s3: App,
        listeners: Sequence[socket.socket],
        slots: Sequence[WorkerSlot],
        wanted: asyncio.Event,
        count_ranges: Callable[[], int],
    ) -> None:
        self._core, self._clock, self._slots = core, core.clock, slots
        self._wanted, self._count_ranges = wanted, count_ranges
        self.server = core.machine.shared_web_server(s3, listeners, self._may_accept)
        self._demand = Demand()
        self._can_start_workers = False
        self._hold_until = 0.0
        self._sampled_at = 0.0
        self._totals: dict[int, tuple[float, int]] = {}  # CPU time and requests, by process number

    async def follow_demand(self) -> None:
        """Runs from the moment that the node has a cluster, without which workers would be of no use."""
        self._can_start_workers = True
        for count in itertools.count(1):
            timer = self._clock if self._wanted.is_set() else self._core.guard.pacer
            await timer.sleep(align_delay_to_tick(self._clock.monotonic(), demand.SAMPLE_S))
            self._demand.record(self._sample_load())
            self._apply_demand()
            self.share_clients()
            if count % demand.QUIET_SAMPLES == 0 and self._demand.is_quiet():
                # This process cannot return its buffers by exiting.
                self._core.arena.free_pages_if_unused()
                trim_malloc()

    def share_clients(self) -> None:
        is_wanted, slots = self._wanted.is_set(), self._slots
        vacant = {at for at, slot in enumerate(slots) if not (is_wanted and slot.is_serving)}
        self.server.accept_from(vacant)
        # Clients that left earlier would all end up with the first workers.
        are_starting = bool(vacant) and self._clock.monotonic() < self._hold_until
        self.server.set_keep_alive(are_starting or len(vacant) == len(slots))

    def _may_accept(self) -> bool:
        is_full = self.server.count_connections() >= demand.START_CONNECTIONS
        if not is_full or not self._can_start_workers:
            return True
        self._demand.mark_high()
        self._apply_demand()
        return self._clock.monotonic() >= self._hold_until

    def _apply_demand(self) -> None:
        membership = self._core.membership
        membership.set_heartbeat_value(HIGH_DEMAND, int(self._demand.is_high))
        is_wanted = self._demand.is_high or any(
            membership.peer_heartbeat_value(peer, HIGH_DEMAND) for peer in membership.online_peers()
        )
        if is_wanted and not self._wanted.is_set():
            self._core.log.info("starting workers", workers=len(self._slots))
            self._hold_until = self._clock.monotonic() + HOLD_S
            self._wanted.set()
        elif not is_wanted and self._wanted.is_set():
            self._core.log.info("retiring idle workers")
            self._wanted.clear()

    def _sample_load(self) -> LoadSample:
        core, now = self._core, self._clock.monotonic()
        totals = {0: (core.machine.loop_cpu_s(), core.guard.requests.begun)}
        connections = self.server.count_connections() + core.inbound.count_transfers()
        for slot in self._slots:
            if slot.process is not None and slot.report is not None:
                totals[slot.number] = slot.report.loop_cpu_s, slot.report.counts.begun
                connections += slot.report.connections
        busiest_s, requests = 0.0, 0
        for number, (cpu_s, begun) in totals.items():
            cpu_before_s, begun_before = self._totals.get(number, (cpu_s, begun))
            busiest_s = max(busiest_s, cpu_s - cpu_before_s)
            requests += begun - begun_before
        seconds = max(now - self._sampled_at, demand.SAMPLE_S)
        self._totals, self._sampled_at = totals, now
        return LoadSample(
            busiest_s / seconds, requests / seconds, connections + self._count_ranges()
        )
