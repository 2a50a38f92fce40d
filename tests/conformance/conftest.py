"""Gives each test module its own server."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.conformance.one_node import OneNode, running


@pytest.fixture(scope="module")
def node() -> Iterator[OneNode]:
    with running() as one:
        yield one


@pytest.fixture(scope="module")
def s3(node: OneNode) -> Any:
    return node.owner


@pytest.fixture
def bucket(node: OneNode) -> str:
    return node.bucket()
