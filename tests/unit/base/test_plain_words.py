"""Tests the sentences that the command line, the banner and the console share."""

from __future__ import annotations

import pytest

from node.api.admin.models import ErasureSet
from node.base.model.redundancy import describe_current_redundancy
from node.base.model.single_node import SINGLE_NODE, omit_single_node
from node.base.model.store_summary import describe_alert_targets, describe_fill

PAUSE = "Writes then pause until it is replaced."
NONE_NOW = "No redundancy right now: if one more drive fails, objects may be lost."
PAUSED = "Writes are paused until 1 more drive is in service."


def make_set(k: int, m: int, *, offline: int = 0, rebuilding: int = 0, **changes) -> ErasureSet:
    n = k + m
    usable, quorum = n - offline - rebuilding, max(k, n // 2 + 1)
    tolerances = {"read_tolerance": usable - k, "write_tolerance": usable - quorum, "margin": 0}
    counts = {"online": n - offline, "rebuilding": rebuilding, "write_quorum": quorum}
    return ErasureSet(index=0, n=n, k=k, **counts, **(tolerances | changes))


@pytest.mark.parametrize(
    ("sets", "nodes", "expected"),
    [
        ([make_set(1, 0)], 1, "No redundancy: if this drive fails, its objects are lost."),
        ([make_set(2, 0)], 1, "No redundancy: if any drive fails, objects are lost."),
        ([make_set(1, 0), make_set(1, 1)], 1, "No redundancy: if any drive fails"),
        (
            [make_set(1, 0, offline=1)],
            1,
            "Some or all objects cannot be read until 1 more drive is",
        ),
        ([make_set(1, 1)], 1, f"Your objects survive the failure of 1 drive. {PAUSE}"),
        ([make_set(1, 1, offline=1)], 1, f"{NONE_NOW} {PAUSED}"),
        ([make_set(1, 1, rebuilding=1)], 1, f"{NONE_NOW} {PAUSED} A rebuild is in progress."),
        ([make_set(2, 1, read_tolerance=0)], 1, NONE_NOW),  # some objects lack a shard
        ([make_set(2, 1), make_set(2, 1, offline=1)], 1, NONE_NOW),
        ([make_set(1, 1, shares_disk=True)], 1, "Some drives are on the same device: if it fails"),
        (
            [make_set(2, 1)],
            3,
            "Your objects survive the failure of 1 drive or 1 node. Writes then continue",
        ),
        (
            [make_set(2, 2, offline=1)],
            4,
            f"Your objects still survive the failure of 1 drive or 1 node. {PAUSE}",
        ),
        (
            [make_set(2, 2, drives_per_node=2)],
            2,
            "Your objects survive the failure of 2 drives or 1 node. Writes continue after the failure of 1 drive,",
        ),
        (
            [make_set(3, 1, drives_per_node=2)],
            2,
            "Your objects survive the failure of 1 drive, but may not survive that of a whole node.",
        ),
        ([], 4, "Redundancy is not known yet"),
    ],
)
def test_redundancy_is_described_as_it_is_now(sets, nodes, expected):
    assert describe_current_redundancy(sets, nodes=nodes).startswith(expected)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("local:9002/a and local:9002:/b are on one disk", "/a and /b are on one disk"),
        ("local:9002: /b is not a mount point", "/b is not a mount point"),
        ("the job is blocked on local:9002 (why)", "the job is blocked on this node (why)"),
        ("The node local:9002 can send alerts", "This node can send alerts"),
        ("photos/local:9002 and nas.local:9002/a", "photos/local:9002 and nas.local:9002/a"),
    ],
)
def test_only_a_node_that_is_alone_loses_its_name(text, expected):
    assert omit_single_node(text, [SINGLE_NODE]) == expected
    assert omit_single_node(text, [SINGLE_NODE, "node2:9002"]) == text


def test_a_store_is_full_only_without_any_room():
    assert describe_fill(999, 1).startswith("99% full")
    assert describe_fill(0, 0).startswith("100% full")
    assert "%" not in describe_fill(None, 1)


def test_unknown_alert_targets_are_not_called_none():
    assert "No one" in describe_alert_targets(()) and "No one" not in describe_alert_targets(None)
    assert "by e-mail, slack (" in describe_alert_targets(("mailto", "mailtos", "slack"))
