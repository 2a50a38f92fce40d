"""MinIO's forced deletion, and that no other `x-minio-*` header is ignored."""

from __future__ import annotations

import json

import pytest

from node.base import limits
from tests.conformance.one_node import expect_error
from tests.fakes.s3_server import ROOT, ROOT_SECRET
from tests.interop.request_recorder import Recorder

FORCE = {"x-minio-force-delete": "true"}


@pytest.fixture
def raw(node):
    return Recorder(node.url, node.keys["owner"])


def versioned(node, *keys):
    bucket = node.bucket()
    node.owner.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in keys:
        node.owner.put_object(Bucket=bucket, Key=key, Body=b"")
    return bucket


def stored(s3, bucket):
    page = s3.list_object_versions(Bucket=bucket)
    return sorted(one["Key"] for one in page.get("Versions", []) + page.get("DeleteMarkers", []))


def set_policy(s3, bucket, *statements):
    """Each statement, for everyone, is an effect, actions and what follows the bucket's name in the resource."""
    listed = [
        {"Effect": effect, "Principal": "*", "Action": actions.split()}
        | {"Resource": f"arn:aws:s3:::{bucket}{path}"}
        for effect, actions, path in statements
    ]
    policy = {"Version": "2012-10-17", "Statement": listed}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


@pytest.mark.parametrize(
    ("key", "left"), [("a", ["a-b", "ab", "b"]), ("a/", ["a", "a-b", "ab", "b"])]
)
def test_a_key_and_its_folder_are_deleted(node, s3, raw, key, left):
    bucket = node.bucket(["a", "a-b", "a/", "a/b", "a/c/d", "ab", "b"])
    assert raw.attempt(f"DELETE /{bucket}/{key}", FORCE).outcome == "204"
    assert stored(s3, bucket) == left


def test_versions_and_delete_markers_are_deleted_across_pages(node, s3, raw, monkeypatch):
    bucket = versioned(node, *["a"] * 103, "a/1", *["a/2"] * 8, "a/3", "a/3", "a/4", "ab", "ab")
    for key in ("a", "a/2", "a/5"):
        s3.delete_object(Bucket=bucket, Key=key)
    with monkeypatch.context() as patch:
        patch.setattr(limits, "MAX_LIST_KEYS", 3)
        assert raw.attempt(f"DELETE /{bucket}/a", FORCE).outcome == "204"
    assert stored(s3, bucket) == ["ab", "ab"]
    assert raw.attempt(f"DELETE /{bucket}", FORCE).outcome == "204"
    assert expect_error(s3.head_bucket, Bucket=bucket)[0] == 404


def test_only_true_forces(node, s3, raw):
    bucket = node.bucket(["a", "a/b"])
    for value, outcome in (("maybe", "400 InvalidArgument"), ("false", "204")):
        sent = raw.attempt(f"DELETE /{bucket}/a", {"x-minio-force-delete": value})
        assert sent.outcome == outcome
    assert raw.attempt(f"DELETE /{bucket}/a", FORCE | {"If-Match": '"0"'}).status == 501
    assert stored(s3, bucket) == ["a/b"]


def test_a_bucket_with_object_lock_refuses_even_root(node, s3):
    bucket = node.bucket(["a"], ObjectLockEnabledForBucket=True)
    root = Recorder(node.url, (ROOT, ROOT_SECRET))
    headers = FORCE | {"x-amz-bypass-governance-retention": "true"}
    assert root.attempt(f"DELETE /{bucket}/a", headers).outcome == "400 InvalidRequest"
    assert root.attempt(f"DELETE /{bucket}", headers).outcome == "405 MethodNotAllowed"
    assert stored(s3, bucket) == ["a"]


