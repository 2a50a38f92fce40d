"""Tests uploads that are read from the socket directly into the store's buffer, and connection reuse after them."""

from __future__ import annotations

import base64
import socket
import zlib
from collections.abc import Iterator
from hashlib import sha256
from typing import Any

import pytest

from node.api.http.body_reader import DirectBodyReader
from node.base import limits
from node.base.model.objects import Body
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.local_store import LocalStore
from tests.fakes.s3_server import S3TestServer, serve_s3
from tests.unit.api.s3.raw_http import Answer, Wire, read_answer

ROW = 100_003  # an odd length, so that buffered chunks never align with a row


class RowStore(LocalStore):
    """Reads bodies in rows of an odd length, and fails after `give_up_after` bytes."""

    give_up_after: int | None = None

    async def put(self, bucket: str, key: str, body: Body, *more: Any, **options: Any) -> Any:
        data = bytearray(body.size)
        with memoryview(data) as view:
            for start in range(0, body.size, ROW):
                if self.give_up_after is not None and start >= self.give_up_after:
                    raise TimeoutError
                row = view[start : start + ROW]
                await body.readinto(row)
                body.update_digests(row)
        await body.finish_and_verify()
        return await self.real.put(bucket, key, BytesBody(bytes(data)), *more, **options)


@pytest.fixture
def opened(monkeypatch: pytest.MonkeyPatch) -> list[DirectBodyReader]:
    """Records the direct body readers that were used."""
    found: list[DirectBodyReader] = []
    begin = DirectBodyReader.__init__

    def record(self: DirectBodyReader, *arguments: Any) -> None:
        found.append(self)
        begin(self, *arguments)

    monkeypatch.setattr(DirectBodyReader, "__init__", record)
    return found


@pytest.fixture
def wire(opened: list[DirectBodyReader]) -> Iterator[Wire]:
    world = S3TestServer()
    world.store = RowStore(world.clock, world.identity)
    with serve_s3(world):
        found = Wire(world)
        found.ask("PUT", "/bucket")
        yield found


def head(wire: Wire, method: str, target: str, size: int = 0, **headers: str) -> bytes:
    given = {name.replace("_", "-"): value for name, value in headers.items()}
    lines = "".join(f"{n}: {v}\r\n" for n, v in wire.signed(method, target, given))
    length = f"content-length: {size}\r\n" if method == "PUT" else ""
    return f"{method} {target} HTTP/1.1\r\n{lines}{length}\r\n".encode()


def stored(wire: Wire, key: str) -> bytes:
    return wire.ask("GET", f"/bucket/{key}").body


