"""Basic object operations, metadata, keys and error responses."""

from __future__ import annotations

import asyncio
import hashlib
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any
from xml.etree import ElementTree as ET

import pytest
from botocore.exceptions import ClientError

from node.base.model.objects import NewObjectMetadata
from node.cluster.shards.upload_bodies import BytesBody
from tests.conformance.one_node import OneNode, expect_error
from tests.fakes.s3_server import HTTP


def test_put_get_overwrite_and_delete(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    for data in (b"first", b"second", b""):
        response = s3.put_object(**name, Body=data, Metadata={"size": str(len(data))})
        assert response["ETag"] == f'"{hashlib.md5(data).hexdigest()}"'
        got = s3.get_object(**name)
        assert got["Body"].read() == data
        assert got["Metadata"] == {"size": str(len(data))}
    assert s3.head_object(**name)["ContentLength"] == 0
    s3.put_object(**name, Body=b"x")
    assert s3.get_object(**name)["Metadata"] == {}
    s3.delete_object(**name)
    assert expect_error(s3.get_object, **name) == (404, "NoSuchKey")


def test_stored_and_overridden_response_headers(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    expires = datetime.now(UTC).replace(microsecond=0) + timedelta(hours=2)
    s3.put_object(**name, Body=b"x", CacheControl="public, max-age=60", Expires=expires)
    head = s3.head_object(**name)
    assert (head["CacheControl"], head["Expires"]) == ("public, max-age=60", expires)
    asked = {
        "cache-control": "no-store",
        "content-disposition": "inline",
        "content-encoding": "none",
        "content-language": "tlh",
        "content-type": "a/b",
    }
    arguments = {"Response" + n.title().replace("-", ""): value for n, value in asked.items()}
    headers = s3.get_object(**name, **arguments)["ResponseMetadata"]["HTTPHeaders"]
    assert {n: headers[n] for n in asked} == asked


@pytest.mark.parametrize(
    ("sent", "kept"),
    [
        ("gzip", "gzip"),
        ("deflate, gzip", "deflate, gzip"),
        ("gzip, aws-chunked", "gzip"),
        ("aws-chunked, gzip", "gzip"),
        ("aws-chunked", None),
        ("aws-chunked, aws-chunked", None),
    ],
)
def test_aws_chunked_encoding_is_not_stored(
    s3: Any, bucket: str, sent: str, kept: str | None
) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, ContentEncoding=sent)
    assert s3.head_object(**name).get("ContentEncoding") == kept


@pytest.mark.parametrize("value", ["plain", "", "two  words"])
def test_metadata(s3: Any, bucket: str, value: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Metadata={"note": "before"})
    s3.put_object(**name, Metadata={"note": value})
    assert s3.get_object(**name)["Metadata"] == {"note": value}


@pytest.mark.parametrize("value", ["\x04", "\x04a", "a\x04", "a\x04b"])
def test_control_characters_in_metadata_are_rejected(
    node: OneNode, bucket: str, value: str
) -> None:
    call = node.client("owner").put_object
    status, _ = expect_error(call, Bucket=bucket, Key="k", Metadata={"note": value})
    assert status == 400


def test_keys_with_special_characters(node: OneNode) -> None:
    keys = sorted([" ", '"', "$", "%", "&", "'", "<", ">", "_", "_ ", "_ _", "__", "_d/1", "_d/2"])
    s3, name = node.owner, {"Bucket": node.bucket(keys)}
    assert [one["Key"] for one in s3.list_objects(**name)["Contents"]] == keys
    for key in keys:
        assert s3.get_object(**name, Key=key)["Body"].read() == key.encode()
        s3.put_object_acl(**name, Key=key, ACL="private")
    found = s3.list_objects(**name, Prefix="_d/")["Contents"]
    assert [one["Key"] for one in found] == ["_d/1", "_d/2"]


def test_concurrent_batch_deletes_of_versions(s3: Any, bucket: str) -> None:
    on = {"Status": "Enabled"}
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=on)
    for key in "abcde" * 3:
        s3.put_object(Bucket=bucket, Key=key)
    there = s3.list_object_versions(Bucket=bucket)["Versions"]
    named = {"Objects": [{name: one[name] for name in ("Key", "VersionId")} for one in there]}
    with ThreadPoolExecutor(5) as pool:
        asked = [pool.submit(s3.delete_objects, Bucket=bucket, Delete=named) for _ in range(5)]
    for response in [one.result() for one in asked]:
        assert (len(response["Deleted"]), "Errors" in response) == (15, False)
    left = s3.list_object_versions(Bucket=bucket)
    assert not left.keys() & {"Versions", "DeleteMarkers"}


