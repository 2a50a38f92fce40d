"""A versioning scenario that runs against both the test server and a real cluster."""

from __future__ import annotations

from typing import Any

import pytest
from botocore.exceptions import ClientError


def expect_error(call: Any, **arguments: Any) -> tuple[str, int, dict[str, str]]:
    """Returns the error code, status and headers of a call that must fail."""
    with pytest.raises(ClientError) as error:
        call(**arguments)
    response: Any = error.value.response
    reported = response["ResponseMetadata"]
    return response["Error"]["Code"], reported["HTTPStatusCode"], reported["HTTPHeaders"]


def run(s3: Any, other: Any, bucket: str) -> None:
    """Runs the scenario. `other` is a second client, preferably of another node."""
    at = {"Bucket": bucket, "Key": "a/ö +.txt"}
    s3.put_object(**at, Body=b"before")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    assert other.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    one = s3.put_object(**at, Body=b"one", Tagging="n=1")["VersionId"]
    two = other.put_object(**at, Body=b"two" * 700_000)["VersionId"]
    assert other.get_object(**at)["VersionId"] == two
    assert other.get_object(**at, VersionId=one)["Body"].read() == b"one"
    assert s3.get_object(**at, VersionId="null")["Body"].read() == b"before"
    assert s3.head_object(**at, VersionId=two)["ContentLength"] == 2_100_000
    assert s3.get_object_tagging(**at, VersionId=one)["TagSet"] == [{"Key": "n", "Value": "1"}]

    marker = s3.delete_object(**at)
    assert marker["DeleteMarker"] and marker["VersionId"] not in (one, two)
    code, status, headers = expect_error(other.get_object, **at)
    assert (code, status, headers["x-amz-delete-marker"]) == ("NoSuchKey", 404, "true")
    code, status, _ = expect_error(s3.get_object, **at, VersionId=marker["VersionId"])
    assert (code, status) == ("MethodNotAllowed", 405)
    assert expect_error(s3.get_object, **at, VersionId="f" * 48)[:2] == ("NoSuchVersion", 404)
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)

    listed = other.list_object_versions(Bucket=bucket)
    assert [v["VersionId"] for v in listed["Versions"]] == [two, one, "null"]
    assert [(m["VersionId"], m["IsLatest"]) for m in listed["DeleteMarkers"]] == [
        (marker["VersionId"], True)
    ]
    pages = s3.get_paginator("list_object_versions").paginate(
        Bucket=bucket, PaginationConfig={"PageSize": 1}
    )
    assert [v["VersionId"] for page in pages for v in page.get("Versions", [])] == [
        two,
        one,
        "null",
    ]

    source = {**at, "VersionId": one}
    copied = s3.copy_object(Bucket=bucket, Key="copy", CopySource=source)
    assert copied["CopySourceVersionId"] == one
    assert s3.get_object(Bucket=bucket, Key="copy")["Body"].read() == b"one"
    assert expect_error(s3.delete_bucket, Bucket=bucket)[0] == "BucketNotEmpty"

    gone = s3.delete_object(**at, VersionId=marker["VersionId"])
    assert gone["DeleteMarker"]
    assert other.get_object(**at)["VersionId"] == two
    listed = s3.list_object_versions(Bucket=bucket)
    response = s3.delete_objects(
        Bucket=bucket,
        Delete={
            "Objects": [
                {"Key": version["Key"], "VersionId": version["VersionId"]}
                for version in listed["Versions"]
            ]
        },
    )
    assert len(response["Deleted"]) == 4 and "Errors" not in response
    assert "Versions" not in other.list_object_versions(Bucket=bucket)
    s3.delete_bucket(Bucket=bucket)
