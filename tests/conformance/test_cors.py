"""CORS rules, preflight requests and response headers."""

from __future__ import annotations

from typing import Any

import pytest

from tests.conformance.one_node import OneNode, expect_error
from tests.conformance.uploads import Json
from tests.fakes.s3_server import HTTP

ALLOWED = "access-control-allow-"


def rule(origin: str, method: str = "GET", **more: Any) -> Json:
    return {"AllowedOrigins": [origin], "AllowedMethods": [method], **more}


def set_rules(s3: Any, bucket: str, *rules: Json) -> None:
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": list(rules)})


def test_cors_rules_round_trip(s3: Any, bucket: str) -> None:
    assert expect_error(s3.get_bucket_cors, Bucket=bucket) == (404, "NoSuchCORSConfiguration")
    rules = [{"AllowedMethods": ["GET", "PUT"], "AllowedOrigins": ["*.get", "*.put"]}]
    set_rules(s3, bucket, *rules)
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == rules
    s3.delete_bucket_cors(Bucket=bucket)
    assert expect_error(s3.get_bucket_cors, Bucket=bucket) == (404, "NoSuchCORSConfiguration")


@pytest.fixture(scope="module")
def patterns(node: OneNode) -> str:
    """The URL of a publicly listable bucket."""
    bucket = node.bucket_with_acls("public-read")
    origins = (rule("*suffix"), rule("start*end"), rule("prefix*"), rule("*.put", "PUT"))
    set_rules(node.owner, bucket, *origins)
    return f"{node.url}/{bucket}"


@pytest.mark.parametrize(
    ("origin", "fits"),
    [
        ("foo.suffix", True),
        ("foo.bar", False),
        ("foo.suffix.get", False),
        ("startend", True),
        ("start1end", True),
        ("start12end", True),
        ("0start12end", False),
        ("prefix", True),
        ("prefix.suffix", True),
        ("bla.prefix", False),
    ],
)
def test_origin_patterns(patterns: str, origin: str, fits: bool) -> None:
    """A simple request from another origin is served too, because the browser enforces CORS."""
    reported = {"origin": origin, "methods": "GET"} if fits else {}
    asks = {"Origin": origin, "Access-Control-Request-Method": "GET"}
    simple = HTTP.get(patterns, headers={"Origin": origin})
    preflight = HTTP.options(patterns, headers=asks)
    assert (simple.status_code, preflight.status_code) == (200, 200 if fits else 403)
    for response in (simple, preflight):
        assert {name: response.headers.get(ALLOWED + name) for name in ("origin", "methods")} == {
            name: reported.get(name) for name in ("origin", "methods")
        }


@pytest.mark.parametrize(
    ("method", "path", "origin", "asked", "status", "methods"),
    [
        ("GET", "", "", "", 200, None),
        ("GET", "/bar", "foo.suffix", "", 404, "GET"),
        ("PUT", "/bar", "foo.suffix", "GET", 403, "GET"),
        ("PUT", "/bar", "foo.suffix", "PUT", 403, None),
        ("PUT", "/bar", "foo.suffix", "DELETE", 403, None),
        ("PUT", "/bar", "foo.suffix", "", 403, None),
        ("PUT", "/bar", "foo.put", "", 403, "PUT"),
        ("OPTIONS", "", "", "", 400, None),
        ("OPTIONS", "", "foo.suffix", "", 400, None),
        ("OPTIONS", "/bar", "foo.suffix", "GET", 200, "GET"),
        ("OPTIONS", "", "foo.put", "GET", 403, None),
        ("OPTIONS", "", "foo.put", "PUT", 200, "PUT"),
    ],
)
def test_allowed_methods(
    patterns: str,
    method: str,
    path: str,
    origin: str,
    asked: str,
    status: int,
    methods: str | None,
) -> None:
    params = {"Origin": origin, "Access-Control-Request-Method": asked}
    headers = {name: value for name, value in params.items() if value}
    response = HTTP.request(method, patterns + path, headers=headers)
    assert (response.status_code, response.headers.get(ALLOWED + "methods")) == (status, methods)


def test_wildcard_origin_and_disallowed_headers(node: OneNode, s3: Any) -> None:
    bucket = node.bucket_with_acls("public-read")
    set_rules(s3, bucket, rule("*", ExposeHeaders=["x-amz-meta-header1"]))
    url = f"{node.url}/{bucket}"
    assert HTTP.get(url).headers.get(ALLOWED + "origin") is None
    assert HTTP.get(url, headers={"Origin": "a.site"}).headers[ALLOWED + "origin"] == "*"
    asks = {"Origin": "a.site", "Access-Control-Request-Method": "GET"}
    assert HTTP.options(f"{url}/k", headers=asks).status_code == 200
    asks["Access-Control-Request-Headers"] = "x-amz-meta-header2"
    assert HTTP.options(f"{url}/k", headers=asks).status_code == 403


@pytest.mark.parametrize(
    ("call", "method", "more"),
    [
        ("get_object", "GET", {}),
        ("put_object", "PUT", {}),
        ("put_object", "PUT", {"ACL": "private"}),
    ],
)
def test_preflight_for_presigned_url(
    node: OneNode, s3: Any, call: str, method: str, more: Json
) -> None:
    bucket = node.bucket_with_acls("public-read")
    signer = node.client("owner", signature_version="s3v4")
    url = signer.generate_presigned_url(call, {"Bucket": bucket, "Key": "k", **more})
    assert HTTP.options(url).status_code == 400
    set_rules(s3, bucket, rule("example", method))
    asks = {"Origin": "example", "Access-Control-Request-Method": method}
    response = HTTP.options(url, headers=asks)
    assert (response.status_code, response.headers[ALLOWED + "origin"]) == (200, "example")
    assert response.headers[ALLOWED + "methods"] == method
