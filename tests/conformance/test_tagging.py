"""Bucket and object tags."""

from __future__ import annotations

from typing import Any

import pytest

from tests.conformance.one_node import expect_error
from tests.conformance.uploads import Upload


def tags(*pairs: tuple[str, str]) -> list[dict[str, str]]:
    return [{"Key": name, "Value": value} for name, value in pairs]


def numbered(count: int, name: int = 1, value: int = 1) -> list[dict[str, str]]:
    """Returns `count` tags whose keys and values have the given lengths."""
    return tags(*[(str(n) + "n" * (name - 1), str(n) + "v" * (value - 1)) for n in range(count)])


def test_bucket_tags(s3: Any, bucket: str) -> None:
    assert expect_error(s3.get_bucket_tagging, Bucket=bucket) == (404, "NoSuchTagSet")
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": tags(("Hello", "World"))})
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == tags(("Hello", "World"))
    assert s3.delete_bucket_tagging(Bucket=bucket)["ResponseMetadata"]["HTTPStatusCode"] == 204
    assert expect_error(s3.get_bucket_tagging, Bucket=bucket) == (404, "NoSuchTagSet")


def test_object_tags(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Body=b"")
    for them in (numbered(2), tags(("other", "1")), numbered(10), numbered(10, 128, 256)):
        s3.put_object_tagging(**name, Tagging={"TagSet": them})
        assert s3.get_object_tagging(**name)["TagSet"] == them
        reported = s3.head_object(**name)["ResponseMetadata"]["HTTPHeaders"]
        assert reported["x-amz-tagging-count"] == str(len(them))
    assert s3.delete_object_tagging(**name)["ResponseMetadata"]["HTTPStatusCode"] == 204
    assert s3.get_object_tagging(**name)["TagSet"] == []


def test_tagging_responses_name_the_version(s3: Any, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    name = {"Bucket": bucket, "Key": "k"}
    older, newer = (s3.put_object(**name, Body=b"")["VersionId"] for _ in range(2))
    for params, version in (({}, newer), ({"VersionId": older}, older)):
        tags = {"TagSet": numbered(1)}
        assert s3.put_object_tagging(**name, **params, Tagging=tags)["VersionId"] == version
        assert s3.get_object_tagging(**name, **params)["VersionId"] == version
        assert s3.delete_object_tagging(**name, **params)["VersionId"] == version


@pytest.mark.parametrize(
    ("them", "code"),
    [
        (numbered(11), "BadRequest"),
        (numbered(10, 129, 256), "InvalidTag"),
        (numbered(10, 128, 257), "InvalidTag"),
    ],
    ids=["11", "name", "value"],
)
def test_invalid_tags(s3: Any, bucket: str, them: list[dict[str, str]], code: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Body=b"")
    assert expect_error(s3.put_object_tagging, **name, Tagging={"TagSet": them}) == (400, code)
    assert s3.get_object_tagging(**name)["TagSet"] == []


def test_tags_set_at_upload(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="whole", Body=b"", Tagging="foo=bar&bar")
    upload = Upload(s3, bucket, "parts", Tagging="Hello=World&foo=bar")
    upload.send(1, b"1")
    upload.complete()
    for key, pairs in (
        ("whole", (("bar", ""), ("foo", "bar"))),
        ("parts", (("Hello", "World"), ("foo", "bar"))),
    ):
        assert s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"] == tags(*pairs)
