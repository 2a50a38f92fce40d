"""Multipart uploads."""

from __future__ import annotations

from typing import Any

import pytest

from tests.conformance.one_node import OneNode, expect_error
from tests.conformance.uploads import MIB, PART, Json, Upload, random_bytes, upload_parts

CUSTOMER_KEY: Json = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}


def content(client: Any, bucket: str, key: str = "k", **params: Any) -> bytes:
    data: bytes = client.get_object(Bucket=bucket, Key=key, **params)["Body"].read()
    return data


def test_upload_keeps_metadata_and_completion_is_idempotent(s3: Any, bucket: str) -> None:
    data = random_bytes(PART + MIB)
    upload = Upload(s3, bucket, ContentType="text/x", Metadata={"a": "b"})
    upload.send(1, data[:PART])
    upload.send(2, data[PART:])
    params = {"MpuObjectSize": len(data)}
    assert upload.complete(**params)["ETag"] == upload.complete(**params)["ETag"]
    (listed,) = s3.list_objects_v2(Bucket=bucket)["Contents"]
    assert (listed["Key"], listed["Size"]) == ("k", len(data))
    got = s3.get_object(Bucket=bucket, Key="k")
    assert (got["ContentType"], got["Metadata"], got["Body"].read()) == ("text/x", {"a": "b"}, data)
    for start in range(0, len(data), 2_000_000):
        asked = f"bytes={start}-{start + 1_999_999}"
        assert content(s3, bucket, Range=asked) == data[start : start + 2_000_000]


@pytest.mark.parametrize("sizes", [(PART,), (PART, 100), (PART + 1, MIB), (PART, PART), (1,), (0,)])
def test_part_sizes(s3: Any, bucket: str, sizes: tuple[int, ...]) -> None:
    parts = [random_bytes(size, seed) for seed, size in enumerate(sizes)]
    s3.put_object(Bucket=bucket, Key="k", Body=b"what was there before")
    assert upload_parts(s3, bucket, "k", *parts)["ETag"].endswith(f'-{len(parts)}"')
    assert content(s3, bucket) == b"".join(parts)


@pytest.mark.parametrize("again", [(1,), (2,), (1, 2)])
def test_resent_part_replaces_earlier_one(s3: Any, bucket: str, again: tuple[int, ...]) -> None:
    upload = Upload(s3, bucket)
    sent = {1: random_bytes(PART, 1), 2: random_bytes(MIB, 2)}
    for number in (1, 2):
        upload.send(number, b"not this" * MIB if number in again else sent[number])
    for number in again:
        upload.send(number, sent[number])
    upload.complete()
    assert content(s3, bucket) == sent[1] + sent[2]


def test_invalid_completions(s3: Any, bucket: str) -> None:
    upload = Upload(s3, bucket)
    upload.send(1, b"too small to be followed by another")
    upload.send(2, b"x")
    assert expect_error(upload.complete) == (400, "EntityTooSmall")
    del upload.parts[2]
    right = upload.parts[1]
    for wrong in ({"PartNumber": 9999}, {"ETag": "f" * 32}):
        upload.parts[1] = {**right, **wrong}
        assert expect_error(upload.complete) == (400, "InvalidPart")
    upload.parts[1] = right
    upload.complete()


def test_abort_upload(s3: Any, bucket: str) -> None:
    upload = Upload(s3, bucket)
    upload.send(1, random_bytes(PART))
    s3.abort_multipart_upload(**upload.name)
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)
    unknown = {**upload.name, "UploadId": "56788"}
    assert expect_error(s3.abort_multipart_upload, **unknown) == (404, "NoSuchUpload")


def test_upload_operations_on_missing_bucket(s3: Any, node: OneNode, bucket: str) -> None:
    upload = Upload(s3, bucket)
    upload.send(1, b"1")
    name = {**upload.name, "Bucket": node.new_name()}
    parts = {"Parts": [upload.parts[1]]}
    for call, params in (
        (s3.complete_multipart_upload, {"MultipartUpload": parts}),
        (s3.abort_multipart_upload, {}),
        (s3.list_parts, {}),
        (s3.upload_part, {"PartNumber": 1, "Body": b""}),
    ):
        assert expect_error(call, **name, **params) == (404, "NoSuchBucket")


def test_uploads_are_listed_by_key_and_start_time(s3: Any, bucket: str) -> None:
    began = [Upload(s3, bucket, key).name["UploadId"] for key in ("k", "k", "j", "k", "k", "k")]
    wanted = [("j", began.pop(2)), *(("k", upload_id) for upload_id in began)]
    listed: list[tuple[str, str]] = []
    for page in s3.get_paginator("list_multipart_uploads").paginate(
        Bucket=bucket, PaginationConfig={"PageSize": 2}
    ):
        listed += [(one["Key"], one["UploadId"]) for one in page["Uploads"]]
    assert listed == wanted


