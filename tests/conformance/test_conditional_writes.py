"""Conditional writes, copies and deletes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.conformance.one_node import expect_error
from tests.conformance.uploads import Json, upload_parts

MISSING, DIFFERENT = (404, "NoSuchKey"), (412, "PreconditionFailed")
Write = Callable[..., Json]


@pytest.fixture(params=["whole", "in parts"])
def write(request: pytest.FixtureRequest, s3: Any, bucket: str) -> Write:
    """Writes the key `k`."""

    def whole(data: bytes = b"abc", **params: str) -> Json:
        response: Json = s3.put_object(Bucket=bucket, Key="k", Body=data, **params)
        return response

    def parts(data: bytes = b"abc", **params: str) -> Json:
        return upload_parts(s3, bucket, "k", data, on_completion=params)

    return whole if request.param == "whole" else parts


@pytest.mark.parametrize("versioned", [False, True])
def test_conditional_writes(s3: Any, bucket: str, write: Write, versioned: bool) -> None:
    if versioned:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for tag in ("*", "badetag"):
        assert expect_error(write, IfMatch=tag) == MISSING
    first = write(b"1", IfNoneMatch="*")["ETag"]
    assert expect_error(write, IfNoneMatch="*") == DIFFERENT
    assert expect_error(write, IfMatch="badetag") == DIFFERENT
    second = write(b"2", IfMatch=first)["ETag"]
    assert expect_error(write, IfMatch=first) == DIFFERENT
    write(b"2", IfMatch=second)
    write(b"2", IfMatch="*")
    s3.delete_object(Bucket=bucket, Key="k")
    for tag in ("*", second):
        assert expect_error(write, IfMatch=tag) == MISSING
    write(b"3", IfNoneMatch="*")


def test_if_none_match_with_etag(s3: Any, bucket: str, write: Write) -> None:
    etag = write(b"1")["ETag"]
    for same in (etag, etag.strip('"')):
        assert expect_error(write, IfNoneMatch=same) == DIFFERENT
    write(b"2", IfNoneMatch="badetag")
    write(b"3", IfNoneMatch=etag)
    s3.delete_object(Bucket=bucket, Key="k")
    write(b"1", IfNoneMatch=etag)


@pytest.mark.parametrize(
    ("params", "tag", "copied"),
    [
        ("CopySourceIfMatch", "", True),
        ("CopySourceIfMatch", "ABCORZ", False),
        ("CopySourceIfNoneMatch", "", False),
        ("CopySourceIfNoneMatch", "ABCORZ", True),
    ],
)
def test_copy_source_conditions(s3: Any, bucket: str, params: str, tag: str, copied: bool) -> None:
    etag = s3.put_object(Bucket=bucket, Key="k", Body=b"content")["ETag"]
    asked = {"Bucket": bucket, "Key": "copy", "CopySource": f"{bucket}/k", params: tag or etag}
    if copied:
        s3.copy_object(**asked)
        assert s3.get_object(Bucket=bucket, Key="copy")["Body"].read() == b"content"
    else:
        assert expect_error(s3.copy_object, **asked) == DIFFERENT


@pytest.mark.parametrize("versioned", [False, True])
def test_conditional_deletes(s3: Any, bucket: str, versioned: bool) -> None:
    """AWS supports these since 2025, although ceph/s3-tests still marks them as an extension."""
    if versioned:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    name = {"Bucket": bucket, "Key": "k"}
    etag = s3.put_object(**name, Body=b"")["ETag"]
    assert expect_error(s3.delete_object, **name, IfMatch="badetag") == DIFFERENT
    (failed,) = s3.delete_objects(
        Bucket=bucket, Delete={"Objects": [{"Key": "k", "ETag": "badetag"}]}
    )["Errors"]
    assert failed["Code"] == "PreconditionFailed"
    s3.delete_object(**name, IfMatch=etag)
    assert expect_error(s3.get_object, **name) == MISSING


def test_conditional_delete_of_version(s3: Any, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    put = s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.put_object(Bucket=bucket, Key="k", Body=b"newer")
    name = {"Bucket": bucket, "Key": "k", "VersionId": put["VersionId"]}
    assert expect_error(s3.delete_object, **name, IfMatch="badetag") == DIFFERENT
    assert s3.get_object(**name)["Body"].read() == b"x"
    s3.delete_object(**name, IfMatch=put["ETag"])
    assert expect_error(s3.delete_object, **name, IfMatch=put["ETag"]) == MISSING
