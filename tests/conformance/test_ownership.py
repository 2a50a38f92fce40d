"""Object Ownership settings."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.conformance.bucket_policies import allow, set_policy
from tests.conformance.one_node import OneNode, expect_error
from tests.conformance.uploads import Json, Upload

NO_ACLS = (400, "AccessControlListNotSupported")
FULL = "bucket-owner-full-control"


def set_ownership(s3: Any, bucket: str, wanted: str) -> None:
    rules = {"Rules": [{"ObjectOwnership": wanted}]}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=rules)


def ownership(s3: Any, bucket: str) -> str:
    (rule,) = s3.get_bucket_ownership_controls(Bucket=bucket)["OwnershipControls"]["Rules"]
    return str(rule["ObjectOwnership"])


def writes(client: Any, bucket: str) -> dict[str, Callable[..., Json]]:
    """Returns a function for each way to write the key `k`. Each returns the resulting owner."""
    name = {"Bucket": bucket, "Key": "k"}

    def put(**params: str) -> Json:
        client.put_object(**name, Body=b"", **params)
        return dict(client.get_object_acl(**name)["Owner"])

    def copy(**params: str) -> Json:
        client.put_object(Bucket=bucket, Key="source", Body=b"")
        client.copy_object(**name, CopySource=f"{bucket}/source", **params)
        return dict(client.get_object_acl(**name)["Owner"])

    def upload(**params: str) -> Json:
        return dict(client.list_parts(**Upload(client, bucket, **params).name)["Owner"])

    return {"put": put, "copy": copy, "upload": upload}


@pytest.mark.parametrize("way", ["put", "copy", "upload"])
@pytest.mark.parametrize("at_creation", [True, False])
@pytest.mark.parametrize(
    ("wanted", "owned_by_the_bucket"),
    [
        ("BucketOwnerEnforced", {"": True, FULL: True}),
        ("BucketOwnerPreferred", {"": False, FULL: True, "private": False}),
        ("ObjectWriter", {"": False, FULL: False, "private": False}),
    ],
)
def test_owner_of_cross_account_writes(
    node: OneNode,
    s3: Any,
    way: str,
    at_creation: bool,
    wanted: str,
    owned_by_the_bucket: dict[str, bool],
) -> None:
    bucket = node.bucket(**({"ObjectOwnership": wanted} if at_creation else {}))
    if not at_creation:
        set_ownership(s3, bucket, wanted)
    assert ownership(s3, bucket) == wanted
    set_policy(s3, bucket, [allow(bucket, "*")])
    write = writes(node.other, bucket)[way]
    owners = {True: s3.list_buckets()["Owner"], False: node.other.list_buckets()["Owner"]}
    for acl, by_bucket in owned_by_the_bucket.items():
        assert write(**({"ACL": acl} if acl else {})) == owners[by_bucket]
    if wanted == "BucketOwnerEnforced":
        assert expect_error(write, ACL="private") == NO_ACLS
    node.other.put_object(Bucket=bucket, Key="k", Body=b"")
    for call, name in (
        (node.other.put_bucket_acl, {"Bucket": bucket}),
        (node.other.put_object_acl, {"Bucket": bucket, "Key": "k"}),
    ):
        if wanted == "BucketOwnerEnforced":
            assert expect_error(call, **name, ACL="private") == NO_ACLS
        else:
            call(**name, ACL="private")


def test_acls_cannot_be_disabled_while_they_grant_access(node: OneNode, s3: Any) -> None:
    bucket = node.bucket_with_acls("public-read")
    rules = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    asked = {"Bucket": bucket, "OwnershipControls": rules}
    response = expect_error(s3.put_bucket_ownership_controls, **asked)
    assert response == (400, "InvalidBucketAclWithObjectOwnership")
    s3.put_bucket_acl(Bucket=bucket, ACL="private")
    s3.put_bucket_ownership_controls(**asked)


def test_delete_ownership_controls(s3: Any, bucket: str) -> None:
    set_ownership(s3, bucket, "BucketOwnerEnforced")
    for _ in range(2):
        s3.delete_bucket_ownership_controls(Bucket=bucket)
        response = expect_error(s3.get_bucket_ownership_controls, Bucket=bucket)
        assert response == (404, "OwnershipControlsNotFoundError")
