"""Object checksums and GetObjectAttributes."""

from __future__ import annotations

import base64
import hashlib
from typing import Any

import pytest

from tests.conformance.one_node import OneNode, expect_error
from tests.conformance.stored_settings import SUMS, kept
from tests.conformance.uploads import MIB, PART, Json, Upload, random_bytes, upload_parts
from tests.fakes.checksums import checksum

ALL = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"]
WHOLE = "FULL_OBJECT"


@pytest.mark.parametrize("algorithm", SUMS)
def test_put_object_checksums(s3: Any, bucket: str, algorithm: str) -> None:
    data, expected = random_bytes(1024), f"Checksum{algorithm}"
    right, name = checksum(algorithm, data), {"Bucket": bucket, "Key": "k", "Body": data}
    name["ChecksumAlgorithm"] = algorithm
    assert s3.put_object(**name, **{expected: right})[expected] == right
    at = {"Bucket": bucket, "Key": "k"}
    assert expected not in s3.head_object(**at)
    assert s3.head_object(**at, ChecksumMode="ENABLED")[expected] == right
    found = s3.get_object_attributes(**at, ObjectAttributes=["Checksum"])["Checksum"]
    assert found == {expected: right, "ChecksumType": "FULL_OBJECT"}
    (listed,) = s3.list_objects_v2(Bucket=bucket)["Contents"]
    assert (listed["ChecksumAlgorithm"], listed["ChecksumType"]) == ([algorithm], "FULL_OBJECT")
    wrong = checksum(algorithm, b"other")
    assert expect_error(s3.put_object, **name, **{expected: wrong}) == (400, "BadDigest")
    other = name | {"ChecksumAlgorithm": "SHA1" if algorithm != "SHA1" else "SHA256"}
    assert expect_error(s3.put_object, **other, **{expected: right}) == (400, "BadDigest")
    assert expect_error(s3.put_object, **name, **{expected: "bad"})[0] == 400


@pytest.mark.parametrize(
    ("algorithm", "kind"),
    [
        *((name, "COMPOSITE") for name in SUMS if not name.startswith("CRC")),
        ("CRC32", "COMPOSITE"),
        ("CRC32", "FULL_OBJECT"),
        ("CRC32C", "FULL_OBJECT"),
        ("CRC64NVME", "FULL_OBJECT"),
    ],
)
def test_multipart_checksums(s3: Any, bucket: str, algorithm: str, kind: str) -> None:
    expected, name = f"Checksum{algorithm}", {"Bucket": bucket, "Key": "k"}
    parts = [random_bytes(PART, 1), random_bytes(PART, 2), random_bytes(MIB, 3)]
    upload = Upload(s3, bucket, ChecksumAlgorithm=algorithm, ChecksumType=kind)
    assert upload.begun["ChecksumAlgorithm"] == algorithm
    sums = [checksum(algorithm, data) for data in parts]
    for number, data in enumerate(parts, 1):
        params = {"ChecksumAlgorithm": algorithm, expected: sums[number - 1]}
        assert upload.send(number, data, **params)[expected] == sums[number - 1]
    whole = checksum(algorithm, b"".join(parts))
    if kind == "COMPOSITE":
        whole = checksum(algorithm, b"".join(base64.b64decode(one) for one in sums)) + "-3"
    wrong = checksum(algorithm, b"other") + whole[len(sums[0]) :]
    assert expect_error(upload.complete, **{expected: wrong, "ChecksumType": kind}) == (
        400,
        "BadDigest",
    )
    assert expect_error(upload.complete, **{expected: "bad", "ChecksumType": kind})[0] == 400
    done = [upload.complete(**{expected: whole, "ChecksumType": kind}) for _ in range(2)]
    assert [(one["ETag"], one[expected], one["ChecksumType"]) for one in done] == [
        (done[0]["ETag"], whole, kind)
    ] * 2
    assert expected not in s3.head_object(**name)
    seen = s3.head_object(**name, ChecksumMode="ENABLED")
    assert (seen[expected], seen["ChecksumType"]) == (whole, kind)
    (listed,) = s3.list_object_versions(Bucket=bucket)["Versions"]
    assert (listed["ChecksumAlgorithm"], listed["ChecksumType"]) == ([algorithm], kind)
    found = s3.get_object_attributes(**name, ObjectAttributes=ALL)
    assert found["Checksum"] == {expected: whole.partition("-")[0], "ChecksumType": kind}
    assert [one[expected] for one in found["ObjectParts"]["Parts"]] == sums
    for number, right in enumerate(sums, 1):
        got = s3.get_object(**name, PartNumber=number, ChecksumMode="ENABLED")
        assert (got[expected], got["ChecksumType"]) == (right, kind)


