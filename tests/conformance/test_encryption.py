"""Server-side encryption: SSE-C, SSE-S3, SSE-KMS and bucket defaults."""

from __future__ import annotations

import base64
import hashlib
from typing import Any

import pytest

from tests.conformance.one_node import MASTER_KEY, OneNode, expect_error
from tests.conformance.stored_settings import by_default
from tests.conformance.uploads import MIB, PART, Json, Upload, random_bytes

SSE = "x-amz-server-side-encryption"


def customer_key(letter: str = "k", **params: str) -> Json:
    return {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": letter * 32, **params}


PLAIN: Json = {}
MANAGED: Json = {"ServerSideEncryption": "AES256"}
BY_KMS: Json = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": MASTER_KEY}
METHODS = [PLAIN, MANAGED, customer_key(), BY_KMS]
IDS = ["plain", "managed", "customer", "kms"]


def to_read(params: Json) -> Json:
    """Returns the parameters that a read must repeat."""
    return {name: value for name, value in params.items() if name.startswith("SSECustomer")}


def seen(response: Json, params: Json) -> bool:
    """Returns whether the response reports the requested encryption."""
    return all(
        response.get(name) == value for name, value in params.items() if name != "SSECustomerKey"
    )


@pytest.mark.parametrize("size", [0, 1, 13, 1024, MIB, 8 * MIB])
@pytest.mark.parametrize("params", METHODS, ids=IDS)
def test_encrypted_round_trip(s3: Any, bucket: str, size: int, params: Json) -> None:
    data, name = random_bytes(size), {"Bucket": bucket, "Key": "k"}
    assert seen(s3.put_object(**name, Body=data, **params), params)
    assert seen(s3.head_object(**name, **to_read(params)), params)
    got = s3.get_object(**name, **to_read(params))
    assert seen(got, params) and got["Body"].read() == data


@pytest.mark.parametrize("size", [PART, PART + 1])
@pytest.mark.parametrize("params", METHODS, ids=IDS)
def test_encrypted_multipart_upload(s3: Any, bucket: str, size: int, params: Json) -> None:
    data, again = random_bytes(size + MIB), to_read(params)
    more = {name: value for name, value in params.items() if name not in again}
    upload = Upload(s3, bucket, each=again, Metadata={"foo": "bar"}, ContentType="text/x", **more)
    assert seen(upload.begun, params)
    assert seen(upload.send(1, data[:size]), params)
    upload.send(2, data[size:])
    assert seen(upload.complete(), more)
    (listed,) = s3.list_objects_v2(Bucket=bucket)["Contents"]
    assert listed["Size"] == len(data)
    got = s3.get_object(Bucket=bucket, Key="k", **again)
    assert (got["Metadata"], got["ContentType"]) == ({"foo": "bar"}, "text/x")
    assert seen(got, params) and got["Body"].read() == data
    for step in (1_000_000, size - 1, size, size + 1):
        for start in range(0, len(data), step):
            asked = f"bytes={start}-{start + step - 1}"
            part = s3.get_object(Bucket=bucket, Key="k", Range=asked, **again)["Body"].read()
            assert part == data[start : start + step]


# ---- SSE-C ----
def test_sse_c_read_requires_the_key(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Body=b"secret", **customer_key())
    for call in (s3.get_object, s3.head_object):
        assert expect_error(call, **name)[0] == 400
        assert expect_error(call, **name, **customer_key("x"))[0] in (400, 403)
    s3.head_object(**name, **customer_key())


def with_headers(client: Any, operation: str, **headers: str) -> Any:
    """Adds raw headers to the client's requests of one operation, bypassing botocore's validation."""

    def add(params: Json, **_: Any) -> None:
        params["headers"].update({name.replace("_", "-"): value for name, value in headers.items()})

    client.meta.events.register(f"before-call.s3.{operation}", add)
    return client


CUSTOMER = {
    "algorithm": "AES256",
    "key": base64.b64encode(b"k" * 32).decode(),
    "key-md5": base64.b64encode(hashlib.md5(b"k" * 32).digest()).decode(),
}


@pytest.mark.parametrize(
    "headers",
    [
        {f"{SSE}-customer-{name}": CUSTOMER[name] for name in names.split()}
        | ({f"{SSE}-customer-key-md5": "A" * 22 + "=="} if names == "algorithm key" else {})
        for names in ("algorithm key", "algorithm", "key key-md5")
    ]
    + [
        {f"{SSE}-customer-algorithm": "AES256", f"{SSE}-customer-key": CUSTOMER["key"]},
        {f"{SSE}-aws-kms-key-id": MASTER_KEY},
        {SSE: "aes:kms"},
        {SSE: "AES256", f"{SSE}-aws-kms-key-id": MASTER_KEY},
        {SSE: "AES256", **{f"{SSE}-customer-{name}": value for name, value in CUSTOMER.items()}},
        {SSE: "aws:kms", **{f"{SSE}-customer-{name}": value for name, value in CUSTOMER.items()}},
    ],
)
def test_inconsistent_encryption_headers_are_rejected(
    node: OneNode, bucket: str, headers: dict[str, str]
) -> None:
    client = with_headers(node.client("owner"), "PutObject", **headers)
    put = {"Bucket": bucket, "Key": "k", "Body": b"A" * 100}
    assert expect_error(client.put_object, **put) == (400, "InvalidArgument")


@pytest.mark.parametrize("operation", ["GetObject", "HeadObject"])
@pytest.mark.parametrize("method", ["AES256", "aws:kms"])
def test_encryption_header_on_read_is_rejected(
    node: OneNode, s3: Any, bucket: str, operation: str, method: str
) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"A" * 100)
    client = with_headers(node.client("owner"), operation, **{SSE: method})
    call = client.get_object if operation == "GetObject" else client.head_object
    assert expect_error(call, Bucket=bucket, Key="k")[0] == 400


