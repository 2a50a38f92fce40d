"""Measures the delay that a write quorum cannot avoid, from which node.runtime.guard.backpressure derives timeouts.

Each node publishes in its heartbeats how long operations wait at each of its drives, and how long stripes queue for
them. A coordinator adds how long its own calls and streams wait for each peer. The delay of an erasure set is that of
its W-th fastest online drive, and the slowest set counts. Late heartbeats show a slow network or starved CPUs even
while no call is waiting, so their delay is the minimum.
"""

from __future__ import annotations

import statistics

from node.base.limits import NOTICEABLE_DELAY_S, STUCK_AFTER_S
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.rpc.methods import Lane
from node.runtime.guard.backpressure import QuorumDelays
from node.runtime.guard.guard import Guard

DRIVE_DELAY = "delay{}"  # heartbeat field by drive index: milliseconds, absent if never noticeable
STRIPE_DELAY = "stripe_delay"  # heartbeat field: milliseconds

# Admission takes a queue for stuck after STUCK_AFTER_S, so a shorter wait for the drives must already count.
_BRIEF_DELAY_S = STUCK_AFTER_S / 5
_WAITING_HOLD_S = 1.0  # covers the moments between two batches, in which nothing has waited yet

_Delays = tuple[float, float, float]  # of drives, calls and streams


class QuorumDelayMeter:
    """Publishes this node's delays, and combines them with those of its peers."""

    def __init__(self, cluster: Cluster, dispatcher: DriveDispatcher, guard: Guard) -> None:
        self._cluster = cluster
        self._drives = dispatcher
        self._guard = guard
        self._waiting_until = 0.0
        self._peer_drives_wait = False

    def measure(self) -> QuorumDelays:
        cluster = self._cluster
        local_s = self._drives.drive_delays_s()
        stripes_s = self._drives.stripe_queue_delay_s()
        for index, seconds in local_s.items():
            self._publish(DRIVE_DELAY.format(index), seconds)
        self._publish(STRIPE_DELAY, stripes_s)
        by_node = {peer: self._measure_peer(peer) for peer in cluster.membership.online_peers()}
        self._check_drives_if_peers_stall()
        by_node[cluster.me] = 0.0, stripes_s
        drives_s, calls_s, streams_s = self._measure_sets(local_s, by_node)
        now = cluster.clock.monotonic()
        # Requests go on without a disk that spins up, but admission must not take the pause for overload.
        if max(streams_s, self._drives.spin_up_delay_s()) >= _BRIEF_DELAY_S:
            self._waiting_until = now + _WAITING_HOLD_S
        membership = cluster.membership
        return QuorumDelays(
            drives_s=_zero_unless_noticeable(drives_s),
            calls_s=_zero_unless_noticeable(max(calls_s, membership.delay_s)),
            streams_s=_zero_unless_noticeable(max(streams_s, membership.delay_s)),
            local_drives_s=_zero_unless_noticeable(
                statistics.median_low(local_s.values() or [0.0])
            ),
            heartbeats_s=membership.delay_s,
            is_waiting=now < self._waiting_until,
        )

    def _measure_sets(
        self, local_s: dict[int, float], by_node: dict[str, tuple[float, float]]
    ) -> _Delays:
        """Unless some delay is noticeable, only `is_waiting` needs the result, and one waiting set settles that."""
        longest_s = max([*local_s.values(), *map(max, by_node.values())])
        is_noticeable = longest_s >= NOTICEABLE_DELAY_S or self._do_peers_report_drive_delays()
        by_drive: dict[tuple[str, int], _Delays] = {}  # sets share drives
        by_set = [(0.0, 0.0, 0.0)]
        for view in self._cluster.views if is_noticeable or longest_s >= _BRIEF_DELAY_S else ():
            by_set.append(self._measure_set(view, local_s, by_node, by_drive))
            if not is_noticeable and max(by_set[-1]) >= _BRIEF_DELAY_S:
                break
        drives_s, calls_s, streams_s = map(max, zip(*by_set, strict=True))
        return drives_s, calls_s, streams_s

    def _do_peers_report_drive_delays(self) -> bool:
        membership, prefix = self._cluster.membership, DRIVE_DELAY.format("")
        return any(
            value and name.startswith(prefix)
            for peer in membership.online_peers()
            for name, value in membership.peer_state(peer).versions.items()
        )

    def _check_drives_if_peers_stall(self) -> None:
        """Checks this node's drives when a peer first reports a delay.

        Idle drives would otherwise show a common stall only at their next check, after the peer has failed its own.
        """
        peers, first_drive = self._cluster.membership.online_peers(), DRIVE_DELAY.format(0)
        waited = self._peer_drives_wait
        self._peer_drives_wait = any(self._published_s(peer, first_drive) for peer in peers)
        if self._peer_drives_wait and not waited:
            self._drives.check_all_drives_soon()

    def _publish(self, name: str, seconds: float) -> None:
        membership = self._cluster.membership
        milliseconds = int(1000 * _zero_unless_noticeable(seconds))
        if milliseconds != membership.local_heartbeat_value(name):
            membership.set_heartbeat_value(name, milliseconds)

    def _published_s(self, peer: str, name: str) -> float:
        return self._cluster.membership.peer_heartbeat_value(peer, name) / 1000

    def _measure_peer(self, peer: str) -> tuple[float, float]:
        """Returns the delays of calls and of streams. Lock calls are left out, because they wait for other writers."""
        now = self._cluster.clock.monotonic()
        calls = self._guard.get_target("peer", peer, Lane.FAST)
        streams = self._guard.get_target("peer", peer, Lane.BULK)
        return calls.delay_s(now), max(streams.delay_s(now), self._published_s(peer, STRIPE_DELAY))

    def _measure_set(
        self,
        view: SetView,
        local_s: dict[int, float],
        by_node: dict[str, tuple[float, float]],
        by_drive: dict[tuple[str, int], _Delays],
    ) -> _Delays:
        delays = []
        for number in self._cluster.online_slots(view):
            node, drive = place = view.node_of[number], view.slots[number].drive
            if place not in by_drive:
                if node == self._cluster.me:
                    drive_s = local_s.get(drive, 0.0)
                else:
                    drive_s = self._published_s(node, DRIVE_DELAY.format(drive))
                call_s, stream_s = by_node[node]
                by_drive[place] = drive_s, max(drive_s, call_s), max(drive_s, call_s, stream_s)
            delays.append(by_drive[place])
        # Without a write quorum only reads are served, and they need fewer drives.
        needed = view.geometry.write_quorum
        needed = needed if len(delays) >= needed else max(view.read_quorum, view.geometry.k)
        if len(delays) < needed:
            return 0.0, 0.0, 0.0  # waiting would not help
        drives_s, calls_s, streams_s = (
            sorted(kind)[needed - 1] for kind in zip(*delays, strict=True)
        )
        return drives_s, calls_s, streams_s


def _zero_unless_noticeable(seconds: float) -> float:
    return seconds if seconds >= NOTICEABLE_DELAY_S else 0.0
