"""Tags, encryption and checksums in POST uploads."""

from __future__ import annotations

import base64
import hashlib
from typing import Any

import pytest

from tests.conformance.forms import send, signed, utc
from tests.conformance.one_node import MASTER_KEY, OneNode
from tests.conformance.stored_settings import SUMS, by_default, kept
from tests.conformance.uploads import PART, Json, random_bytes
from tests.fakes.checksums import checksum

SSE = "x-amz-server-side-encryption"
TAGS = "<Tagging><TagSet><Tag><Key>0</Key><Value>a</Value></Tag></TagSet></Tagging>"
KEY = base64.b64encode(b"k" * 32).decode()
KEY_MD5 = base64.b64encode(hashlib.md5(b"k" * 32).digest()).decode()
CUSTOMER = {"algorithm": "AES256", "key": KEY, "key-md5": KEY_MD5}


def sent(node: OneNode, bucket: str, fields: dict[str, str], data: bytes = b"text") -> int:
    """Posts a signed form whose policy allows all the fields, and returns the status."""
    conditions: list[Any] = [{"bucket": "BUCKET"}, ["starts-with", "$key", ""]]
    conditions += [["starts-with", f"${name}", ""] for name in fields]
    policy = {"expiration": utc(), "conditions": conditions}
    form = signed(node, bucket, policy, {"key": "k", **fields})
    return send(node, bucket, form, data).status_code


@pytest.mark.parametrize(
    ("fields", "to_read", "reported"),
    [
        ({}, {}, {}),
        ({SSE: "AES256"}, {}, {"ServerSideEncryption": "AES256"}),
        (
            {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": MASTER_KEY},
            {},
            {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": MASTER_KEY},
        ),
        (
            {f"{SSE}-customer-{name}": value for name, value in CUSTOMER.items()},
            {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": KEY, "SSECustomerKeyMD5": KEY_MD5},
            {"SSECustomerKeyMD5": KEY_MD5},
        ),
    ],
)
def test_encryption(
    node: OneNode, s3: Any, bucket: str, fields: dict[str, str], to_read: Json, reported: Json
) -> None:
    assert sent(node, bucket, fields) == 204
    got = s3.get_object(Bucket=bucket, Key="k", **to_read)
    assert got["Body"].read() == b"text"
    assert {name: got[name] for name in reported} == reported


@pytest.mark.parametrize("params", [{"SSEAlgorithm": "AES256"}, {"SSEAlgorithm": "aws:kms"}])
def test_bucket_default_encryption(
    node: OneNode, s3: Any, bucket: str, params: dict[str, str]
) -> None:
    by_default(s3, bucket, **params)
    assert sent(node, bucket, {}) == 204
    got = s3.get_object(Bucket=bucket, Key="k")
    assert (got["ServerSideEncryption"], got["Body"].read()) == (params["SSEAlgorithm"], b"text")


@pytest.mark.parametrize("anonymous", [False, True])
def test_tags(node: OneNode, s3: Any, anonymous: bool) -> None:
    bucket = node.bucket_with_acls("public-read-write")
    if anonymous:
        response = send(node, bucket, {"key": "k", "acl": "public-read", "tagging": TAGS})
        assert response.status_code == 204
    else:
        assert sent(node, bucket, {"tagging": TAGS}) == 204
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"text"
    assert s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"] == [{"Key": "0", "Value": "a"}]


@pytest.mark.ci_cases("small-*", "large-CRC32", "large-SHA256")
@pytest.mark.parametrize("algorithm", SUMS)
@pytest.mark.parametrize("data", [b"text", random_bytes(PART + 1)], ids=["small", "large"])
def test_checksums(node: OneNode, s3: Any, bucket: str, algorithm: str, data: bytes) -> None:
    header = f"x-amz-checksum-{algorithm.lower()}"
    right, wrong = checksum(algorithm, data), checksum(algorithm, b"other")
    for value, status in ((right, 204), (wrong, 400), ("none", 400)):
        assert sent(node, bucket, {header: value}, data) == status
    reported = {f"Checksum{algorithm}": right, "ChecksumType": "FULL_OBJECT"}
    assert kept(s3, bucket) == reported
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)
