"""Tests that malformed requests on real sockets get an S3 error, and never a hang or a traceback."""

from __future__ import annotations

import hashlib
import socket
import zlib
from base64 import b64encode
from collections.abc import Iterator

import pytest

from chaos.cluster_probe import wait_for
from iam import canonical
from node.api.s3.messages.codec import percent_encode
from node.base import limits
from node.base.errors import DeadlineExceeded, LockContended, OutcomeUnknown, QuorumLost, Shed
from tests.fakes.s3_server import ROOT_SECRET, S3TestServer, serve_s3
from tests.unit.api.s3.raw_http import Wire, read_answer

STREAMING = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"


@pytest.fixture(scope="module")
def shared() -> Iterator[S3TestServer]:
    with serve_s3(S3TestServer()) as world:
        Wire(world).ask("PUT", "/bucket")
        yield world


@pytest.fixture
def wire(shared: S3TestServer) -> Iterator[Wire]:
    found = Wire(shared)
    yield found
    shared.store.failure = None
    shared.store.break_after = None


def framed(data: bytes, trailer: str = "") -> bytes:
    return b"%x\r\n%b\r\n0\r\n%b\r\n" % (len(data), data, trailer.encode())


# ---- bodies -------------------------------------------------------------------------------------------


def test_a_body_shorter_than_announced_is_not_stored(wire: Wire) -> None:
    answer = wire.ask("PUT", "/bucket/short", b"abc", length=10)
    assert (answer.status, answer.code) == (400, "IncompleteBody")
    assert wire.ask("GET", "/bucket/short").code == "NoSuchKey"


def test_a_body_longer_than_announced_is_cut_there(wire: Wire) -> None:
    assert wire.ask("PUT", "/bucket/long", b"abcdef", length=3).status == 200
    assert wire.ask("GET", "/bucket/long").body == b"abc"


def test_a_body_without_length_is_refused(wire: Wire) -> None:
    answer = wire.ask(
        "PUT", "/bucket/k", b"3\r\nabc\r\n0\r\n\r\n", {"transfer-encoding": "chunked"}
    )
    assert (answer.status, answer.code) == (411, "MissingContentLength")
    answer = wire.ask("PUT", "/bucket/k", framed(b"abc"), {"x-amz-content-sha256": STREAMING})
    assert (answer.status, answer.code) == (411, "MissingContentLength")


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({"content-md5": "bm90IGFuIG1kNQ=="}, "InvalidDigest"),
        ({"content-md5": "1B2M2Y8AsgTpgAmY7PhCfg=="}, "BadDigest"),
        ({"x-amz-checksum-crc32": "AAAAAA=="}, "BadDigest"),
        ({"x-amz-checksum-crc32": "AAAA"}, "InvalidRequest"),
        (
            {"x-amz-checksum-crc32": "AAAAAA==", "x-amz-checksum-crc32c": "AAAAAA=="},
            "InvalidRequest",
        ),
        ({"x-amz-sdk-checksum-algorithm": "MD4"}, "InvalidRequest"),
        ({"x-amz-content-sha256": "0" * 64}, "XAmzContentSHA256Mismatch"),
        ({"x-amz-storage-class": "UNKNOWN"}, "InvalidStorageClass"),
        ({"x-amz-acl": "public-read"}, "AccessControlListNotSupported"),
        ({"x-amz-object-lock-mode": "GOVERNANCE"}, "InvalidRequest"),
        ({"x-amz-meta-big": "x" * 2048}, "MetadataTooLarge"),
        ({"x-amz-tagging": "a=1&a=2"}, "InvalidTag"),
        ({"x-amz-tagging": "&".join(f"k{n}=v" for n in range(11))}, "BadRequest"),
    ],
)
def test_wrong_headers_of_a_put(wire: Wire, headers: dict[str, str], code: str) -> None:
    answer = wire.ask("PUT", "/bucket/never", b"hello", headers)
    assert (answer.status, answer.code) == (400, code)
    assert wire.ask("GET", "/bucket/never").status == 404


