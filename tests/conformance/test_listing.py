"""ListObjects and ListObjectsV2."""

from __future__ import annotations

from typing import Any
from urllib.parse import unquote

import pytest

from tests.conformance.one_node import OneNode, expect_error

Json = dict[str, Any]

FRUITS = ("apple", "banana", "cherry", "fig")
TREE = ("a", "b/1", "b/2/x", "c/1")
BOTH = pytest.mark.parametrize("version", ["v1", "v2"])


def listing(client: Any, version: str, bucket: str, **asked: Any) -> Json:
    """Lists a bucket. `After` means Marker in version 1 and StartAfter in version 2."""
    if "After" in asked:
        asked["Marker" if version == "v1" else "StartAfter"] = asked.pop("After")
    call = client.list_objects if version == "v1" else client.list_objects_v2
    response: Json = call(Bucket=bucket, **asked)
    return response


def shown(response: Json) -> tuple[list[str], list[str]]:
    """Returns the keys and the common prefixes."""
    return (
        [one["Key"] for one in response.get("Contents", ())],
        [one["Prefix"] for one in response.get("CommonPrefixes", ())],
    )


@BOTH
@pytest.mark.parametrize(
    ("there", "asked", "keys", "prefixes"),
    [
        # no delimiter, or one that no key contains
        ((), {}, [], []),
        (FRUITS, {}, [*FRUITS], []),
        (FRUITS, {"Delimiter": ""}, [*FRUITS], []),
        (FRUITS, {"Delimiter": "/"}, [*FRUITS], []),
        (FRUITS, {"Delimiter": "\n"}, [*FRUITS], []),
        # delimiters
        (TREE, {"Delimiter": "/"}, ["a"], ["b/", "c/"]),
        (FRUITS, {"Delimiter": "an"}, ["apple", "cherry", "fig"], ["ban"]),
        (("1%2", "1%3", "3%", "x"), {"Delimiter": "%"}, ["x"], ["1%", "3%"]),
        (("1 2", "1 3", "3 4", "x"), {"Delimiter": " "}, ["x"], ["1 ", "3 "]),
        (("1.2", "1.3", "3.4", "x"), {"Delimiter": "."}, ["x"], ["1.", "3."]),
        (("1/", "1/2", "1/3", "10", "1#", "2"), {"Delimiter": "/"}, ["1#", "10", "2"], ["1/"]),
        # prefixes
        (TREE, {"Prefix": "b/"}, ["b/1", "b/2/x"], []),
        (TREE, {"Prefix": ""}, [*TREE], []),
        (TREE, {"Prefix": "z"}, [], []),
        (TREE, {"Prefix": "\n"}, [], []),
        (FRUITS, {"Prefix": "ba"}, ["banana"], []),
        # both
        (TREE, {"Prefix": "b/", "Delimiter": "/"}, ["b/1"], ["b/2/"]),
        (TREE, {"Prefix": "/", "Delimiter": "x"}, [], []),
        (TREE, {"Prefix": "b", "Delimiter": "z"}, ["b/1", "b/2/x"], []),
        (TREE, {"Prefix": "y", "Delimiter": "z"}, [], []),
        (FRUITS, {"Prefix": "ban", "Delimiter": "a"}, [], ["bana"]),
        (("bar", "bazar"), {"Prefix": "ba", "Delimiter": "a"}, ["bar"], ["baza"]),
        (("dir/",), {"Prefix": "dir/", "Delimiter": "/"}, ["dir/"], []),
        # start position
        (FRUITS, {"After": ""}, [*FRUITS], []),
        (FRUITS, {"After": "\n"}, [*FRUITS], []),
        (FRUITS, {"After": "banana"}, ["cherry", "fig"], []),
        (FRUITS, {"After": "bz"}, ["cherry", "fig"], []),
        (FRUITS, {"After": "z"}, [], []),
        # page size
        (FRUITS, {"MaxKeys": 0}, [], []),
    ],
)
def test_prefix_delimiter_and_start(
    node: OneNode,
    version: str,
    there: tuple[str, ...],
    asked: Json,
    keys: list[str],
    prefixes: list[str],
) -> None:
    response = listing(node.owner, version, node.filled(*there), **asked)
    assert shown(response) == (keys, prefixes)
    assert response["IsTruncated"] is False
    # botocore requests URL encoding but does not decode Prefix in version 1.
    assert unquote(response["Prefix"]) == asked.get("Prefix", "")
    assert response.get("Delimiter", "") == asked.get("Delimiter", "")
    assert response["MaxKeys"] == asked.get("MaxKeys", 1000)
    if version == "v2":
        assert response["KeyCount"] == len(keys) + len(prefixes)
        assert response.get("StartAfter", "") == asked.get("After", "")
    else:
        assert response["Marker"] == asked.get("After", "")


