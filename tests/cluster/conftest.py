"""The cluster that power-off tests share, and their figures after the run; the stand-in store of client tests."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.cluster import BUCKET, START_S, Cluster, keep_logs
from chaos.environments import ClusterEnvironment, choose_environment, root_s3
from chaos.observer import wait_for

from .faulty_s3 import FaultyS3Server
from .report import REPORT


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


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Who shares the cluster comes last: it starts once, and nothing else runs while it does."""
    items.sort(key=lambda item: "shared" in getattr(item, "fixturenames", ()))


@pytest.fixture(scope="session")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    world, REPORT.world = choose_environment()
    with started(world, tmp_path_factory.mktemp("poweroff")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def built(shared: Cluster) -> Cluster:
    """What `wait_until_healthy` makes whole; a module may have a cluster of its own."""
    return shared


@contextlib.contextmanager
def started(world: ClusterEnvironment, tmp: Path) -> Iterator[Cluster]:
    """A cluster that takes writes, with the ledger's bucket; its logs are kept when it ends."""
    cluster = Cluster(world, tmp)
    try:
        world.up()
        took_s = wait_for("all nodes take writes", cluster.ready, START_S)
        REPORT.figure("start", "four nodes take writes after", took_s)
        with root_s3(world, 1) as s3:
            s3.expect("PUT", f"/{BUCKET}")
        yield cluster
    finally:
        keep_logs(world)
        world.down()


@pytest.fixture
def whole(built: Cluster) -> Cluster:
    """Every node powered and taking writes, every breaker closed, every shard in its place."""
    built.wait_until_healthy()
    return built
