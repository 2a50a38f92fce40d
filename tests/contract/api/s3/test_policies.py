"""Bucket policies and Block Public Access, as seen by root, a user and anonymous callers."""

from __future__ import annotations

import hashlib
import json
import urllib.error
import urllib.request
from typing import Any

import pytest

from node.base.errors import QuorumLost
from tests.contract.api.s3.calls import DENIED, put, statement, tag_set
from tests.fakes.s3_server import (
    GUEST_ARN,
    HTTP,
    FakeSettings,
    S3TestServer,
    error_of,
    make_s3_client,
    serve_s3,
)


@pytest.fixture
def bucket(s3: Any, request: pytest.FixtureRequest) -> str:
    name = "p-" + hashlib.sha256(request.node.name.encode()).hexdigest()[:20]
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="k", Body=b"content", Tagging="open=yes")
    return name


def test_a_policy_reads_back_as_it_was_written(s3: Any, bucket: str) -> None:
    assert error_of(s3.get_bucket_policy, Bucket=bucket) == ("NoSuchBucketPolicy", 404)
    text = put(s3, bucket, statement(bucket, "s3:GetObject"))
    assert s3.get_bucket_policy(Bucket=bucket)["Policy"] == text
    s3.delete_bucket_policy(Bucket=bucket)
    s3.delete_bucket_policy(Bucket=bucket)
    assert error_of(s3.get_bucket_policy, Bucket=bucket) == ("NoSuchBucketPolicy", 404)


def test_malformed_policies_are_rejected(s3: Any, bucket: str) -> None:
    good = statement(bucket, "s3:GetObject")
    for bad in (
        good | {"Efect": "Allow"},
        good | {"Resource": "arn:aws:s3:::another/*"},
        good | {"Condition": {"StringEquels": {"aws:SourceIp": "1"}}},
        good | {"Condition": {"StringEquals": {"aws:NoSuchKey": "1"}}},
        good | {"Action": "iam:GetUser"},
        good | {"Principal": {"AWS": "guest"}},
        {name: value for name, value in good.items() if name != "Principal"},
    ):
        text = json.dumps({"Version": "2012-10-17", "Statement": [bad]})
        response = error_of(s3.put_bucket_policy, Bucket=bucket, Policy=text)
        assert response == ("MalformedPolicy", 400), bad
    assert error_of(s3.get_bucket_policy, Bucket=bucket)[0] == "NoSuchBucketPolicy"


def test_anonymous_requests_where_a_policy_allows_them(
    s3: Any, anonymous: Any, bucket: str
) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    assert error_of(anonymous.get_object, **name) == DENIED
    put(s3, bucket, statement(bucket, ["s3:GetObject", "s3:DeleteObject"]))
    assert anonymous.get_object(**name)["Body"].read() == b"content"
    for call, arguments in (
        (anonymous.put_object, {**name, "Body": b"x"}),
        (anonymous.list_objects_v2, {"Bucket": bucket}),
        (anonymous.get_object, {"Bucket": bucket, "Key": "not there"}),  # a 404 needs s3:ListBucket
        (anonymous.get_object_tagging, name),
        (anonymous.get_bucket_policy, {"Bucket": bucket}),
    ):
        assert error_of(call, **arguments) == DENIED
    listed = {"Objects": [{"Key": "k"}]}
    assert anonymous.delete_objects(Bucket=bucket, Delete=listed)["Deleted"] == [{"Key": "k"}]
    put(s3, bucket, statement(bucket, "s3:*"))
    anonymous.put_object(**name, Body=b"by anonymous")
    assert anonymous.get_object(**name)["Body"].read() == b"by anonymous"
    assert error_of(anonymous.list_buckets) == DENIED
    assert error_of(anonymous.get_object, Bucket="no-such-bucket", Key="k") == ("NoSuchBucket", 404)


