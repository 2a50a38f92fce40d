"""Tests the failure detector and membership with a manual clock, without a loop, threads or network."""

from __future__ import annotations

import math
import random
from collections.abc import Callable

import pytest

from node.cluster.rpc.auth import ClusterKeys, IncarnationTable
from node.cluster.rpc.errors import (
    BAD_MESSAGE,
    STALE_INCARNATION,
    UNKNOWN_NODE,
    WRONG_SECRET,
    WRONG_TARGET,
    PeerRefused,
)
from node.cluster.rpc.link import NodeCredentials
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.cluster.state.failure_detector import DetectorTimeouts, FailureDetector, PeerStatus
from node.cluster.state.membership import TICK_S, Membership
from node.runtime.guard.breaker import BreakerState
from node.runtime.guard.guard import Guard
from tests.unit.cluster.state.idle_peers import Links
from tests.unit.runtime.guard.guard_harness import NoJitterRng, RecordingObserver

RULES = DetectorTimeouts()


# ---- the detector -------------------------------------------------------------------------------------------
def beating(
    until_s: float, gaps: Callable[[], float] = lambda: 0.5
) -> tuple[FailureDetector, float]:
    detector = FailureDetector(RULES, 0.0)
    now = 0.0
    while now < until_s:
        now += gaps()
        detector.record_heartbeat(now, 0.0, 0.0)
    return detector, now


def silence(detector: FailureDetector, since: float) -> dict[PeerStatus, float]:
    """Returns the seconds without heartbeats after which each status began, sampled every 100 ms."""
    began: dict[PeerStatus, float] = {}
    for tick in range(60):
        status = detector.update_status(since + tick * TICK_S)
        began.setdefault(status, round(tick * TICK_S, 3))
    return began


def test_unresponsive_peer_is_suspect_within_two_seconds_and_offline_within_three() -> None:
    detector, last = beating(30.0)
    assert silence(detector, last) == {
        PeerStatus.UP: 0.0,
        PeerStatus.SUSPECT: 1.5,
        PeerStatus.DEAD: 2.5,
    }


def test_irregular_heartbeats_extend_timeouts_within_their_limits() -> None:
    rng = random.Random(1)
    detector, last = beating(120.0, lambda: rng.choice((0.1, 0.2, 1.6)))
    began = silence(detector, last)
    assert 1.5 < began[PeerStatus.SUSPECT] <= 2.0
    assert 2.5 < began[PeerStatus.DEAD] <= 3.0


@pytest.mark.parametrize("seed", range(5))
def test_overloaded_peer_is_not_declared_offline(seed: int) -> None:
    rng = random.Random(seed)
    detector = FailureDetector(RULES, 0.0)
    now = next_beat = 0.0
    for _ in range(36_000):  # an hour of ticks
        now += TICK_S
        if now >= next_beat:
            detector.record_heartbeat(now, rng.uniform(0.0, 0.5), 0.3)
            next_beat = now + 0.5 + min(1.7, rng.expovariate(3.0))
        assert detector.update_status(now) is not PeerStatus.DEAD


def test_local_pause_is_not_blamed_on_the_peer() -> None:
    detector, last = beating(10.0)
    back = last + 30.0
    detector.compensate_for_local_stall(30.0, back)
    assert detector.update_status(back) is PeerStatus.UP
    assert detector.update_status(back + 2.6) is PeerStatus.DEAD, "missed heartbeats count again"


def test_reported_loop_lag_determines_the_status() -> None:
    detector, now = beating(10.0)
    for lag_s, status in ((0.4, PeerStatus.UP), (1.6, PeerStatus.SUSPECT), (3.0, PeerStatus.DEAD)):
        detector.record_heartbeat(now, lag_s, 0.1)
        assert detector.update_status(now) is status
    assert detector.record_heartbeat(now + 0.5, 3.5, 0.1) is PeerStatus.DEAD
    assert detector.record_heartbeat(now + 1.0, 0.0, 0.1) is PeerStatus.UP


def test_peer_that_receives_nothing_from_us_is_offline() -> None:
    detector, now = beating(10.0)
    detector.record_heartbeat(now, 0.0, 2.6)
    assert detector.update_status(now) is PeerStatus.DEAD
    detector.record_heartbeat(now + 1, 0.0, 0.2)
    assert detector.update_status(now + 1) is PeerStatus.UP


