"""How fast each node answers, who is slow, and how long a healthy answer takes at the most.

Theory of operation. Whoever asks nodes notes how long each answer took, by class of work: the newest
SPEED_SAMPLES of each node and class are kept. `evaluate`, called twice a second, compares them. A node is slow
while half of its answers take SLOW_FACTOR times what is typical of the others, three judgements in a row:
one pause of a busy machine is none. Others are then preferred to it, so that little is heard of it; after
SLOW_KEEP_S it is tried again, and one judgement is enough to put it off for as long once more, or to end it.

`late_after_s` is when an answer counts as late: twice the slowest one of late of a typical node, between the
floor and the ceiling of its class. A slow node never widens it, since it is not typical.

This node's own drives are judged like everybody else's.

Where sites are named, the nodes of one site are compared, as seen from here: distance makes nobody slow, and the
bound of a far site has the way there in it. Nor is a node slow that still answers before most of the others do, since
these would be asked in its place. One that is alone at its site is slow for nobody; that it does worse than it used
to is found by node.observe.condition.
"""

from __future__ import annotations

import enum
import statistics
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from itertools import repeat
from typing import Protocol

from node.limits import (
    HEDGE_CEILING_S,
    HEDGE_FLOOR_S,
    SHARD_READER_LAG_S,
    SLOW_FACTOR,
    SLOW_KEEP_S,
    STRAGGLER_TIMEOUT_S,
)
from node.runtime.ports import Clock

SPEED_SAMPLES = 64  # answers of a node that are remembered, by class of work
SLOW_FLOOR_S = 0.002  # and at least so much longer
_STREAK = 3  # judgements in a row
_FEWEST = 4  # new answers that a judgement needs
_LATE_FACTOR = 2.0


class RequestKind(enum.StrEnum):
    """Classes of work whose answers are alike."""

    READ = "read"  # the records of a key
    COMMIT = "commit"
    FETCH = "fetch"  # the shards of a stripe, from a node
    STORE = "store"  # the same, to a node


CEILINGS_S = {
    RequestKind.READ: HEDGE_CEILING_S,
    RequestKind.COMMIT: STRAGGLER_TIMEOUT_S,
    RequestKind.FETCH: SHARD_READER_LAG_S,
    RequestKind.STORE: STRAGGLER_TIMEOUT_S,
}
# To ask others costs them work, so it is not done lightly. The others bound only what is waited for from nodes
# that are quiet or slow.
_FLOORS_S = dict.fromkeys(RequestKind, SLOW_FLOOR_S) | {RequestKind.READ: HEDGE_FLOOR_S}


class LatencyObserver(Protocol):
    def answer_time(self, peer: str, cls: str, seconds: float) -> None: ...

    def late_after(self, cls: str, seconds: float) -> None: ...

    def peer_slow(self, peer: str, is_slow: bool) -> None: ...


class _Samples:
    """The newest answers of one node and class."""

    __slots__ = ("count", "evaluated", "seconds", "streak")

    def __init__(self) -> None:
        self.seconds: deque[float] = deque(maxlen=SPEED_SAMPLES)
        self.count = 0
        self.evaluated = 0  # of `count`, when they were last judged
        self.streak = 0


class LatencyTracker:
    def __init__(self, clock: Clock, site_of: Callable[[str], str] = lambda _node: "") -> None:
        self._clock = clock
        self._site_of = site_of
        self._answers = {
            work: defaultdict[str, _Samples](_Samples) for work in RequestKind
        }  # by node
        self._bounds_s: dict[RequestKind, dict[str, float]] = {
            work: {} for work in RequestKind
        }  # by site
        self._slow_until: dict[tuple[str, RequestKind], float] = {}
        self.slow: frozenset[str] = frozenset()  # as of the last judgement

    def note(self, work: RequestKind, node: str, seconds: float) -> None:
        """An answer came."""
        answers = self._answers[work][node]
        answers.seconds.append(seconds)
        answers.count += 1

    def is_slow(self, node: str) -> bool:
        """As of the last judgement."""
        return node in self.slow

    def late_after_s(self, work: RequestKind, nodes: Iterable[str] | None = None) -> float:
        """How long to wait for an answer before others are asked or it is done without.

        `nodes`: those that are waited for, since the farthest of them counts; None: any.
        """
        known = self._bounds_s[work]
        sites, ceiling_s = known if nodes is None else map(self._site_of, nodes), CEILINGS_S[work]
        return max(map(known.get, sites, repeat(ceiling_s)), default=ceiling_s)

    def evaluate(self, observer: LatencyObserver) -> None:
        """Twice a second."""
        now = self._clock.monotonic()
        for work, by_node in self._answers.items():
            usual = {n: statistics.median(a.seconds) for n, a in by_node.items() if a.seconds}
            if len(usual) < 2:
                continue
            others_s = statistics.median_low(usual.values())
            for site in dict.fromkeys(map(self._site_of, usual)):
                there = {node: s for node, s in usual.items() if self._site_of(node) == site}
                self._evaluate_site(work, site, there, others_s, now)
            observer.late_after(work, self.late_after_s(work))
            for node, usual_s in usual.items():
                observer.answer_time(node, work, usual_s)
        self.slow = frozenset(n for (n, _), until in self._slow_until.items() if until > now)
        for node in set().union(*self._answers.values()):
            observer.peer_slow(node, node in self.slow)

    def _evaluate_site(
        self, work: RequestKind, site: str, usual: Mapping[str, float], others_s: float, now: float
    ) -> None:
        """`usual`: what each node of the site usually takes; `others_s`: what is typical of all nodes."""
        by_node = self._answers[work]
        typical_s = statistics.median_low(usual.values())
        slowest = statistics.median_low(max(by_node[node].seconds) for node in usual)
        bound_s = min(CEILINGS_S[work], max(_FLOORS_S[work], _LATE_FACTOR * slowest))
        self._bounds_s[work][site] = bound_s
        for node, usual_s in usual.items():
            answers = by_node[node]
            if answers.count - answers.evaluated < _FEWEST:
                continue
            answers.evaluated = answers.count
            # The typical node may be this one, whose answers need no round trip.
            if usual_s <= max(typical_s + SLOW_FLOOR_S, SLOW_FACTOR * typical_s, others_s):
                answers.streak = 0
                self._slow_until.pop((node, work), None)
                continue
            answers.streak += 1
            if answers.streak >= _STREAK:
                self._slow_until[node, work] = now + SLOW_KEEP_S
