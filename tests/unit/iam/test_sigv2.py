"""Tests Signature Version 2 presigned URLs against botocore's signer, and with tampered parameters."""

from __future__ import annotations

import time

import boto3
import msgspec
import pytest
from botocore.auth import HmacV1QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from iam import sigv4
from iam.errors import AuthError
from iam.sigv4 import RequestParts
from tests.unit.iam.example_requests import ACCESS_KEY, SECRET, parts_of

HOST = "http://127.0.0.1:9000"


def presigned(
    method: str, target: str, headers: dict[str, str] | None = None, *, token: str | None = None
) -> str:
    request = AWSRequest(method, HOST + target, headers=headers or {})
    HmacV1QueryAuth(Credentials(ACCESS_KEY, SECRET, token), expires=60).add_auth(request)
    return str(request.url)


def check(
    parts: RequestParts, *, secret: str = SECRET, late_s: float = 0, host_bucket: str | None = ""
) -> None:
    now_s = time.time() + late_s
    parts = msgspec.structs.replace(parts, host_bucket=host_bucket)
    sigv4.verify(sigv4.parse(parts), parts, secret, now_s=now_s, region="us-east-1")


@pytest.mark.parametrize(
    ("method", "target", "headers"),
    [
        ("GET", "/bucket/key", {}),
        ("GET", "/bucket/a%20key/%C3%BC%2Bx//y", {}),
        ("GET", "/bucket/k?versionId=3HL4&response-content-disposition=a%3B%20b%3D%22c%20d%22", {}),
        ("GET", "/bucket?list-type=2&prefix=a%2Fb", {}),
        ("PUT", "/bucket/k", {"Content-Type": "text/plain", "x-amz-meta-a": "b c", "x-amz-acl": "private"}),
        ("PUT", "/bucket/k?uploadId=a%2Fb&partNumber=3", {}),
    ],
)  # fmt: skip
def test_botocore_urls_are_accepted(method: str, target: str, headers: dict[str, str]) -> None:
    for token in (None, "a/session+token=="):
        url = presigned(method, target, dict(headers), token=token)
        parts = parts_of(method, url, {})
        assert sigv4.parse(parts).session_token == (token or "")
        check(parts)
        check(parts_of(method, url, headers))  # the client sends them as well


def test_boto3_bucket_urls_are_accepted() -> None:
    """boto3 signs /bucket/ but requests /bucket."""
    s3 = boto3.client(
        "s3",
        endpoint_url=HOST,
        region_name="us-east-1",
        aws_access_key_id=ACCESS_KEY,
        aws_secret_access_key=SECRET,
    )
    for name, method in (("list_objects_v2", "GET"), ("head_bucket", "HEAD")):
        url = s3.generate_presigned_url(name, Params={"Bucket": "bucket"})
        assert "Signature=" in url and "/bucket?" in url
        check(parts_of(method, url, {}))
        assert code_of(parts_of(method, url.replace("/bucket", "/bucket/key"), {})) == (
            "SignatureDoesNotMatch"
        )


def code_of(parts: RequestParts, **options: object) -> str:
    with pytest.raises(AuthError) as caught:
        check(parts, **options)  # type: ignore[arg-type]
    return caught.value.code


def test_nothing_can_be_added_to_a_url() -> None:
    url = presigned("GET", "/bucket/key")
    assert code_of(parts_of("GET", url, {}), late_s=61) == "AccessDenied"
    assert code_of(parts_of("GET", url, {}), secret=SECRET[::-1]) == "SignatureDoesNotMatch"
    for changed in (
        parts_of("PUT", url, {}),
        parts_of("GET", url.replace("/key", "/other"), {}),
        parts_of("GET", url + "&acl", {}),
        parts_of("GET", url + "&%61cl", {}),
        parts_of("GET", url + "&versionId=1", {}),
        parts_of("GET", url + "&x-amz-copy-source=%2Fb%2Fk", {}),
        parts_of("GET", url, {"x-amz-copy-source": "/b/k"}),
    ):
        assert code_of(changed) == "SignatureDoesNotMatch"
    # Sub-resources that this version never signed.
    for name in (
        "encryption",
        "retention",
        "attributes",
        "X-Amz-Copy-Source=%2Fb%2Fk",
        "anything=1",
    ):
        assert code_of(parts_of("GET", f"{url}&{name}", {})) == "AccessDenied"


def test_sigv2_is_for_s3_only_and_needs_all_parameters() -> None:
    url = presigned("GET", "/bucket/key")
    assert code_of(parts_of("GET", url, {}), host_bucket=None) == "InvalidRequest"
    for query in ("AWSAccessKeyId=a&Signature=b", "acl&Signature=x", "AWSAccessKeyId=a&Expires=1"):
        assert code_of(parts_of("GET", f"{HOST}/k?{query}", {})) == "AccessDenied"
    assert (
        code_of(parts_of("GET", f"{HOST}/k?AWSAccessKeyId=a&Expires=soon&Signature=b", {}))
        == "AccessDenied"
    )


def test_the_bucket_is_signed_wherever_it_is_named() -> None:
    """The host is not signed, so a URL for /a/b must not read a/b from another bucket through its host name."""
    url = presigned("GET", "/a/b")
    assert code_of(parts_of("GET", url, {}), host_bucket="other") == "SignatureDoesNotMatch"
    request = AWSRequest("GET", "http://other.s3.test/a/b", auth_path="/other/a/b")
    HmacV1QueryAuth(Credentials(ACCESS_KEY, SECRET), expires=60).add_auth(request)
    check(parts_of("GET", str(request.url), {}), host_bucket="other")
