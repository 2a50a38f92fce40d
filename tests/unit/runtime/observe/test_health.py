"""Tests liveness, readiness and cluster health, which a node computes from its local state."""

from __future__ import annotations

import itertools
from types import SimpleNamespace
from typing import Any

import pytest

from node.app.status.health import build_health_snapshot
from node.runtime.observe.health import ClusterSnapshot, HealthChecks, SetLayout, evaluate_sets

NODES = ("n1:9002", "n2:9002", "n3:9002", "n4:9002")
EIGHT = SetLayout(index=0, k=8, drives=dict.fromkeys(NODES, 4))
TWELVE = SetLayout(index=0, k=12, drives=dict.fromkeys(NODES, 4))


def snap(down: int = 0, layout: SetLayout = EIGHT, **changes: object) -> ClusterSnapshot:
    values: dict[str, object] = {
        "me": NODES[0],
        "nodes": NODES,
        "alive": frozenset(NODES[: len(NODES) - down]),
        "sets": (layout,),
    }
    return ClusterSnapshot(**(values | changes))  # type: ignore[arg-type]


def checks(seen: ClusterSnapshot) -> HealthChecks:
    return HealthChecks(lambda: seen)


@pytest.mark.parametrize(
    ("layout", "down", "reads", "writes", "can_stop"),
    [
        (EIGHT, 0, True, True, True),
        (EIGHT, 1, True, True, False),
        (EIGHT, 2, True, False, False),
        (EIGHT, 3, False, False, False),
        (TWELVE, 0, True, True, True),
        (TWELVE, 1, True, True, False),
        (TWELVE, 2, False, False, False),
    ],
)
def test_four_nodes(
    layout: SetLayout, down: int, reads: bool, writes: bool, can_stop: bool
) -> None:
    seen = snap(down, layout)
    assert checks(seen).check_read_ready()[0] is reads
    assert checks(seen).check_cluster_read_quorum()[0] is reads
    assert checks(seen).check_write_ready()[0] is writes
    assert checks(seen).check_cluster_write_quorum(False)[0] is writes
    assert checks(seen).check_cluster_write_quorum(True)[0] is can_stop
    assert checks(seen).check_live()[0] is True


def test_a_standby_fails_only_the_checks_that_choose_a_store_for_writes() -> None:
    found = checks(snap(0, is_standby=True))
    assert not found.check_cluster_write_quorum(False)[0]
    assert not found.check_cluster_accepts_uploads()[0]
    assert found.check_read_ready()[0] and found.check_write_ready()[0]
    assert found.check_cluster_read_quorum()[0] and found.check_cluster_write_quorum(True)[0]


def test_tolerances_are_counted_in_drives() -> None:
    found = evaluate_sets(snap(1))[0]
    assert (found.online, found.read_tolerance, found.write_tolerance) == (12, 4, 3)
    found = evaluate_sets(snap(2))[0]
    assert (found.online, found.read_tolerance, found.write_tolerance) == (8, 0, -1)


def test_failed_drives_count_as_offline() -> None:
    seen = snap(1, offline={(NODES[0], 0): 2, (NODES[1], 0): 2})
    assert evaluate_sets(seen)[0].online == 8
    assert checks(seen).check_read_ready()[0] and not checks(seen).check_write_ready()[0]
    # Drives of an offline node are not subtracted twice, and a node cannot lose more drives than it has.
    assert evaluate_sets(snap(1, offline={(NODES[3], 0): 4}))[0].online == 12
    assert evaluate_sets(snap(0, offline={(NODES[3], 0): 9}))[0].online == 12


def test_one_set_without_quorum_fails_the_check_and_is_named() -> None:
    other = SetLayout(index=1, k=8, drives=dict.fromkeys(NODES, 4))
    offline = {(node, 1): 2 for node in NODES} | {(NODES[0], 1): 3}
    seen = snap(0, sets=(EIGHT, other), offline=offline)
    fine, details = checks(seen).check_cluster_write_quorum(False)
    assert not fine
    assert details["reasons"] == ["set 1 needs 2 more drives for writes"]
    assert [s["online"] for s in details["sets"]] == [16, 7]


def test_lost_lock_quorum_blocks_writes_despite_drive_quorum() -> None:
    # Two nodes hold all drives and three hold none, so the set is healthy without a lock quorum.
    nodes = ("a:1", "b:1", "c:1", "d:1", "e:1")
    layout = SetLayout(index=0, k=2, drives={"a:1": 2, "b:1": 2})
    seen = ClusterSnapshot(me="a:1", nodes=nodes, alive=frozenset(nodes[:2]), sets=(layout,))
    assert evaluate_sets(seen)[0].write_tolerance == 1
    fine, details = checks(seen).check_write_ready()
    assert not fine and details["reasons"] == ["1 lock servers are missing for a quorum"]
    assert checks(seen).check_read_ready()[0]


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"identity_ready": False}, "identities are not loaded yet"),
        (
            {"not_ready_reason": "parity differs from the cluster's"},
            "parity differs from the cluster's",
        ),
        ({"sets": ()}, "the cluster is not initialized yet"),
        ({"sets": (), "not_ready_reason": "waiting for n4"}, "waiting for n4"),
    ],
)
def test_not_ready_reason_is_reported(changes: dict[str, object], reason: str) -> None:
    seen = snap(0, **changes)  # type: ignore[arg-type]
    for answer in (checks(seen).check_read_ready(), checks(seen).check_write_ready()):
        assert not answer[0]
        assert answer[1]["reasons"] == [reason]
    assert checks(seen).check_live()[0]


