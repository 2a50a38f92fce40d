"""Tests `LatencyTracker`, which detects slow nodes and sets the delay for hedged requests."""

from __future__ import annotations

from node.base.limits import HEDGE_CEILING_S, HEDGE_FLOOR_S, SLOW_KEEP_S
from node.cluster.quorum.latency_tracker import LatencyTracker, RequestKind
from node.runtime.observe.metrics import Metrics

NODES = ("a", "b", "c", "d")


class Clock:
    now_s = 100.0

    def monotonic(self) -> float:
        return self.now_s

    def now(self) -> float:
        return self.now_s

    async def sleep(self, seconds: float) -> None:
        raise AssertionError(seconds)


class LatencyHarness:
    def __init__(self, sites: str = "    ") -> None:
        """`sites` has one character per node."""
        self.clock = Clock()
        self.latencies = LatencyTracker(
            self.clock, dict(zip(NODES, sites, strict=True)).__getitem__
        )
        self.metrics = Metrics(clock=self.clock)

    def run(self, evaluations: int, **seconds: float) -> None:
        """Runs `evaluations` rounds of ten responses per node. The default latency is 1 ms, and 0 means no
        responses.
        """
        for _ in range(evaluations):
            for node in NODES:
                took_s = seconds.get(node, 0.001)
                for _ in range(10 if took_s else 0):
                    self.latencies.record_latency(RequestKind.READ, node, took_s)
            self.clock.now_s += 0.5
            self.latencies.update_slow_nodes(self.metrics.quorum)

    def slow(self) -> list[str]:
        return [node for node in NODES if self.latencies.is_slow(node)]


def test_a_node_that_takes_ten_times_as_long_is_known_in_a_few_seconds() -> None:
    world = LatencyHarness()
    world.run(10)
    assert world.slow() == []
    world.run(10, b=0.01)
    assert world.slow() == ["b"]
    assert 'holdfast_peer_slow{peer="b"} 1.0' in world.metrics.render().decode()


def test_brief_pause_marks_no_node_slow() -> None:
    world = LatencyHarness()
    world.run(10)
    world.run(2, b=0.5)
    world.run(10)
    assert world.slow() == []


def test_a_round_trip_does_not_make_the_only_neighbour_slow():
    world = LatencyHarness(sites="xxyy")
    world.run(20, a=0.0007, b=0.0022, c=0, d=0)
    assert world.slow() == []
    world.run(20, a=0.0007, b=0.005, c=0, d=0)
    assert world.slow() == ["b"]


def test_all_nodes_slow_means_none_is() -> None:
    world = LatencyHarness()
    world.run(20, a=0.1, b=0.12, c=0.09, d=0.11)
    assert world.slow() == []


def test_slow_node_is_retried_and_marked_again_if_still_slow() -> None:
    world = LatencyHarness()
    world.run(10, b=0.01)
    world.run(int(2 * SLOW_KEEP_S) + 1, b=0)  # it receives no requests
    assert world.slow() == []
    world.run(1, b=0.01)
    assert world.slow() == ["b"]
    world.run(int(2 * SLOW_KEEP_S) + 1, b=0.001)
    assert world.slow() == []


def test_hedge_delay_follows_typical_latency() -> None:
    world = LatencyHarness()
    assert world.latencies.adaptive_timeout_s(RequestKind.READ) == HEDGE_CEILING_S
    world.run(10, b=0.2)
    assert world.latencies.adaptive_timeout_s(RequestKind.READ) == HEDGE_FLOOR_S
    world.run(10, a=0.03, b=0.2, c=0.03, d=0.03)
    assert world.latencies.adaptive_timeout_s(RequestKind.READ) == 0.06
    world.run(10, a=0.3, b=0.3, c=0.3, d=0.3)
    assert world.latencies.adaptive_timeout_s(RequestKind.READ) == HEDGE_CEILING_S


def test_site_latency_marks_no_node_slow_and_extends_the_hedge_delay() -> None:
    world = LatencyHarness("xxyy")
    world.run(20, c=0.041, d=0.043)
    assert world.slow() == []
    assert world.latencies.adaptive_timeout_s(RequestKind.READ, "b") == HEDGE_FLOOR_S
    assert world.latencies.adaptive_timeout_s(RequestKind.READ, "bc") == 2 * 0.041
    world.run(10, c=0.041, d=0.4)
    assert world.slow() == ["d"]


def test_a_near_node_is_not_slow_while_it_is_faster_than_the_far_ones() -> None:
    world = LatencyHarness("xxyy")
    world.run(20, b=0.02, c=0.041, d=0.041)
    assert world.slow() == []
    world.run(10, b=0.06, c=0.041, d=0.041)
    assert world.slow() == ["b"]
