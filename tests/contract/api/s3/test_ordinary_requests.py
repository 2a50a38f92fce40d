"""Requests that ordinary HTTP clients and web applications send, and that AWS accepts."""

from __future__ import annotations

import hashlib
import http.client
from urllib.parse import urlsplit

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from node.base.model.notifications import NotificationRule
from tests.conformance.one_node import run_one_node
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer, make_s3_client, serve_s3
from tests.unit.api.s3.raw_http import Wire, read_answer

H2C = {"Connection": "Upgrade, HTTP2-Settings", "Upgrade": "h2c", "HTTP2-Settings": "AAMAAABk"}


@pytest.fixture(scope="module")
def world():
    with serve_s3(S3TestServer()) as world:
        make_s3_client(world).create_bucket(Bucket="bucket")
        yield world


@pytest.fixture
def s3(world):
    return make_s3_client(world, signature_version="s3v4")


@pytest.fixture
def connection(world):
    opened = http.client.HTTPConnection("127.0.0.1", world.port, timeout=30)
    yield opened
    opened.close()


def send(connection, method, url, body=None, headers=None):
    parts = urlsplit(url)
    connection.request(method, f"{parts.path}?{parts.query}", body, headers or {})
    response = connection.getresponse()
    return response.status, response.read()


def presigned(s3, operation, key):
    return s3.generate_presigned_url(operation, {"Bucket": "bucket", "Key": key})


def signed(world, method, target, body=b"", signer=S3SigV4Auth):
    request = AWSRequest(method, f"http://127.0.0.1:{world.port}{target}", data=body)
    signer(Credentials(ROOT, ROOT_SECRET), "s3", "us-east-1").add_auth(request)
    return method, request.url, body, dict(request.headers)


@pytest.mark.parametrize("offer", [H2C, {"Connection": "Upgrade", "Upgrade": "websocket"}])
def test_requests_that_offer_an_upgrade_keep_their_body_and_connection(s3, connection, offer):
    connection.connect()
    socket = connection.sock
    for body in (b"", b"small", bytes(range(256)) * 12_000):
        assert send(connection, "PUT", presigned(s3, "put_object", "k"), body, offer)[0] == 200
        assert send(connection, "GET", presigned(s3, "get_object", "k"), None, offer) == (200, body)
    assert connection.sock is socket


@pytest.mark.parametrize("piece", [1, 7, 5000])
def test_an_offer_of_an_upgrade_is_declined_however_the_bytes_arrive(world, s3, piece):
    url = urlsplit(presigned(s3, "put_object", "pieces"))
    head = f"PUT {url.path}?{url.query} HTTP/1.1\r\nHost: {url.netloc}\r\nContent-Length: 4\r\n"
    offer = "".join(f"{name}: {value}\r\n" for name, value in H2C.items())
    data = f"{head}{offer}\r\n{piece:04}".encode()
    with Wire(world).connect() as raw:
        for at in range(0, len(data), piece):
            raw.sendall(data[at : at + piece])
        assert read_answer(raw).status == 200
    assert s3.get_object(Bucket="bucket", Key="pieces")["Body"].read() == data[-4:]


@pytest.mark.parametrize(
    "query", ["1700000000", "v=", "download", "tag=a&tag=b", "id=1&id=2", "q=%E9", "%E9"]
)
def test_a_query_parameter_that_s3_does_not_define_is_ignored(world, connection, query):
    target = f"/bucket/logo.png?{query}"
    assert send(connection, *signed(world, "PUT", target, b"pixels"))[0] == 200
    assert send(connection, *signed(world, "GET", target)) == (200, b"pixels")
    assert b"logo.png" in send(connection, *signed(world, "GET", f"/bucket?{query}"))[1]
    assert send(connection, *signed(world, "DELETE", target))[0] == 204
    assert send(connection, *signed(world, "GET", target))[0] == 404


