"""POST uploads that boto3 signs and httpx encodes as a browser would."""

from __future__ import annotations

import base64
import hashlib
from typing import Any
from urllib.parse import parse_qs, urlsplit
from xml.etree import ElementTree as ET

import httpx
import pytest

from node.api.s3.authorization.acl import ALL_USERS
from node.base.limits import MIB
from tests.contract.api.s3.calls import put, statement
from tests.fakes.checksums import checksum
from tests.fakes.s3_server import GUEST_ARN, HTTP, S3TestServer, error_of, make_s3_client


@pytest.fixture(scope="module")
def s3(world: S3TestServer) -> Any:
    return make_s3_client(world, signature_version="s3v4")


@pytest.fixture
def bucket(s3: Any, request: pytest.FixtureRequest) -> str:
    name = "f-" + hashlib.sha256(request.node.name.encode()).hexdigest()[:20]
    s3.create_bucket(Bucket=name)
    return name


def send(
    s3: Any,
    bucket: str,
    data: bytes,
    *,
    key: str = "k",
    filename: str = "a.txt",
    conditions: Any = None,
    behind: dict[str, str] | None = None,
    **fields: str,
) -> httpx.Response:
    """Posts a signed form. Unless `conditions` are given, the policy has one for each field."""
    named = {name.replace("_", "-"): value for name, value in fields.items()}
    if conditions is None:
        conditions = [{name: value} for name, value in named.items()]
    form = s3.generate_presigned_post(bucket, key, Fields=named, Conditions=conditions)
    return post(form["url"], form["fields"], data, filename, behind)


def post(
    url: str,
    fields: dict[str, str],
    data: bytes,
    filename: str = "a.txt",
    behind: dict[str, str] | None = None,
) -> httpx.Response:
    parts: list[tuple[str, Any]] = [(name, (None, value)) for name, value in fields.items()]
    parts.append(("file", (filename, data, "text/plain")))
    parts += [(name, (None, value)) for name, value in (behind or {}).items()]
    return HTTP.post(url, files=parts)


def code_of(response: httpx.Response) -> tuple[int, str]:
    return response.status_code, ET.fromstring(response.text).findtext("Code", "")


