"""No invalid S3 request causes a 500, a stack trace or a hang, for any operation or parameter."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

import pytest

from node.model.checksums import ALGORITHMS
from node.s3.types import Operation
from tests.fakes.checksums import checksum
from tests.fakes.invalid_requests import (
    BUCKET,
    Case,
    RawClient,
    checksum_cases,
    ids,
    odd_paths,
    rows,
)
from tests.fakes.s3_server import ROOT, ROOT_SECRET, FakeSettings, S3TestServer, listening


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    settings = FakeSettings(website_domain="web.s3.test", replication_targets={"default": ""})
    with listening(S3TestServer(settings)) as found:
        yield found


@pytest.fixture
def asker(world: S3TestServer) -> Iterator[RawClient]:
    found = RawClient("127.0.0.1", world.port, ROOT, ROOT_SECRET)
    world.logged.clear()
    yield found
    unforeseen = [line for line in world.logged if line["event"] == "unexpected error"]
    assert not unforeseen, unforeseen[:3]


@pytest.mark.parametrize("row", rows(), ids=ids)
def test_invalid_requests_cause_no_server_error(row: Operation, asker: RawClient) -> None:
    asker.abuse(row)
    assert not asker.wrong, "\n".join(asker.wrong[:20])
    assert asker.asked > 20


def test_odd_paths_and_methods(asker: RawClient) -> None:
    asker.prepare()
    for case in odd_paths():
        asker.judge(case)
    assert not asker.wrong, "\n".join(asker.wrong[:20])


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_every_checksum_in_headers_and_trailers(algorithm: str, asker: RawClient) -> None:
    asker.prepare()
    right = checksum(algorithm, b"content")
    count = 0
    for number, (case, fine) in enumerate(
        checksum_cases(algorithm, right, f"/{BUCKET}/{algorithm}")
    ):
        path = f"/{BUCKET}/{algorithm}{number}"
        answer = asker.judge(dataclasses.replace(case, path=path))
        assert answer is not None and (answer.status == 200) is fine, (case.label, answer)
        there = asker.judge(Case(label="is it there", method="HEAD", path=path))
        assert there is not None and (there.status == 200) is fine, case.label
        count += fine
    assert count == 2
    assert not asker.wrong, "\n".join(asker.wrong[:20])
