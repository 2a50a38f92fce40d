"""POST uploads from HTML forms: policies, fields and responses."""

from __future__ import annotations

import time
from email.header import decode_header
from typing import Any
from xml.etree import ElementTree as ET

import pytest

from iam.signer import sign_headers
from node.base.limits import MIB
from tests.conformance.forms import Json, send, signed, utc
from tests.conformance.one_node import OneNode
from tests.fakes.s3_server import HTTP

WORDS = ["starts-with", "$Content-Type", "text/"]
SMALL = ["content-length-range", 0, 1024]
NOTES = ["starts-with", "$key", "notes"]


@pytest.mark.parametrize(
    ("conditions", "fields", "key"),
    [
        ([NOTES, WORDS, SMALL], {}, "notes.txt"),
        ([NOTES, SMALL], {"Content-Type": None}, "notes.txt"),
        ([NOTES, WORDS, SMALL], {"key": "${filename}"}, "notes.txt"),
        ([NOTES, WORDS, SMALL], {"x-ignore-this": "?"}, "notes.txt"),
        ([["starts-with", "$key", "\\$n"], WORDS], {"key": "\\$n.txt"}, "\\$n.txt"),
        (
            [["StArTs-WiTh", "$KEY", "notes"], ["STARTS-with", "$content-TYPE", "text/"]],
            {"key": None, "kEy": "notes.txt"},
            "notes.txt",
        ),
        (
            [NOTES, WORDS, ["starts-with", "$x-amz-meta-colour", "bl"]],
            {"x-amz-meta-colour": "blue"},
            "notes.txt",
        ),
        ([NOTES, WORDS, {"AcL": "private"}], {"aCl": "private"}, "notes.txt"),
    ],
)
def test_valid_forms(node: OneNode, conditions: list[Any], fields: Json, key: str) -> None:
    bucket = node.bucket_with_acls()
    policy = {"expiration": utc(), "conditions": [{"bUcKeT": "BUCKET"}, *conditions]}
    filled = {"key": "notes.txt", "Content-Type": "text/plain"} | fields
    response = send(node, bucket, signed(node, bucket, policy, filled))
    assert (response.status_code, response.text) == (204, "")
    got = node.owner.get_object(Bucket=bucket, Key=key)
    assert got["Body"].read() == b"text"
    assert got["Metadata"] == ({"colour": "blue"} if "x-amz-meta-colour" in fields else {})


@pytest.mark.parametrize(
    ("text", "reported"),
    [
        ("Öl", "=?UTF-8?Q?=C3=96l?="),
        ("a_b c=d?é", "=?UTF-8?Q?a=5Fb=20c=3Dd=3F=C3=A9?="),
        ("包", "=?UTF-8?B?5YyF?="),
        ("=?UTF-8?Q?=C3=96l?=", "=?UTF-8?Q?=C3=96l?="),
    ],
)
def test_non_ascii_metadata_is_returned_rfc_2047_encoded(
    node: OneNode, s3: Any, bucket: str, text: str, reported: str
) -> None:
    """Some clients cannot read an object whose headers are not ASCII."""
    conditions = [{"bucket": "BUCKET"}, NOTES, ["starts-with", "$x-amz-meta-title", ""]]
    fields = {"key": "notes.txt", "x-amz-meta-title": text}
    form = signed(node, bucket, {"expiration": utc(), "conditions": conditions}, fields)
    assert send(node, bucket, form).status_code == 204
    sent = {"host": node.url.partition("//")[2], "x-amz-meta-title": text}
    about = (f"/{bucket}/put", [], sent, *node.keys["owner"], "us-east-1", time.time())
    sent |= sign_headers("PUT", *about, "UNSIGNED-PAYLOAD")
    raw = {name: value.encode() for name, value in sent.items()}
    assert HTTP.put(f"{node.url}/{bucket}/put", content=b"text", headers=raw).status_code == 200
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/notes.txt")
    for key in ("notes.txt", "put", "copy"):
        for call in ("head_object", "get_object"):
            link = s3.generate_presigned_url(call, Params={"Bucket": bucket, "Key": key})
            response = HTTP.request(call[:4].strip("_"), link)
            headers = dict(response.headers.raw)
            assert headers[b"x-amz-meta-title"] == reported.encode()
    words = [(word, charset or "ascii") for word, charset in decode_header(reported)]
    assert "".join(w.decode(c) if isinstance(w, bytes) else w for w, c in words) in (text, "Öl")


def test_invalid_metadata_names_are_rejected(node: OneNode, bucket: str) -> None:
    for name in ("x-amz-meta-ö", "x-amz-meta-a b", "x-amz-meta-a:b"):
        conditions = [{"bucket": "BUCKET"}, NOTES, ["starts-with", f"${name}", ""]]
        policy = {"expiration": utc(), "conditions": conditions}
        form = signed(node, bucket, policy, {"key": "notes.txt", name: "a"})
        assert send(node, bucket, form).status_code == 400


