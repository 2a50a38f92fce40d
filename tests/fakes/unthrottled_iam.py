"""A fixture for tests that change identities in real time. Importing it activates it."""

from collections.abc import Iterator
from unittest import mock

import pytest


@pytest.fixture(scope="module", autouse=True)
def unthrottled_iam() -> Iterator[None]:
    """Removes the minimum interval between reads of the IAM directory, which delays every IAM change."""
    with mock.patch("node.base.limits.IDENTITY_READ_MIN_INTERVAL_S", 0.0):
        yield
