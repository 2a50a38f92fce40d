"""Lets CI omit MinIO's half of a long comparison, as long as Holdfast gives the answers that MinIO last agreed with.

A test keeps only a digest. When the cases, the pinned programs or Holdfast's answers change, the digest no longer
matches, and the test asks the real MinIO again. `make test-full` always asks it.
"""

import hashlib
import json
import warnings
from collections.abc import Callable
from typing import Any

import pytest

from tests import ROOT

PINS = ("tests/servers/conda-packages.txt", "tests/compat/python-clients.txt")


def recorded_or_live(digest: str) -> pytest.MarkDecorator:
    cases = [digest, pytest.param(None, marks=pytest.mark.full)]
    return pytest.mark.parametrize("recorded", cases, ids=["recorded", "live"])


def check_agreement(recorded: str | None, answers: Any, compare: Callable[[], None]) -> None:
    """Calls `compare`, unless `recorded` is the digest of `answers`. They must include all that it checks."""
    lines = [line for name in PINS for line in (ROOT / name).read_text().splitlines()]
    text = json.dumps(
        [answers, [line for line in lines if line.startswith("minio")]], sort_keys=True
    )
    digest = hashlib.sha256(text.encode()).hexdigest()[:16]
    if digest != recorded:
        compare()
        if recorded:
            warnings.warn(
                f"MinIO agrees; to save time, replace {recorded} with {digest}", stacklevel=2
            )