def without_checksums(node: OneNode) -> Any:
    """Returns a client that sends checksums only where they are required."""
    return node.client("owner", request_checksum_calculation="when_required")


def test_default_checksum_is_crc64nvme(node: OneNode, s3: Any, bucket: str) -> None:
    plain, parts = without_checksums(node), [random_bytes(PART, 1), random_bytes(100, 2)]
    name = {"Bucket": bucket, "Key": "k"}
    for data in (b"123456789", b"", random_bytes(3 * MIB)):
        expected = {"ChecksumCRC64NVME": checksum("CRC64NVME", data), "ChecksumType": WHOLE}
        response = plain.put_object(**name, Body=data)
        assert {n: response[n] for n in expected} == kept(s3, bucket) == expected
        assert s3.get_object(**name)["Body"].read() == data
    expected = {"ChecksumCRC64NVME": checksum("CRC64NVME", b"".join(parts)), "ChecksumType": WHOLE}
    for client in (plain, s3):  # the default client sends a CRC32 with each part
        done = upload_parts(client, bucket, "parts", *parts)
        assert {n: done[n] for n in expected} == kept(s3, bucket, "parts") == expected


@pytest.mark.ci_cases("CRC32", "CRC64NVME", "SHA256")
@pytest.mark.parametrize("algorithm", SUMS)
def test_checksums_of_copies(node: OneNode, s3: Any, bucket: str, algorithm: str) -> None:
    """A copy gets a full-object checksum with the requested algorithm, or else the source's."""
    data = [random_bytes(PART, 1), random_bytes(100, 2)]
    for number, part in enumerate(data):
        s3.put_object(Bucket=bucket, Key=f"{number}", Body=part)
    upload = Upload(s3, bucket, "parts", ChecksumAlgorithm=algorithm)
    for number in range(2):
        upload.copy(number + 1, {"Bucket": bucket, "Key": f"{number}"})
    upload.complete()
    whole = {f"Checksum{algorithm}": checksum(algorithm, b"".join(data)), "ChecksumType": WHOLE}
    other = {"ChecksumSHA1": checksum("SHA1", b"".join(data)), "ChecksumType": WHOLE}
    for asked, expected in (({}, whole), ({"ChecksumAlgorithm": "SHA1"}, other)):
        source = {"Bucket": bucket, "Key": "parts"}
        response = s3.copy_object(Bucket=bucket, Key="k", CopySource=source, **asked)
        assert (
            {n: response["CopyObjectResult"][n] for n in expected} == kept(s3, bucket) == expected
        )
    s3.copy_object(
        Bucket=bucket, Key="k", CopySource=f"{bucket}/parts", ChecksumAlgorithm=algorithm
    )
    assert kept(s3, bucket) == whole


def test_multipart_upload_enforces_its_checksum_algorithm(
    node: OneNode, s3: Any, bucket: str
) -> None:
    plain, data = without_checksums(node), random_bytes(100)
    upload = Upload(plain, bucket, ChecksumAlgorithm="SHA256")
    wrong = {"PartNumber": 1, "Body": data, "ChecksumAlgorithm": "CRC32"}
    assert expect_error(plain.upload_part, **upload.name, **wrong) == (400, "InvalidRequest")
    part = upload.send(1, data, ChecksumAlgorithm="SHA256")
    for kind, status in (("FULL_OBJECT", 400), ("OTHER", 400)):
        assert expect_error(upload.complete, ChecksumType=kind) == (status, "InvalidRequest")
    bare = {"PartNumber": 1, "ETag": part["ETag"]}
    for params, code in (
        ({}, "InvalidRequest"),
        ({"ChecksumCRC32": checksum("CRC32", data)}, "BadDigest"),
        ({"ChecksumSHA256": checksum("SHA256", b"other")}, "InvalidPart"),
    ):
        parts = {"Parts": [bare | params]}
        done = expect_error(plain.complete_multipart_upload, **upload.name, MultipartUpload=parts)
        assert done == (400, code)
    assert expect_error(upload.complete, ChecksumSHA512=checksum("SHA512", data))[0] == 400
    upload.complete(ChecksumType="COMPOSITE")
    for made, kind in (("CRC64NVME", "COMPOSITE"), ("XXHASH3", "FULL_OBJECT")):
        params = {"ChecksumAlgorithm": made, "ChecksumType": kind}
        begun = expect_error(s3.create_multipart_upload, Bucket=bucket, Key="k", **params)
        assert begun == (400, "InvalidRequest")


