"""Object versioning."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.conformance.one_node import OneNode, expect_error
from tests.conformance.uploads import PART, Json, random_bytes, upload_parts

Version = tuple[str, bytes]  # version ID and content


def set_versioning(s3: Any, bucket: str, state: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": state})


@pytest.fixture
def versioned(s3: Any, bucket: str) -> str:
    set_versioning(s3, bucket, "Enabled")
    return bucket


def written(s3: Any, bucket: str, key: str, count: int) -> list[Version]:
    """Writes `count` versions and returns them, oldest first."""
    contents = [f"{key} {number}".encode() for number in range(count)]
    return [
        (s3.put_object(Bucket=bucket, Key=key, Body=data)["VersionId"], data) for data in contents
    ]


def listed(s3: Any, bucket: str) -> tuple[list[Json], list[Json]]:
    """Returns the versions and the delete markers, newest first."""
    response = s3.list_object_versions(Bucket=bucket)
    return response.get("Versions", []), response.get("DeleteMarkers", [])


def check(s3: Any, bucket: str, key: str, expected: Sequence[Version]) -> None:
    versions, _ = listed(s3, bucket)
    assert [one["VersionId"] for one in versions] == [version for version, _ in reversed(expected)]
    for version, data in expected:
        got = s3.get_object(Bucket=bucket, Key=key, VersionId=version)
        assert (got["VersionId"], got["Body"].read()) == (version, data)


def test_versioning_states(s3: Any, bucket: str) -> None:
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    for state in ("Suspended", "Enabled", "Enabled", "Suspended"):
        set_versioning(s3, bucket, state)
        assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == state


@pytest.mark.ci_cases("*-k", "places0-*")
@pytest.mark.parametrize("key", ["k", "_k", "_", ":", " "])
@pytest.mark.parametrize("places", [(-1,) * 5, (0,) * 5, (1, 1, 1, 1, 0), (4, 3, 0, 1, 0)])
def test_delete_versions_in_any_order(
    s3: Any, versioned: str, key: str, places: tuple[int, ...]
) -> None:
    left = written(s3, versioned, key, 5)
    check(s3, versioned, key, left)
    for place in places:
        version, _ = left.pop(place)
        s3.delete_object(Bucket=versioned, Key=key, VersionId=version)
        check(s3, versioned, key, left)
    s3.delete_bucket(Bucket=versioned)


def test_delete_current_version(s3: Any, versioned: str) -> None:
    name = {"Bucket": versioned, "Key": "k"}
    *left, (last, _) = written(s3, versioned, "k", 3)
    s3.delete_object(**name, VersionId=last)
    assert s3.get_object(**name)["Body"].read() == left[-1][1]
    gone = s3.delete_object(**name)
    assert gone["DeleteMarker"]
    versions, markers = listed(s3, versioned)
    assert markers[0]["Owner"] == versions[0]["Owner"]
    assert (len(versions), [one["VersionId"] for one in markers]) == (2, [gone["VersionId"]])


def test_delete_markers_accumulate(s3: Any, versioned: str) -> None:
    written(s3, versioned, "k", 1)
    for _ in range(3):
        s3.delete_object(Bucket=versioned, Key="k")
    versions, markers = listed(s3, versioned)
    assert (len(versions), len(markers)) == (1, 3)


def test_multipart_uploads_create_versions(s3: Any, versioned: str) -> None:
    contents = [random_bytes(PART, seed) + bytes([seed]) for seed in range(3)]
    expected = [
        (upload_parts(s3, versioned, "k", data[:PART], data[PART:])["VersionId"], data)
        for data in contents
    ]
    check(s3, versioned, "k", expected)


def test_versions_of_two_keys(s3: Any, versioned: str) -> None:
    first, second = written(s3, versioned, "k", 3), written(s3, versioned, "k-1", 3)
    versions, _ = listed(s3, versioned)
    assert [(one["Key"], one["VersionId"]) for one in versions] == [
        (key, version) for key, them in (("k", first), ("k-1", second)) for version, _ in them[::-1]
    ]


@pytest.mark.parametrize("upload", ["whole", "in parts"])
def test_version_id_is_returned_only_when_enabled(node: OneNode, s3: Any, upload: str) -> None:
    ids = {}
    for state in ("Enabled", "Suspended", ""):
        bucket = node.bucket()
        if state:
            set_versioning(s3, bucket, state)
        if upload == "whole":
            response = s3.put_object(Bucket=bucket, Key="k", Body=b"")
        else:
            response = upload_parts(s3, bucket, "k", b"1")
        ids[state] = response.get("VersionId")
        (there,), _ = listed(s3, bucket)
        assert there["VersionId"] == (ids[state] or "null")
    assert ids["Enabled"] and ids[""] is None
    assert ids["Suspended"] in (None, "null")


# ---- the null version --------------------------------------------------------------------------------
def test_existing_object_becomes_null_version(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Body=b"before")
    set_versioning(s3, bucket, "Enabled")
    newer = s3.put_object(**name, Body=b"after")["VersionId"]
    check(s3, bucket, "k", [("null", b"before"), (newer, b"after")])
    s3.delete_object(**name, VersionId=newer)
    assert s3.get_object(**name)["Body"].read() == b"before"
    s3.delete_object(**name, VersionId="null")
    assert expect_error(s3.get_object, **name) == (404, "NoSuchKey")
    assert listed(s3, bucket) == ([], [])


def test_a_suspended_bucket_has_one_null_version(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Body=b"before")
    set_versioning(s3, bucket, "Enabled")
    set_versioning(s3, bucket, "Suspended")
    s3.put_object(**name, Body=b"after")
    check(s3, bucket, "k", [("null", b"after")])
    s3.delete_object(**name, VersionId="null")
    assert expect_error(s3.get_object, **name) == (404, "NoSuchKey")
    assert listed(s3, bucket) == ([], [])


def test_versions_stay_while_versioning_is_suspended(s3: Any, versioned: str) -> None:
    name = {"Bucket": versioned, "Key": "k"}
    kept = written(s3, versioned, "k", 3)
    set_versioning(s3, versioned, "Suspended")
    for data in (None, None, b"1", b"2", None, b"3", None):
        if data is None:
            assert s3.delete_object(**name)["VersionId"] == "null"
            check(s3, versioned, "k", kept)
            assert len(listed(s3, versioned)[1]) == 1
        else:
            s3.put_object(**name, Body=data)
            check(s3, versioned, "k", [*kept, ("null", data)])
            assert listed(s3, versioned)[1] == []
    set_versioning(s3, versioned, "Enabled")
    kept += written(s3, versioned, "k", 2)
    while kept:
        check(s3, versioned, "k", kept)
        s3.delete_object(**name, VersionId=kept.pop(len(kept) // 2)[0])


# ---- copies ------------------------------------------------------------------------------------------
def test_versions_are_copied(node: OneNode, s3: Any, versioned: str) -> None:
    versions = written(s3, versioned, "k", 3)
    for target in (versioned, node.bucket()):
        for version, data in versions:
            source = {"Bucket": versioned, "Key": "k", "VersionId": version}
            s3.copy_object(Bucket=target, Key="copy", CopySource=source)
            assert s3.get_object(Bucket=target, Key="copy")["Body"].read() == data
        s3.copy_object(Bucket=target, Key="copy", CopySource={"Bucket": versioned, "Key": "k"})
        assert s3.get_object(Bucket=target, Key="copy")["Body"].read() == versions[-1][1]


def test_a_copy_outlives_the_null_version(node: OneNode, s3: Any, versioned: str) -> None:
    written(s3, versioned, "k", 1)
    set_versioning(s3, versioned, "Suspended")
    s3.put_object(Bucket=versioned, Key="k", Body=b"null")
    targets = [(versioned, "copy"), (node.bucket(), "k")]
    for bucket, key in targets:
        s3.copy_object(Bucket=bucket, Key=key, CopySource={"Bucket": versioned, "Key": "k"})
    s3.delete_object(Bucket=versioned, Key="k")
    for bucket, key in targets:
        assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == b"null"


# ---- batches and concurrency ----
def test_batch_delete_of_versions_is_idempotent(s3: Any, versioned: str) -> None:
    objects = [{"Key": "k", "VersionId": id} for id, _ in written(s3, versioned, "k", 2)]
    marker = s3.delete_object(Bucket=versioned, Key="k")["VersionId"]
    objects.append({"Key": "k", "VersionId": marker})
    for _ in range(2):
        response = s3.delete_objects(Bucket=versioned, Delete={"Objects": objects})
        assert "Errors" not in response
        assert listed(s3, versioned) == ([], [])


def test_batch_delete_creates_delete_marker(s3: Any, versioned: str) -> None:
    (gone,) = s3.delete_objects(Bucket=versioned, Delete={"Objects": [{"Key": "k"}]})["Deleted"]
    _, (marker,) = listed(s3, versioned)
    assert gone["DeleteMarker"]
    assert (marker["Key"], marker["VersionId"]) == ("k", gone["DeleteMarkerVersionId"])


def test_concurrent_puts_and_version_deletes(s3: Any, versioned: str) -> None:
    def put(number: int) -> str:
        response = s3.put_object(Bucket=versioned, Key="k", Body=str(number).encode())
        return str(response["VersionId"])

    def delete(version: str) -> None:
        s3.delete_object(Bucket=versioned, Key="k", VersionId=version)

    with ThreadPoolExecutor(5) as threads:
        for _ in range(3):
            ids = list(threads.map(put, range(5)))
            assert {one["VersionId"] for one in listed(s3, versioned)[0]} == set(ids)
            list(threads.map(delete, ids))
            assert listed(s3, versioned) == ([], [])
        writing = [threads.submit(put, number) for number in range(10)]
        for _ in range(3):
            list(threads.map(delete, [one["VersionId"] for one in listed(s3, versioned)[0]]))
        for one in writing:
            delete(one.result())
    assert listed(s3, versioned) == ([], [])


# ---- access control lists ----------------------------------------------------------------------------
@pytest.mark.parametrize("by_id", [True, False])
def test_each_version_has_its_own_acl(node: OneNode, s3: Any, by_id: bool) -> None:
    bucket = node.bucket_with_acls()
    set_versioning(s3, bucket, "Enabled")
    versions = written(s3, bucket, "k", 3)
    version = versions[1 if by_id else -1][0]
    name = {"Bucket": bucket, "Key": "k"}

    def permissions(**params: str) -> set[tuple[str, str]]:
        response = s3.get_object_acl(**name, **params)
        return {
            (one["Permission"], one["Grantee"].get("URI", one["Grantee"].get("ID")))
            for one in response["Grants"]
        }

    owner = s3.get_object_acl(**name, VersionId=version)["Owner"]["ID"]
    private = {("FULL_CONTROL", owner)}
    assert permissions(VersionId=version) == private
    s3.put_object_acl(**name, ACL="public-read", **({"VersionId": version} if by_id else {}))
    all_users = "http://acs.amazonaws.com/groups/global/AllUsers"
    assert permissions(VersionId=version) == private | {("READ", all_users)}
    assert permissions(VersionId=versions[0][0]) == private
    s3.put_object(**name, Body=b"newer")
    assert permissions() == private


# ---- delete marker headers ----
@pytest.mark.parametrize("state", ["Enabled", "Suspended"])
def test_head_of_deleted_object_reports_delete_marker(s3: Any, versioned: str, state: str) -> None:
    name = {"Bucket": versioned, "Key": "k"}
    s3.put_object(**name, Body=b"")
    set_versioning(s3, versioned, state)
    s3.delete_object(**name)
    with pytest.raises(s3.exceptions.ClientError) as caught:
        s3.head_object(**name)
    reported = caught.value.response["ResponseMetadata"]
    assert (reported["HTTPStatusCode"], reported["HTTPHeaders"]["x-amz-delete-marker"]) == (
        404,
        "true",
    )
