"""Tracks the response latency of each node, detects slow nodes and derives adaptive timeouts.

The newest SPEED_SAMPLES latencies are kept per node and request kind, including this node's own, and are
compared twice a second. A node is slow if its median is SLOW_FACTOR times the typical median in three
consecutive evaluations, so that one pause of a busy machine does not count. Other nodes are then preferred. After
SLOW_KEEP_S it is tried again, and a single evaluation either renews or clears its status. The timeout is twice
the slowest recent response of a typical node, between the floor and ceiling of the request kind. A slow node is not
typical, so it never raises that timeout.

With sites, nodes are compared within their site, so distance does not make a node slow and the timeout of a remote
site includes the round trip. A node that is faster than most nodes overall is not slow either, because those would
replace it. A node alone at its site is never slow; node.runtime.observe.failure_prediction detects when it degrades.
"""

from __future__ import annotations

import enum
import statistics
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from itertools import repeat

from node.base.limits import (
    HEDGE_CEILING_S,
    HEDGE_FLOOR_S,
    SHARD_READER_LAG_S,
    SLOW_FACTOR,
    SLOW_KEEP_S,
    STRAGGLER_TIMEOUT_S,
)
from node.runtime.interfaces import Clock
from node.runtime.observe.metrics.quorum import QuorumMetrics

SPEED_SAMPLES = 64  # per node and request kind
SLOW_FLOOR_S = 0.002  # a slow node must also be this much slower in absolute terms
_STREAK = 3  # consecutive evaluations
_FEWEST = 4  # new samples that an evaluation needs
_LATE_FACTOR = 2.0


class RequestKind(enum.StrEnum):
    """Kinds of request whose latencies are comparable."""

    READ = "read"  # the records of a key
    COMMIT = "commit"
    FETCH = "fetch"  # the shards of a stripe, from a node
    STORE = "store"  # the shards of a stripe, to a node


CEILINGS_S = {
    RequestKind.READ: HEDGE_CEILING_S,
    RequestKind.COMMIT: STRAGGLER_TIMEOUT_S,
    RequestKind.FETCH: SHARD_READER_LAG_S,
    RequestKind.STORE: STRAGGLER_TIMEOUT_S,
}
# A hedged read costs other nodes work, so it has a higher floor. The other timeouts only limit the wait for quiet
# or slow nodes.
_FLOORS_S = dict.fromkeys(RequestKind, SLOW_FLOOR_S) | {RequestKind.READ: HEDGE_FLOOR_S}


class _LatencySamples:
    """The newest latencies of one node and request kind."""

    __slots__ = ("count", "evaluated", "seconds", "streak")

    def __init__(self) -> None:
        self.seconds: deque[float] = deque(maxlen=SPEED_SAMPLES)
        self.count = 0
        self.evaluated = 0  # `count` at the last evaluation
        self.streak = 0


class LatencyTracker:
    def __init__(self, clock: Clock, site_of: Callable[[str], str] = lambda _node: "") -> None:
        self._clock = clock
        self._site_of = site_of
        self._samples = {
            kind: defaultdict[str, _LatencySamples](_LatencySamples) for kind in RequestKind
        }
        # The adaptive timeouts by request kind and site.
        self._timeouts_s: dict[RequestKind, dict[str, float]] = {kind: {} for kind in RequestKind}
        self._slow_until: dict[tuple[str, RequestKind], float] = {}
        self.slow: frozenset[str] = frozenset()  # as of the last evaluation

    def record_latency(self, kind: RequestKind, node: str, seconds: float) -> None:
        samples = self._samples[kind][node]
        samples.seconds.append(seconds)
        samples.count += 1

    def is_slow(self, node: str) -> bool:
        return node in self.slow

    def adaptive_timeout_s(self, kind: RequestKind, nodes: Iterable[str] | None = None) -> float:
        """Returns how long to wait for `nodes` (None: any) before hedging or giving up. The farthest site counts."""
        known = self._timeouts_s[kind]
        sites, ceiling_s = known if nodes is None else map(self._site_of, nodes), CEILINGS_S[kind]
        return max(map(known.get, sites, repeat(ceiling_s)), default=ceiling_s)

    def forget_former_nodes(self, current: Iterable[str], observer: QuorumMetrics) -> None:
        """Drops the samples of nodes that have left, which would otherwise count in every median."""
        for node in set().union(*self._samples.values()).difference(current):
            for by_node in self._samples.values():
                by_node.pop(node, None)
            observer.remove_peer(node)

    def update_slow_nodes(self, observer: QuorumMetrics) -> None:
        """Updates the timeouts and the set of slow nodes. Called twice a second."""
        now = self._clock.monotonic()
        for kind, by_node in self._samples.items():
            medians_s = {n: statistics.median(a.seconds) for n, a in by_node.items() if a.seconds}
            if len(medians_s) < 2:
                continue
            others_s = statistics.median_low(medians_s.values())
            for site in dict.fromkeys(map(self._site_of, medians_s)):
                there = {node: s for node, s in medians_s.items() if self._site_of(node) == site}
                self._update_site_timeout_and_slow_nodes(kind, site, there, others_s, now)
            observer.set_hedge_delay(kind, self.adaptive_timeout_s(kind))
            for node, usual_s in medians_s.items():
                observer.set_response_time(node, kind, usual_s)
        self.slow = frozenset(n for (n, _), until in self._slow_until.items() if until > now)
        for node in set().union(*self._samples.values()):
            observer.set_peer_slow(node, node in self.slow)

    def _update_site_timeout_and_slow_nodes(
        self,
        kind: RequestKind,
        site: str,
        medians_s: Mapping[str, float],
        others_s: float,
        now: float,
    ) -> None:
        """`medians_s` has the median of each node of the site; `others_s` is the typical median of all nodes."""
        by_node = self._samples[kind]
        typical_s = statistics.median_low(medians_s.values())
        slowest = statistics.median_low(max(by_node[node].seconds) for node in medians_s)
        timeout_s = min(CEILINGS_S[kind], max(_FLOORS_S[kind], _LATE_FACTOR * slowest))
        self._timeouts_s[kind][site] = timeout_s
        for node, usual_s in medians_s.items():
            samples = by_node[node]
            if samples.count - samples.evaluated < _FEWEST:
                continue
            samples.evaluated = samples.count
            # The typical node may be this one, whose responses need no round trip.
            if usual_s <= max(typical_s + SLOW_FLOOR_S, SLOW_FACTOR * typical_s, others_s):
                samples.streak = 0
                self._slow_until.pop((node, kind), None)
                continue
            samples.streak += 1
            if samples.streak >= _STREAK:
                self._slow_until[node, kind] = now + SLOW_KEEP_S
