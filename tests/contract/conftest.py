"""A server for each test module, and clients for root, a user without permissions and anonymous requests."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from botocore import UNSIGNED

from node.runtime.network.event_loop import ResolvingLoop
from tests.conformance.conftest import unthrottled_iam  # noqa: F401
from tests.fakes.s3_server import S3TestServer, make_s3_client, serve_s3


def pytest_asyncio_loop_factories():
    """Uses the event loop of a node, whose sockets and subprocesses behave differently from asyncio's."""
    return {"uvloop": ResolvingLoop}


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with serve_s3(S3TestServer()) as found:
        yield found


@pytest.fixture(scope="module")
def s3(world: S3TestServer) -> Any:
    return make_s3_client(world)


@pytest.fixture(scope="module")
def guest(world: S3TestServer) -> Any:
    return make_s3_client(world, *world.guest_key)


@pytest.fixture(scope="module")
def guest_id(guest: Any, world: S3TestServer) -> str:
    """The canonical user ID of `guest`."""
    with world.guest_allowed("s3:ListAllMyBuckets"):
        return str(guest.list_buckets()["Owner"]["ID"])


@pytest.fixture(scope="module")
def anonymous(world: S3TestServer) -> Any:
    return make_s3_client(world, signature_version=UNSIGNED)
