"""Bucket policies and their conditions."""

from __future__ import annotations

from typing import Any

import pytest

from tests.conformance.bucket_policies import DENIED, allow, deny, set_policy
from tests.conformance.one_node import OneNode, expect_error
from tests.conformance.uploads import Json, Upload, upload_parts

SSE = "s3:x-amz-server-side-encryption"
CUSTOMER_KEY: Json = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}


def test_policy_text_is_stored_unchanged(s3: Any, bucket: str) -> None:
    text = set_policy(s3, bucket, [allow(bucket, "s3:ListBucket")])
    assert s3.get_bucket_policy(Bucket=bucket)["Policy"] == text
    s3.delete_bucket_policy(Bucket=bucket)
    assert expect_error(s3.get_bucket_policy, Bucket=bucket) == (404, "NoSuchBucketPolicy")


@pytest.mark.parametrize("version", ["list_objects", "list_objects_v2"])
def test_policy_allows_cross_account_listing(node: OneNode, s3: Any, version: str) -> None:
    """The second bucket gets a copy of the first one's policy."""
    first, second = node.bucket(["a"]), node.bucket(["a"])
    anywhere = ["arn:aws:s3:::*", "arn:aws:s3:::*/*"]
    set_policy(s3, first, [allow(first, "s3:ListBucket", Resource=anywhere)])
    s3.put_bucket_policy(Bucket=second, Policy=s3.get_bucket_policy(Bucket=first)["Policy"])
    for bucket in (first, second):
        (listed,) = getattr(node.other, version)(Bucket=bucket)["Contents"]
        assert listed["Key"] == "a"


@pytest.mark.parametrize("version", ["list_objects", "list_objects_v2"])
def test_policy_deny_overrides_acl(node: OneNode, s3: Any, version: str) -> None:
    bucket = node.bucket_with_acls("authenticated-read")
    call = getattr(node.other, version)
    call(Bucket=bucket)
    set_policy(s3, bucket, [deny(bucket, "s3:ListBucket")])
    assert expect_error(call, Bucket=bucket) == DENIED


def test_account_owner_cannot_be_locked_out(node: OneNode, s3: Any, bucket: str) -> None:
    actions = [f"s3:{op}BucketPolicy" for op in ("Put", "Get", "Delete")]
    text = set_policy(s3, bucket, [deny(bucket, *actions)])
    user = node.user("owner")
    assert expect_error(user.get_bucket_policy, Bucket=bucket) == DENIED
    assert expect_error(user.delete_bucket_policy, Bucket=bucket) == DENIED
    assert expect_error(user.put_bucket_policy, Bucket=bucket, Policy=text) == DENIED
    assert s3.get_bucket_policy(Bucket=bucket)["Policy"] == text
    s3.delete_bucket_policy(Bucket=bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=text)


def test_cross_account_multipart_upload(node: OneNode, s3: Any, bucket: str) -> None:
    upload = {"Bucket": bucket, "Key": "k"}
    assert expect_error(node.other.create_multipart_upload, **upload) == DENIED
    set_policy(s3, bucket, [allow(bucket, "s3:PutObject", Resource=f"arn:aws:s3:::{bucket}")])
    assert expect_error(node.other.create_multipart_upload, **upload) == DENIED
    set_policy(s3, bucket, [allow(bucket, "s3:PutObject", path="k")])
    upload_parts(node.other, bucket, "k", b"1")
    set_policy(s3, bucket, [allow(bucket, "*", Principal="*")])
    upload_parts(s3, bucket, "k", b"2")


def test_missing_key_is_404_only_with_list_permission(node: OneNode, s3: Any, bucket: str) -> None:
    condition = {"StringLike": {"s3:prefix": "public/*"}}
    set_policy(s3, bucket, [allow(bucket, "s3:ListBucket", Condition=condition)])
    for key, status in (("public/object", 404), ("private/object", 403)):
        assert expect_error(node.other.head_object, Bucket=bucket, Key=key)[0] == status


def test_if_range_does_not_reveal_missing_key(node: OneNode, s3: Any, bucket: str) -> None:
    set_policy(s3, bucket, [allow(bucket, "s3:GetObject")])
    client = node.client("other")
    client.meta.events.register(
        "before-call.s3.GetObject",
        lambda params, **_: params["headers"].update({"If-Range": '"1"'}),
    )
    assert expect_error(client.get_object, Bucket=bucket, Key="none", Range="bytes=0-1") == DENIED


