"""Bucket policy status and Block Public Access."""

from __future__ import annotations

from typing import Any

import pytest

from tests.conformance.bucket_policies import DENIED, allow, deny, set_policy
from tests.conformance.one_node import OneNode, expect_error

FLAGS = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")


def block(s3: Any, bucket: str, *on: str) -> dict[str, bool]:
    wanted = {flag: flag in on for flag in FLAGS}
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=wanted)
    return wanted


def is_public(s3: Any, bucket: str) -> bool:
    return bool(s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"])


@pytest.mark.parametrize(
    ("acl", "public"), [("private", False), ("public-read", True), ("authenticated-read", True)]
)
def test_acls_make_a_bucket_public(node: OneNode, s3: Any, acl: str, public: bool) -> None:
    assert is_public(s3, node.bucket_with_acls(acl)) == public


def test_policies_make_a_bucket_public(node: OneNode, s3: Any, bucket: str) -> None:
    assert not is_public(s3, bucket)
    from_one = {"IpAddress": {"aws:SourceIp": "10.0.0.0/32"}}
    other = {"AWS": f"arn:aws:iam::{node.account_ids['other']}:root"}
    for more, public in (
        ({}, True),
        ({"Condition": from_one}, False),
        ({"Principal": other}, False),
    ):
        set_policy(s3, bucket, [allow(bucket, "s3:ListBucket", **more)])
        assert is_public(s3, bucket) == public


def test_allow_with_not_principal_is_rejected(node: OneNode, s3: Any, bucket: str) -> None:
    statement = allow(bucket, "s3:ListBucket")
    statement["NotPrincipal"] = {"AWS": f"arn:aws:iam::{node.account_ids['other']}:root"}
    del statement["Principal"]
    wrong = expect_error(set_policy, s3=s3, bucket=bucket, statements=[statement])
    assert wrong == (400, "MalformedPolicy")


def test_public_access_block_round_trip(s3: Any, bucket: str) -> None:
    missing = (404, "NoSuchPublicAccessBlockConfiguration")
    s3.delete_public_access_block(Bucket=bucket)
    assert expect_error(s3.get_public_access_block, Bucket=bucket) == missing
    wanted = block(s3, bucket, "BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy")
    found = s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
    assert found == wanted
    set_policy(s3, bucket, [deny(bucket, "s3:GetBucketPublicAccessBlock")])
    assert expect_error(s3.get_public_access_block, Bucket=bucket) == DENIED
    s3.delete_bucket_policy(Bucket=bucket)
    s3.delete_public_access_block(Bucket=bucket)
    assert expect_error(s3.get_public_access_block, Bucket=bucket) == missing


@pytest.mark.parametrize("acl", ["public-read", "public-read-write", "authenticated-read"])
def test_public_acls_are_blocked(node: OneNode, s3: Any, acl: str) -> None:
    bucket = node.bucket_with_acls()
    block(s3, bucket, "BlockPublicAcls")
    assert expect_error(s3.put_bucket_acl, Bucket=bucket, ACL=acl) == DENIED
    put = {"Bucket": bucket, "Key": "k", "Body": b""}
    assert expect_error(s3.put_object, **put, ACL=acl) == DENIED
    s3.put_object(**put, ACL="private")


def test_public_policies_are_blocked(node: OneNode, s3: Any, bucket: str) -> None:
    block(s3, bucket, "BlockPublicPolicy")
    public = allow(bucket, "s3:GetObject")
    assert expect_error(set_policy, s3=s3, bucket=bucket, statements=[public]) == DENIED
    other = {"AWS": f"arn:aws:iam::{node.account_ids['other']}:root"}
    set_policy(s3, bucket, [{**public, "Principal": other}])


def test_public_buckets_are_restricted(node: OneNode, s3: Any) -> None:
    bucket = node.bucket(["k"])
    set_policy(s3, bucket, [allow(bucket, "s3:GetObject")])
    assert node.anonymous.get_object(Bucket=bucket, Key="k")["Body"].read() == b"k"
    block(s3, bucket, "RestrictPublicBuckets")
    assert expect_error(node.anonymous.get_object, Bucket=bucket, Key="k") == DENIED
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"k"


def test_public_acls_are_ignored(node: OneNode, s3: Any) -> None:
    bucket = node.bucket_with_acls("public-read")
    s3.put_object(Bucket=bucket, Key="k", Body=b"content", ACL="public-read")
    node.other.list_objects(Bucket=bucket)
    assert node.other.get_object(Bucket=bucket, Key="k")["Body"].read() == b"content"
    block(s3, bucket, "IgnorePublicAcls")
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert expect_error(node.other.list_objects, Bucket=bucket) == DENIED
    assert expect_error(node.other.get_object, Bucket=bucket, Key="k") == DENIED
