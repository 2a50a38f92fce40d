"""Each test module has its own servers, which are stopped after its last test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.servers.process import Servers


@pytest.fixture(scope="module")
def servers() -> Iterator[Servers]:
    with Servers() as started:
        yield started
