"""Adds middleware to the FastAPI application of the S3 port, and uses it through the real HTTP server."""

import asyncio
import http.client
import random
from contextlib import closing, contextmanager

import pytest
from botocore.exceptions import ClientError
from fastapi import Response

from node.base import limits
from tests.fakes.s3_server import S3TestServer, serve_s3

AT = {"Bucket": "bucket", "Key": "line\nbreak"}


class Recorder:
    """Plain ASGI middleware that keeps every message."""

    def __init__(self, app, messages):
        self.app, self.messages = app, messages

    async def __call__(self, scope, receive, send):
        async def record_received():
            self.messages.append(message := await receive())
            return message

        async def record_sent(message):
            self.messages.append(message)
            await send(message)

        await self.app(scope, record_received, record_sent)


@pytest.fixture
def world():
    world = S3TestServer(drives=4)
    world.messages = []
    world.app.add_middleware(Recorder, messages=world.messages)

    @world.app.middleware("http")
    async def stamp(request, call_next):
        await asyncio.sleep(0)
        if request.method == "DELETE":
            return Response(status_code=403)
        if request.url.path.endswith("/buffered"):
            await request.body()
        response = await call_next(request)
        response.headers.append("x-seen", response.headers.get("etag", "yes"))
        return response

    with serve_s3(world):
        world.s3 = world.client("s3")
        world.s3.create_bucket(Bucket="bucket")
        yield world


def seen(response):
    return response["ResponseMetadata"]["HTTPHeaders"]["x-seen"]


@contextmanager
def open_request(world, method, url, body=None, length=0):
    with closing(http.client.HTTPConnection("127.0.0.1", world.port, timeout=30)) as connection:
        connection.request(method, url.removeprefix(world.url), body, {"Content-Length": length})
        yield connection.getresponse()


@pytest.mark.parametrize("size", [0, 100, 12 * limits.MIB])
def test_middleware_sees_both_bodies_as_streams(world, size):
    body = random.Random(size).randbytes(size)
    stored = world.s3.put_object(**AT, Body=body)
    fetched = world.s3.get_object(**AT)
    assert fetched["Body"].read() == body
    assert seen(stored) == seen(fetched) == seen(world.s3.head_object(**AT)) == stored["ETag"]
    for kind in ("http.request", "http.response.body"):
        chunks = [each["body"] for each in world.messages if each["type"] == kind]
        assert all(type(chunk) is bytes and len(chunk) <= 4 * limits.MIB for chunk in chunks)
        assert b"".join(chunks) == body


def test_middleware_can_read_the_body_first_or_refuse_the_request(world):
    at, body = {**AT, "Key": "buffered"}, random.Random(1).randbytes(3 * limits.MIB)
    world.s3.put_object(**at, Body=body)
    with pytest.raises(ClientError, match="403"):
        world.s3.delete_object(**at)
    with open_request(world, "GET", world.s3.generate_presigned_url("get_object", at)) as response:
        assert response.read() == body
        assert "ETag" in dict(response.getheaders())


def test_middleware_sees_errors_iam_and_health_checks_once(world):
    with pytest.raises(ClientError, match="NoSuchKey") as missing:
        world.s3.get_object(**AT)
    assert seen(missing.value.response) == seen(world.client("iam").list_users()) == "yes"
    with open_request(world, "GET", "/health/live") as response:
        assert (response.status, response.getheader("x-seen")) == (200, "yes")


def test_a_stalled_upload_still_times_out(world, monkeypatch):
    monkeypatch.setattr(limits, "BODY_PROGRESS_TIMEOUT_S", 0.2)
    url = world.s3.generate_presigned_url("put_object", AT)
    with open_request(world, "PUT", url, b"half", length=8) as response:
        assert b"<Code>RequestTimeout</Code>" in response.read()
        assert response.getheader("x-seen") == "yes"


def test_an_upload_is_not_rejected_ahead_of_the_middleware(world, monkeypatch):
    monkeypatch.setattr(world.app.pipeline, "would_reject_upload", lambda _scope: True)
    stored = world.s3.put_object(**AT, Body=bytes(2 * limits.MIB))
    assert seen(stored) == stored["ETag"]