def test_full_object_checksum_given_only_at_completion(s3: Any, bucket: str) -> None:
    """The server verifies it against the checksums that the client sent with the parts."""
    upload = Upload(s3, bucket)
    parts = [random_bytes(PART), random_bytes(100, 2)]
    for number, data in enumerate(parts, 1):
        upload.send(number, data, ChecksumAlgorithm="CRC32")
    wrong, right = checksum("CRC32", b"other"), checksum("CRC32", b"".join(parts))
    assert expect_error(upload.complete, ChecksumCRC32=wrong) == (400, "BadDigest")
    upload.complete(ChecksumCRC32=right)


# ---- GetObjectAttributes -----------------------------------------------------------------------------
CUSTOMER_KEY: Json = {
    "SSECustomerAlgorithm": "AES256",
    "SSECustomerKey": base64.b64encode(b"k" * 32).decode(),
    "SSECustomerKeyMD5": base64.b64encode(hashlib.md5(b"k" * 32).digest()).decode(),
}


def test_attributes_of_single_part_objects(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    for params in ({}, CUSTOMER_KEY):
        etag = s3.put_object(**name, Body=b"foo", **params)["ETag"].strip('"')
        if params:
            assert expect_error(s3.get_object_attributes, **name, ObjectAttributes=ALL)[0] == 400
        found = s3.get_object_attributes(**name, ObjectAttributes=ALL, **params)
        assert (found["ObjectSize"], found["ETag"]) == (3, etag)
        assert found["StorageClass"] == "STANDARD"
        assert not {"ObjectParts", "DeleteMarker", "VersionId"} & set(found)


def test_attributes_of_versions(s3: Any, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    name = {"Bucket": bucket, "Key": "k"}
    version = s3.put_object(**name, Body=b"foo")["VersionId"]
    assert s3.get_object_attributes(**name, ObjectAttributes=ALL)["VersionId"] == version
    s3.put_object(**name, Body=b"newer")
    found = s3.get_object_attributes(**name, VersionId=version, ObjectAttributes=ALL)
    assert (found["VersionId"], found["ObjectSize"]) == (version, 3)
    assert "DeleteMarker" not in found


def test_attributes_paginate_parts(s3: Any, bucket: str) -> None:
    sizes = [PART, PART, PART, MIB]
    upload_parts(s3, bucket, "k", *[bytes(size) for size in sizes], ChecksumAlgorithm="SHA256")
    for asked, numbers, more in (
        ({}, [1, 2, 3, 4], False),
        ({"MaxParts": 1, "PartNumberMarker": 2}, [3], True),
        ({"MaxParts": 10, "PartNumberMarker": 3}, [4], False),
    ):
        found = s3.get_object_attributes(Bucket=bucket, Key="k", ObjectAttributes=ALL, **asked)
        parts = found["ObjectParts"]
        assert (found["ObjectSize"], parts["TotalPartsCount"]) == (sum(sizes), 4)
        assert [one["PartNumber"] for one in parts["Parts"]] == numbers
        assert [one["Size"] for one in parts["Parts"]] == [sizes[n - 1] for n in numbers]
        assert parts["IsTruncated"] == more
        assert parts["NextPartNumberMarker"] == numbers[-1]
        assert {name: parts[name] for name in asked} == asked


def test_attributes_of_multipart_object_with_one_part(s3: Any, bucket: str) -> None:
    etag = upload_parts(s3, bucket, "k", b"1")["ETag"].strip('"')
    found = s3.get_object_attributes(Bucket=bucket, Key="k", ObjectAttributes=ALL)
    assert (found["ETag"], found["ObjectParts"]["TotalPartsCount"]) == (etag, 1)
