"""Tests each node's recent metrics history and its aggregation across nodes."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from node.app.admin.metrics_history import collect_metrics_history
from node.base.errors import TargetDown
from node.base.limits import HISTORY_COARSE_S, HISTORY_FINE_S, HISTORY_HOURS, HISTORY_MINUTES
from node.runtime.observe.metrics import Metrics
from node.runtime.observe.metrics_history import HistoryPage, IntervalStats, MetricsHistory

BEGAN_S = 1_700_000_000


class Clock:
    def __init__(self) -> None:
        self.at = 0.0
        self.ahead_s = 0.0

    def monotonic(self) -> float:
        return self.at

    def now(self) -> float:
        return BEGAN_S + self.at + self.ahead_s


@pytest.fixture
def clock() -> Clock:
    return Clock()


def test_step_counts_the_events_of_its_interval(clock: Clock) -> None:
    metrics = Metrics()
    past = MetricsHistory(metrics, clock)  # type: ignore[arg-type]
    past.close_finished_intervals()
    metrics.requests.record_request("GetObject", 200, 0.2, 0.004)
    metrics.requests.record_request("PutObject", 503, 0.02)
    metrics.requests.count_received_bytes(70)
    metrics.requests.count_sent_bytes(30)
    metrics.drives.record_sync_duration("/d", 0.002)
    clock.at = HISTORY_FINE_S
    past.close_finished_intervals()
    metrics.requests.record_request("GetObject", 200, 0.2)
    (step,) = past.get_page(coarse=False).steps
    assert (step.at_s, step.seconds) == (BEGAN_S, HISTORY_FINE_S)
    assert (step.requests, step.failed, step.received_bytes, step.sent_bytes) == (2, 1, 70, 30)
    assert sum(step.answers) == 2 and sum(step.syncs) == 1
    assert past.get_page(coarse=True).steps == ()


def test_history_is_bounded_and_survives_pauses_and_clock_changes(clock: Clock) -> None:
    past = MetricsHistory(Metrics(), clock)  # type: ignore[arg-type]
    for _ in range(HISTORY_HOURS * 3600 // 5 + 1000):
        past.close_finished_intervals()
        clock.at += 5
    assert len(past.get_page(coarse=False).steps) == HISTORY_MINUTES * 60 // HISTORY_FINE_S
    assert len(past.get_page(coarse=True).steps) == HISTORY_HOURS * 3600 // HISTORY_COARSE_S
    clock.at += 10 * HISTORY_FINE_S  # the node was paused
    past.close_finished_intervals()
    last, newest = past.get_page(coarse=False).steps[-2:]
    assert newest.at_s - last.at_s == HISTORY_FINE_S and newest.seconds > 10 * HISTORY_FINE_S
    clock.ahead_s = -60.0  # and its clock was set back
    for _ in range(4):
        clock.at += HISTORY_FINE_S
        past.close_finished_intervals()
    times = [step.at_s for step in past.get_page(coarse=False).steps]
    assert times == sorted(set(times))


# ---- aggregation ----------------------------------------------------------------------------------------
def page(*steps: tuple[int, int], ahead_s: int = 0) -> HistoryPage:
    """Builds a page of ten-second steps from (step number, request count) pairs."""
    return HistoryPage(
        BEGAN_S + 100 + ahead_s,
        10,
        tuple(
            IntervalStats(BEGAN_S + ahead_s + 10 * number, 10.0, count, 0, 0, 0, (count, 0), (0, 0))
            for number, count in steps
        ),
    )


def node_with(pages: dict[str, Any], alive: tuple[str, ...]) -> Any:
    def call(peer: str, *_: Any, **__: Any) -> asyncio.Future[bytes]:
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        found = pages.get(peer)
        if isinstance(found, Exception):
            answer.set_exception(found)
        elif found is not None:
            answer.set_result(msgspec.msgpack.encode(found))
        return answer

    node = SimpleNamespace(
        settings=SimpleNamespace(node="a:1"),
        node_names=("a:1", "b:1", "c:1", "d:1"),
        clock=SimpleNamespace(monotonic=lambda: 0.0, now=lambda: BEGAN_S + 100.0),
        membership=SimpleNamespace(
            online_peers=lambda: alive, has_no_recent_traffic=lambda peer: peer == "d:1"
        ),
        peers=SimpleNamespace(call=call),
    )
    return SimpleNamespace(core=node, history=SimpleNamespace(get_page=lambda coarse: pages["a:1"]))


async def test_missing_nodes_are_named_and_gaps_stay_empty() -> None:
    pages = {"a:1": page((0, 10), (1, 20), (4, 40)), "b:1": page((1, 30)), "d:1": None}
    node = node_with(pages, ("b:1", "d:1"))
    found = await collect_metrics_history(node, "", coarse=False, deadline=5.0)
    assert found.nodes == ("a:1", "b:1", "c:1", "d:1")
    assert {each.node: each.reason for each in found.silent} == {
        "c:1": "offline",
        "d:1": "not responding",
    }
    assert found.at_s == tuple(BEGAN_S + 10 * number for number in range(5))
    assert found.heard == (1, 2, 0, 0, 1)
    assert found.requests_per_s == (1.0, 5.0, None, None, 4.0)
    assert found.failed_per_s == (0.0, 0.0, None, None, 0.0)
    assert found.sync_p99_s == (None,) * 5, "no sync was measured"


async def test_clock_skew_is_corrected() -> None:
    pages = {"a:1": page((0, 10)), "b:1": page((0, 10), ahead_s=3600)}
    node = node_with(pages, ("b:1",))
    found = await collect_metrics_history(node, "", coarse=False, deadline=5.0)
    assert (found.at_s, found.requests_per_s) == ((BEGAN_S,), (2.0,))


async def test_a_node_of_an_older_version_is_named() -> None:
    node = node_with({"b:1": TargetDown("no order that is known here")}, ("b:1",))
    found = await collect_metrics_history(node, "b:1", coarse=False, deadline=5.0)
    assert found.at_s == () and found.nodes == ("b:1",)
    assert "no order that is known here" in found.silent[0].reason
