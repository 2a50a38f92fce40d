"""Static website hosting: boto3 configures it, and plain HTTP requests read it."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator
from typing import Any

import pytest

from node.base.errors import QuorumLost
from tests.fakes.s3_server import FakeSettings, S3TestServer, error_of, make_s3_client, serve_s3

SITE = {"Bucket": "site"}


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with serve_s3(
        S3TestServer(FakeSettings(domains=("s3.test",), website_domain="web.s3.test"))
    ) as world:
        s3 = make_s3_client(world)
        s3.create_bucket(**SITE)
        for key, text in {
            "index.html": "home",
            "docs/index.html": "docs",
            "health/live": "a page",
            "sorry.html": "sorry",
            "private/index.html": "secret",
        }.items():
            s3.put_object(**SITE, Key=key, Body=text.encode(), ContentType="text/html")
        allowed = {"Effect": "Allow", "Principal": "*"}
        reading = {"Action": "s3:GetObject", "Resource": "arn:aws:s3:::site/*"}
        listing = {"Action": "s3:ListBucket", "Resource": "arn:aws:s3:::site"}
        hidden = {
            "Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::site/private/*"
        }  # fmt: skip
        statements = [allowed | reading, allowed | listing, hidden]
        s3.put_bucket_policy(**SITE, Policy=json.dumps({"Statement": statements}))
        yield world


def configure(world: S3TestServer, **document: Any) -> None:
    make_s3_client(world).put_bucket_website(**SITE, WebsiteConfiguration=document)


def visit(
    world: S3TestServer, path: str, method: str = "GET", bucket: str = "site", **headers: str
) -> tuple[int, str, str]:
    """Returns the status, Location header and body."""
    connection = http.client.HTTPConnection("127.0.0.1", world.port, timeout=10)
    try:
        connection.request(method, path, headers={"Host": f"{bucket}.web.s3.test:1"} | headers)
        response = connection.getresponse()
        return response.status, response.headers.get("Location", ""), response.read().decode()
    finally:
        connection.close()


INDEX = {"IndexDocument": {"Suffix": "index.html"}}


def test_paths_map_to_documents(world: S3TestServer) -> None:
    configure(world, **INDEX)
    assert visit(world, "/") == (200, "", "home")
    assert visit(world, "/docs/") == (200, "", "docs")
    assert visit(world, "/docs") == (302, "/docs/", "")
    assert visit(world, "/health/live") == (200, "", "a page")
    assert visit(world, "/", "HEAD") == (200, "", "")
    assert visit(world, "/", Range="bytes=1-2") == (206, "", "om")
    assert visit(world, "/", "PUT")[0] == 405


def test_credentials_and_operation_queries_are_ignored(world: S3TestServer) -> None:
    configure(world, **INDEX)
    for headers in ({"Authorization": "Basic YTpi"}, {"x-amz-security-token": "x"}):
        assert visit(world, "/?list-type=2&X-Amz-Signature=1", **headers) == (200, "", "home")
    status, _, text = visit(world, "/private/")
    assert status == 403 and "AccessDenied" in text and "secret" not in text
    assert visit(world, "/private")[0] == 404  # does not reveal the index document


def test_error_pages(world: S3TestServer) -> None:
    configure(world, **INDEX)
    status, _, text = visit(world, "/none")
    assert status == 404 and "<h1>404 Not Found</h1>" in text and "Code: NoSuchKey" in text
    assert "NoSuchBucket" in visit(world, "/", bucket="unknown")[2]
    assert "KeyTooLongError" in visit(world, f"/{'a' * 1020}/")[2]  # too long with the index suffix
    assert visit(world, f"/{'a' * 1020}")[0] == 404
    configure(world, **INDEX, ErrorDocument={"Key": "sorry.html"})
    assert visit(world, "/none", Range="bytes=0-0") == (404, "", "sorry")
    assert visit(world, "/private/") == (403, "", "sorry")
    configure(world, **INDEX, ErrorDocument={"Key": "private/index.html"})
    assert "Code: NoSuchKey" in visit(world, "/none")[2]


def test_redirect_rules(world: S3TestServer) -> None:
    configure(world, RedirectAllRequestsTo={"HostName": "example.com", "Protocol": "https"})
    assert visit(world, "/a%20b/c") == (301, "https://example.com/a%20b/c", "")
    moved = {"KeyPrefixEquals": "old/"}, {"ReplaceKeyPrefixWith": "new/", "HttpRedirectCode": "302"}
    secure = {"KeyPrefixEquals": "safe/"}, {"Protocol": "https"}
    lost = {"HttpErrorCodeReturnedEquals": "404"}, {"HostName": "example.com", "ReplaceKeyWith": ""}
    own = {"KeyPrefixEquals": "x"}, {"ReplaceKeyWith": "/example.com"}
    rules = [{"Condition": c, "Redirect": r} for c, r in (moved, secure, lost, own)]
    configure(world, **INDEX, RoutingRules=rules)
    assert visit(world, "/old/a") == (302, "/new/a", "")
    assert visit(world, "/safe/a") == (301, "https://site.web.s3.test:1/safe/a", "")
    assert visit(world, "/none") == (301, "//example.com/", "")
    assert visit(world, "/x") == (301, "/%2Fexample.com", "")  # a local path, not another host
    assert visit(world, "/docs/") == (200, "", "docs")


def test_unavailable_store_is_not_hidden_by_error_document(
    world: S3TestServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lost(*_: Any, **__: Any) -> None:
        raise QuorumLost("two nodes are away")

    configure(world, **INDEX, ErrorDocument={"Key": "sorry.html"})
    monkeypatch.setattr(world.store, "get", lost)
    status, _, text = visit(world, "/")
    assert status == 503 and "<Code>ServiceUnavailable</Code>" in text
    elsewhere = {"HostName": "example.com", "HttpRedirectCode": "302"}
    rule = {"Condition": {"HttpErrorCodeReturnedEquals": "503"}, "Redirect": elsewhere}
    configure(world, **INDEX, RoutingRules=[rule])
    assert visit(world, "/docs/") == (302, "//example.com/docs/", "")


def test_object_redirect(world: S3TestServer) -> None:
    configure(world, **INDEX)
    s3 = make_s3_client(world)
    moved = {**SITE, "Key": "moved.html"}
    for location in ("/docs/", "https://example.com/x"):
        s3.put_object(**moved, Body=b"gone", WebsiteRedirectLocation=location)
        assert visit(world, "/moved.html") == (301, location, "")
        assert visit(world, "/moved.html", "HEAD") == (301, location, "")
    assert s3.get_object(**moved)["WebsiteRedirectLocation"] == location
    response = error_of(s3.put_object, **moved, WebsiteRedirectLocation="example.com")
    assert response == ("InvalidRedirectLocation", 400)


def test_cors_applies_to_website(world: S3TestServer) -> None:
    configure(world, **INDEX)
    rule = {"AllowedMethods": ["GET"], "AllowedOrigins": ["http://other.test"]}
    make_s3_client(world).put_bucket_cors(**SITE, CORSConfiguration={"CORSRules": [rule]})
    asked = {"Access-Control-Request-Method": "GET"}
    assert visit(world, "/", "OPTIONS", Origin="http://other.test", **asked)[0] == 200
    assert visit(world, "/", "OPTIONS", Origin="http://third.test", **asked)[0] == 403


def test_configuration_round_trip_and_validation(world: S3TestServer) -> None:
    s3 = make_s3_client(world)
    document = INDEX | {"ErrorDocument": {"Key": "sorry.html"}}
    configure(world, **document)
    found = s3.get_bucket_website(**SITE)
    assert {name: found[name] for name in document} == document
    elsewhere = {"RedirectAllRequestsTo": {"HostName": "example.com"}}
    rule = {"Redirect": {"HttpRedirectCode": "200"}}
    for wrong in (
        {},
        {"IndexDocument": {"Suffix": "a/b"}},
        INDEX | elsewhere,
        {"RedirectAllRequestsTo": {"HostName": "https://example.com/"}},
        INDEX | {"RoutingRules": [rule]},
        INDEX | {"RoutingRules": [{"Redirect": {}}]},
        INDEX | {"RoutingRules": [rule | {"Condition": {"HttpErrorCodeReturnedEquals": "200"}}]},
    ):
        response = error_of(s3.put_bucket_website, **SITE, WebsiteConfiguration=wrong)
        assert response == ("InvalidArgument", 400), wrong
    assert visit(world, "/") == (200, "", "home")
    s3.delete_bucket_website(**SITE)
    assert error_of(s3.get_bucket_website, **SITE) == ("NoSuchWebsiteConfiguration", 404)
    assert "NoSuchWebsiteConfiguration" in visit(world, "/")[2]


@pytest.mark.parametrize(
    ("redirect", "location"),
    [
        ({"ReplaceKeyPrefixWith": "#/"}, "/#/users/7%23"),
        ({"ReplaceKeyPrefixWith": "my app/#!/"}, "/my%20app/#!/users/7%23"),
        ({"ReplaceKeyPrefixWith": "?a=1&page=/"}, "/?a=1&page=/users/7%23"),
        ({"ReplaceKeyWith": "index.html?from=old%20site#top"}, "/index.html?from=old%20site#top"),
        ({"ReplaceKeyPrefixWith": "new/"}, "/new/users/7%23"),
    ],
)
def test_rule_may_add_query_or_fragment_but_request_path_may_not(world, redirect, location):
    rule = {"Condition": {"HttpErrorCodeReturnedEquals": "404"}, "Redirect": redirect}
    configure(world, **INDEX, RoutingRules=[rule])
    assert visit(world, "/users/7%23")[:2] == (301, location)
