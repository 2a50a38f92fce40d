"""Cuts and restores the power of entire sites in a cluster of three sites that are 40 ms apart.

Nodes 1 and 2 and the clients share one site. Nodes 3 and 4 have one site each.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial

import pytest

from chaos.cluster import REPAIR_S, ClusterHarness, wait_for_client_result
from chaos.cluster_probe import OPEN, wait_for
from chaos.environments import LAB_NAME, NODES, LabEnvironment
from chaos.lab import find_missing_requirement
from chaos.ledger import expected_body

from .conftest import started
from .poweroff_report import REPORT

SITES = {1: "bonn", 2: "bonn", 3: "kiel", 4: "ulm"}
ONE_WAY_MS = 20.0  # on each remote node's link, so kiel and ulm are 80 ms apart
LOAD = ["--seconds", "60", "--rate", "60", "--conns", "12"]

pytestmark = [pytest.mark.lab, pytest.mark.exclusive, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def module_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterHarness]:
    if reason := find_missing_requirement():
        pytest.skip(reason)
    world = LabEnvironment(f"{LAB_NAME}s", sites=SITES)
    REPORT.world = world.description
    with started(world, tmp_path_factory.mktemp("sites")) as cluster:
        for far in (3, 4):
            world.lab.fabric.degrade_link(far, delay=ONE_WAY_MS)
        yield cluster


@pytest.mark.full
def test_loss_of_a_remote_site_fails_no_request(cluster: ClusterHarness) -> None:
    writer = cluster.start_verifying_client("write", [1, 2, 3], "far", *LOAD)
    cluster.wait_for_writes([1, 2, 3])
    cut = cluster.world.poweroff(4)
    time.sleep(8)  # the outage
    figures = wait_for_client_result(writer, stop_line="stop")
    operations = figures.pop("operations")
    assert min(end for _, end, *_ in operations) < cut < max(start for start, *_ in operations)
    stall_s = max(end - start for start, end, *_ in operations)
    what = f"failed requests of {len(operations)}"
    REPORT.figure("sites: far", what, figures["failed"], unit="", limit=0)
    REPORT.figure("sites: far", "longest stall of one request", stall_s, limit=15, aim=2)
    assert figures["failed"] == 0 and figures["wrong"] == [], figures
    assert stall_s <= 15
    cluster.verify_acknowledged_writes([1, 2, 3], "far")


@pytest.mark.full  # in CI: test_sim_sites
def test_loss_of_the_largest_site_leaves_everything_readable(cluster: ClusterHarness) -> None:
    assert (
        cluster.run_verifying_client("write", list(NODES), "large", "--seconds", "5", *LOAD[2:])[
            "failed"
        ]
        == 0
    )
    time.sleep(2)  # commit notifications are synced within 1 s
    cut = cluster.world.poweroff(1, 2)
    for node in (1, 2):
        opened = partial(cluster.all_breakers_in_state, node, OPEN)
        wait_for(f"breakers of node {node} are open", opened, 8, since=cut)
    cluster.verify_acknowledged_writes([3, 4], "large")
    begun = time.monotonic()
    assert cluster.put_object(3, "refused", 1) == 503
    REPORT.figure("sites: large", "a write is refused after", time.monotonic() - begun, limit=2)

    for node in (1, 2):
        cluster.world.poweron(node)
    wait_for("all nodes accept writes", cluster.all_nodes_accept_writes, 60)
    assert cluster.put_object(3, "again", 1) == 200
    assert cluster.get_object(1, "again") == (200, expected_body("again", 1, 4096))
    cluster.verify_acknowledged_writes(list(NODES), "large")
    wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)
