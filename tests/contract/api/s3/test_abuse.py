"""No invalid S3 request causes a 500, a stack trace or a hang, for any operation or parameter."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator

import pytest

from node.api.s3.operations.table import OPERATIONS
from node.api.s3.types import Operation
from node.base.model.checksums import ALGORITHMS
from tests.fakes.checksums import checksum
from tests.fakes.invalid_requests import (
    BUCKET,
    Case,
    RawClient,
    checksum_cases,
    generate_cases,
    odd_path_cases,
    operation_id,
)
from tests.fakes.s3_server import ROOT, ROOT_SECRET, FakeSettings, S3TestServer, serve_s3
from tests.unit.services.identity.identity_cluster import create_user


@pytest.fixture
def world() -> Iterator[S3TestServer]:
    settings = FakeSettings(website_domain="web.s3.test", replication_targets={"default": ""})
    with serve_s3(S3TestServer(settings)) as found:
        # The valid bucket policy and inventory configuration refer to this user and this key.
        found.in_loop(create_user(found.identity, "x", deadline=found.deadline()))
        found.in_loop(
            found.identity.directory_writer.create_master_key("k", deadline=found.deadline())
        )
        yield found


@pytest.fixture
def client(world: S3TestServer) -> Iterator[RawClient]:
    found = RawClient("127.0.0.1", world.port, ROOT, ROOT_SECRET)
    yield found
    unexpected = [line for line in world.logged if line["event"] == "unexpected error"]
    assert not unexpected, unexpected[:3]


def sample_cases(row: Operation, upload: str) -> Iterator[Case]:
    """Yields the valid request, every omission, and a seventh of the other cases, which varies with the operation."""
    valid, *invalid = generate_cases(row, upload)
    yield valid
    for number, case in enumerate(invalid, start=OPERATIONS.index(row)):
        if number % 7 == 0 or " without " in case.label or not row.implemented:
            yield case


@pytest.mark.parametrize(
    "cases", [sample_cases, pytest.param(generate_cases, marks=pytest.mark.full)]
)
@pytest.mark.parametrize("row", OPERATIONS, ids=operation_id)
def test_invalid_requests_cause_no_server_error(
    row: Operation, cases: Callable, client: RawClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.fakes.invalid_requests.generate_cases", cases)
    client.send_invalid_requests(row)
    assert not client.problems, "\n".join(client.problems[:20])
    assert client.sent > 20


def test_odd_paths_and_methods(client: RawClient) -> None:
    client.prepare()
    for case in odd_path_cases():
        client.check(case)
    assert not client.problems, "\n".join(client.problems[:20])


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_every_checksum_in_headers_and_trailers(algorithm: str, client: RawClient) -> None:
    client.prepare()
    right = checksum(algorithm, b"content")
    count = 0
    for number, (case, fine) in enumerate(
        checksum_cases(algorithm, right, f"/{BUCKET}/{algorithm}")
    ):
        path = f"/{BUCKET}/{algorithm}{number}"
        response = client.check(dataclasses.replace(case, path=path))
        assert response is not None and (response.status == 200) is fine, (case.label, response)
        there = client.check(Case(label="is it there", method="HEAD", path=path))
        assert there is not None and (there.status == 200) is fine, case.label
        count += fine
    assert count == 2
    assert not client.problems, "\n".join(client.problems[:20])