def test_new_contact_has_a_grace_period() -> None:
    fresh = FailureDetector(RULES, 100.0)
    assert fresh.record_heartbeat(100.2, 0.0, 3600.0) is PeerStatus.UP
    thawed, now = beating(10.0)
    thawed.compensate_for_local_stall(60.0, now + 60.0)
    thawed.record_heartbeat(now + 60.1, 0.0, 60.0)
    assert thawed.update_status(now + 60.1) is PeerStatus.UP


def test_other_messages_keep_a_peer_online_but_do_not_revive_it() -> None:
    detector, now = beating(10.0)
    for _ in range(10):
        now += 1.0
        detector.last_activity_at = now
        assert detector.update_status(now) is PeerStatus.UP
    assert detector.update_status(now + 3.0) is PeerStatus.DEAD
    detector.last_activity_at = now + 3.1
    assert detector.update_status(now + 3.1) is PeerStatus.DEAD
    assert detector.record_heartbeat(now + 3.2, 0.0, 0.0) is PeerStatus.UP


def test_suspicion_grows_from_zero_to_one() -> None:
    detector, now = beating(10.0)
    steps = [detector.suspicion_level(now + s) for s in (0.0, 0.5, 1.5, 2.4)]
    assert steps == sorted(steps) and steps[0] == 0.0 and steps[-1] < 1.0
    assert detector.suspicion_level(now + 100) == 1.0
    assert FailureDetector(RULES, 0.0).suspicion_level(0.0) == 1.0


# ---- the membership -----------------------------------------------------------------------------------------
class ManualClock:
    """A clock that the test advances."""

    def __init__(self) -> None:
        self.now_s = 1000.0

    def monotonic(self) -> float:
        return self.now_s

    def now(self) -> float:
        return self.now_s

    async def sleep(self, seconds: float) -> None:
        raise AssertionError


NAMES = ("n1:9002", "n2:9002", "n3:9002", "n4:9002")


class Node:
    def __init__(
        self,
        name: str,
        clock: ManualClock,
        incarnation: int = 1,
        secret: bytes = b"secret",
        **former: bytes,
    ) -> None:
        self.name = name
        self.links = Links()
        self.notes = RecordingObserver()
        self.changes: list[tuple[str, PeerStatus, PeerStatus]] = []
        self.membership = Membership(
            me=NodeCredentials(
                node=name, incarnation=incarnation, keys=ClusterKeys(secret, **former)
            ),
            peers=tuple(each for each in NAMES if each != name),
            links=self.links,
            clock=clock,
            observer=self.notes,
            incarnations=IncarnationTable(),
        )
        self.membership.add_peer_status_listener(lambda *change: self.changes.append(change))

    def status(self, peer: str) -> PeerStatus:
        return self.membership.peer_state(peer).status


def talk(clock: ManualClock, seconds: float, *nodes: Node) -> None:
    """Advances time, exchanging heartbeats between all `nodes` every half second."""
    for tick in range(round(seconds / TICK_S)):
        clock.now_s += TICK_S
        for node in nodes:
            node.membership.update_peer_statuses()
        if tick % 5 == 0:
            for sender in nodes:
                for receiver in nodes:
                    if sender is not receiver:
                        beat(sender, receiver)


def beat(sender: Node, receiver: Node) -> None:
    to = receiver.name
    answer = receiver.membership.handle_heartbeat(sender.membership.make_heartbeat(to))
    sender.membership.on_heartbeat_response(to, answer, 0.001)


def pair(clock: ManualClock) -> tuple[Node, Node]:
    return Node(NAMES[0], clock), Node(NAMES[1], clock)


def test_second_node_sends_heartbeats_only_if_it_receives_none() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    to_a, to_b = NAMES[0], NAMES[1]
    assert b.membership.make_heartbeat_if_due(to_a)
    for _ in range(3):
        clock.now_s += 0.5
        assert a.membership.make_heartbeat_if_due(to_b)
        beat(a, b)
        clock.now_s += 0.1
        assert b.membership.make_heartbeat_if_due(to_a) == b""
    clock.now_s += 0.6  # no heartbeat arrived in time
    assert b.membership.make_heartbeat_if_due(to_a)