def test_invalid_encryption_headers_are_rejected(wire: Wire) -> None:
    sse, key = "x-amz-server-side-encryption", "x-amz-server-side-encryption-customer-"
    for headers in (
        {sse: "rot13"},
        {sse: "AES256", f"{sse}-aws-kms-key-id": "k"},
        {f"{sse}-context": "e30="},
        {f"{key}algorithm": "AES256"},
        {f"{key}algorithm": "AES256", f"{key}key": "c2hvcnQ=", f"{key}key-md5": "x"},
        {f"{key}algorithm": "AES256", f"{key}key": "A" * 43 + "=", f"{key}key-md5": "x"},
    ):
        answer = wire.ask("PUT", "/bucket/k", b"x", headers)
        assert (answer.status, answer.code) == (400, "InvalidArgument"), headers


def test_an_upload_beyond_the_maximum_is_refused_before_it_is_read(wire: Wire) -> None:
    head = wire.signed("PUT", "/bucket/k")
    text = "".join(f"{name}: {value}\r\n" for name, value in head)
    data = f"PUT /bucket/k HTTP/1.1\r\n{text}content-length: {limits.MAX_OBJECT_BYTES + 1}\r\n\r\n"
    answer = wire.raw(data.encode(), "PUT")
    assert (answer.status, answer.code) == (400, "EntityTooLarge")
    assert answer.headers["connection"] == "close"


def test_aws_chunked_is_decoded_and_its_trailer_checked(wire: Wire) -> None:
    data = b"payload" * 1000
    good = b64encode(zlib.crc32(data).to_bytes(4, "big")).decode()
    headers = {
        "x-amz-content-sha256": STREAMING,
        "x-amz-decoded-content-length": str(len(data)),
        "x-amz-trailer": "x-amz-checksum-crc32",
        "content-encoding": "aws-chunked,gzip",
    }
    put = wire.ask("PUT", "/bucket/c", framed(data, f"x-amz-checksum-crc32:{good}\r\n"), headers)
    assert (put.status, put.headers["x-amz-checksum-crc32"]) == (200, good)
    got = wire.ask("GET", "/bucket/c", headers={"x-amz-checksum-mode": "ENABLED"})
    assert (got.body, got.headers["content-encoding"]) == (data, "gzip")
    assert got.headers["x-amz-checksum-crc32"] == good
    for trailer, code in (
        ("x-amz-checksum-crc32:AAAAAA==\r\n", "BadDigest"),
        ("x-amz-checksum-crc32:!\r\n", "InvalidRequest"),
        ("", "MalformedTrailerError"),
        ("x-amz-checksum-sha1:AAAA\r\n", "MalformedTrailerError"),
    ):
        answer = wire.ask("PUT", "/bucket/d", framed(data, trailer), headers)
        assert (answer.status, answer.code) == (400, code)
    for length in (len(data) - 1, len(data) + 1):
        wrong = {**headers, "x-amz-decoded-content-length": str(length)}
        body = framed(data, f"x-amz-checksum-crc32:{good}\r\n")
        assert wire.ask("PUT", "/bucket/d", body, wrong).code == "IncompleteBody"
    broken = wire.ask("PUT", "/bucket/d", b"zz\r\nnot chunked", headers)
    assert (broken.status, broken.code) == (400, "InvalidRequest")
    assert wire.ask("GET", "/bucket/d").status == 404


@pytest.mark.parametrize("tampered", [False, True])
def test_signed_chunks_are_verified_against_the_request(wire: Wire, tampered: bool) -> None:
    chunks = [b"a" * 8192, b"b" * 100, b""]
    size = sum(len(chunk) for chunk in chunks)
    given = {
        "x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
        "x-amz-decoded-content-length": str(size),
    }
    lines = wire.signed("PUT", f"/bucket/signed-{tampered}", given)
    added = dict(lines)
    date = added["x-amz-date"]
    scope = f"{date[:8]}/us-east-1/s3/aws4_request"
    key = canonical.signing_key(ROOT_SECRET, date[:8], "us-east-1", "s3")
    previous = added["authorization"].rpartition("Signature=")[2]
    body = b""
    for chunk in chunks:
        text = "\n".join(
            (
                "AWS4-HMAC-SHA256-PAYLOAD",
                date,
                scope,
                previous,
                hashlib.sha256(b"").hexdigest(),
                hashlib.sha256(chunk).hexdigest(),
            )
        )
        previous = canonical.sign_string(key, text)
        sent = chunk.replace(b"b", b"c") if tampered else chunk
        body += f"{len(chunk):x};chunk-signature={previous}\r\n".encode() + sent + b"\r\n"
    lines.append(("content-length", str(len(body))))
    head = f"PUT /bucket/signed-{tampered} HTTP/1.1\r\n"
    head += "".join(f"{name}: {value}\r\n" for name, value in lines) + "\r\n"
    answer = wire.raw(head.encode() + body, "PUT")
    got = wire.ask("GET", f"/bucket/signed-{tampered}")
    if tampered:
        assert (answer.status, answer.code) == (403, "SignatureDoesNotMatch")
        assert got.code == "NoSuchKey"
    else:
        assert (answer.status, got.body) == (200, b"".join(chunks))