@BOTH
@pytest.mark.parametrize(
    ("there", "asked", "pages"),
    [
        (FRUITS, {"MaxKeys": 1}, ["apple", "banana", "cherry", "fig"]),
        (FRUITS, {"MaxKeys": 3}, ["apple banana cherry", "fig"]),
        (TREE, {"MaxKeys": 1, "Delimiter": "/"}, ["a", "b/", "c/"]),
        (TREE, {"MaxKeys": 2, "Delimiter": "/"}, ["a b/", "c/"]),
        (TREE, {"MaxKeys": 1, "Delimiter": "/", "Prefix": "b/"}, ["b/1", "b/2/"]),
        (TREE, {"MaxKeys": 2, "Delimiter": "/", "Prefix": "b/"}, ["b/1 b/2/"]),
        (("_a_", "_b/1", "_b/2/x", "_c/1"), {"MaxKeys": 1, "Delimiter": "/"}, ["_a_", "_b/", "_c/"]),
        (("_b/1", "_b/2/x"), {"MaxKeys": 1, "Delimiter": "/", "Prefix": "_b/"}, ["_b/1", "_b/2/"]),
    ],
)  # fmt: skip
def test_pagination(
    node: OneNode, version: str, there: tuple[str, ...], asked: Json, pages: list[str]
) -> None:
    bucket, following = node.filled(*there), {}
    for page in pages:
        response = listing(node.owner, version, bucket, **asked, **following)
        keys, prefixes = shown(response)
        assert keys + prefixes == page.split()
        last = page is pages[-1]
        assert response["IsTruncated"] is not last
        if version == "v2":
            assert ("NextContinuationToken" in response) is not last
            assert response.get("ContinuationToken") == following.get("ContinuationToken")
            following = {"ContinuationToken": response.get("NextContinuationToken")}
        else:  # NextMarker is returned only with a delimiter
            assert ("NextMarker" in response) is ("Delimiter" in asked and not last)
            following = {"Marker": response.get("NextMarker", page.split()[-1])}
            assert following["Marker"] == page.split()[-1]


def test_continuation_tokens(node: OneNode) -> None:
    """A token overrides StartAfter, and an empty token is invalid."""
    s3, name = node.owner, {"Bucket": node.filled(*FRUITS)}
    assert expect_error(s3.list_objects_v2, **name, ContinuationToken="") == (
        400,
        "InvalidArgument",
    )
    first = s3.list_objects_v2(**name, StartAfter="apple", MaxKeys=1)
    token = first["NextContinuationToken"]
    second = s3.list_objects_v2(**name, StartAfter="apple", ContinuationToken=token)
    assert (second["ContinuationToken"], second["StartAfter"]) == (token, "apple")
    assert shown(second) == (["cherry", "fig"], [])


@BOTH
def test_url_encoding(node: OneNode, version: str) -> None:
    """botocore does not decode names if the caller requests the encoding."""
    bucket = node.filled("a+1/x", "a/b/c", "b c/d", "d+e")
    response = listing(node.owner, version, bucket, Delimiter="/", EncodingType="url")
    assert shown(response) == (["d%2Be"], ["a%2B1/", "a/", "b%20c/"])
    assert response["Delimiter"] == "/"


def test_fetch_owner(node: OneNode) -> None:
    s3, name = node.owner, {"Bucket": node.filled(*FRUITS)}
    assert "Owner" not in s3.list_objects_v2(**name)["Contents"][0]
    assert "Owner" not in s3.list_objects_v2(**name, FetchOwner=False)["Contents"][0]
    assert "Owner" in s3.list_objects_v2(**name, FetchOwner=True)["Contents"][0]


def test_invalid_max_keys(node: OneNode) -> None:
    s3 = node.client("owner")
    s3.meta.events.register(
        "before-sign.s3.ListObjects",
        lambda request, **_: setattr(request, "url", f"{request.url}&max-keys=x"),
    )
    assert expect_error(s3.list_objects, Bucket=node.filled(*FRUITS)) == (400, "InvalidArgument")


@pytest.mark.parametrize("versioned", [False, True])
def test_listing_matches_object_metadata(node: OneNode, versioned: bool) -> None:
    s3, name = node.owner, {"Bucket": node.bucket()}
    if versioned:
        on = {"Status": "Enabled"}
        s3.put_bucket_versioning(**name, VersioningConfiguration=on)
    for key in FRUITS:
        s3.put_object(**name, Key=key, Body=key.encode())
    if versioned:
        shown_objects = s3.list_object_versions(**name)["Versions"]
    else:
        shown_objects = s3.list_objects(**name)["Contents"]
    assert len(shown_objects) == len(FRUITS)
    for one in shown_objects:
        head = s3.head_object(**name, Key=one["Key"])
        assert one["Owner"] == s3.get_object_acl(**name, Key=one["Key"])["Owner"]
        assert (one["ETag"], one["Size"]) == (head["ETag"], head["ContentLength"])
        assert one["LastModified"].replace(microsecond=0) == head["LastModified"]
        assert one.get("VersionId") == head.get("VersionId")


@BOTH
def test_listing_permissions(node: OneNode, version: str) -> None:
    closed, open_to_all = node.bucket(), node.bucket_with_acls("public-read")
    assert shown(listing(node.anonymous, version, open_to_all)) == ([], [])
    for client in (node.anonymous, node.other):
        with pytest.raises(client.exceptions.ClientError, match="AccessDenied"):
            listing(client, version, closed)
    with pytest.raises(node.owner.exceptions.NoSuchBucket):
        listing(node.owner, version, node.new_name())
