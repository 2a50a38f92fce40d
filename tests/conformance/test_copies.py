"""CopyObject and UploadPartCopy."""

from __future__ import annotations

from typing import Any

import pytest

from node.base.limits import MIB
from tests.conformance.bucket_policies import allow, set_policy
from tests.conformance.one_node import OneNode, expect_error

ON = {"Status": "Enabled"}


def source(bucket: str, key: str = "k", **version: str) -> dict[str, Any]:
    return {"CopySource": {"Bucket": bucket, "Key": key, **version}}


@pytest.mark.parametrize("size", [0, 3, MIB, 16 * MIB])
def test_copy_keeps_or_replaces_metadata(s3: Any, bucket: str, size: int) -> None:
    kept = {"ContentType": "text/x", "Metadata": {"a": "1", "b": "2"}}
    s3.put_object(Bucket=bucket, Key="k", Body=bytes(size), **kept)
    s3.copy_object(Bucket=bucket, Key="copy", **source(bucket))
    new = {"ContentType": "text/y", "Metadata": {"b": "2", "c": "3"}}
    s3.copy_object(
        Bucket=bucket, Key="changed", **source(bucket), **new, MetadataDirective="REPLACE"
    )
    for key, expected in (("copy", kept), ("changed", new)):
        got = s3.get_object(Bucket=bucket, Key=key)
        assert got["Body"].read() == bytes(size)
        assert {name: got[name] for name in expected} == expected


def test_copy_onto_itself_requires_a_change(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Body=b"x")
    assert expect_error(s3.copy_object, **name, **source(bucket)) == (400, "InvalidRequest")
    s3.copy_object(**name, **source(bucket), Metadata={"a": "b"}, MetadataDirective="REPLACE")
    got = s3.get_object(**name)
    assert (got["Metadata"], got["Body"].read()) == ({"a": "b"}, b"x")


@pytest.mark.parametrize(
    "change", [{"ServerSideEncryption": "AES256"}, {"StorageClass": "STANDARD"}], ids=str
)
def test_copy_onto_itself_changes_encryption_or_storage_class(
    s3: Any, bucket: str, change: dict[str, str]
) -> None:
    """`aws s3 cp --recursive --sse` encrypts existing objects this way."""
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Body=b"x", Metadata={"a": "b"}, Tagging="c=d")
    s3.copy_object(**name, **source(bucket), **change)
    got = s3.get_object(**name)
    assert (got["Metadata"], got["TagCount"], got["Body"].read()) == ({"a": "b"}, 1, b"x")
    assert got.get("ServerSideEncryption") == change.get("ServerSideEncryption")


def test_copy_from_missing_source(node: OneNode, s3: Any, bucket: str) -> None:
    to = {"Bucket": bucket, "Key": "copy"}
    assert expect_error(s3.copy_object, **to, **source(bucket)) == (404, "NoSuchKey")
    assert expect_error(s3.copy_object, **to, **source(node.new_name())) == (404, "NoSuchBucket")


def test_cross_account_copy(node: OneNode) -> None:
    """The caller needs read access to the source object and write access to the destination bucket."""
    s3, other = node.owner, node.other
    bucket, elsewhere = node.bucket_with_acls(), node.new_name()
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    other.create_bucket(Bucket=elsewhere)
    denied = (403, "AccessDenied")
    assert expect_error(other.copy_object, Bucket=elsewhere, Key="copy", **source(bucket)) == denied
    other_id = other.list_buckets()["Owner"]["ID"]
    s3.put_object_acl(Bucket=bucket, Key="k", GrantFullControl=f"id={other_id}")
    other.copy_object(Bucket=elsewhere, Key="copy", **source(bucket))
    assert expect_error(other.copy_object, Bucket=bucket, Key="copy", **source(bucket)) == denied
    s3.put_bucket_acl(Bucket=bucket, GrantFullControl=f"id={other_id}")
    other.copy_object(Bucket=bucket, Key="copy", **source(bucket))


def test_copying_tags_requires_tagging_permissions(node: OneNode) -> None:
    s3, other, bucket, elsewhere = node.owner, node.other, node.bucket(), node.new_name()
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Tagging="a=b")
    other.create_bucket(Bucket=elsewhere)
    copy = {"Bucket": elsewhere, "Key": "copy", **source(bucket)}
    set_policy(s3, bucket, [allow(bucket, "s3:GetObject")])
    assert expect_error(other.copy_object, **copy) == (403, "AccessDenied")
    other.copy_object(**copy, TaggingDirective="REPLACE", Tagging="c=d")
    set_policy(s3, bucket, [allow(bucket, "s3:GetObject", "s3:GetObjectTagging")])
    other.copy_object(**copy)
    tags = other.get_object_tagging(Bucket=elsewhere, Key="copy")["TagSet"]
    assert tags == [{"Key": "a", "Value": "b"}]


def test_copy_reports_source_version(s3: Any, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=ON)
    first = s3.put_object(Bucket=bucket, Key="k", Body=b"1")["VersionId"]
    to = {"Bucket": bucket, "Key": "copy"}
    upload = s3.create_multipart_upload(**to)["UploadId"]
    assert s3.copy_object(**to, **source(bucket))["CopySourceVersionId"] == first
    part = s3.upload_part_copy(**to, **source(bucket), UploadId=upload, PartNumber=1)
    assert part["CopySourceVersionId"] == first