def test_100_continue_is_sent_only_for_authorized_uploads(wire: Wire) -> None:
    def expecting(lines: list[tuple[str, str]]) -> bytes:
        text = "".join(f"{name}: {value}\r\n" for name, value in lines)
        return f"PUT /bucket/e HTTP/1.1\r\n{text}expect: 100-continue\r\ncontent-length: 5\r\n\r\n".encode()

    with wire.connect() as connection:
        connection.sendall(expecting(wire.signed("PUT", "/bucket/e")))
        assert read_answer(connection).status == 100
        connection.sendall(b"hello")
        assert read_answer(connection).status == 200
    before = wire.world.store.calls["put"]
    for lines, code in (
        ([("host", "h")], "AccessDenied"),
        (wire.signed("PUT", "/bucket/other"), "SignatureDoesNotMatch"),
    ):
        with wire.connect() as connection:
            connection.sendall(expecting(lines))
            answer = read_answer(connection)
            assert (answer.status, answer.code) == (403, code)
            assert answer.headers["connection"] == "close"
            assert connection.recv(10) == b""  # the server does not wait for the body
    assert wire.world.store.calls["put"] == before


# ---- documents ------------------------------------------------------------------------------------------

_DELETE = "<Delete>{}</Delete>"


@pytest.mark.parametrize(
    "text",
    [
        "",
        "no xml",
        "<Delete>",
        "<Other/>",
        "<Delete/>",
        "<Delete><Object/></Delete>",
        "<Delete><Object><Key>a</Key><Key>b</Key></Object></Delete>",
        '<!DOCTYPE x [<!ENTITY e "boom">]><Delete><Object><Key>&e;</Key></Object></Delete>',
        "<!DOCTYPE Delete><Delete><Object><Key>a</Key></Object></Delete>",
        '<?xml version="1.0" encoding="nonsense"?><Delete><Object><Key>a</Key></Object></Delete>',
        _DELETE.format("<Object><Key>a</Key></Object>" * 1001),
        "<a>" * 5000 + "</a>" * 5000,
        _DELETE.format("<x/>" * 70_000),
        "\x00<Delete/>",
    ],
    ids=range(14),
)
def test_malformed_documents(wire: Wire, text: str) -> None:
    answer = wire.ask("POST", "/bucket?delete", text.encode())
    assert (answer.status, answer.code) == (400, "MalformedXML")


def test_a_document_that_is_too_large_is_not_read(wire: Wire) -> None:
    answer = wire.ask("POST", "/bucket?delete", b"<", length=limits.MAX_XML_BYTES + 1)
    assert (answer.status, answer.code) == (400, "MaxMessageLengthExceeded")


