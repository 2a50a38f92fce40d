"""Tests that peers are polled for status reports rarely, unless the status is viewed or repair is active."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from node.app.status.exchange import StatusExchange
from node.app.status.reports import NodeReport
from node.base.limits import STATUS_REPORT_IDLE_INTERVAL_S, STATUS_REPORT_INTERVAL_S
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus

PEERS = ("b:1", "c:1")


class Node:
    """The parts of a node that `StatusExchange` uses, with `now` as the clock."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.asked = 0
        self.facts = NodeReport(())
        self.core = self.formation = self
        self.maintenance = None
        self.health = None
        self.settings = SimpleNamespace(node="a:1", volumes=(), alert_urls=())
        self.membership = SimpleNamespace(online_peers=lambda: PEERS)
        self.dispatcher = SimpleNamespace(local_drives=lambda: ())
        self.clock = SimpleNamespace(monotonic=lambda: self.now)
        self.guard = SimpleNamespace(pacer=SimpleNamespace(wake=lambda: None))
        self.peers = SimpleNamespace(call=self._call)

    def _call(self, *_: Any, **__: Any) -> asyncio.Future[bytes]:
        self.asked += 1
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        answer.set_result(msgspec.msgpack.encode(self.facts))
        return answer


async def rounds(facts: StatusExchange, node: Node, seconds: float) -> int:
    """Advances the clock and returns the number of polling rounds."""
    before = node.asked
    for _ in range(round(seconds / STATUS_REPORT_INTERVAL_S)):
        node.now += STATUS_REPORT_INTERVAL_S
        await facts.poll_peers(node.now + 2)
    return (node.asked - before) // len(PEERS)


@pytest.fixture
def node() -> Node:
    return Node()


async def test_idle_cluster_is_polled_rarely(node: Node) -> None:
    facts = StatusExchange(node)  # type: ignore[arg-type]
    await facts.poll_peers(node.now + 2)
    assert node.asked == len(PEERS), "the first round is immediate"
    assert await rounds(facts, node, 10 * STATUS_REPORT_IDLE_INTERVAL_S) == 10


async def test_viewing_the_status_increases_the_poll_rate(node: Node) -> None:
    facts = StatusExchange(node)  # type: ignore[arg-type]
    await rounds(facts, node, 20)
    facts.record_status_viewed()
    assert await rounds(facts, node, STATUS_REPORT_IDLE_INTERVAL_S - STATUS_REPORT_INTERVAL_S) == 4
    facts.record_status_viewed()
    assert await rounds(facts, node, STATUS_REPORT_IDLE_INTERVAL_S - STATUS_REPORT_INTERVAL_S) == 4


@pytest.mark.parametrize("wrong", [{"queue": 1}, {"undecided": 1, "undecided_oldest_s": 10}])
async def test_active_repair_increases_the_poll_rate(node: Node, wrong: dict[str, int]) -> None:
    facts = StatusExchange(node)  # type: ignore[arg-type]
    node.facts = NodeReport((), **wrong)
    assert await rounds(facts, node, 20) == 20
    node.facts = NodeReport((), undecided=30, undecided_oldest_s=1)  # writes in flight
    assert await rounds(facts, node, 20) <= 5


async def test_online_peer_without_a_report_is_polled_immediately(node: Node) -> None:
    facts = StatusExchange(node)  # type: ignore[arg-type]
    node.membership.online_peers = lambda: PEERS[:1]
    await rounds(facts, node, 5)
    node.membership.online_peers = lambda: PEERS
    before = node.asked
    node.now += STATUS_REPORT_INTERVAL_S
    await facts.poll_peers(node.now + 2)
    assert node.asked - before == len(PEERS)


@pytest.mark.parametrize(("left_out", "state"), [(True, "unformatted"), (False, "starting")])
def test_empty_drive_is_reported_unformatted_only_if_bootstrap_skipped_it(
    node: Node, left_out: bool, state: str
) -> None:
    drive = LocalDriveStatus(
        index=1,
        path="/b",
        label="0-1",
        drive_id=b"",
        state=DriveState.UNFORMATTED,
        detail="",
        usage=None,
        checked_at=0.0,
    )
    node.dispatcher = SimpleNamespace(local_drives=lambda: (drive,))
    node.bootstrap = SimpleNamespace(left_empty={1} if left_out else set())
    (reported,) = StatusExchange(node).local.build_report().drives  # type: ignore[arg-type]
    assert reported.state == state
