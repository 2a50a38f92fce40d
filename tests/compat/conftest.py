"""The cluster and the sample files that the client tests share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import DevCluster
from tests.compat.cli_client import MIB, make_data
from tests.compat.cluster import HEALTHY, ONE_NODE, ONE_OFFLINE, run_cluster


@pytest.fixture(
    scope="package",
    params=[
        ONE_NODE,
        pytest.param(HEALTHY, marks=pytest.mark.full),
        pytest.param(ONE_OFFLINE, marks=pytest.mark.full),
    ],
)
def world(request: pytest.FixtureRequest) -> Iterator[DevCluster]:
    with run_cluster(request.param) as world:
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