def test_website_redirect_is_not_copied(s3: Any, bucket: str) -> None:
    """The request can set a new one, even when it copies an object onto itself."""
    s3.put_object(Bucket=bucket, Key="k", WebsiteRedirectLocation="/a", Metadata={"a": "b"})
    s3.copy_object(Bucket=bucket, Key="copy", **source(bucket))
    assert "WebsiteRedirectLocation" not in s3.head_object(Bucket=bucket, Key="copy")
    s3.copy_object(Bucket=bucket, Key="k", **source(bucket), WebsiteRedirectLocation="/c")
    found = s3.head_object(Bucket=bucket, Key="k")
    assert (found["WebsiteRedirectLocation"], found["Metadata"]) == ("/c", {"a": "b"})


def test_copy_with_acl(node: OneNode) -> None:
    s3, bucket = node.owner, node.bucket_with_acls()
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.copy_object(Bucket=bucket, Key="copy", **source(bucket), ACL="public-read")
    assert node.other.get_object(Bucket=bucket, Key="copy")["Body"].read() == b"x"
    changed = {"Metadata": {"a": "b"}, "MetadataDirective": "REPLACE", "ACL": "public-read"}
    s3.copy_object(Bucket=bucket, Key="k", **source(bucket, "copy"), **changed)
    assert node.other.get_object(Bucket=bucket, Key="k")["Metadata"] == {"a": "b"}


@pytest.mark.parametrize("parts", [0, 2])
def test_copy_of_versions(node: OneNode, parts: int) -> None:
    """Copies between versioned and unversioned buckets, from single-part and multipart objects."""
    s3, versioned, also, plain = node.owner, node.bucket(), node.bucket(), node.bucket()
    for name in (versioned, also):
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration=ON)
    params = {"ContentType": "text/x", "Metadata": {"a": "b"}}
    name = {"Bucket": versioned, "Key": "a?b"}
    if parts:
        data = bytes(5 * MIB) + b"end"
        upload = s3.create_multipart_upload(**name, **params)["UploadId"]
        pieces = [data[: 5 * MIB], data[5 * MIB :]]
        done = [
            {
                "PartNumber": number,
                "ETag": s3.upload_part(**name, UploadId=upload, PartNumber=number, Body=piece)["ETag"],
            }
            for number, piece in enumerate(pieces, 1)
        ]  # fmt: skip
        s3.complete_multipart_upload(**name, UploadId=upload, MultipartUpload={"Parts": done})
    else:
        data = b"12345"
        s3.put_object(**name, Body=data, **params)
    origin = s3.head_object(**name)["VersionId"]
    s3.put_object(**name, Body=b"newer")
    at, key, version = versioned, "a?b", {"VersionId": origin}
    for to, new_key in (
        (versioned, "c&d"), (versioned, "e"), (also, "f"), (plain, "g"), (versioned, "h")
    ):  # fmt: skip
        s3.copy_object(Bucket=to, Key=new_key, **source(at, key, **version))
        got = s3.get_object(Bucket=to, Key=new_key)
        assert got["Body"].read() == data
        assert {name: got[name] for name in params} == params
        at, key = to, new_key
        version = {"VersionId": got["VersionId"]} if "VersionId" in got else {}


def test_copy_of_delete_marker_is_rejected(s3: Any, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=ON)
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    to = {"Bucket": bucket, "Key": "copy"}
    part = {**to, "PartNumber": 1, "UploadId": s3.create_multipart_upload(**to)["UploadId"]}
    for call, arguments in ((s3.copy_object, to), (s3.upload_part_copy, part)):
        assert expect_error(call, **arguments, **source(bucket)) == (404, "NoSuchKey")
        named = source(bucket, VersionId=marker)
        assert expect_error(call, **arguments, **named) == (400, "InvalidRequest")


def test_upload_part_copy_validates_range(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"12345")
    to = {"Bucket": bucket, "Key": "copy"}
    to["UploadId"] = s3.create_multipart_upload(**to)["UploadId"]
    copy = {**to, **source(bucket), "PartNumber": 1}
    for wrong in (
        "0-2",
        *(f"bytes={text}" for text in ("0", "a-b", "0-b", "a-", "0-2,3-5", "0-21")),
    ):
        response = expect_error(s3.upload_part_copy, **copy, CopySourceRange=wrong)
        assert response == (400, "InvalidArgument"), wrong
    part = s3.upload_part_copy(**copy, CopySourceRange="bytes=0-0")["CopyPartResult"]["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": part}]}
    s3.complete_multipart_upload(**to, MultipartUpload=parts)
    s3.complete_multipart_upload(**to, MultipartUpload=parts)  # completion is idempotent
    assert s3.get_object(Bucket=bucket, Key="copy")["Body"].read() == b"1"


def test_completing_empty_or_unknown_upload_is_rejected(s3: Any, bucket: str) -> None:
    to = {"Bucket": bucket, "Key": "k"}
    to["UploadId"] = s3.create_multipart_upload(**to)["UploadId"]
    assert expect_error(s3.complete_multipart_upload, **to) == (400, "MalformedXML")
    parts = {"Parts": [{"PartNumber": 1, "ETag": "1234"}]}
    never_begun = {**to, "UploadId": "abc1234def", "MultipartUpload": parts}
    assert expect_error(s3.complete_multipart_upload, **never_begun) == (404, "NoSuchUpload")
