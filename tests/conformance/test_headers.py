"""Missing, empty and invalid request headers."""

from __future__ import annotations

import base64
import hashlib
import http.client
import re
import socket
import time
from email.utils import formatdate

import pytest

from iam.signer import sign_headers
from tests.conformance.one_node import OneNode

DATA = b"bar"


def ask(node: OneNode, path: str, data: bytes = DATA, **changed: str | None) -> tuple[int, str]:
    """Sends a signed PUT and returns the status and error code.

    `changed` overrides headers, with `_` for a dash. None removes the header.
    """
    params = {name.replace("_", "-"): value for name, value in changed.items()}
    host = {"host": f"127.0.0.1:{node.server.port}"}
    bare, _, asked = path.partition("?")
    query = [(asked, "")] if asked else []
    host |= {n: v for n, v in params.items() if v is not None and n.startswith("x-amz-")}
    signed = sign_headers(
        "PUT", bare, query, host, *node.keys["owner"], "us-east-1", time.time(), "UNSIGNED-PAYLOAD"
    )
    headers: dict[str, str | None] = {**host, **signed, "content-length": str(len(data))}
    headers |= params
    connection = http.client.HTTPConnection("127.0.0.1", node.server.port, timeout=30)
    connection.putrequest("PUT", path, skip_host=True, skip_accept_encoding=True)
    for name, value in headers.items():
        if value is not None:
            connection.putheader(name, value)
    connection.endheaders(data)
    connection.sock.shutdown(socket.SHUT_WR)
    with connection.getresponse() as response:
        code = re.search("<Code>(.*)</Code>", response.read().decode())
    connection.close()
    return response.status, code[1] if code else ""


OK = (200, "")
EVERYWHERE = [
    ({"expect": "200"}, OK),
    ({"expect": ""}, OK),
    ({"user_agent": ""}, OK),
    ({"content_length": ""}, (400, "InvalidRequest")),
    ({"content_length": "-1"}, (400, "InvalidRequest")),
    ({"authorization": None}, (403, "AccessDenied")),
    ({"authorization": ""}, (403, "AccessDenied")),
    ({"date": formatdate(usegmt=True)}, OK),
    ({"date": ""}, OK),
]


@pytest.mark.parametrize(
    ("changed", "response"),
    [
        *EVERYWHERE,
        ({"content_md5": base64.b64encode(hashlib.md5(DATA).digest()).decode()}, OK),
        ({"content_md5": base64.b64encode(hashlib.md5(b"").digest()).decode()}, (400, "BadDigest")),
        ({"content_md5": base64.b64encode(b"short").decode()}, (400, "InvalidDigest")),
        ({"content_md5": "no digest"}, (400, "InvalidDigest")),
        ({"content_md5": ""}, (400, "InvalidDigest")),
        ({"content_type": "text/plain"}, OK),
        ({"content_type": ""}, OK),
        ({"content_length": "4"}, (400, "IncompleteBody")),
    ],
)
def test_put_object_headers(
    node: OneNode, changed: dict[str, str | None], response: tuple[int, str]
) -> None:
    assert ask(node, f"/{node.bucket()}/k", **changed) == response


@pytest.mark.parametrize(("changed", "response"), [*EVERYWHERE, ({"content_length": None}, OK)])
def test_create_bucket_headers(
    node: OneNode, changed: dict[str, str | None], response: tuple[int, str]
) -> None:
    assert ask(node, f"/{node.new_name()}", b"", **changed) == response


def test_acl_header_needs_no_content_length(node: OneNode) -> None:
    bucket = node.bucket_with_acls()
    node.owner.put_object(Bucket=bucket, Key="k", Body=b"")
    for path in (f"/{bucket}?acl", f"/{bucket}/k?acl"):
        assert ask(node, path, b"", content_length=None, x_amz_acl="public-read") == OK
        assert ask(node, path, b"", x_amz_acl="public-ready") == (400, "InvalidArgument")


def test_unauthorized_put_gets_no_100_continue(node: OneNode) -> None:
    bucket = node.bucket_with_acls()

    def first_status() -> str:
        with socket.create_connection(("127.0.0.1", node.server.port), timeout=30) as connection:
            head = f"PUT /{bucket}/k HTTP/1.1\r\nHost: s3\r\nContent-Length: 123\r\n"
            connection.sendall(f"{head}Expect: 100-continue\r\n\r\n".encode())
            return connection.recv(1000).decode().split()[1]

    assert first_status() == "403"
    node.owner.put_bucket_acl(Bucket=bucket, ACL="public-read-write")
    assert first_status() == "100"