# ---- tags --------------------------------------------------------------------------------------------
def test_tagging_permissions(node: OneNode, s3: Any) -> None:
    bucket = node.bucket(["k"])
    name, tags = {"Bucket": bucket, "Key": "k"}, [{"Key": "a", "Value": "1"}]
    set_policy(s3, bucket, [allow(bucket, "s3:PutObjectTagging", path="k")])
    node.other.put_object_tagging(**name, Tagging={"TagSet": tags})
    assert expect_error(node.other.get_object_tagging, **name) == DENIED
    set_policy(s3, bucket, [allow(bucket, "s3:GetObjectTagging", path="k")])
    assert node.other.get_object_tagging(**name)["TagSet"] == tags
    assert expect_error(node.other.delete_object_tagging, **name) == DENIED
    set_policy(s3, bucket, [allow(bucket, "s3:DeleteObjectTagging", path="k")])
    node.other.delete_object_tagging(**name)
    assert s3.get_object_tagging(**name)["TagSet"] == []


@pytest.mark.parametrize("call", ["get_object", "get_object_tagging", "get_object_acl"])
def test_existing_object_tag_condition(node: OneNode, s3: Any, call: str) -> None:
    action = "s3:" + "".join(word.title() for word in call.split("_"))
    calls = ("get_object", "get_object_tagging", "get_object_acl")
    tags = {"open": "security=public&foo=bar", "closed": "security=private", "other": "x=public"}
    bucket = node.bucket()
    for key, text in tags.items():
        s3.put_object(Bucket=bucket, Key=key, Body=b"", Tagging=text)
    condition = {"StringEquals": {"s3:ExistingObjectTag/security": "public"}}
    set_policy(s3, bucket, [allow(bucket, action, Condition=condition)])
    getattr(node.other, call)(Bucket=bucket, Key="open")
    for key in ("closed", "other"):
        assert expect_error(getattr(node.other, call), Bucket=bucket, Key=key) == DENIED
    for other in calls:
        if other != call:
            assert expect_error(getattr(node.other, other), Bucket=bucket, Key="open") == DENIED


def test_tag_condition_uses_tags_before_the_change(node: OneNode, s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Body=b"", Tagging="security=public")
    condition = {"StringEquals": {"s3:ExistingObjectTag/security": "public"}}
    set_policy(s3, bucket, [allow(bucket, "s3:PutObjectTagging", Condition=condition)])
    for value, allowed in (("public", True), ("private", True), ("public", False)):
        tagging = {"TagSet": [{"Key": "security", "Value": value}]}
        if allowed:
            node.other.put_object_tagging(**name, Tagging=tagging)
        else:
            assert expect_error(node.other.put_object_tagging, **name, Tagging=tagging) == DENIED


def test_request_object_tag_condition(node: OneNode, s3: Any, bucket: str) -> None:
    condition = {"StringEquals": {"s3:RequestObjectTag/security": "public"}}
    both = ("s3:PutObject", "s3:PutObjectTagging")
    set_policy(s3, bucket, [allow(bucket, *both, Condition=condition)])
    put = {"Bucket": bucket, "Key": "k", "Body": b""}
    assert expect_error(node.other.put_object, **put) == DENIED
    assert expect_error(node.other.put_object, **put, Tagging="security=private") == DENIED
    node.other.put_object(**put, Tagging="security=public")


# ---- headers -----------------------------------------------------------------------------------------
def test_copy_conditions(node: OneNode, s3: Any) -> None:
    source, target = node.bucket(["public/a", "private/a"]), node.bucket()
    set_policy(s3, source, [allow(source, "s3:GetObject")])
    condition = {"StringLike": {"s3:x-amz-copy-source": f"{source}/public/*"}}
    set_policy(s3, target, [allow(target, "s3:PutObject", "s3:GetObject", Condition=condition)])
    copy = {"Bucket": target, "Key": "k"}
    node.other.copy_object(**copy, CopySource=f"{source}/public/a")
    assert s3.get_object(**copy)["Body"].read() == b"public/a"
    assert expect_error(node.other.copy_object, **copy, CopySource=f"{source}/private/a") == DENIED
    condition = {"StringEquals": {"s3:x-amz-metadata-directive": "COPY"}}
    set_policy(s3, target, [allow(target, "s3:PutObject", Condition=condition)])
    copy["CopySource"] = f"{source}/private/a"
    node.other.copy_object(**copy, MetadataDirective="COPY")
    assert expect_error(node.other.copy_object, **copy) == DENIED


def test_cross_account_part_copy(node: OneNode, s3: Any) -> None:
    source, mine = node.bucket(["public/a", "private/a"]), node.new_name()
    set_policy(s3, source, [allow(source, "s3:GetObject", path="public/*")])
    node.other.create_bucket(Bucket=mine)
    upload = Upload(node.other, mine)
    private = {"Bucket": source, "Key": "private/a"}
    assert expect_error(upload.copy, number=1, source=private) == DENIED
    upload.copy(1, {"Bucket": source, "Key": "public/a"})
    upload.complete()
    assert node.other.get_object(Bucket=mine, Key="k")["Body"].read() == b"public/a"