def test_peer_is_online_after_heartbeats_and_unknown_before() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    assert a.membership.online_peers() == ()
    talk(clock, 10.0, a, b)
    assert a.membership.online_peers() == ("n2:9002",)
    assert a.status("n3:9002") is PeerStatus.UNKNOWN
    assert not a.membership.is_offline("n3:9002")
    assert a.changes == [("n2:9002", PeerStatus.UNKNOWN, PeerStatus.UP)]
    assert a.links.log == ["returned n2:9002"] and a.links.kicks > 10
    assert ("n2:9002", True) in a.notes.peers
    assert a.membership.peer_state("n2:9002").since_s == pytest.approx(9.9, abs=0.3)


def test_node_is_offline_within_three_seconds_and_online_with_its_first_heartbeat() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    talk(clock, 10.0, a, b)
    cut = clock.now_s
    talk(clock, 3.0, a)
    assert a.changes[1:] == [
        ("n2:9002", PeerStatus.UP, PeerStatus.SUSPECT),
        ("n2:9002", PeerStatus.SUSPECT, PeerStatus.DEAD),
    ]
    assert a.membership.peer_state("n2:9002").since_s <= clock.now_s - cut
    assert a.membership.is_offline("n2:9002") and a.membership.online_peers() == ()
    assert a.links.log == ["returned n2:9002", "lost n2:9002"]
    again = Node(NAMES[1], clock, incarnation=2)
    beat(again, a)
    assert a.status("n2:9002") is PeerStatus.UP
    assert a.links.log[-1] == "returned n2:9002"
    assert a.membership.peer_state("n2:9002").incarnation == 2


def test_brief_stall_does_not_take_a_peer_offline_before_its_heartbeat_is_read() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    talk(clock, 10.1, a, b)
    talk(clock, 2.3, a)
    clock.now_s += 0.3
    a.membership.update_peer_statuses()
    assert a.status("n2:9002") is PeerStatus.SUSPECT
    talk(clock, 0.1, a)
    assert a.status("n2:9002") is PeerStatus.DEAD


@pytest.mark.parametrize("stall_s", [2.0, 3.0, 12.0, 3600.0])
def test_heartbeat_that_is_read_before_the_late_tick_blames_no_peer(stall_s: float) -> None:
    clock = ManualClock()
    a, b = pair(clock)
    talk(clock, 10.0, a, b)
    clock.now_s += stall_s
    b.membership.update_peer_statuses()
    a.membership.handle_heartbeat(b.membership.make_heartbeat("n1:9002"))
    a.membership.update_peer_statuses()
    assert a.changes[1:] == []


def test_fast_restart_is_reported_as_offline_then_online() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    talk(clock, 10.0, a, b)
    again = Node(NAMES[1], clock, incarnation=2)
    beat(again, a)
    assert a.changes[1:] == [
        ("n2:9002", PeerStatus.UP, PeerStatus.DEAD),
        ("n2:9002", PeerStatus.DEAD, PeerStatus.UP),
    ]
    with pytest.raises(PeerRefused) as refused:
        beat(b, a)
    assert refused.value.reason == STALE_INCARNATION


def test_versions_travel_with_heartbeats() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    b.membership.set_heartbeat_value("identity", 7)
    b.membership.set_heartbeat_value("config", 2)
    talk(clock, 1.0, a, b)
    assert a.membership.peer_state("n2:9002").versions == {"identity": 7, "config": 2}
    b.membership.set_heartbeat_value("identity", 8)
    talk(clock, 1.0, a, b)
    assert a.membership.peer_state("n2:9002").versions == {"identity": 8, "config": 2}


def test_blocked_loop_reports_its_lag_and_blames_no_peer() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    talk(clock, 10.0, a, b)
    clock.now_s += 20.0  # a's loop is blocked, but not its heartbeat thread
    sealed = a.membership.make_heartbeat("n2:9002")
    assert a.membership.event_loop_lag_s == pytest.approx(20.0, abs=0.2)
    b.membership.update_peer_statuses()
    b.membership.handle_heartbeat(sealed)
    b.membership.update_peer_statuses()
    assert b.membership.is_offline("n1:9002")
    a.membership.update_peer_statuses()
    assert a.status("n2:9002") is PeerStatus.UP
    talk(clock, 1.0, a, b)
    assert b.status("n1:9002") is PeerStatus.UP and a.status("n2:9002") is PeerStatus.UP


