"""Writes are atomic: a concurrent reader or writer sees the old object or the new one, never a mixture."""

from __future__ import annotations

from typing import Any

import pytest

from tests.conformance.one_node import OneNode, expect_error
from tests.conformance.uploads import MIB, Upload, unfinished_put

SIZES = pytest.mark.parametrize("size", [MIB, 4 * MIB, 8 * MIB])


def content(s3: Any, bucket: str) -> bytes:
    data: bytes = s3.get_object(Bucket=bucket, Key="k")["Body"].read()
    return data


@pytest.fixture(scope="module")
def signer(node: OneNode) -> Any:
    return node.client("owner", signature_version="s3v4")


def url_of(signer: Any, bucket: str, **params: Any) -> str:
    url: str = signer.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "k", **params})
    return url


@SIZES
def test_download_continues_after_overwrite(s3: Any, bucket: str, size: int) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"a" * size)
    reader = s3.get_object(Bucket=bucket, Key="k")["Body"]
    begin = reader.read(1000)
    s3.put_object(Bucket=bucket, Key="k", Body=b"b" * size)
    assert begin + reader.read() == b"a" * size
    assert content(s3, bucket) == b"b" * size


@SIZES
def test_upload_is_invisible_until_finished(s3: Any, signer: Any, bucket: str, size: int) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"a" * size)
    with unfinished_put(url_of(signer, bucket), b"b" * size) as status:
        assert content(s3, bucket) == b"a" * size
    assert (status, content(s3, bucket)) == ([200], b"b" * size)


@SIZES
def test_last_upload_to_finish_wins(s3: Any, signer: Any, bucket: str, size: int) -> None:
    with unfinished_put(url_of(signer, bucket), b"b" * size) as status:
        s3.put_object(Bucket=bucket, Key="k", Body=b"a" * size)
    assert (status, content(s3, bucket)) == ([200], b"b" * size)


def test_upload_fails_if_condition_stops_holding(s3: Any, signer: Any, bucket: str) -> None:
    etag = s3.put_object(Bucket=bucket, Key="k", Body=b"a")["ETag"]
    url = url_of(signer, bucket, IfMatch=etag)
    with unfinished_put(url, b"c" * MIB, {"If-Match": etag}) as status:
        s3.put_object(Bucket=bucket, Key="k", Body=b"b", IfMatch=etag)
    assert (status, content(s3, bucket)) == ([412], b"b")


def test_upload_fails_if_bucket_is_deleted(s3: Any, signer: Any, bucket: str) -> None:
    with unfinished_put(url_of(signer, bucket), b"a" * MIB) as status:
        s3.delete_bucket(Bucket=bucket)
    assert status == [404]
    assert expect_error(s3.get_object, Bucket=bucket, Key="k") == (404, "NoSuchBucket")


def test_parts_are_invisible_until_completion(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"a")
    upload = Upload(s3, bucket)
    upload.send(1, b"b")
    assert content(s3, bucket) == b"a"
    s3.abort_multipart_upload(**upload.name)
    assert content(s3, bucket) == b"a"


def test_last_part_to_finish_wins(s3: Any, signer: Any, bucket: str) -> None:
    upload = Upload(s3, bucket)
    url = signer.generate_presigned_url("upload_part", {**upload.name, "PartNumber": 1})
    with unfinished_put(url, b"slow") as status:
        upload.send(1, b"fast")
    assert status == [200]
    (part,) = s3.list_parts(**upload.name)["Parts"]
    upload.parts[1] = {"PartNumber": 1, "ETag": part["ETag"]}
    upload.complete()
    assert content(s3, bucket) == b"slow"
