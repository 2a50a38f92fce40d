"""Tests ListBuckets and the limit on buckets with boto3."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from node.api.s3.messages import codec
from node.base import limits
from node.cluster.quorum.cluster import Cluster
from tests.contract.api.iam.documents import document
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
    assert "ContinuationToken" in root.list_buckets() and list_names(root) == list(owners)
    assert list_names(root, BucketRegion="eu-west-1") == []
    assert list_names(red) == ["a-1", "a-3", "b-2"]
    assert list_names(root, BucketRegion="us-east-1") == list(owners)

    monkeypatch.setattr(limits, "MAX_BUCKETS", len(owners))
    assert error_of(red.create_bucket, Bucket="another") == ("TooManyBuckets", 400)
    assert error_of(sam.create_bucket, Bucket="a-1") == ("BucketAlreadyExists", 409)


@pytest.mark.parametrize("by_older_release", [False, True])
def test_the_default_account_lists_the_buckets_of_a_deleted_account(
    server: S3TestServer, by_older_release: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.services.buckets.registry._RELABEL_PAGE", 2)
    monkeypatch.setattr(Cluster, "is_upgrade_finalized", not by_older_release)
    red = server.client("s3", *server.create_account("red")[1])
    guest, writer = server.client("s3", *server.guest_key), server.identity.directory_writer
    reds, roots = ["a-1", "a-2", "a-3"], ["b-1", "b-2"]
    for names, client in ((reds, red), (roots, server.client("s3"))):
        for name in names:
            client.create_bucket(Bucket=name)
    if by_older_release:
        writer.relabel_buckets = None
    with server.guest_allowed("s3:ListAllMyBuckets"):
        assert list_names(guest) == roots
        server.in_loop(writer.delete_account("red", deadline=server.deadline()))
        assert list_names(guest) == reds + roots

        red = server.client("s3", *server.create_account("red")[1])
        for name in ("a-0", "a-00"):
            red.create_bucket(Bucket=name)
        assert (list_names(guest), list_names(red)) == (reds + roots, ["a-0", "a-00"])
        # The other account's buckets neither use up a page nor appear in its token.
        page = guest.list_buckets(MaxBuckets=1)
        assert [bucket["Name"] for bucket in page["Buckets"]] == ["a-1"]
        assert codec.parse_continuation_token(page["ContinuationToken"]) == "a-1"