# ---- names ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("target", "status", "code"),
    [
        ("/bucket/%00", 400, "InvalidURI"),
        ("/bucket/%ff%fe", 400, "InvalidURI"),
        ("/bucket/%zz", 400, "InvalidURI"),
        ("/bucket/" + "k" * 1025, 400, "KeyTooLongError"),
        ("/bucket/" + percent_encode("é" * 513), 400, "KeyTooLongError"),
        ("/Bucket", 400, "InvalidBucketName"),
        ("/ab", 400, "InvalidBucketName"),
        ("//key", 400, "InvalidBucketName"),
        ("/192.168.0.1", 400, "InvalidBucketName"),
        ("/metrics/key", 404, "NoSuchBucket"),
        ("/health", 404, "NoSuchBucket"),
        ("/.holdfast/key", 400, "InvalidBucketName"),
        ("/%2e%2e/key", 400, "InvalidBucketName"),
        ("/no-such-bucket-1/key", 404, "NoSuchBucket"),
        ("/bucket?max-keys=x", 400, "InvalidArgument"),
        ("/bucket?max-keys=-1", 400, "InvalidArgument"),
        ("/bucket?encoding-type=rot13", 400, "InvalidArgument"),
        ("/bucket?prefix=a&prefix=b", 400, "InvalidArgument"),
        ("/bucket?uploads&versions", 400, "InvalidArgument"),
        ("/bucket?list-type=3", 400, "InvalidArgument"),
        ("/bucket?torrent", 501, "NotImplemented"),
        ("/bucket/key?versioning", 501, "NotImplemented"),
        ("/bucket/key?torrent", 501, "NotImplemented"),
        ("/bucket/key?versionId=x", 400, "InvalidArgument"),
        (f"/bucket/key?versionId={'7' * 48}", 404, "NoSuchVersion"),
        ("/bucket/key?versionId=", 400, "InvalidArgument"),
        ("/bucket/key?uploadId=nope", 404, "NoSuchUpload"),
    ],
)
def test_targets_that_are_refused(wire: Wire, target: str, status: int, code: str) -> None:
    answer = wire.ask("GET", target)
    assert (answer.status, answer.code) == (status, code)
    assert answer.headers["server"] == "Holdfast"
    assert f"<RequestId>{answer.headers['x-amz-request-id']}</RequestId>" in answer.body.decode()


def test_a_delete_with_a_misplaced_subresource_deletes_nothing(wire: Wire) -> None:
    wire.ask("PUT", "/bucket/kept", b"x")
    for query in ("?policy", "?versionid=1", "?acl", "?uploads", "?partNumber=1"):
        assert wire.ask("DELETE", f"/bucket/kept{query}").status in (400, 405, 501)
    assert wire.ask("PUT", "/bucket/kept?partNumber=1", b"y").code == "InvalidArgument"
    assert wire.ask("GET", "/bucket/kept?frobnicate=1&x-id=GetObject").body == b"x"


def test_unsupported_methods_are_405(wire: Wire) -> None:
    for method, target in (("PATCH", "/bucket/k"), ("POST", "/bucket/k"), ("DELETE", "/")):
        answer = wire.ask(method, target)
        assert (answer.status, answer.code) == (405, "MethodNotAllowed")


# ---- the connection -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "head",
    [
        b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n",
        b"PUT /b/k HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\nContent-Length: 3\r\n\r\n",
        b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\nContent-Length: 4\r\n\r\n",
        b"PUT /b/k HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked, identity\r\n\r\n",
        b"GET /b/k HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n",
        b"GET /b/k HTTP/1.1\r\nHost : a\r\n\r\n",
        b"GET /b/\xc3\xa4 HTTP/1.1\r\nHost: a\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"GET /b/k HTTP/1.1\nHost: h\n\n",
        b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 3\nTransfer-Encoding: chunked\r\n\r\n",
        b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\n",
        b"GET /b/k HTTP/1.1\r\nHost: h\rX: y\r\n\r\n",
        b"PUT /b/k HTTP/1.1\r\nHost: h\r\nTransfer-Encoding:\r\n chunked\r\nContent-Length: 3\r\n\r\n",
    ],
    ids=range(13),
)
def test_smuggled_and_malformed_requests_are_rejected(wire: Wire, head: bytes) -> None:
    answer = wire.raw(head)
    assert (answer.status, answer.code) == (400, "InvalidRequest")
    assert answer.headers["connection"] == "close"


@pytest.mark.parametrize(
    ("first", "fine"),
    [
        (b"%x\r\n", True),
        (b"%x\n", False),
        (b"0x%x\r\n", False),
        (b"-%x\r\n", False),
        (b"1000000000000000000%x\r\n", False),  # overflows any integer type
    ],
)
def test_malformed_chunk_headers_are_rejected(wire: Wire, first: bytes, fine: bool) -> None:
    """These are HTTP chunks, which carry the aws-chunked body."""
    streaming = {"x-amz-content-sha256": STREAMING, "x-amz-decoded-content-length": "3"}
    lines = "".join(f"{n}: {v}\r\n" for n, v in wire.signed("PUT", "/bucket/chunks", streaming))
    inside = framed(b"abc")
    body = first % len(inside) + inside + b"\r\n0\r\n\r\n"
    head = f"PUT /bucket/chunks HTTP/1.1\r\n{lines}Transfer-Encoding: chunked\r\n\r\n"
    answer = wire.raw(head.encode() + body)
    assert answer.status == (200 if fine else 400)
    assert fine or answer.headers["connection"] == "close"


