"""Tests a node that learns of a cluster expansion while it starts."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

import node.app.engine
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system


def test_identity_majority_counts_nodes_added_during_startup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    create = node.app.engine.create_identity

    async def scenario(world: SimulatedCluster) -> None:
        async def created(*arguments: Any, **named: Any) -> Any:
            engine: Any = next(
                box.node.engine
                for box in world.boxes.values()
                if box.node is not None and box.node.clock is named["clock"]
            )
            identity = await create(*arguments, **named)
            grown = replace(engine.topology)
            vars(grown)["lock_servers"] = (*grown.nodes, "node5:9002", "node6:9002")
            engine.adopt(grown, ())
            return identity

        monkeypatch.setattr(node.app.engine, "create_identity", created)
        world.network.start(world.proc)
        for number in world.boxes:
            world.power_on(number)
        await world.until(lambda: world.boxes[1].serving, 60)
        assert world.engine(1).identity.replica.nodes == 6

    simulate(scenario, seed=1)