def test_upload_listing_shows_initiator(node: OneNode, s3: Any) -> None:
    bucket = node.bucket_with_acls("public-read-write")
    begun = [("a", Upload(s3, bucket, "a")), ("a", Upload(s3, bucket, "a"))]
    begun.append(("b", Upload(node.other, bucket, "b")))
    ids = {
        name: client.list_buckets()["Owner"]["ID"]
        for name, client in (("a", s3), ("b", node.other))
    }
    for client in (s3, node.other):
        listed = client.list_multipart_uploads(Bucket=bucket)["Uploads"]
        assert {(one["Key"], one["UploadId"]) for one in listed} == {
            (key, upload.name["UploadId"]) for key, upload in begun
        }
        for one in listed:
            assert one["Initiator"]["ID"] == one["Owner"]["ID"] == ids[one["Key"]]


# ---- reading parts -----------------------------------------------------------------------------------
@pytest.mark.parametrize("each", [{}, CUSTOMER_KEY], ids=["plain", "customer key"])
@pytest.mark.parametrize("sizes", [(PART, PART, MIB), (PART,)])
def test_get_by_part_number(s3: Any, bucket: str, sizes: tuple[int, ...], each: Json) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    upload = Upload(s3, bucket, each=each)
    parts = [random_bytes(size, size) for size in sizes]
    for number, data in enumerate(parts, 1):
        upload.send(number, data)
    assert expect_error(s3.get_object, **name, PartNumber=1) == (404, "NoSuchKey")
    etag = upload.complete()["ETag"]
    for number, data in enumerate(parts, 1):
        head = s3.head_object(**name, PartNumber=number, **each)
        got = s3.get_object(**name, PartNumber=number, **each)
        assert got["Body"].read() == data
        for response in (head, got):
            assert (response["PartsCount"], response["ETag"]) == (len(parts), etag)
            assert response["ContentLength"] == len(data)
    assert expect_error(s3.get_object, **name, PartNumber=5, **each) == (416, "InvalidPartNumber")


@pytest.mark.parametrize("each", [{}, CUSTOMER_KEY], ids=["plain", "customer key"])
def test_plain_object_has_one_part(s3: Any, bucket: str, each: Json) -> None:
    name = {"Bucket": bucket, "Key": "k", **each}
    etag = s3.put_object(**name, Body=b"whole")["ETag"]
    got = s3.get_object(**name, PartNumber=1)
    assert (got["ETag"], got["Body"].read()) == (etag, b"whole")
    assert expect_error(s3.get_object, **name, PartNumber=2) == (416, "InvalidPartNumber")


# ---- copying parts ----
@pytest.mark.parametrize("key", ["source", " ", "_", "__", "?versionId", "a%b", "a+b"])
def test_copy_entire_object_as_part(s3: Any, node: OneNode, bucket: str, key: str) -> None:
    source = node.bucket([key])
    upload = Upload(s3, bucket)
    upload.copy(1, {"Bucket": source, "Key": key})
    upload.complete()
    assert content(s3, bucket) == key.encode()


def test_copy_source_is_decoded_once(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="a%25b", Body=b"source")
    s3.put_object(Bucket=bucket, Key="k", Body=b"target")
    upload = Upload(s3, bucket)
    source = {"Bucket": bucket, "Key": "a%b"}
    assert expect_error(upload.copy, number=1, source=source) == (404, "NoSuchKey")
    assert content(s3, bucket) == b"target"


def test_copy_ranges_as_parts(s3: Any, bucket: str) -> None:
    data = random_bytes(2 * PART + MIB)
    s3.put_object(Bucket=bucket, Key="source", Body=data)
    for size in (PART, PART + 100_000, 2 * PART):
        upload = Upload(s3, bucket)
        for number, start in enumerate(range(0, len(data), size), 1):
            last = min(start + size, len(data)) - 1
            source = {"Bucket": bucket, "Key": "source"}
            upload.copy(number, source, CopySourceRange=f"bytes={start}-{last}")
        upload.complete()
        assert content(s3, bucket) == data


def test_copy_version_as_part(s3: Any, node: OneNode, bucket: str) -> None:
    source = node.bucket()
    s3.put_bucket_versioning(Bucket=source, VersioningConfiguration={"Status": "Enabled"})
    for text in (b"1", b"22", b"333"):
        version = s3.put_object(Bucket=source, Key="k", Body=text)["VersionId"]
        s3.put_object(Bucket=source, Key="k", Body=b"newer")
        upload = Upload(s3, bucket)
        response = upload.copy(1, {"Bucket": source, "Key": "k", "VersionId": version})
        assert response["CopySourceVersionId"] == version
        upload.complete()
        assert content(s3, bucket) == text
