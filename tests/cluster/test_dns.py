"""Breaks the DNS server of a real cluster with workers, and changes the nodes' addresses."""

from __future__ import annotations

import signal
from collections.abc import Iterator

import pytest

from chaos.cluster import START_S, ClusterHarness
from chaos.cluster_probe import wait_for
from chaos.environments import LAB_NAME, LabEnvironment, find_worker_processes
from chaos.lab import find_missing_requirement
from chaos.lab.linux_helpers import signal_pids
from chaos.ledger import expected_body
from chaos.runner import ScenarioRunner
from chaos.scenario import read_scenario

from .conftest import started

pytestmark = [pytest.mark.lab, pytest.mark.exclusive, pytest.mark.timeout(300)]

SIZE = 4 << 20  # needs shard streams, and so new connections
RETURN_S = 30.0


@pytest.fixture(scope="module")
def module_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterHarness]:
    if reason := find_missing_requirement():
        pytest.skip(reason)
    world = LabEnvironment(f"{LAB_NAME}dns", {"HOLDFAST_WORKERS": "2"})
    with started(world, tmp_path_factory.mktemp("dns")) as cluster:
        yield cluster


def wait_for_round_trip(cluster: ClusterHarness, node: int, key: str, timeout_s: float) -> None:
    def is_stored() -> bool:
        wanted = (200, expected_body(key, 1, SIZE))
        is_written = cluster.put_object(node, key, 1, SIZE) == 200
        return is_written and cluster.get_object(node, key) == wanted

    wait_for(f"node {node} stores {key}", is_stored, timeout_s, 0.5)


@pytest.mark.full  # in CI: containers/test_poweroff
def test_hung_lookups_of_a_dead_node_fail_no_request_and_are_logged_once(
    cluster: ClusterHarness,
) -> None:
    name = "dns-dead-name"
    result = ScenarioRunner(cluster, name, read_scenario(name), print).run()
    assert result.problems == [], result.failures[:5]
    assert result.figures["requests"] >= 100
    for node in (1, 2, 3):
        log = cluster.world.log_path(node).read_text()
        assert "never retrieved" not in log and "job failed" not in log
        assert log.count("name lookup failed") <= 1
        resolved = [line for line in log.splitlines() if "name resolved" in line]
        assert sum(cluster.world.s3_address(4)[0] in line for line in resolved) == 1


def test_workers_and_a_node_restart_without_dns(cluster: ClusterHarness) -> None:
    assert isinstance(cluster.world, LabEnvironment)
    lab = cluster.world.lab
    for node in lab.nodes:
        lab.dns.add_fault("down", node)
    try:
        assert lab.popen(1, ["timeout", "1", "getent", "hosts", "node2"]).wait() == 124
        workers = find_worker_processes(lab.pids(1))
        assert len(workers) == 2
        signal_pids(workers, signal.SIGKILL)
        wait_for_round_trip(cluster, 1, "new-workers", START_S)
        lab.poweroff(4)
        lab.poweron(4)
        wait_for_round_trip(cluster, 4, "restarted", RETURN_S)
        cluster.wait_until_healthy()
    finally:
        for node in lab.nodes:
            lab.dns.remove_fault("down", node)


@pytest.mark.full  # in CI: containers/test_poweroff and test_sim_addresses
def test_node_is_found_after_another_took_its_address(cluster: ClusterHarness) -> None:
    assert isinstance(cluster.world, LabEnvironment)
    lab = cluster.world.lab
    before = lab.ip(3)
    lab.poweroff(3, 4)
    lab.change_addresses(3, 4)
    assert lab.ip(4) == before
    lab.poweron(3)
    lab.poweron(4)
    lab.poweroff(2)  # so that a write needs both
    wait_for_round_trip(cluster, 1, "moved", RETURN_S)