def test_maintenance_check_fails_while_another_lock_server_recovers() -> None:
    assert checks(snap(lock_servers=4)).check_cluster_write_quorum(True)[0]
    assert checks(snap(lock_servers=3)).check_cluster_write_quorum(False)[0]
    fine, details = checks(snap(lock_servers=3)).check_cluster_write_quorum(True)
    assert not fine and "1 lock servers are missing for a quorum" in details["reasons"]


def test_unready_node_can_report_a_healthy_cluster() -> None:
    seen = snap(0, not_ready_reason="stopping")
    assert (
        checks(seen).check_cluster_write_quorum(False)[0]
        and checks(seen).check_cluster_read_quorum()[0]
    )
    assert not checks(seen).check_read_ready()[0]


def test_single_node() -> None:
    layout = SetLayout(index=0, k=2, drives={"n": 4})
    for offline, reads, writes in (
        (0, True, True),
        (1, True, True),
        (2, True, False),
        (3, False, False),
    ):
        seen = ClusterSnapshot(
            me="n",
            nodes=("n",),
            alive=frozenset({"n"}),
            sets=(layout,),
            offline={("n", 0): offline},
        )
        assert (checks(seen).check_read_ready()[0], checks(seen).check_write_ready()[0]) == (
            reads,
            writes,
        ), offline
        assert not checks(seen).check_cluster_write_quorum(True)[0]


def test_more_failures_never_improve_health() -> None:
    for k, down in itertools.product(range(8, 17), range(4)):
        layout = SetLayout(index=0, k=k, drives=dict.fromkeys(NODES, 4))
        now, later = snap(down, layout), snap(min(down + 1, 3), layout)
        for check in (
            HealthChecks.check_read_ready,
            HealthChecks.check_write_ready,
            HealthChecks.check_cluster_read_quorum,
        ):
            assert check(checks(now))[0] >= check(checks(later))[0]
        # Write readiness implies read readiness.
        assert checks(now).check_read_ready()[0] >= checks(now).check_write_ready()[0]


def test_a_snapshot_without_its_own_node_is_refused() -> None:
    with pytest.raises(AssertionError):
        snap(0, alive=frozenset(NODES[1:]))


def test_each_health_request_takes_a_new_snapshot() -> None:
    down = [0]
    found = HealthChecks(lambda: snap(down[0]))
    assert found.check_write_ready()[0] and found.check_cluster_write_quorum(True)[0]
    down[0] = 2
    assert (
        not found.check_write_ready()[0]
        and found.check_read_ready()[0]
        and found.check_cluster_read_quorum()[0]
    )
    assert found.check_live()[0]


def test_peer_with_heartbeats_but_no_link_does_not_count_for_reads() -> None:
    """Heartbeats use a separate connection, so a read sent to such a peer would fail immediately."""
    names, linked = ("a", "b", "c", "d"), {"b": False, "c": False, "d": False}
    view = SimpleNamespace(
        index=0,
        geometry=SimpleNamespace(k=8),
        node_of=[name for name in names for _ in range(4)],
        members=[
            SimpleNamespace(node=name, slots=range(4 * i, 4 * i + 4))
            for i, name in enumerate(names)
        ],
    )
    node: Any = SimpleNamespace(
        settings=SimpleNamespace(node="a", node_names=names),
        membership=SimpleNamespace(online_peers=lambda: ("b", "c", "d")),
        peers=SimpleNamespace(is_connected=linked.__getitem__, link_failures=dict),
        handshake=SimpleNamespace(incompatible_peers=dict),
        engine=SimpleNamespace(
            cluster=SimpleNamespace(
                nodes=names,
                lock_servers=names,
                views=[view],
                online_slots=lambda _view: frozenset(range(16)),
                rebuilding_slots=lambda _view: frozenset(),
            ),
            count_ready_lock_servers=lambda: 4,
            identity=SimpleNamespace(ready=True),
            write_gate=SimpleNamespace(is_standby=False),
        ),
    )
    node.core = node.formation = node
    node.preparing_reason = ""
    answers = HealthChecks(lambda: build_health_snapshot(node))
    assert not answers.check_read_ready()[0] and not answers.check_write_ready()[0]
    linked["b"] = True
    assert answers.check_read_ready()[0] and not answers.check_write_ready()[0]
    linked["c"] = True
    assert answers.check_write_ready()[0]
