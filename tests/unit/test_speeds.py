"""Who is slow, and when an answer counts as late, from what answers took."""

from __future__ import annotations

from node.limits import HEDGE_CEILING_S, HEDGE_FLOOR_S, SLOW_KEEP_S
from node.observe.metrics import Metrics
from node.quorum.latencies import LatencyTracker, RequestKind

NODES = ("a", "b", "c", "d")


class Clock:
    now_s = 100.0

    def monotonic(self) -> float:
        return self.now_s

    def now(self) -> float:
        return self.now_s

    async def sleep(self, seconds: float) -> None:
        raise AssertionError(seconds)


class World:
    def __init__(self, sites: str = "    ") -> None:
        """`sites`: the one of each node."""
        self.clock = Clock()
        self.latencies = LatencyTracker(
            self.clock, dict(zip(NODES, sites, strict=True)).__getitem__
        )
        self.metrics = Metrics(clock=self.clock)

    def go_on(self, judgements: int, **seconds: float) -> None:
        """Ten answers of each node between two judgements, of 1 ms where nothing else is said; 0: none."""
        for _ in range(judgements):
            for node in NODES:
                took_s = seconds.get(node, 0.001)
                for _ in range(10 if took_s else 0):
                    self.latencies.note(RequestKind.READ, node, took_s)
            self.clock.now_s += 0.5
            self.latencies.evaluate(self.metrics.quorum)

    def slow(self) -> list[str]:
        return [node for node in NODES if self.latencies.is_slow(node)]


def test_a_node_that_takes_ten_times_as_long_is_known_in_a_few_seconds() -> None:
    world = World()
    world.go_on(10)
    assert world.slow() == []
    world.go_on(10, b=0.01)
    assert world.slow() == ["b"]
    assert 'holdfast_peer_slow{peer="b"} 1.0' in world.metrics.render().decode()


def test_one_pause_of_a_busy_machine_makes_nobody_slow() -> None:
    world = World()
    world.go_on(10)
    world.go_on(2, b=0.5)
    world.go_on(10)
    assert world.slow() == []


def test_a_round_trip_does_not_make_the_only_neighbour_slow():
    world = World(sites="xxyy")
    world.go_on(20, a=0.0007, b=0.0022, c=0, d=0)
    assert world.slow() == []
    world.go_on(20, a=0.0007, b=0.005, c=0, d=0)
    assert world.slow() == ["b"]


def test_all_nodes_slow_means_none_is() -> None:
    world = World()
    world.go_on(20, a=0.1, b=0.12, c=0.09, d=0.11)
    assert world.slow() == []


def test_a_slow_node_is_tried_again_and_put_off_at_once_if_it_still_is() -> None:
    world = World()
    world.go_on(10, b=0.01)
    world.go_on(int(2 * SLOW_KEEP_S) + 1, b=0)  # nobody asks it
    assert world.slow() == []
    world.go_on(1, b=0.01)
    assert world.slow() == ["b"]
    world.go_on(int(2 * SLOW_KEEP_S) + 1, b=0.001)
    assert world.slow() == []


def test_the_bound_follows_what_is_usual_and_not_the_slow_one() -> None:
    world = World()
    assert world.latencies.late_after_s(RequestKind.READ) == HEDGE_CEILING_S
    world.go_on(10, b=0.2)
    assert world.latencies.late_after_s(RequestKind.READ) == HEDGE_FLOOR_S
    world.go_on(10, a=0.03, b=0.2, c=0.03, d=0.03)
    assert world.latencies.late_after_s(RequestKind.READ) == 0.06
    world.go_on(10, a=0.3, b=0.3, c=0.3, d=0.3)
    assert world.latencies.late_after_s(RequestKind.READ) == HEDGE_CEILING_S


def test_distance_makes_nobody_slow_and_the_bound_has_it_in_it() -> None:
    world = World("xxyy")
    world.go_on(20, c=0.041, d=0.043)
    assert world.slow() == []
    assert world.latencies.late_after_s(RequestKind.READ, "b") == HEDGE_FLOOR_S
    assert world.latencies.late_after_s(RequestKind.READ, "bc") == 2 * 0.041
    world.go_on(10, c=0.041, d=0.4)
    assert world.slow() == ["d"]


def test_a_near_node_is_not_slow_while_it_is_faster_than_the_far_ones() -> None:
    world = World("xxyy")
    world.go_on(20, b=0.02, c=0.041, d=0.041)
    assert world.slow() == []
    world.go_on(10, b=0.06, c=0.041, d=0.041)
    assert world.slow() == ["b"]