def test_completion_with_wrong_key_is_rejected(s3: Any, bucket: str) -> None:
    upload = Upload(s3, bucket, each=customer_key())
    upload.send(1, b"secret")
    assert expect_error(upload.complete, **customer_key("x")) == (400, "InvalidRequest")
    upload.complete()
    plain = Upload(s3, bucket)
    plain.send(1, b"known")
    assert expect_error(plain.complete, **customer_key()) == (400, "InvalidRequest")


def test_part_with_wrong_key_is_rejected(s3: Any, bucket: str) -> None:
    upload = Upload(s3, bucket, each=customer_key())
    for wrong in (PLAIN, customer_key("x"), customer_key(SSECustomerKeyMD5="A" * 22 + "==")):
        part = {**upload.name, "PartNumber": 1, "Body": b"1", **wrong}
        assert expect_error(s3.upload_part, **part)[0] == 400


# ---- copies ------------------------------------------------------------------------------------------
@pytest.mark.ci_cases("*-1024", "*-1048576", "customer-kms-*")
@pytest.mark.parametrize("size", [1, 1024, MIB, 8 * MIB])
@pytest.mark.parametrize("before", METHODS, ids=IDS)
@pytest.mark.parametrize("after", [PLAIN, MANAGED, customer_key("x"), BY_KMS], ids=IDS)
def test_copy_between_encryption_methods(
    s3: Any, bucket: str, size: int, before: Json, after: Json
) -> None:
    data = random_bytes(size)
    s3.put_object(Bucket=bucket, Key="k", Body=data, **before)
    source = {f"CopySource{name}": value for name, value in to_read(before).items()}
    to = {"Bucket": bucket, "Key": "copy"}
    copied = s3.copy_object(**to, CopySource=f"{bucket}/k", **source, **after)
    got = s3.get_object(**to, **to_read(after))
    assert seen(copied, after) and seen(got, after) and got["Body"].read() == data


@pytest.mark.ci_cases("plain-managed", "managed-customer", "customer-kms", "kms-plain")
@pytest.mark.parametrize("before", METHODS, ids=IDS)
@pytest.mark.parametrize("after", [PLAIN, MANAGED, customer_key("x"), BY_KMS], ids=IDS)
def test_part_copy_between_encryption_methods(
    s3: Any, bucket: str, before: Json, after: Json
) -> None:
    data, again = random_bytes(PART), to_read(after)
    s3.put_object(Bucket=bucket, Key="k", Body=data, **before)
    source = {f"CopySource{name}": value for name, value in to_read(before).items()}
    more = {name: value for name, value in after.items() if name not in again}
    upload = Upload(s3, bucket, "copy", each=again, **more)
    if again:
        part = {**upload.name, "PartNumber": 1, "CopySource": f"{bucket}/k", **source}
        for wrong in (PLAIN, customer_key("y")):
            assert expect_error(s3.upload_part_copy, **part, **wrong)[0] == 400
    assert seen(upload.copy(1, {"Bucket": bucket, "Key": "k"}, **source), after)
    upload.send(2, data)
    upload.complete()
    got = s3.get_object(Bucket=bucket, Key="copy", **again)
    assert seen(got, after) and got["Body"].read() == data + data


# ---- bucket defaults ----


@pytest.mark.parametrize(
    ("params", "expected"),
    [
        ({"SSEAlgorithm": "AES256"}, MANAGED),
        ({"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": MASTER_KEY}, BY_KMS),
    ],
    ids=["managed", "kms"],
)
def test_bucket_default_encryption(
    s3: Any, bucket: str, params: dict[str, str], expected: Json
) -> None:
    missing = (404, "ServerSideEncryptionConfigurationNotFoundError")
    s3.delete_bucket_encryption(Bucket=bucket)
    assert expect_error(s3.get_bucket_encryption, Bucket=bucket) == missing
    wanted = by_default(s3, bucket, **params)
    found = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]
    assert found == wanted
    for size in (1, 1024, MIB, 8 * MIB):
        data = random_bytes(size)
        assert seen(s3.put_object(Bucket=bucket, Key="k", Body=data), expected)
        got = s3.get_object(Bucket=bucket, Key="k")
        assert seen(got, expected) and got["Body"].read() == data
    upload = Upload(s3, bucket)
    upload.send(1, random_bytes(PART))
    upload.send(2, b"end")
    upload.complete()
    got = s3.get_object(Bucket=bucket, Key="k")
    assert seen(got, expected) and got["Body"].read() == random_bytes(PART) + b"end"
    s3.delete_bucket_encryption(Bucket=bucket)
    assert expect_error(s3.get_bucket_encryption, Bucket=bucket) == missing
