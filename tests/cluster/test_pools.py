"""Adds, drains and removes a pool under load, and replaces a failed node."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from node.base.config.feature_levels import NEWEST
from node.cluster.drives.format_file import VERSION

from .dev_cluster import DevCluster
from .ledger_client import LedgerClient

pytestmark = [pytest.mark.light, pytest.mark.timeout(900)]
LOAD = ("--failover", "--rate", "10")


@pytest.fixture(params=[1, pytest.param(NEWEST, marks=pytest.mark.full)])
def level(request: pytest.FixtureRequest) -> int:
    """The cluster's first feature level. At 1, its format knows no pools, and the upgrade is never finalized."""
    return request.param


@pytest.fixture
def world(level: int) -> Iterator[DevCluster]:
    with DevCluster(nodes=3, drives=2, pools=2, HOLDFAST_FEATURE_LEVEL=str(level)) as world:
        yield world


def roll(world: DevCluster, nodes: range) -> None:
    for node in nodes:
        assert world.stop(node) == 0
        world.start(node)
        world.wait_ready(*nodes)


def pools(world: DevCluster, node: int) -> dict[str, Any]:
    return dict(json.loads(world.command("pool", "list", "--json", node=node)))


def formats(world: DevCluster, nodes: range) -> set[int]:
    return {
        json.loads((world.drive(node, drive) / "format.json").read_text())["version"]
        for node in nodes
        for drive in (1, 2)
    }


@pytest.mark.full  # in CI: test_sim_pools and test_unfinalized_pools
def test_pool_is_added_drained_and_removed_under_load(
    world: DevCluster, level: int, tmp_path: Path
) -> None:
    old, new = world.pool(1), world.pool(2)
    world.client(1).create_bucket(Bucket="ledger")
    first = LedgerClient(world, tmp_path / "first", *old)
    first.start(*LOAD)
    first.wait_for_writes(30)
    assert pools(world, 2)["feature_level"] == level
    world.settings, world.listed_pools = {}, 2
    for node in new:
        world.start(node)
    roll(world, old)
    world.wait_ready(*new, what="live")
    world.until(lambda: pools(world, 1)["feature_level"] == NEWEST, "the new feature level")
    assert formats(world, old) == {1 if level == 1 else VERSION}
    world.command("pool", "add")
    world.wait_ready(*new)
    world.until(lambda: not pools(world, 4)["change"], "objects to have moved", 300, step_s=1)
    assert [pool["state"] for pool in pools(world, 4)["pools"]] == ["active", "active"]
    assert formats(world, range(1, 7)) == {2 if level == 1 else VERSION}
    result = first.stop()
    assert result["ok"]["put"] > 100
    # Move all objects to the new nodes while clients use them.
    second = LedgerClient(world, tmp_path / "second", *new)
    second.start(*LOAD)
    world.command("pool", "drain", "1", "--force")  # all drives are on one disk

    def is_drained() -> bool:
        found = pools(world, 4)  # this node may not have learned of the drain yet
        return found["pools"][0]["state"] == "empty" and not found["change"]

    world.until(is_drained, "the old nodes to be empty", 300, step_s=1)
    for node in old[1:]:
        world.stop(node)
    world.command("pool", "remove", "1", node=4)
    world.stop(1)
    result = second.stop()
    assert result["ok"]["put"] > 100
    world.settings = {"HOLDFAST_VOLUMES": world.volumes().partition(" + ")[2]}
    roll(world, new[:1])
    for ledger in (first, second):
        ledger.verify(*new)


def test_failed_node_is_replaced_by_one_with_another_name(world: DevCluster) -> None:
    client = world.client(1)
    client.create_bucket(Bucket="kept")
    bodies = {f"key{number}": os.urandom(1000) for number in range(30)}
    for key, body in bodies.items():
        client.put_object(Bucket="kept", Key=key, Body=body)
    names = [member.environment["HOLDFAST_NODE"] for member in world.members]
    listed = world.volumes()
    for drive in (1, 2):
        listed = listed.replace(
            f"{names[2]}{world.drive(3, drive)}", f"{names[3]}{world.drive(4, drive)}"
        )
    world.settings = {"HOLDFAST_VOLUMES": listed}
    world.kill(3)
    world.start(4)
    for node in (1, 2):
        assert world.stop(node) == 0
        world.start(node)
        world.wait_ready(1, 2, what="ready")

    def repeat(*words: str) -> None:
        world.until(lambda: world.run(*words).returncode == 0, " ".join(words))

    # Refused for some seconds, during which the old node might still be running.
    repeat("node", "replace", names[2], names[3])
    for drive in (1, 2):
        repeat("drive", "accept", f"{names[3]}{world.drive(4, drive)}")
    world.wait_ready(1, 2, 4)
    world.wait_repaired(200)
    world.stop(1)
    for key, body in bodies.items():
        assert world.client(4).get_object(Bucket="kept", Key=key)["Body"].read() == body