def test_each_version_needs_its_own_permission(node, s3):
    bucket = versioned(node, "a/free", "a/kept")
    other = Recorder(node.url, node.keys["other"])
    both = ("Allow", "s3:DeleteObject s3:DeleteObjectVersion", "/*")
    for statements in (
        [("Allow", "s3:DeleteObject", "/*")],
        [(*both[:2], "/a/")],
        [both, ("Deny", "s3:DeleteObjectVersion", "/a/kept")],
    ):
        set_policy(s3, bucket, *statements)
        assert other.attempt(f"DELETE /{bucket}/a/", FORCE).outcome == "403 AccessDenied"
        assert stored(s3, bucket) == ["a/free", "a/kept"]
    set_policy(s3, bucket, both)
    assert other.attempt(f"DELETE /{bucket}/a/", FORCE).outcome == "204"
    assert stored(s3, bucket) == []


def test_the_permission_for_one_version_does_not_cover_the_others(node, s3):
    bucket = versioned(node, "a")
    version = s3.put_object(Bucket=bucket, Key="a")["VersionId"]
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": ["s3:DeleteObject", "s3:DeleteObjectVersion"],
        "Resource": f"arn:aws:s3:::{bucket}/*",
        "Condition": {"StringEquals": {"s3:VersionId": version}},
    }
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [statement]}))
    other, line = Recorder(node.url, node.keys["other"]), f"DELETE /{bucket}/a?versionId={version}"
    assert other.attempt(line, FORCE).outcome == "403 AccessDenied"
    assert stored(s3, bucket) == ["a", "a"]
    assert other.attempt(line).outcome == "204"


def test_a_bucket_needs_three_permissions(node, s3):
    bucket = node.bucket(["a"])
    other = Recorder(node.url, node.keys["other"])
    needed = [
        ("Allow", "s3:ForceDeleteBucket", ""),
        ("Allow", "s3:DeleteBucket", ""),
        ("Allow", "s3:DeleteObject", "/*"),
    ]
    for missing in needed:
        set_policy(s3, bucket, *(one for one in needed if one != missing))
        assert other.attempt(f"DELETE /{bucket}", FORCE).outcome == "403 AccessDenied"
        assert stored(s3, bucket) == ["a"]
    set_policy(s3, bucket, *needed)
    assert other.attempt(f"DELETE /{bucket}", FORCE).outcome == "204"


def test_the_header_cannot_be_added_to_a_presigned_url(node, s3, raw):
    bucket = node.bucket(["a", "a/b"])
    for version in ("s3v4", "s3"):
        signer = node.client("owner", signature_version=version)
        url = signer.generate_presigned_url("delete_object", {"Bucket": bucket, "Key": "a"})
        sent = raw.attempt(f"DELETE {url.removeprefix(node.url)}", FORCE, signer="anonymous")
        assert sent.outcome == "403 AccessDenied"
    assert stored(s3, bucket) == ["a", "a/b"]


@pytest.mark.parametrize(
    ("line", "header"),
    [
        ("PUT /{}/new", "x-minio-source-mtime"),
        ("PUT /{}/new", "x-minio-source-etag"),
        ("PUT /{}/new", "x-minio-meta-colour"),
        ("PUT /{}/new", "x-minio-force-delete"),
        ("PUT /{}/new", "x-minio-of-a-later-release"),
        ("PUT /{}/new?x-minio-source-mtime=2020", ""),
        ("POST /{}/new?uploads", "x-minio-source-replication-request"),
        ("GET /{}/a", "x-minio-extract"),
        ("GET /{}?list-type=2", "x-minio-extract"),
        ("DELETE /{}/a", "x-minio-source-deletemarker"),
        ("DELETE /{}/a?x-minio-force-delete=true", ""),
        ("DELETE /{}/a?tagging", "x-minio-force-delete"),
        ("DELETE /{}?policy", "x-minio-force-delete"),
        ("PUT /{}", "x-minio-force-create"),
        ("PUT /{}?replication-reset-cancel", ""),
    ],
)
def test_other_extensions_are_refused(node, s3, raw, line, header):
    bucket = node.filled("a")
    sent = raw.attempt(line.format(bucket), {header: "true"} if header else {})
    assert sent.outcome == "501 NotImplemented"
    assert stored(s3, bucket) == ["a"]
