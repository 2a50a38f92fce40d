"""The cluster and the sample files that the client tests share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import DevCluster
from tests.compat.cli_client import MIB, make_data


@pytest.fixture(
    scope="package",
    params=[
        "healthy",
        pytest.param("one node offline", marks=pytest.mark.full),
        pytest.param("one node", marks=pytest.mark.full),
    ],
)
def world(request: pytest.FixtureRequest) -> Iterator[DevCluster]:
    nodes, drives = (1, 4) if request.param == "one node" else (4, 1)
    with DevCluster(nodes=nodes, drives=drives) as world:
        if request.param == "one node offline":
            world.kill(4)
        yield world


@pytest.fixture
def files(tmp_path: Path) -> Path:
    """A directory with files of all kinds of sizes and names."""
    for name, size in (
        ("empty", 0),
        ("small.txt", 12),
        ("sub/deep/large.bin", 21 * MIB),
        ("sub/with space+plus", 70_000),
        ("sub/ümläut", 1),
    ):
        path = tmp_path / "from" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(make_data(size, size))
    return tmp_path