@pytest.mark.parametrize(
    ("proxies", "forwarded", "inside"),
    [((), "10.1.2.3", False), (("127.0.0.0/8",), "10.1.2.3", True), (("127.0.0.0/8",), "", False)],
)
def test_source_ip_header_is_used_only_from_trusted_proxy(
    proxies: tuple[str, ...], forwarded: str, inside: bool
) -> None:
    with serve_s3(S3TestServer(FakeSettings(trusted_proxies=proxies))) as world:
        s3 = make_s3_client(world)
        s3.create_bucket(Bucket="photos")
        s3.put_object(Bucket="photos", Key="k", Body=b"content")
        within = {"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}}
        put(s3, "photos", statement("photos", "s3:GetObject", **within))
        headers = {
            "X-Forwarded-For": forwarded,
            "X-Real-IP": "10.1.2.3",
            "Forwarded": "for=10.1.2.3",
        }
        response = HTTP.get(f"http://127.0.0.1:{world.port}/photos/k", headers=headers)
    assert response.status_code == (200 if inside else 403)


def test_an_explicit_deny_wins(
    guest_id: str, world: S3TestServer, s3: Any, guest: Any, bucket: str
) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    with world.guest_allowed("s3:GetObject"):
        assert guest.get_object(**name)["Body"].read() == b"content"
        for principal in ("*", {"AWS": GUEST_ARN}, {"CanonicalUser": guest_id}):
            put(
                s3,
                bucket,
                statement(bucket, "s3:*"),
                statement(bucket, "s3:GetObject", principal, Effect="Deny"),
            )
            assert error_of(guest.get_object, **name) == DENIED
            guest.get_object_tagging(**name)
        put(s3, bucket, statement(bucket, "s3:*", {"AWS": GUEST_ARN}, Effect="Deny"))
        assert error_of(guest.get_object, **name) == DENIED
        assert s3.get_object(**name)["Body"].read() == b"content"  # root cannot be locked out


def test_conditions_on_tags(s3: Any, guest: Any, bucket: str) -> None:
    principal = {"AWS": GUEST_ARN}
    put(
        s3,
        bucket,
        statement(
            bucket,
            ["s3:GetObject", "s3:GetObjectTagging"],
            principal,
            Condition={"StringEquals": {"s3:ExistingObjectTag/open": "yes"}},
        ),
        statement(
            bucket,
            "s3:PutObjectTagging",
            principal,
            Condition={"StringEquals": {"s3:RequestObjectTag/open": "no"}},
        ),
    )
    name = {"Bucket": bucket, "Key": "k"}
    assert guest.get_object(**name)["Body"].read() == b"content"
    assert error_of(guest.put_object_tagging, **name, Tagging=tag_set(open="maybe")) == DENIED
    assert error_of(guest.put_object_tagging, **name, Tagging=tag_set()) == DENIED
    guest.put_object_tagging(**name, Tagging=tag_set(open="no"))
    assert error_of(guest.get_object, **name) == DENIED
    assert error_of(guest.get_object, Bucket=bucket, Key="none") == DENIED


def test_unreadable_policy_gives_503_instead_of_403(
    world: S3TestServer, s3: Any, guest: Any, bucket: str
) -> None:
    put(s3, bucket, statement(bucket, "s3:GetObject"))
    name = {"Bucket": bucket, "Key": "k"}
    wrong = make_s3_client(world, world.guest_key[0], "wrong")
    assert error_of(wrong.get_object, **name) == ("SignatureDoesNotMatch", 403)
    world.store.failure = QuorumLost("the drives are away")
    try:
        assert error_of(guest.get_object, **name) == ("ServiceUnavailable", 503)
    finally:
        world.store.failure = None


@pytest.mark.usefixtures("guest")
def test_policy_status(s3: Any, bucket: str) -> None:
    def public() -> bool:
        return s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"]  # type: ignore[no-any-return]

    assert not public()
    for condition, expected in (
        ({}, True),
        ({"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}, False),
        ({"IpAddress": {"aws:SourceIp": ["10.0.0.0/8", "0.0.0.0/1"]}}, True),
        ({"StringEquals": {"aws:SourceVpc": "vpc-1"}}, False),
        ({"StringLike": {"aws:SourceVpc": "vpc-*"}}, True),
        ({"StringNotEquals": {"aws:SourceVpc": "vpc-1"}}, True),
        ({"StringEquals": {"aws:Referer": "x"}}, True),
    ):
        put(s3, bucket, statement(bucket, "s3:GetObject", Condition=condition))
        assert public() is expected, condition
    put(s3, bucket, statement(bucket, "s3:GetObject", {"AWS": GUEST_ARN}))
    assert not public()


def test_public_access_block(s3: Any, guest: Any, anonymous: Any, bucket: str) -> None:
    missing = ("NoSuchPublicAccessBlockConfiguration", 404)
    assert error_of(s3.get_public_access_block, Bucket=bucket) == missing
    put(s3, bucket, statement(bucket, "s3:GetObject"))
    name = {"Bucket": bucket, "Key": "k"}
    flags = {"BlockPublicPolicy": True, "RestrictPublicBuckets": True, "IgnorePublicAcls": False}
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=flags)
    found = s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
    assert found == flags
    assert error_of(anonymous.get_object, **name) == DENIED  # RestrictPublicBuckets
    assert guest.get_object(**name)["Body"].read() == b"content"
    public = json.dumps({"Statement": statement(bucket, "s3:GetObject")})
    assert error_of(s3.put_bucket_policy, Bucket=bucket, Policy=public) == DENIED
    put(s3, bucket, statement(bucket, "s3:GetObject", {"AWS": GUEST_ARN}))
    s3.delete_public_access_block(Bucket=bucket)
    assert error_of(s3.get_public_access_block, Bucket=bucket) == missing
    put(s3, bucket, statement(bucket, "s3:GetObject"))
    url = f"{anonymous.meta.endpoint_url}/{bucket}/k"
    assert urllib.request.urlopen(url, timeout=10).read() == b"content"
    with pytest.raises(urllib.error.HTTPError) as error:
        urllib.request.urlopen(f"{url}?response-content-type=text/html", timeout=10)
    assert error.value.code == 400