def test_one_way_partition_is_offline_on_both_sides() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    talk(clock, 10.0, a, b)
    for tick in range(35):  # messages from a are lost; those from b arrive
        clock.now_s += TICK_S
        a.membership.update_peer_statuses()
        b.membership.update_peer_statuses()
        if tick % 5 == 0:
            a.membership.handle_heartbeat(b.membership.make_heartbeat("n1:9002"))
    assert b.membership.is_offline("n1:9002")
    assert a.membership.is_offline("n2:9002")
    talk(clock, 1.5, a, b)
    assert a.status("n2:9002") is PeerStatus.UP and b.status("n1:9002") is PeerStatus.UP


def test_traffic_keeps_a_peer_online() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    talk(clock, 10.0, a, b)
    for _ in range(10):
        talk(clock, 1.0, a)
        a.links.on_traffic("n2:9002")
    assert a.status("n2:9002") is PeerStatus.UP
    a.links.on_traffic("unknown:9002")


def test_replayed_heartbeats_are_ignored() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    recorded = b.membership.make_heartbeat("n1:9002")
    a.membership.handle_heartbeat(recorded)
    talk(clock, 1.0, a, b)
    for _ in range(10):
        talk(clock, 0.5, a)
        a.membership.handle_heartbeat(recorded)
    assert a.membership.is_offline("n2:9002")


@pytest.mark.parametrize(
    ("sender", "to", "secret", "reason"),
    [
        ("n2:9002", "n1:9002", b"another", WRONG_SECRET),
        ("n2:9002", "n3:9002", b"secret", WRONG_TARGET),
        ("n5:9002", "n1:9002", b"secret", UNKNOWN_NODE),
    ],
)
def test_heartbeats_that_are_not_for_us_are_refused_and_counted(
    sender: str, to: str, secret: bytes, reason: str
) -> None:
    clock = ManualClock()
    a = Node(NAMES[0], clock)
    other = Node(sender, clock, secret=secret)
    with pytest.raises(PeerRefused) as refused:
        a.membership.handle_heartbeat(other.membership.make_heartbeat(to))
    assert refused.value.reason == reason
    assert a.membership.refused == {reason: 1}
    assert a.membership.online_peers() == ()


@pytest.mark.parametrize("junk", [b"", b"\xff\xff\xff", b"\x0a\x02\xff\xff", bytes(100)])
def test_junk_is_refused(junk: bytes) -> None:
    a = Node(NAMES[0], ManualClock())
    with pytest.raises(PeerRefused) as refused:
        a.membership.handle_heartbeat(junk)
    assert refused.value.reason in (BAD_MESSAGE, WRONG_SECRET)
    a.membership.on_heartbeat_response("n2:9002", junk, 0.001)
    assert a.membership.online_peers() == ()


def test_heartbeats_work_during_secret_rotation() -> None:
    clock = ManualClock()
    a, b = Node(NAMES[0], clock, secret=b"new", previous=b"secret"), Node(NAMES[1], clock)
    a.membership.handle_heartbeat(b.membership.make_heartbeat("n1:9002"))
    b.membership.handle_heartbeat(a.membership.make_heartbeat("n2:9002"))
    assert (a.status("n2:9002"), b.status("n1:9002")) == (PeerStatus.UP, PeerStatus.UP)


def test_previous_secret_is_refused_after_rotation() -> None:
    clock = ManualClock()
    a, b = Node(NAMES[0], clock, secret=b"new"), Node(NAMES[1], clock)
    for sender, receiver, name in ((a, b, "n2:9002"), (b, a, "n1:9002")):
        with pytest.raises(PeerRefused) as refused:
            receiver.membership.handle_heartbeat(sender.membership.make_heartbeat(name))
        assert refused.value.reason == WRONG_SECRET


def test_a_heartbeat_may_not_try_many_secrets() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    sealed = pb.Sealed()
    sealed.ParseFromString(b.membership.make_heartbeat("n1:9002"))
    sealed.macs[:] = [*(bytes(32) for _ in range(5)), *sealed.macs]
    with pytest.raises(PeerRefused):
        a.membership.handle_heartbeat(sealed.SerializeToString())