def test_other_transfer_encodings_are_refused(wire: Wire) -> None:
    answer = wire.raw(b"PUT /b/k HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: gzip\r\n\r\n")
    assert (answer.status, answer.code) == (501, "NotImplemented")


@pytest.mark.parametrize("ended", [True, False])
def test_headers_beyond_the_maximum(wire: Wire, ended: bool) -> None:
    head = b"GET / HTTP/1.1\r\nHost: h\r\nX-Big: " + b"x" * (limits.MAX_HEADER_BYTES + 1000)
    with wire.connect() as connection:
        for place in range(0, len(head), 4096):
            connection.sendall(head[place : place + 4096])
        if ended:
            connection.sendall(b"\r\n\r\n")
        answer = read_answer(connection)
    assert (answer.status, answer.code) == (400, "RequestHeaderSectionTooLarge")


def test_pipelined_requests_are_served_in_order(wire: Wire) -> None:
    wire.ask("PUT", "/bucket/one", b"1")
    lines = "".join(f"{n}: {v}\r\n" for n, v in wire.signed("GET", "/bucket/one"))
    request = f"GET /bucket/one HTTP/1.1\r\n{lines}\r\n".encode()
    with wire.connect() as connection:
        connection.sendall(request * 3)  # pipelined
        data = b""
        while data.count(b"HTTP/1.1 200") < 3 or not data.endswith(b"1"):
            more = connection.recv(65536)
            assert more
            data += more
    # The body of a small rejected upload is discarded, and the connection stays open.
    with wire.connect() as connection:
        connection.sendall(
            b"PUT /bucket/x HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhello" + request
        )
        data = b""
        while not data.endswith(b"\r\n\r\n1"):
            more = connection.recv(65536)
            assert more
            data += more
    assert b"403 Forbidden" in data and b"200 OK" in data


def test_early_error_reaches_a_client_that_is_still_uploading(wire: Wire) -> None:
    with wire.connect() as connection:
        connection.sendall(b"PUT /bucket/x HTTP/1.1\r\nHost: h\r\nContent-Length: 90000000\r\n\r\n")
        for _ in range(40):
            connection.sendall(bytes(100_000))
        answer = read_answer(connection)
    assert (answer.status, answer.code) == (403, "AccessDenied")
    assert answer.headers["connection"] == "close"


def test_incomplete_header_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HEADER_TIMEOUT_S", 0.2)
    with serve_s3(S3TestServer()) as world:
        for opening in (b"", b"GET / HT", b"\r\n"):
            with socket.create_connection(("127.0.0.1", world.port), timeout=10) as connection:
                connection.sendall(opening)
                assert connection.recv(100) == b""


def test_stalled_upload_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "BODY_PROGRESS_TIMEOUT_S", 0.2)
    with serve_s3(S3TestServer()) as world:
        wire = Wire(world)
        wire.ask("PUT", "/bucket")
        lines = "".join(f"{n}: {v}\r\n" for n, v in wire.signed("PUT", "/bucket/k"))
        with wire.connect() as connection:
            connection.sendall(
                f"PUT /bucket/k HTTP/1.1\r\n{lines}content-length: 9\r\n\r\nab".encode()
            )
            answer = read_answer(connection)
        assert (answer.status, answer.code) == (400, "RequestTimeout")


def test_client_that_stops_reading_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "BODY_PROGRESS_TIMEOUT_S", 0.3)
    with serve_s3(S3TestServer()) as world:
        wire = Wire(world)
        wire.ask("PUT", "/bucket")
        size = 32 * limits.MIB
        wire.ask("PUT", "/bucket/big", bytes(size))
        lines = "".join(f"{n}: {v}\r\n" for n, v in wire.signed("GET", "/bucket/big"))
        with wire.connect() as connection:
            connection.sendall(f"GET /bucket/big HTTP/1.1\r\n{lines}\r\n".encode())
            wait_for(
                "its reading is closed",
                lambda: world.store.readers and world.store.readers[-1].closed,
                10,
            )
            taken = 0
            with pytest.raises(ConnectionError):
                while True:
                    got = len(connection.recv(1 << 20))
                    if not got:
                        raise ConnectionError("ended short")
                    taken += got
            assert taken < size


