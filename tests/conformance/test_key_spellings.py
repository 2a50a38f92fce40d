"""Keys with a leading slash in MinIO mode, and `+` in a copy source."""

from __future__ import annotations

import json
import time

import pytest

from node.base.model.replication import REPLICA_HEADER
from tests.conformance import forms
from tests.conformance.one_node import expect_error, run_one_node
from tests.interop.request_recorder import Recorder

VERSIONED = {"VersioningConfiguration": {"Status": "Enabled"}}


@pytest.fixture(scope="module")
def node():
    with run_one_node(minio_compatible=True) as one:
        yield one


@pytest.fixture(scope="module")
def aws():
    with run_one_node() as one:
        yield one


def listed(s3, bucket):
    return [one["Key"] for one in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def read(s3, bucket, key, **more):
    return s3.get_object(Bucket=bucket, Key=key, **more)["Body"].read().decode()


def start_upload(s3, bucket, key):
    upload = {"Bucket": bucket, "Key": key}
    return upload | {"UploadId": s3.create_multipart_upload(**upload)["UploadId"]}


def finish_upload(s3, upload):
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
    s3.complete_multipart_upload(**upload, MultipartUpload=parts)


def deny_private(node, bucket):
    """Allows everyone everything, except to use keys that start with "private " and to copy from "secret "."""
    everything = {"Principal": "*", "Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket}/*"}
    from_secret = {"StringLike": {"s3:x-amz-copy-source": f"{bucket}/secret *"}}
    statements = [
        everything | {"Effect": "Allow"},
        everything | {"Effect": "Deny", "Resource": f"arn:aws:s3:::{bucket}/private *"},
        everything | {"Effect": "Deny", "Action": "s3:PutObject", "Condition": from_secret},
    ]
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
    node.owner.put_bucket_policy(Bucket=bucket, Policy=policy)


def test_every_operation_drops_leading_slashes(node, s3):
    bucket = node.bucket(["/put", "//twice"])
    s3.copy_object(Bucket=bucket, Key="/copy", CopySource={"Bucket": bucket, "Key": "/put"})
    finish_upload(s3, start_upload(s3, bucket, "/parts"))
    policy = {"expiration": forms.utc(), "conditions": [{"bucket": bucket}, {"key": "/form"}]}
    assert forms.send(node, bucket, forms.signed(node, bucket, policy, {"key": "/form"})).is_success
    assert listed(s3, bucket) == ["copy", "form", "parts", "put", "twice"]
    assert {read(s3, bucket, key) for key in ("put", "/put", "/copy")} == {"/put"}
    s3.delete_object(Bucket=bucket, Key="/put")
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "/copy"}, {"Key": "/form"}]})
    assert listed(s3, bucket) == ["parts", "twice"]


def test_aws_mode_keeps_leading_slashes(aws):
    assert listed(aws.owner, aws.bucket(["/a", "a"])) == ["/a", "a"]


def test_a_key_that_was_stored_with_a_slash_stays_a_separate_object(node, s3):
    with node.beside_an_older_node():
        bucket = node.bucket(["/a", "a"])
        upload = start_upload(s3, bucket, "/parts")
    finish_upload(s3, upload)
    s3.copy_object(Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": "/a"})
    assert [read(s3, bucket, key) for key in ("/a", "a", "copy")] == ["/a", "a", "/a"]
    s3.put_object(Bucket=bucket, Key="/a", Body=b"new")
    assert [read(s3, bucket, key) for key in ("/a", "a")] == ["new", "a"]
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "/a"}]})
    assert listed(s3, bucket) == ["/parts", "a", "copy"]


@pytest.mark.parametrize("folder", ["/up", "/up/"])
def test_a_forced_deletion_keeps_the_spelling_of_a_stored_folder(node, s3, folder):
    with node.beside_an_older_node():
        bucket = node.bucket(["/up/a", "/up/b", "up/a", "up/keep", "new/a"])
    raw = Recorder(node.url, node.keys["owner"])
    for path, status in (folder, 204), (folder, 400), ("/new", 400):
        response = raw.attempt(f"DELETE /{bucket}/{path}", {"x-minio-force-delete": "true"})
        assert response.status == status
    assert listed(s3, bucket) == ["new/a", "up/a", "up/keep"]


def test_versions_behind_a_delete_marker_stay_readable(node, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, **VERSIONED)
    with node.beside_an_older_node():
        version = s3.put_object(Bucket=bucket, Key="/a", Body=b"old")["VersionId"]
    s3.put_object(Bucket=bucket, Key="a", Body=b"other")
    s3.delete_object(Bucket=bucket, Key="/a")
    assert expect_error(s3.get_object, Bucket=bucket, Key="/a") == (404, "NoSuchKey")
    assert read(s3, bucket, "/a", VersionId=version) == "old"


def test_a_replica_keeps_its_key(node, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, **VERSIONED)
    now_ns = time.time_ns()
    origin = f"{2**64 - 1 - now_ns // 1000:016x}{'1' * 32} {now_ns}"
    Recorder(node.url, node.keys["owner"]).send("", f"PUT /{bucket}//a", {REPLICA_HEADER: origin})
    assert listed(s3, bucket) == ["/a"]


def test_a_slash_does_not_evade_a_policy(node):
    bucket, other = node.bucket(["private a", "secret a", "free"]), node.other
    deny_private(node, bucket)
    assert read(other, bucket, "/free") == "free"
    for call in (other.get_object, other.put_object, other.delete_object):
        assert expect_error(call, Bucket=bucket, Key="/private a") == (403, "AccessDenied")
    for key in ("/private a", "/secret a"):
        source = {"Bucket": bucket, "Key": key}
        assert expect_error(other.copy_object, Bucket=bucket, Key="c", CopySource=source)[0] == 403
    deleted = other.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "/private a"}]})
    assert [one["Code"] for one in deleted["Errors"]] == ["AccessDenied"]
    assert forms.send(node, bucket, {"key": "/private b"}).status_code == 403


def copy_from(node, bucket, source, account="owner"):
    """Returns the content of the copy, or the error."""
    headers = {"x-amz-copy-source": f"{bucket}%2F{source}"}
    sent = Recorder(node.url, node.keys[account]).attempt(f"PUT /{bucket}/copy", headers)
    return read(node.owner, bucket, "copy") if sent.status == 200 else sent.outcome


def test_a_plus_in_a_copy_source_is_a_space_if_that_key_exists(aws):
    bucket = aws.bucket(["a b", "a+b", "c+d", "e f+g"])
    expected = {"a+b": "a b", "a%2Bb": "a+b", "c+d": "c+d", "e+f%2Bg?versionId=null": "e f+g"}
    assert {source: copy_from(aws, bucket, source) for source in expected} == expected


def test_a_plus_does_not_evade_a_policy(aws):
    bucket = aws.bucket(["private a", "secret a", "free a"])
    deny_private(aws, bucket)
    found = [copy_from(aws, bucket, f"{name}+a", "other") for name in ("private", "secret", "free")]
    assert found == ["403 AccessDenied", "403 AccessDenied", "free a"]


def test_a_plus_in_a_copy_source_is_literal_in_minio_mode(node):
    assert copy_from(node, node.bucket(["a b", "a+b"]), "a+b") == "a+b"