def test_missing_bucket_and_key(node: OneNode, s3: Any, bucket: str) -> None:
    missing = {"Bucket": node.new_name(), "Key": "k"}
    assert expect_error(s3.put_object, **missing, Body=b"x") == (404, "NoSuchBucket")
    assert expect_error(s3.get_object, **missing) == (404, "NoSuchBucket")
    for client in (node.anonymous, s3):
        assert expect_error(client.delete_object, **missing) == (404, "NoSuchBucket")
    signer = node.client("owner", signature_version="s3v4")
    response = HTTP.get(signer.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"}))
    document = ET.fromstring(response.text)
    assert (response.status_code, document.findtext("Code")) == (404, "NoSuchKey")
    assert document.findtext("RequestId") == response.headers["x-amz-request-id"]


def test_not_modified_response_has_cache_headers(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    kept = {"CacheControl": "max-age=60", "Expires": datetime(2030, 1, 1, tzinfo=UTC)}
    etag = s3.put_object(**name, Body=b"x", **kept)["ETag"]
    for call in (s3.get_object, s3.head_object):
        with pytest.raises(ClientError) as caught:
            call(**name, IfNoneMatch=etag)
        reported = caught.value.response["ResponseMetadata"]
        assert (reported["HTTPStatusCode"], reported["HTTPHeaders"]["etag"]) == (304, etag)
        assert reported["HTTPHeaders"]["cache-control"] == "max-age=60"
        assert reported["HTTPHeaders"]["expires"] == "Tue, 01 Jan 2030 00:00:00 GMT"


def test_errors_identify_the_resource(s3: Any, bucket: str) -> None:
    """The XML elements have the same names as in AWS."""
    name = {"Bucket": bucket, "Key": "none"}
    upload = {**name, "UploadId": s3.create_multipart_upload(**name)["UploadId"]}
    part = {"PartNumber": 7, "ETag": "0" * 32}
    for call, arguments, element, value in (
        (s3.get_object, name, "Key", "none"),
        (s3.list_objects, {"Bucket": "not-there"}, "BucketName", "not-there"),
        (s3.list_parts, {**name, "UploadId": "0"}, "UploadId", "0"),
        (
            s3.complete_multipart_upload,
            {**upload, "MultipartUpload": {"Parts": [part]}},
            "PartNumber",
            "7",
        ),
    ):
        with pytest.raises(ClientError) as caught:
            call(**arguments)
        assert caught.value.response["Error"][element] == value


def test_listings_and_batch_deletes_are_limited_to_1000_keys(node: OneNode) -> None:
    s3, bucket = node.owner, node.bucket()
    keys = ["0/", *(f"0/{number}" for number in range(1000)), "1999", "1999#", "1999+", "2000"]

    async def fill() -> None:
        put, until = node.server.store.put, asyncio.get_running_loop().time() + 60
        for few in range(0, len(keys), 50):
            await asyncio.gather(
                *(
                    put(bucket, key, BytesBody(b""), NewObjectMetadata(), deadline=until)
                    for key in keys[few : few + 50]
                )
            )

    node.server.in_loop(fill())
    for version in ("list_objects", "list_objects_v2"):
        pages = list(s3.get_paginator(version).paginate(Bucket=bucket))
        assert [len(page["Contents"]) for page in pages] == [1000, 5]
        folded = getattr(s3, version)(Bucket=bucket, Delimiter="/")
        assert [one["Key"] for one in folded["Contents"]] == keys[-4:]
        assert [one["Prefix"] for one in folded["CommonPrefixes"]] == ["0/"]
    named = [{"Key": key} for key in keys]
    status, _ = expect_error(s3.delete_objects, Bucket=bucket, Delete={"Objects": named[:1001]})
    assert status == 400
    for _ in range(2):  # deleting a missing key succeeds
        response = s3.delete_objects(Bucket=bucket, Delete={"Objects": named[:1000]})
        assert (len(response["Deleted"]), "Errors" in response) == (1000, False)
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 5
