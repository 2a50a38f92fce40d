"""Range requests."""

from __future__ import annotations

from typing import Any

import pytest

from tests.conformance.one_node import expect_error
from tests.conformance.uploads import MIB, random_bytes


@pytest.mark.parametrize(
    ("size", "asked", "start", "end"),
    [
        (11, "4-7", 4, 8),
        (11, "4-", 4, 11),
        (11, "-7", 4, 11),
        (11, "4-99", 4, 11),
        (11, f"4-{2**64 - 1}", 4, 11),
        (8 * MIB, "3145728-5242880", 3145728, 5242881),
    ],
)
def test_ranges(s3: Any, bucket: str, size: int, asked: str, start: int, end: int) -> None:
    data = random_bytes(size)
    s3.put_object(Bucket=bucket, Key="k", Body=data)
    got = s3.get_object(Bucket=bucket, Key="k", Range=f"bytes={asked}")
    assert got["Body"].read() == data[start:end]
    assert got["ContentRange"] == f"bytes {start}-{end - 1}/{size}"
    assert got["ResponseMetadata"]["HTTPStatusCode"] == 206


def test_suffix_range_of_empty_object(s3: Any, bucket: str) -> None:
    """Clients that read a file's footer send suffix ranges."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"")
    asked = {"Bucket": bucket, "Key": "k", "Range": "bytes=-8"}
    for call in (s3.get_object, s3.head_object):
        got = call(**asked)
        assert (got["ResponseMetadata"]["HTTPStatusCode"], got["ContentLength"]) == (200, 0)
        assert "ContentRange" not in got
        assert expect_error(call, **{**asked, "Range": "bytes=-0"})[0] == 416


@pytest.mark.parametrize("size", [0, 11])
def test_range_past_the_end_is_rejected(s3: Any, bucket: str, size: int) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=bytes(size))
    asked = {"Bucket": bucket, "Key": "k", "Range": "bytes=40-50"}
    assert expect_error(s3.get_object, **asked) == (416, "InvalidRange")