def test_errors_open_breakers_only_as_far_as_a_quorum_can_spare() -> None:
    clock = ManualClock()
    nodes = [Node(name, clock) for name in NAMES]
    talk(clock, 2.0, *nodes)
    a = nodes[0]
    guard = Guard(clock, NoJitterRng())
    guard.set_breaker_open_veto(lambda target: a.membership.may_open_circuit_breaker(target, guard))
    targets = [guard.get_target("peer", name, "fast") for name in NAMES[1:]]
    for target in targets:
        for _ in range(5):
            target.breaker.record_failure(0, clock.now_s, 0.0)
    assert [t.breaker.state for t in targets] == [
        BreakerState.OPEN,
        BreakerState.CLOSED,
        BreakerState.CLOSED,
    ], "one of four may go, a second would cost the quorum"
    drive = guard.get_target("drive", "disk1", "drive")
    for _ in range(3):
        drive.breaker.record_failure(0, clock.now_s, 0.0)
    assert drive.breaker.state is BreakerState.OPEN
    talk(clock, 4.0, *[n for n in nodes if n is not nodes[2]])
    assert a.membership.is_offline(NAMES[2])
    targets[1].breaker.record_failure(0, clock.now_s, 0.0)
    assert targets[1].breaker.state is BreakerState.OPEN, "a dead peer's breaker is not held closed"
    assert math.isfinite(targets[1].breaker.seconds_until_probe(clock.now_s))


# ---- a slow cluster -----------------------------------------------------------------------------------------
def respond_slowly(
    clock: ManualClock, seconds: float, node: Node, rtts_s: dict[Node, float]
) -> None:
    """Advances time, while each peer in `rtts_s` responds to `node` every half second with its round-trip time."""
    for tick in range(round(seconds / TICK_S)):
        clock.now_s += TICK_S
        node.membership.update_peer_statuses()
        for peer, rtt_s in rtts_s.items() if tick % 5 == 0 else ():
            response = peer.membership.handle_heartbeat(node.membership.make_heartbeat(peer.name))
            node.membership.on_heartbeat_response(peer.name, response, rtt_s)
        for peer in rtts_s:
            peer.membership.update_peer_statuses()


@pytest.mark.parametrize(
    ("rtts_s", "low_s", "high_s"),
    [
        pytest.param((0.4, 0.4, 0.4), 2.0, 3.0, id="a little late"),
        pytest.param((0.001, 0.001, 5.0), 2.0, 3.0, id="one slow peer"),
        pytest.param((0.001, 1.5, 1.5), 5.0, 8.0, id="no fast majority"),
        pytest.param((14.0, 14.0, 14.0), 12.0, 15.0, id="the limit"),
    ],
)
def test_timeouts_grow_only_with_a_delay_that_no_majority_avoids(
    rtts_s: tuple[float, ...], low_s: float, high_s: float
) -> None:
    clock = ManualClock()
    a, *peers = (Node(name, clock) for name in NAMES)
    responding = dict(zip(peers, rtts_s, strict=True))
    respond_slowly(clock, 10.0, a, responding)
    del responding[peers[2]]
    respond_slowly(clock, low_s, a, responding)
    assert not a.membership.is_offline(NAMES[3])
    respond_slowly(clock, high_s - low_s, a, responding)
    assert a.membership.is_offline(NAMES[3])


@pytest.mark.parametrize(("stalls", "is_offline"), [(1, True), (3, False)])
def test_only_repeated_local_stalls_extend_timeouts(stalls: int, is_offline: bool) -> None:
    clock = ManualClock()
    a, b = pair(clock)
    for _ in range(stalls):
        talk(clock, 2.0, a, b)
        clock.now_s += 2.0
    talk(clock, 1.0, a, b)
    talk(clock, 3.0, a)
    assert a.membership.is_offline(NAMES[1]) is is_offline


def test_node_that_only_responds_learns_the_round_trip_from_its_peer() -> None:
    clock = ManualClock()
    a, b = pair(clock)
    respond_slowly(clock, 5.0, a, {b: 1.5})
    assert b.membership.delay_s == 1.5
