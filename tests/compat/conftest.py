"""The cluster and the sample files that the client tests share."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import DevCluster
from tests.compat.cli_client import LARGE, base_environ, make_data
from tests.servers.process import find_program


@pytest.fixture(
    scope="module",  # an idle cluster would cost CPU time during the other modules
    params=[
        "one node",
        pytest.param("healthy", marks=pytest.mark.full),
        pytest.param("one node offline", marks=pytest.mark.full),
    ],
)
def world(request: pytest.FixtureRequest) -> Iterator[DevCluster]:
    nodes, drives = (1, 4) if request.param == "one node" else (4, 1)
    with DevCluster(nodes=nodes, drives=drives) as world:
        if request.param == "one node offline":
            world.kill(4)
        yield world


@pytest.fixture
def aws_forker(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    command = [find_program("aws").with_name("python"), Path(__file__).with_name("aws_forker.py")]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=base_environ(tmp_path), text=True, **pipes) as process:
        yield process


@pytest.fixture
def files(tmp_path: Path) -> Path:
    """A directory with files of all kinds of sizes and names."""
    for name, size in (
        ("empty", 0),
        ("small.txt", 12),
        ("sub/deep/large.bin", LARGE),
        ("sub/with space+plus", 70_000),
        ("sub/ümläut", 1),
    ):
        path = tmp_path / "from" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(make_data(size, size))
    return tmp_path
