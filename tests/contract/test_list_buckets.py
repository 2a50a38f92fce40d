"""Tests ListBuckets and the limit on buckets with boto3."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from node import limits
from tests.contract.test_iam_botocore import document
from tests.fakes.s3_server import S3TestServer, error_of, serve_s3


@pytest.fixture
def server() -> Iterator[S3TestServer]:
    world = S3TestServer()
    with serve_s3(world):
        yield world


def list_names(client: Any, **options: Any) -> list[str]:
    pages = client.get_paginator("list_buckets").paginate(**options)
    return [bucket["Name"] for page in pages for bucket in page["Buckets"]]


def test_each_account_lists_its_own_buckets_within_the_limits(
    server: S3TestServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    root, iam = server.client("s3"), server.client("iam")
    iam.create_user(UserName="sam")
    iam.put_user_policy(UserName="sam", PolicyName="all", PolicyDocument=document("*"))
    key = iam.create_access_key(UserName="sam")["AccessKey"]
    sam = server.client("s3", key["AccessKeyId"], key["SecretAccessKey"])
    red = server.client("s3", *server.create_account("red")[1])
    owners = {"a-1": red, "a-2": root, "a-3": red, "b-1": sam, "b-2": red}
    for name, client in owners.items():
        client.create_bucket(Bucket=name)
    red.put_bucket_versioning(Bucket="a-3", VersioningConfiguration={"Status": "Enabled"})
    by_ones = {"PaginationConfig": {"PageSize": 1}}
    for client, names in (
        (root, list(owners)),
        (sam, ["a-2", "b-1"]),
        (red, ["a-1", "a-3", "b-2"]),
    ):
        assert list_names(client) == list_names(client, **by_ones) == names
    assert list_names(red, Prefix="a-", **by_ones) == ["a-1", "a-3"]
    for prefix in ("c", "a-1 ", "é", "x" * 5000):
        assert list_names(root, Prefix=prefix) == []

    monkeypatch.setattr(limits, "MAX_BUCKETS_LISTED", 3)
    assert error_of(root.list_buckets) == ("InvalidRequest", 400)
    assert list_names(red) == ["a-1", "a-3", "b-2"]
    assert list_names(root, BucketRegion="us-east-1") == list(owners)

    monkeypatch.setattr(limits, "MAX_BUCKETS", len(owners))
    assert error_of(red.create_bucket, Bucket="another") == ("TooManyBuckets", 400)
    assert error_of(sam.create_bucket, Bucket="a-1") == ("BucketAlreadyExists", 409)
