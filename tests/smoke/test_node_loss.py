"""Kills one of four real nodes under load, and checks that no request fails and no acknowledged write is lost."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.cluster_probe import parse_metric_samples
from tests.cluster.dev_cluster import DevCluster
from tests.cluster.ledger_client import LedgerClient


@pytest.mark.timeout(300)
def test_cluster_serves_through_node_loss_and_repairs_the_returned_node(tmp_path: Path) -> None:
    with DevCluster(nodes=4, drives=1) as world:
        world.client().create_bucket(Bucket="ledger")
        ledger = LedgerClient(world, tmp_path / "journal", 1, 2, 3)
        ledger.start()
        ledger.wait_for_writes(20)

        def losses(node: int) -> float:
            found = parse_metric_samples(world.metrics(node), "holdfast_peer_lost_total")
            return sum(value for labels, value in found if labels["peer"] == world.name(4))

        before = {node: losses(node) for node in ledger.nodes}
        world.kill(4)
        world.until(lambda: all(losses(n) > before[n] for n in before), "node 4 to be offline")
        ledger.wait_for_writes(20)
        world.start(4)
        world.wait_ready(4)
        result = ledger.stop()
        assert result["failed"] == 0, result["failures"]
        ledger.verify(4)

        # With two other nodes offline, every read needs the shards that repair wrote to node 4.
        world.wait_repaired()
        world.kill(1)
        world.kill(2)
        ledger.verify(3, 4)
        assert "Traceback" not in "".join(map(world.log, world.numbers))
