"""Bucket names, creation, deletion and listing."""

from __future__ import annotations

import http.client
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from botocore.handlers import validate_bucket_name

from tests.conformance.one_node import OneNode, expect_error
from tests.fakes.s3_server import make_s3_client


@pytest.mark.parametrize(
    "name", ["a1a", "0a0", "aaa.111", "aaa-111", *("a" * length for length in (3, 60, 61, 62, 63))]
)
def test_valid_bucket_names(s3: Any, name: str) -> None:
    s3.create_bucket(Bucket=name)
    assert "Contents" not in s3.list_objects(Bucket=name)
    assert s3.head_bucket(Bucket=name)["ResponseMetadata"]["HTTPStatusCode"] == 200


@pytest.mark.parametrize(
    "name",
    [
        *("a" * length for length in (1, 2, 64, 255, 3000)),
        *("_abc", "a_bc", "abc-", "a..b", "a.-b", "a-.b", "192.168.5.123", "al!pha"),
    ],
)
def test_invalid_bucket_names(node: OneNode, name: str) -> None:
    """Disables botocore's own name validation."""
    s3 = node.client("owner")
    s3.meta.events.unregister("before-parameter-build.s3", validate_bucket_name)
    assert expect_error(s3.create_bucket, Bucket=name) == (400, "InvalidBucketName")


def test_put_without_bucket_name_is_rejected(node: OneNode) -> None:
    connection = http.client.HTTPConnection("127.0.0.1", node.server.port, timeout=10)
    connection.request("PUT", "/")
    response = connection.getresponse()
    assert (response.status, b"MethodNotAllowed" in response.read()) == (405, True)
    connection.close()


def test_create_and_delete_bucket(node: OneNode, s3: Any) -> None:
    name = {"Bucket": node.new_name()}
    missing = (404, "NoSuchBucket")
    assert expect_error(s3.delete_bucket, **name) == missing
    assert expect_error(s3.head_bucket, **name)[0] == 404
    s3.create_bucket(**name)
    assert s3.get_bucket_location(**name)["LocationConstraint"] is None
    s3.put_object(**name, Key="k")
    assert expect_error(s3.delete_bucket, **name) == (409, "BucketNotEmpty")
    s3.delete_object(**name, Key="k")
    s3.delete_bucket(**name)
    assert expect_error(s3.delete_bucket, **name) == missing


def test_create_bucket_with_tags(node: OneNode, s3: Any) -> None:
    name, tags = {"Bucket": node.new_name()}, [{"Key": "a", "Value": "<1>"}]
    s3.create_bucket(**name, CreateBucketConfiguration={"Tags": tags})
    assert s3.get_bucket_tagging(**name)["TagSet"] == tags
    wrong = {"Bucket": node.new_name(), "CreateBucketConfiguration": {"Tags": tags * 2}}
    assert expect_error(s3.create_bucket, **wrong) == (400, "InvalidTag")


def test_recreating_bucket_is_a_no_op_for_owner_and_conflict_for_others(
    node: OneNode, s3: Any
) -> None:
    name = {"Bucket": node.bucket(["k"])}
    s3.create_bucket(**name)
    assert s3.list_objects_v2(**name)["KeyCount"] == 1
    assert expect_error(node.other.create_bucket, **name) == (409, "BucketAlreadyExists")


def test_list_buckets_shows_only_own_buckets(node: OneNode, s3: Any) -> None:
    mine = {node.bucket() for _ in range(3)}
    shown = s3.list_buckets()["Buckets"]
    assert mine <= {one["Name"] for one in shown}
    a_day_ago = datetime.now(UTC) - timedelta(days=1)
    assert all(one["CreationDate"] > a_day_ago for one in shown)
    assert not mine & {one["Name"] for one in node.other.list_buckets()["Buckets"]}
    key, secret = node.keys["owner"]
    unknown, wrong = (
        make_s3_client(node.server, "unknown", secret),
        make_s3_client(node.server, key, "wrong"),
    )
    assert expect_error(unknown.list_buckets) == (403, "InvalidAccessKeyId")
    assert expect_error(wrong.list_buckets) == (403, "SignatureDoesNotMatch")


def test_list_buckets_pagination(node: OneNode) -> None:
    client, names = node.other, sorted(node.new_name() for _ in range(2))
    shown = client.list_buckets(MaxBuckets=1)
    assert (shown["Buckets"], "ContinuationToken" in shown) == ([], False)
    for name in names:
        client.create_bucket(Bucket=name)
    first = client.list_buckets(MaxBuckets=1)
    second = client.list_buckets(MaxBuckets=1, ContinuationToken=first["ContinuationToken"])
    assert [one["Name"] for page in (first, second) for one in page["Buckets"]] == names
    assert "ContinuationToken" not in second


def test_expected_bucket_owner(node: OneNode) -> None:
    name = {"Bucket": node.bucket_with_acls("public-read-write"), "ExpectedBucketOwner": "1" * 12}
    assert expect_error(node.anonymous.list_objects, **name) == (403, "AccessDenied")
    assert expect_error(node.anonymous.put_object, **name, Key="k", Body=b"x") == (
        403,
        "AccessDenied",
    )


def test_expected_source_bucket_owner(node: OneNode, s3: Any) -> None:
    name = {"Bucket": node.bucket(["k"])}
    copy = {**name, "Key": "copy", "CopySource": {**name, "Key": "k"}}
    part = {
        **copy,
        "PartNumber": 1,
        "UploadId": s3.create_multipart_upload(**name, Key="copy")["UploadId"],
    }
    for call, arguments in ((s3.copy_object, copy), (s3.upload_part_copy, part)):
        params = {**arguments, "ExpectedSourceBucketOwner": node.account_ids["other"]}
        assert expect_error(call, **params) == (403, "AccessDenied")
        call(**{**params, "ExpectedSourceBucketOwner": node.account_ids["owner"]})
