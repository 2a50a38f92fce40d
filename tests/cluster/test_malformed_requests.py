"""Sends malformed queries and keys to a real node, whose drives may reject what an in-memory store accepts."""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest

from tests.fakes.invalid_requests import (
    RawClient,
    all_operations,
    is_destructive,
    odd_path_cases,
    query_cases,
)

from .dev_cluster import CREDENTIALS, DevCluster

# A 503 from drives that were starved of CPU time would count as a server error.
pytestmark = [pytest.mark.exclusive, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def world() -> Iterator[DevCluster]:
    with DevCluster(nodes=1, drives=2) as world:
        yield world


@pytest.mark.parametrize("stride", [7, pytest.param(1, marks=pytest.mark.full)])
def test_no_request_causes_a_server_error(world: DevCluster, stride: int) -> None:
    address = urlsplit(world.s3_url(1))
    assert address.hostname is not None and address.port is not None
    asker = RawClient(address.hostname, address.port, CREDENTIALS.user, CREDENTIALS.password)
    for turn, row in enumerate(all_operations()):
        if not row.implemented:
            continue
        upload = asker.prepare()
        for case in list(query_cases(row, upload))[turn % stride :: stride]:
            response = asker.check(case)
            if is_destructive(row) and response is not None and response.status < 300:
                upload = asker.prepare()
    asker.prepare()
    for case in odd_path_cases():
        asker.check(case)
    assert not asker.problems, "\n".join(asker.problems[:20])
    assert asker.sent > 8000 / stride
    assert "Traceback" not in world.log(1) and '"unexpected' not in world.log(1)