def data_of(size: int) -> bytes:
    return bytes(range(251)) * (size // 251) + bytes(size % 251)


@pytest.mark.parametrize("size", [limits.SMALL_BODY_BYTES + 1, ROW, 2 * ROW, 3_000_000])
def test_consecutive_uploads_on_one_connection_are_intact(
    wire: Wire, opened: list[DirectBodyReader], size: int
) -> None:
    body = data_of(size)
    with wire.connect() as connection:
        for number in range(3):  # on one connection
            asked = head(wire, "PUT", f"/bucket/k{number}", size)
            connection.sendall(asked + body[: 5000 * number])
            for start in range(5000 * number, size, 70_001):
                connection.sendall(body[start : start + 70_001])
            assert read_answer(connection).status == 200
            assert stored(wire, f"k{number}") == body
    assert opened, "the socket was never read into the buffer"


def test_requests_pipelined_after_the_body_are_served(
    wire: Wire, opened: list[DirectBodyReader]
) -> None:
    body = data_of(1_000_000)
    with wire.connect() as connection:
        connection.settimeout(10)
        connection.sendall(head(wire, "PUT", "/bucket/first", len(body)))
        # One write has the body, a second upload and the header of a third request.
        connection.sendall(
            body
            + head(wire, "PUT", "/bucket/second", 3)
            + b"two"
            + head(wire, "HEAD", "/bucket/second")
        )
        answers = b""
        while answers.count(b"HTTP/1.1 200") < 3:
            more = connection.recv(65536)
            assert more, answers
            answers += more
    assert opened
    assert (stored(wire, "first"), stored(wire, "second")) == (body, b"two")


def test_truncated_upload_is_not_stored(wire: Wire, opened: list[DirectBodyReader]) -> None:
    body = data_of(1_000_000)
    for missing in (1, 400_000, len(body)):
        with wire.connect() as connection:
            connection.sendall(head(wire, "PUT", "/bucket/short", len(body)))
            connection.sendall(body[: len(body) - missing])
            connection.shutdown(socket.SHUT_WR)
            answer = read_answer(connection)
        assert (answer.status, answer.code) == (400, "IncompleteBody")
    with wire.connect() as connection:  # this client disconnects completely
        connection.sendall(head(wire, "PUT", "/bucket/short", len(body)) + body[:500_000])
    assert wire.ask("HEAD", "/bucket/short").status == 404
    assert opened


def test_stalled_upload_times_out(
    wire: Wire, opened: list[DirectBodyReader], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "BODY_PROGRESS_TIMEOUT_S", 0.3)
    with wire.connect() as connection:
        connection.sendall(head(wire, "PUT", "/bucket/k", 1_000_000) + bytes(300_000))
        answer = read_answer(connection)
        assert (answer.status, answer.code) == (400, "RequestTimeout")
        assert answer.headers["connection"] == "close"
        assert connection.recv(1) == b""
    assert opened


@pytest.mark.parametrize("left", [ROW, limits.DISCARDED_BODY_BYTES // 2])
def test_failed_upload_closes_its_connection(
    wire: Wire, opened: list[DirectBodyReader], left: int
) -> None:
    """This applies even if little remains, because the parser has not counted the bytes that were read directly."""
    size = 3 * ROW + left
    store = wire.world.store
    assert isinstance(store, RowStore)
    store.give_up_after = 3 * ROW
    with wire.connect() as connection:
        connection.sendall(head(wire, "PUT", "/bucket/k", size) + bytes(3 * ROW))
        answer = read_answer(connection)
        assert answer.status == 500
        assert answer.headers["connection"] == "close"
        connection.sendall(bytes(left))
        assert connection.recv(1) == b""
    assert opened


def test_100_continue_is_sent_when_the_body_is_read(
    wire: Wire, opened: list[DirectBodyReader]
) -> None:
    body = data_of(500_000)
    with wire.connect() as connection:
        connection.sendall(head(wire, "PUT", "/bucket/k", len(body), expect="100-continue"))
        assert read_answer(connection).status == 100
        connection.sendall(body)
        assert read_answer(connection).status == 200
    assert stored(wire, "k") == body
    assert opened


def test_digests_are_checked(wire: Wire, opened: list[DirectBodyReader]) -> None:
    body = data_of(500_000)

    def put(claimed: bytes) -> Answer:
        claim = {"x-amz-content-sha256": sha256(claimed).hexdigest()}
        return wire.ask("PUT", "/bucket/k", body, claim)

    assert put(body).status == 200
    assert put(b"another").code == "XAmzContentSHA256Mismatch"
    assert opened


@pytest.mark.parametrize("chunk_bytes", [8192, 65_536, 3_000_000])
def test_framed_body_is_read_directly_and_checked(
    wire: Wire, opened: list[DirectBodyReader], chunk_bytes: int
) -> None:
    body = data_of(3_000_000)
    chunks = [body[at : at + chunk_bytes] for at in range(0, len(body), chunk_bytes)]
    framed = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)
    checksum = base64.b64encode(zlib.crc32(body).to_bytes(4, "big"))
    framed += b"0\r\nx-amz-checksum-crc32:%b\r\n\r\n" % checksum
    headers = {
        "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "x-amz-decoded-content-length": str(len(body)),
        "x-amz-trailer": "x-amz-checksum-crc32",
    }
    for broken, code in (
        (framed.replace(b"ABC", b"abc", 1), "BadDigest"),
        (framed[:-1000], "IncompleteBody"),
        (framed[:-2], "IncompleteBody"),
        (framed + b"x", "InvalidRequest"),
    ):
        assert wire.ask("PUT", "/bucket/k", broken, headers).code == code
    assert wire.ask("HEAD", "/bucket/k").status == 404
    assert wire.ask("PUT", "/bucket/k", framed, headers).status == 200
    assert stored(wire, "k") == body
    assert opened
