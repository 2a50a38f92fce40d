"""Gives each test module its own server."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.conformance.one_node import OneNode, run_one_node
from tests.fakes.s3_server import S3TestServer
from tests.fakes.unthrottled_iam import unthrottled_iam  # noqa: F401


@pytest.fixture(scope="module")
def node() -> Iterator[OneNode]:
    with run_one_node() as one:
        yield one


@pytest.fixture(scope="module")
def s3(node: OneNode) -> Any:
    return node.owner


@pytest.fixture(scope="module")
def world(node: OneNode) -> S3TestServer:
    return node.server


@pytest.fixture
def keys(node: OneNode) -> tuple[str, str]:
    """The access key and secret of a new account."""
    return node.server.create_account(node.new_name())[1]


@pytest.fixture
def bucket(node: OneNode) -> str:
    return node.bucket()