def test_acl_condition(node: OneNode, s3: Any) -> None:
    bucket = node.bucket_with_acls()
    both = ("s3:PutObject", "s3:PutObjectAcl")
    public = {"StringLike": {"s3:x-amz-acl": "public*"}}
    set_policy(s3, bucket, [allow(bucket, *both), deny(bucket, "s3:PutObject", Condition=public)])
    put = {"Bucket": bucket, "Key": "k", "Body": b""}
    node.other.put_object(**put)
    node.other.put_object(**put, ACL="private")
    assert expect_error(node.other.put_object, **put, ACL="public-read") == DENIED


@pytest.mark.parametrize("there", [False, True])
def test_put_with_acl_requires_put_object_acl(node: OneNode, s3: Any, there: bool) -> None:
    """This holds even if the key is new and the writer may list the bucket."""
    bucket = node.bucket_with_acls()
    set_policy(s3, bucket, [allow(bucket, "s3:PutObject", "s3:ListBucket")])
    put = {"Bucket": bucket, "Key": "k", "Body": b""}
    if there:
        node.other.put_object(**put)
    assert expect_error(node.other.put_object, **put, ACL="public-read") == DENIED


def test_grant_condition(node: OneNode, s3: Any) -> None:
    bucket, free = node.bucket_with_acls(), node.bucket_with_acls()
    mine, other = (client.list_buckets()["Owner"]["ID"] for client in (s3, node.other))
    both = ("s3:PutObject", "s3:PutObjectAcl")
    condition = {"StringEquals": {"s3:x-amz-grant-full-control": f"id={mine}"}}
    set_policy(s3, bucket, [allow(bucket, *both, Condition=condition)])
    set_policy(s3, free, [allow(free, *both)])
    put = {"Key": "k", "Body": b""}
    assert expect_error(node.other.put_object, Bucket=bucket, **put) == DENIED
    node.other.put_object(Bucket=bucket, **put, GrantFullControl=f"id={mine}")
    node.other.put_object(Bucket=free, **put)
    (grant,) = s3.get_object_acl(Bucket=bucket, Key="k")["Grants"]
    assert grant["Grantee"]["ID"] == mine
    assert expect_error(s3.get_object_acl, Bucket=free, Key="k") == DENIED
    (grant,) = node.other.get_object_acl(Bucket=free, Key="k")["Grants"]
    assert grant["Grantee"]["ID"] == other


def test_referer_condition(node: OneNode, s3: Any) -> None:
    """With IfExists, a request without a Referer is allowed too."""
    bucket = node.bucket(["k"])
    condition = {"StringLikeIfExists": {"aws:Referer": "http://www.example.com/*"}}
    set_policy(s3, bucket, [allow(bucket, "s3:GetObject", Condition=condition)])
    client, extra = node.client("other"), {}
    client.meta.events.register(
        "before-call.s3.GetObject", lambda params, **_: params["headers"].update(extra)
    )
    for referer in ("", "http://www.example.com/", "http://www.example.com/index.html"):
        extra.update({"referer": referer} if referer else {})
        client.get_object(Bucket=bucket, Key="k")
    extra["referer"] = "http://example.com"
    assert expect_error(client.get_object, Bucket=bucket, Key="k") == DENIED


@pytest.mark.parametrize(
    ("conditions", "wrong", "right"),
    [
        ([{"Null": {SSE: "true"}}], [{}], {"ServerSideEncryption": "AES256"}),
        (
            [{"StringNotEquals": {SSE: "AES256"}}],
            [{"ServerSideEncryption": "AES192"}, {"ServerSideEncryption": "aws:kms"}, {}],
            {"ServerSideEncryption": "AES256"},
        ),
        (
            [{"StringNotEquals": {SSE: "aws:kms"}}, {"Null": {SSE: "true"}}],
            [{"ServerSideEncryption": "AES256"}, {}],
            {"ServerSideEncryption": "aws:kms"},
        ),
        ([{"Null": {f"{SSE}-customer-algorithm": "true"}}], [{}], CUSTOMER_KEY),
        (
            [{"StringNotEquals": {f"{SSE}-customer-algorithm": "AES256"}}],
            [{"SSECustomerAlgorithm": "AES192"}],
            CUSTOMER_KEY,
        ),
    ],
)
def test_encryption_conditions(
    s3: Any, bucket: str, conditions: list[Json], wrong: list[Json], right: Json
) -> None:
    set_policy(s3, bucket, [deny(bucket, "s3:PutObject", Condition=one) for one in conditions])
    put = {"Bucket": bucket, "Key": "k", "Body": b"content"}
    for params in wrong:
        assert expect_error(s3.put_object, **put, **params) == DENIED
    s3.put_object(**put, **right)
