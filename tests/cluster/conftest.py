"""Fixtures of the cluster tests, their order, and the summary of the power-off measurements."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.cluster import BUCKET, START_S, ClusterHarness
from chaos.cluster_probe import wait_for
from chaos.environments import (
    LAB_NAME,
    ROOT,
    ClusterEnvironment,
    LabEnvironment,
    LoopbackEnvironment,
    create_root_s3_client,
)
from chaos.lab import LabError, find_missing_requirement

from .faulty_s3 import FaultyS3Server
from .poweroff_report import REPORT

# These files start first, so that parallel workers finish at about the same time.
LONGEST = (
    "test_life_cycle",
    "test_upgrade",
    "test_input_memory",
    "test_golden_drives",
    "test_takeover_full_drive",
    "test_damaged_drives",
)


def choose_environment(name: str = LAB_NAME) -> tuple[ClusterEnvironment, str]:
    """Returns the laboratory if it can run, otherwise loopback, with a description. TEST_WORLD forces either."""
    forced = os.environ.get("TEST_WORLD")
    reason = "TEST_WORLD=loopback" if forced == "loopback" else find_missing_requirement()
    if reason is None:
        return LabEnvironment(name), LabEnvironment.description
    if forced == "lab":
        raise LabError(f"TEST_WORLD=lab, but {reason}")
    return LoopbackEnvironment(), f"{LoopbackEnvironment.description} ({reason})"


def save_node_logs(world: ClusterEnvironment) -> None:
    """Copies the nodes' logs to test-results/logs for inspection after a failure."""
    folder = ROOT / "test-results" / "logs"
    folder.mkdir(parents=True, exist_ok=True)
    for node in world.nodes:
        with contextlib.suppress(OSError):
            (folder / f"node{node}.log").write_bytes(world.log_path(node).read_bytes())


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if not REPORT.world:
        return
    terminalreporter.section("power-off figures")
    for line in REPORT.lines():
        terminalreporter.write_line(line)
    terminalreporter.write_line(f"kept in {REPORT.save()}")


@pytest.fixture
def store() -> Iterator[FaultyS3Server]:
    with FaultyS3Server() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True)
        thread.start()
        yield server
        server.shutdown()


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Marks the tests of the shared cluster `exclusive`, and runs them last so that it disturbs no other test."""

    def shares(item: pytest.Item) -> bool:
        return "shared_cluster" in getattr(item, "fixturenames", ())

    for item in filter(shares, items):
        item.add_marker("exclusive")
    items.sort(key=lambda item: (shares(item), item.path.stem not in LONGEST))


@pytest.fixture(scope="session")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterHarness]:
    world, REPORT.world = choose_environment()
    with started(world, tmp_path_factory.mktemp("poweroff")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def module_cluster(shared_cluster: ClusterHarness) -> ClusterHarness:
    """A module overrides this fixture to use a cluster of its own."""
    return shared_cluster


@contextlib.contextmanager
def started(world: ClusterEnvironment, tmp: Path) -> Iterator[ClusterHarness]:
    """Starts a cluster with the ledger's bucket, and saves its logs at the end."""
    cluster = ClusterHarness(world, tmp)
    try:
        world.set_up()
        took_s = wait_for("all nodes accept writes", cluster.all_nodes_accept_writes, START_S)
        REPORT.figure("start", "four nodes accept writes after", took_s)
        with create_root_s3_client(world, 1) as s3:
            s3.request_expecting_status("PUT", f"/{BUCKET}")
        yield cluster
    finally:
        save_node_logs(world)
        world.tear_down()


@pytest.fixture
def cluster(module_cluster: ClusterHarness) -> ClusterHarness:
    """The cluster with every node online, every breaker closed and every object repaired."""
    module_cluster.wait_until_healthy()
    return module_cluster