@pytest.mark.parametrize(
    ("types", "status"),
    [
        ("image/png", 204),
        ("image/png,image/gif", 204),
        ("image/png, image/gif", 204),
        ("image/png,text/html", 403),
        ("text/html,image/png", 403),
        ("image/png,", 403),
    ],
)
def test_condition_applies_to_each_listed_content_type(
    node: OneNode, bucket: str, types: str, status: int
) -> None:
    conditions = [{"bucket": "BUCKET"}, NOTES, ["starts-with", "$Content-Type", "image/"]]
    policy = {"expiration": utc(), "conditions": conditions}
    form = signed(node, bucket, policy, {"key": "notes.txt", "Content-Type": types})
    assert send(node, bucket, form).status_code == status


GOOD = {"conditions": [{"bucket": "BUCKET"}, NOTES, WORDS, SMALL]}


@pytest.mark.parametrize(
    ("policy", "fields", "status"),
    [
        # invalid documents
        ({"expiration": utc(3600, "%Y-%m-%d %H:%M:%S+00:00")}, {}, 400),
        ({"expiration": None}, {}, 400),
        ({"expiration": None, "EXPIRATION": utc()}, {}, 400),
        ({"expiration": utc(-3600)}, {}, 403),
        ({"conditions": None}, {}, 400),
        ({"conditions": None, "CONDITIONS": GOOD["conditions"]}, {}, 400),
        ({"conditions": [{}]}, {}, 400),
        # invalid or unmet conditions
        ({"conditions": [NOTES, WORDS, SMALL]}, {}, 403),  # no bucket condition
        ({"conditions": [*GOOD["conditions"], ["starts-with", "$x-amz-meta-a", "b"]]}, {}, 403),
        (
            {"conditions": [*GOOD["conditions"], ["eq", "$x-amz-meta-a", ""]]},
            {"x-amz-meta-a": "b"},
            403,
        ),
        ({"conditions": [*GOOD["conditions"], ["content-length-range", 0, 0]]}, {}, 400),
        ({"conditions": [*GOOD["conditions"], ["content-length-range", 512, 1000]]}, {}, 400),
        ({"conditions": [*GOOD["conditions"], ["content-length-range", 0]]}, {}, 400),
        ({"conditions": [*GOOD["conditions"], ["content-length-range", -1, 0]]}, {}, 400),
        # invalid fields
        ({}, {"key": "other.txt"}, 403),
        ({"conditions": [{"bucket": "BUCKET"}, WORDS, SMALL]}, {"key": None}, 400),
        ({}, {"x-amz-signature": None}, 400),
        ({}, {"x-amz-signature": "0" * 64}, 403),
        ({}, {"x-amz-credential": "unknown"}, 403),
    ],
)
def test_invalid_forms(node: OneNode, policy: Json, fields: Json, status: int) -> None:
    bucket = node.filled()
    whole = {"expiration": utc()} | GOOD | policy
    whole = {name: value for name, value in whole.items() if value is not None}
    filled = signed(node, bucket, whole, {"key": "notes.txt", "Content-Type": "text/plain"})
    if fields.get("x-amz-credential"):
        owner = node.keys["owner"][0]
        fields = {"x-amz-credential": filled["x-amz-credential"].replace(owner, "unknown")}
    response = send(node, bucket, filled | fields)
    assert response.status_code == status, response.text
    assert node.owner.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


def test_form_signed_for_another_bucket_is_denied(node: OneNode) -> None:
    signed_for, bucket = node.filled(), node.bucket()
    fields = {"key": "notes.txt", "Content-Type": "text/plain", "bucket": signed_for}
    form = signed(node, signed_for, {"expiration": utc()} | GOOD, fields)
    assert send(node, bucket, form).status_code == 403


def test_large_file(node: OneNode) -> None:
    bucket, data = node.bucket(), b"abcd" * MIB + b"and more"
    conditions = [{"bucket": "BUCKET"}, NOTES, ["content-length-range", 4 * MIB, 12 * MIB]]
    policy = {"expiration": utc(), "conditions": conditions}
    response = send(node, bucket, signed(node, bucket, policy, {"key": "notes"}), data)
    assert response.status_code == 204
    assert node.owner.get_object(Bucket=bucket, Key="notes")["Body"].read() == data


def test_success_action_status_and_redirect(node: OneNode) -> None:
    """Covers both an anonymous form to a public bucket and a signed one."""
    bucket = node.bucket_with_acls("public-read-write")
    fields = {"key": "notes.txt", "acl": "public-read", "Content-Type": "text/plain"}
    for asked, status in ((None, 204), ("201", 201), ("404", 204)):
        response = send(node, bucket, fields | {"success_action_status": asked})
        assert response.status_code == status, response.text
        if status == 201:
            assert ET.fromstring(response.content).findtext("Key") == "notes.txt"
        else:
            assert response.text == ""
    got = node.owner.get_object(Bucket=bucket, Key="notes.txt")
    assert got["Body"].read() == b"text"
    target = f"{node.url}/{bucket}"
    conditions = [*GOOD["conditions"], ["eq", "$success_action_redirect", target]]
    policy = {"expiration": utc(), "conditions": conditions}
    fields = {"key": "notes.txt", "Content-Type": "text/plain", "success_action_redirect": target}
    response = send(node, bucket, signed(node, bucket, policy, fields))
    etag = got["ETag"].strip('"')
    expected = f"{target}?bucket={bucket}&key=notes.txt&etag=%22{etag}%22"
    assert (response.status_code, response.headers["location"]) == (303, expected)