@pytest.mark.parametrize("size", [0, 100_000, 5 * MIB - 1, 5 * MIB, 11 * MIB + 3])
def test_files_of_every_size(s3: Any, bucket: str, size: int) -> None:
    data = (bytes(range(256)) + b"\r\n--boundary--\r\n") * (size // 272 + 1)
    response = send(
        s3,
        bucket,
        data[:size],
        key="dir/${filename}",
        filename="C:\\fakepath\\ü 1.txt",
        conditions=[
            ["starts-with", "$key", "dir/"],
            {"content-type": "text/x"},
            {"x-amz-meta-m": "1"},
        ],
        behind={"submit": "Upload"},
        Content_Type="text/x",
        x_amz_meta_m="1",
    )
    assert response.status_code == 204 and not response.content
    got = s3.get_object(Bucket=bucket, Key="dir/ü 1.txt")
    assert got["Body"].read() == data[:size]
    assert (got["ETag"], got["ContentType"]) == (response.headers["etag"], "text/x")
    assert got["Metadata"] == {"m": "1"}
    assert s3.list_multipart_uploads(Bucket=bucket).get("Uploads") is None


def test_success_action_status_and_redirect(s3: Any, bucket: str) -> None:
    for status, expected in (("200", 200), ("201", 201), ("204", 204), ("404", 204)):
        response = sent_with(s3, bucket, {"success_action_status": status})
        assert response.status_code == expected
        if expected == 201:
            found = {element.tag: element.text for element in ET.fromstring(response.text)}
            assert (found["Bucket"], found["Key"]) == (bucket, "a b")
            assert found["Location"] == response.headers["location"]
            assert HTTP.get(found["Location"] or "").status_code == 403
    for name in ("success_action_redirect", "redirect"):
        response = sent_with(s3, bucket, {name: "https://a.example/done?x=1"})
        target = urlsplit(response.headers["location"])
        assert (response.status_code, target.netloc, target.path) == (303, "a.example", "/done")
        etag = f'"{hashlib.md5(b"x").hexdigest()}"'
        assert parse_qs(target.query) == {
            "x": ["1"], "bucket": [bucket], "key": ["a b"], "etag": [etag]
        }  # fmt: skip
    assert sent_with(s3, bucket, {"redirect": "javascript:alert(1)"}).status_code == 204


def sent_with(s3: Any, bucket: str, fields: dict[str, str]) -> httpx.Response:
    conditions = [{name: value} for name, value in fields.items()]
    form = s3.generate_presigned_post(bucket, "a b", Fields=dict(fields), Conditions=conditions)
    return post(form["url"], form["fields"], b"x")


def test_rejected_forms_store_nothing(s3: Any, bucket: str) -> None:
    form = s3.generate_presigned_post(
        bucket, "k", Conditions=[["content-length-range", 5, 6 * MIB]], ExpiresIn=60
    )
    url, fields = form["url"], form["fields"]
    without_key = {name: value for name, value in fields.items() if name != "key"}
    for changed, data, expected in (
        (fields, b"1234", (400, "EntityTooSmall")),
        (fields, b"x" * (6 * MIB + 1), (400, "EntityTooLarge")),
        (fields | {"key": "other"}, b"12345", (403, "AccessDenied")),
        (fields | {"x-amz-meta-more": "1"}, b"12345", (403, "AccessDenied")),
        (fields | {"x-amz-signature": "0" * 64}, b"12345", (403, "SignatureDoesNotMatch")),
        (without_key, b"12345", (400, "InvalidArgument")),
        ({"key": "k"}, b"12345", (403, "AccessDenied")),
        (
            fields | {"x-ignore-this": "x" * 30_000},
            b"12345",
            (400, "MaxPostPreDataLengthExceededError"),
        ),
    ):
        assert code_of(post(url, changed, data)) == expected
    no_file = [(name, (None, value)) for name, value in fields.items()]
    assert code_of(HTTP.post(url, files=no_file)) == (400, "InvalidArgument")
    assert code_of(HTTP.post(url, data=fields)) == (412, "PreconditionFailed")
    kind = {"content-type": "multipart/form-data; boundary=b"}
    cut = b'--b\r\nContent-Disposition: form-data; name="key"\r\n\r\nk\r\n--b\r\nContent-Disposition: form-data;'
    for body in (b"", b"--b", b"nonsense", cut, cut + b' name="file"\r\n\r\nhalf of it'):
        response = HTTP.post(url, content=body, headers=kind)
        assert response.status_code in (400, 403), (body, response.text)
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0
    assert s3.list_multipart_uploads(Bucket=bucket).get("Uploads") is None


def test_form_permissions(world: S3TestServer, s3: Any, bucket: str) -> None:
    guest = make_s3_client(world, *world.guest_key)
    assert code_of(send(guest, bucket, b"x")) == (403, "AccessDenied")
    put(s3, bucket, statement(bucket, "s3:PutObject", {"AWS": "000000000000"}))
    assert code_of(send(guest, bucket, b"x")) == (403, "AccessDenied")  # it only delegates
    put(s3, bucket, statement(bucket, "s3:PutObject", {"AWS": GUEST_ARN}))
    assert send(guest, bucket, b"x").status_code == 204
    url = f"{s3.meta.endpoint_url}/{bucket}"
    assert code_of(post(url, {"key": "k"}, b"x")) == (403, "AccessDenied")
    put(s3, bucket, statement(bucket, "s3:PutObject"))
    assert post(url, {"key": "by-unknown"}, b"x").status_code == 204
    assert s3.get_object(Bucket=bucket, Key="by-unknown")["Body"].read() == b"x"


def test_form_with_tags_acl_and_checksum(s3: Any) -> None:
    s3.create_bucket(Bucket="form-lists", ObjectOwnership="ObjectWriter")
    tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>1 &amp;</Value></Tag></TagSet></Tagging>"
    right, wrong = checksum("SHA256", b"x"), checksum("SHA256", b"y")
    for value, expected in ((wrong, 400), (right, 204)):
        fields = {"acl": "public-read", "tagging": tags, "x_amz_checksum_sha256": value}
        assert send(s3, "form-lists", b"x", **fields).status_code == expected
    name = {"Bucket": "form-lists", "Key": "k"}
    assert s3.get_object_tagging(**name)["TagSet"] == [{"Key": "a", "Value": "1 &"}]
    grants = s3.get_object_acl(**name)["Grants"]
    assert [grant["Grantee"].get("URI") for grant in grants] == [None, ALL_USERS]
    head = s3.head_object(**name, ChecksumMode="ENABLED")
    assert head["ChecksumSHA256"] == right


@pytest.mark.parametrize("size", [10, 5 * MIB + 1])
def test_form_with_sse_c(s3: Any, bucket: str, size: int) -> None:
    key = bytes(range(32))
    encoded = [base64.b64encode(text).decode() for text in (key, hashlib.md5(key).digest())]
    prefix = "x_amz_server_side_encryption_customer_"
    fields = dict(zip((f"{prefix}key", f"{prefix}key_md5"), encoded, strict=True))
    response = send(s3, bucket, b"x" * size, **fields, **{f"{prefix}algorithm": "AES256"})
    assert response.status_code == 204, response.text
    named = {"Bucket": bucket, "Key": "k"}
    assert error_of(s3.get_object, **named) == ("InvalidRequest", 400)
    got = s3.get_object(**named, SSECustomerAlgorithm="AES256", SSECustomerKey=key)
    assert got["Body"].read() == b"x" * size


def test_forms_of_signature_version_2(world: S3TestServer, bucket: str) -> None:
    """This is boto3's default."""
    form = make_s3_client(world).generate_presigned_post(bucket, "k", ExpiresIn=60)
    url, fields = form["url"], form["fields"]
    assert fields.keys() == {"key", "AWSAccessKeyId", "policy", "signature"}
    assert post(url, fields, b"x").status_code == 204
    wrong = fields | {"signature": "AAAA" + fields["signature"][4:]}
    assert code_of(post(url, wrong, b"x")) == (403, "SignatureDoesNotMatch")
    assert code_of(post(url, fields | {"signature": ""}, b"x")) == (400, "InvalidArgument")
    assert code_of(post(url, fields | {"key": "other"}, b"x")) == (403, "AccessDenied")
