"""Tests a node that learns of a cluster expansion while it starts."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest
from msgspec.structs import replace

import node.app.storage_node
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system


def test_identity_majority_counts_nodes_added_during_startup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    derive, build = node.app.storage_node.derive_node_keks, node.app.storage_node.build_topology
    expanded: set[int] = set()

    def build_grown(settings: Any, cluster: Any) -> Any:
        """Adds two nodes to the revisions in `expanded`."""
        topology = build(settings, cluster)
        if cluster.revision in expanded:
            return dataclasses.replace(
                topology, voters=(*topology.nodes, "node5:9002", "node6:9002")
            )
        return topology

    async def scenario(world: SimulatedCluster) -> None:
        async def derive_and_expand(settings: Any, *arguments: Any) -> Any:
            keks = await derive(settings, *arguments)
            box: Any = next(box for box in world.boxes.values() if box.name == settings.node)
            cluster = box.node.formation.bootstrap.cluster
            box.node.formation.bootstrap.cluster = replace(cluster, revision=cluster.revision + 1)
            expanded.add(cluster.revision + 1)
            return keks

        monkeypatch.setattr(node.app.storage_node, "derive_node_keks", derive_and_expand)
        monkeypatch.setattr(node.app.storage_node, "build_topology", build_grown)
        world.network.start(world.proc)
        for number in world.boxes:
            world.power_on(number)
        await world.until(lambda: world.boxes[1].serving, 60)
        assert world.engine(1).identity.replica.nodes == 6

    simulate(scenario, seed=1)
