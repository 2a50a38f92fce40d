"""Tests what `status`, `replication status` and `node` tell the owner of a single node."""

from __future__ import annotations

import json

import pytest

from node.api.admin import models
from node.base.model.single_node import ONLY_NODE, SINGLE_NODE
from tests.unit.cli.commands import CLUSTER, DRIVE, ROOT, Node, node, run

assert node  # a fixture

ONE_SET = {"index": 0, "online": 1, "n": 1, "k": 1, "write_quorum": 1, "margin": 0}
ME = {"name": SINGLE_NODE, "state": "up", "self": True, "rtt_ms": 0.0}
SINGLE = CLUSTER | {
    "node": SINGLE_NODE,
    "notices": [],
    "actions": [],
    "nodes": [ME | {"drives": [DRIVE | {"path": "/data", "set": 0}]}],
    "sets": [ONE_SET | {"read_tolerance": 0, "write_tolerance": 0}],
    "holds": {"objects": 1, "size_bytes": 100},
    "capacity": {"free_bytes": 300, "protected_free_bytes": 300},
    "repair": {"undecided": 3},
    "alert_targets": [],
}


def test_status_answers_first_and_has_no_words_of_a_cluster(node):
    Node.answers["/admin/v1/cluster"] = (200, SINGLE)
    shown = run("status", "--console", node, **ROOT).stdout
    state, data, space, alerts, due, *_ = (" ".join(line.split()) for line in shown.splitlines())
    assert "Healthy" in state and "No redundancy" in data and "25% full" in space
    assert "No one is notified" in alerts and due == "To do: nothing"
    for word in (SINGLE_NODE, "breaker", "round trip", "erasure set", "luster", "doubt"):
        assert word not in shown


@pytest.mark.parametrize("others", [[], [{"name": "node2:9002", "state": "up"}]])
def test_the_first_node_is_named_once_there_are_others(node, others):
    Node.answers["/admin/v1/cluster"] = (200, SINGLE | {"nodes": SINGLE["nodes"] + others})
    times = {"trusted_s": 0, "system_s": 0, "jumped": False, "nodes": {SINGLE_NODE: 0}}
    Node.answers["/admin/v1/clock"] = (200, times)
    for command in ("drive list", "clock status"):
        shown = run(*command.split(), "--console", node, **ROOT).stdout
        assert shown and (SINGLE_NODE in shown) == bool(others)


@pytest.mark.parametrize("command", ["restart", "restart --all", "stop"])
def test_the_only_node_names_the_command_that_stops_it(node, command):
    action = command.split()[0]
    Node.answers["/admin/v1/cluster"] = (200, SINGLE)
    Node.answers[f"/admin/v1/nodes/{action}"] = (409, {"code": "NodeNeeded", "message": ONLY_NODE})
    error = run("node", *command.split(), "--console", node, **ROOT).exception
    assert f"`holdfast node {action} --force`" in str(error)


def answer_replication(bucket: str, is_standby: bool = False, problem: str = "", **counts) -> None:
    row = models.DestinationBacklog(name=f"backup/{bucket}", verified_s=1.0, **counts)
    status = models.ReplicationStatus(
        bucket=bucket, destinations=(row,), problem=problem, is_standby=is_standby
    )
    Node.answers[f"/admin/v1/replication/{bucket}"] = (200, status.model_dump())


def test_replication_status_without_a_bucket_shows_all(node):
    names = ("blocked", "complete", "deleted", "incomplete")
    listed = [{"name": name, "destinations": [f"backup/{name}"]} for name in names]
    Node.answers["/admin/v1/replication"] = (
        200,
        {"buckets": [*listed, {"name": "plain", "gap": "no_rule"}]},
    )
    answer_replication("blocked", problem="refused", waiting=2, oldest_s=1.0)
    answer_replication("complete")
    answer_replication("incomplete", missing=1)
    lines = run("replication", "status", "--console", node, **ROOT).stdout.splitlines()
    states = ("2 BLOCKED", "0 complete", "not replicated", "0 INCOMPLETE", "not replicated")
    for line, state in zip(lines[1:6], states, strict=True):
        assert state in " ".join(line.split())
    rows = json.loads(run("replication", "status", "--json", "--console", node, **ROOT).stdout)
    assert [bool(row["status"]) for row in rows["buckets"]] == [True, True, False, True, False]


@pytest.mark.parametrize("is_standby", [False, True])
def test_a_standby_recommends_no_resync(node, is_standby):
    answer_replication("photos", is_standby, missing=1)
    shown = run("replication", "status", "photos", "--console", node, **ROOT).stdout
    assert ("holdfast replication resync" in shown) != is_standby
    assert ("on the primary" in shown) == is_standby