def test_failed_download_aborts_the_connection(wire: Wire) -> None:
    size = 2 * limits.MIB
    wire.ask("PUT", "/bucket/breaks", bytes(size))
    wire.world.store.break_after = limits.MIB
    with pytest.raises(ConnectionError), wire.connect() as connection:
        lines = "".join(f"{n}: {v}\r\n" for n, v in wire.signed("GET", "/bucket/breaks"))
        connection.sendall(f"GET /bucket/breaks HTTP/1.1\r\n{lines}\r\n".encode())
        taken = 0
        while True:
            got = connection.recv(1 << 20)
            if not got:
                assert taken < size
                raise ConnectionError("ended short")
            taken += len(got)
    assert wire.world.store.readers[-1].closed
    wire.world.store.break_after = 0  # a failure before the first byte is a normal error response
    answer = wire.ask("GET", "/bucket/breaks")
    assert (answer.status, answer.code) == (503, "ServiceUnavailable")


# ---- cluster failures -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("failure", "status", "code"),
    [
        (Shed("full"), 503, "SlowDown"),
        (LockContended("k"), 503, "SlowDown"),
        (QuorumLost("5 of 9"), 503, "ServiceUnavailable"),
        (OutcomeUnknown("sent"), 503, "ServiceUnavailable"),
        (DeadlineExceeded("late"), 503, "ServiceUnavailable"),
        (RuntimeError("a secret detail of the inside"), 500, "InternalError"),
    ],
    ids=lambda value: (
        getattr(value, "args", [value])[0] if isinstance(value, Exception) else str(value)
    ),
)
def test_internal_failures_become_s3_errors(
    wire: Wire, monkeypatch: pytest.MonkeyPatch, failure: Exception, status: int, code: str
) -> None:
    async def fail(*_: object, **__: object) -> None:
        raise failure

    for fault in (
        (wire.world.store, "failure", failure),
        (wire.world.identity, "authenticate", fail),
    ):
        monkeypatch.setattr(*fault)
        answer = wire.ask("GET", "/bucket/k")
        assert (answer.status, answer.code) == (status, code)
        retry = {"retry-after": "1", "x-amz-retry-after": "1000"} if status == 503 else {}
        assert {name: answer.headers[name] for name in answer.headers if "retry" in name} == retry
        assert b"secret detail" not in answer.body and b"Traceback" not in answer.body
        head = wire.ask("HEAD", "/bucket/k")
        assert (head.status, head.body) == (status, b"")
        monkeypatch.undo()
    if status == 500:
        logged = wire.world.logged
        assert any(e["event"] == "unexpected error" and e["exc_info"] is failure for e in logged)
        assert any(e.get("reason") == f"RuntimeError: {failure}" for e in logged)


def test_anonymous_requests_are_denied(wire: Wire) -> None:
    for method, target in (
        ("GET", "/"),
        ("GET", "/bucket"),
        ("GET", "/bucket/k"),
        ("PUT", "/new-one"),
    ):
        answer = wire.ask(method, target, sign_it=False)
        assert (answer.status, answer.code) == (403, "AccessDenied")


def test_in_flight_gauge_returns_to_zero(wire: Wire) -> None:
    wire.ask("GET", "/bucket/none")
    wire.ask("GET", "/bucket")
    wait_for("no request in flight", lambda: not any(wire.world.metrics.running.values()), 10, 0.01)


def test_health_and_metrics(wire: Wire) -> None:
    paths = ("/live", "/ready", "/ready/write", "/cluster", "/cluster/read")
    for prefix in ("/health", "/minio/health"):
        for path in paths:
            assert wire.ask("GET", prefix + path, sign_it=False).status == 200
    assert b"up 1" in wire.ask("GET", "/metrics", sign_it=False).body
    assert wire.ask("POST", "/health/live", sign_it=False).status == 405
    wire.world.health.fine = False
    try:
        assert wire.ask("GET", "/health/live", sign_it=False).status == 200
        assert wire.ask("GET", "/health/ready/write", sign_it=False).status == 503
        assert wire.ask("GET", "/health/cluster", sign_it=False).status == 503
        answer = wire.ask("GET", "/health/cluster?maintenance=true", sign_it=False)
        assert answer.status == 412
    finally:
        wire.world.health.fine = True
    for path in ("/docs", "/openapi.json", "/redoc"):
        assert wire.ask("GET", path, sign_it=False).code == "NoSuchBucket"