@pytest.mark.parametrize(
    ("method", "target", "status"),
    [
        ("GET", "/bucket/kept?torrent", 501),
        ("DELETE", "/bucket/kept?policy", 501),
        ("DELETE", "/bucket/kept?versionid=null", 501),
        ("PUT", "/bucket/kept?versionId=null", 501),
        ("DELETE", "/bucket/kept?versionId=a&versionId=b", 400),
        ("GET", "/bucket?prefix=a&prefix=b", 400),
        ("GET", "/bucket?prefix=%E9", 400),
        ("GET", "/bucket?max-keys=0&holdfast=", 501),
    ],
)
def test_a_parameter_that_s3_defines_is_never_ignored(
    world, s3, connection, method, target, status
):
    s3.put_object(Bucket="bucket", Key="kept", Body=b"kept")
    assert send(connection, *signed(world, method, target))[0] == status
    assert s3.get_object(Bucket="bucket", Key="kept")["Body"].read() == b"kept"


class HashNotListed(S3SigV4Auth):
    def headers_to_sign(self, request):
        headers = super().headers_to_sign(request)
        del headers["x-amz-content-sha256"]
        return headers


def test_the_payload_hash_need_not_be_a_signed_header_and_still_protects_the_body(
    world, connection
):
    method, url, body, headers = signed(world, "PUT", "/bucket/note", b"text", HashNotListed)
    assert send(connection, method, url, body, headers)[0] == 200
    assert b"XAmzContentSHA256Mismatch" in send(connection, method, url, b"else", headers)[1]
    headers["X-Amz-Content-SHA256"] = hashlib.sha256(b"else").hexdigest()
    assert b"SignatureDoesNotMatch" in send(connection, method, url, b"else", headers)[1]


def test_a_presigned_upload_may_add_the_payload_hash_but_no_other_header(s3, connection):
    url, name = presigned(s3, "put_object", "note"), "x-amz-content-sha256"
    digest = hashlib.sha256(b"text").hexdigest()
    assert send(connection, "PUT", url, b"text", {name: "UNSIGNED-PAYLOAD"})[0] == 200
    assert send(connection, "PUT", url, b"text", {name: digest})[0] == 200
    assert send(connection, "PUT", url, b"else", {name: digest})[0] == 400
    assert send(connection, "PUT", url, b"text", {"x-amz-acl": "private"})[0] == 403


@pytest.mark.parametrize(
    ("name", "value", "matching", "other"),
    [
        ("prefix", "year%3D2026/", "year=2026/a.csv", "year=2025/a.csv"),
        ("prefix", "year=2026/", "year=2026/a.csv", "a/year=2026/"),
        ("prefix", "new+files/", "new files/a.csv", "newfiles/a.csv"),
        ("prefix", "c++/", "c++/a.cc", "c/a.cc"),
        ("prefix", "c%2B%2B/", "c++/a.cc", "c  /a.cc"),
        ("prefix", "100%/", "100%/a", "100/a"),
        ("prefix", "logs/*/in/", "logs/2026/in/a", "logs/in/a"),
        ("suffix", "*.csv", "b.csv", "b.csv.gz"),
        ("suffix", "%C3%BC.txt", "aü.txt", "au.txt"),
    ],
)
def test_event_filters_match_in_the_forms_of_aws_and_minio(name, value, matching, other):
    rule = NotificationRule(
        rule_id="", target="hook", events=("s3:ObjectCreated:*",), **{name: value}
    )
    assert rule.matches("ObjectCreated:Put", matching)
    assert not rule.matches("ObjectCreated:Put", other)


def test_an_event_filter_that_no_key_can_match_is_refused():
    queue = {
        "QueueArn": "arn:aws:sqs:us-east-1:000000000000:hook",
        "Events": ["s3:ObjectCreated:*"],
        "Filter": {"Key": {"FilterRules": [{"Name": "prefix", "Value": "k" * 1025}]}},
    }
    with run_one_node() as node, pytest.raises(ClientError, match="cannot be longer than a key"):
        node.owner.put_bucket_notification_configuration(
            Bucket=node.bucket(), NotificationConfiguration={"QueueConfigurations": [queue]}
        )
