"""One connection that sends S3 requests as real clients do, and compares every downloaded byte."""

from __future__ import annotations

import base64
import enum
import functools
import hashlib
import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping

from bench.cluster import Cluster
from bench.compare.cases import LARGE
from bench.compare.client import TIMEOUT_S, get_bodies
from bench.http_engine import MIB
from chaos.http_client import Connection, Credentials, Response, UnexpectedResponse
from chaos.signer import EMPTY_SHA, UNSIGNED, Query, Signer

PART_BYTES = 8 * MIB  # the default of boto3 and the AWS CLI
MC_CHUNK_BYTES = 64 << 10
MAX_IDLE_S = 20.0  # MinIO closes a connection after 30 s

Headers = Mapping[str, str]


class Style(enum.Enum):
    """How an upload is sent."""

    UNSIGNED = enum.auto()
    BOTO3 = (
        enum.auto()
    )  # Expect and a CRC32: over HTTP with a signed SHA-256, over HTTPS in a trailer
    MC = enum.auto()  # signed chunks


class WrongBytes(UnexpectedResponse):
    """A download or a query returned something other than what was uploaded."""


def _view(start: int, size: int) -> memoryview:
    """Every object is a slice of the same random bytes, and is identified by its start in them."""
    return get_bodies(LARGE).view(0)[start : start + size]


@functools.cache
def _compute_sha256(start: int, size: int) -> str:
    return hashlib.sha256(_view(start, size)).hexdigest()


@functools.cache
def _compute_crc32(start: int, size: int) -> str:
    return base64.b64encode(zlib.crc32(_view(start, size)).to_bytes(4, "big")).decode()


def _split(start: int, size: int, step: int) -> list[tuple[int, int]]:
    return [(start + at, min(step, size - at)) for at in range(0, size, step)]


def _frame(data: bytes | memoryview, extension: str = "") -> bytes:
    return b"%x%b\r\n%b\r\n" % (len(data), extension.encode(), data)


def _encode_with_trailer(start: int, size: int) -> Iterator[bytes]:
    """Yields aws-chunked data inside HTTP's own chunks."""
    for chunk in _split(start, size, MIB):
        yield _frame(_frame(_view(*chunk)))
    yield _frame(f"0\r\nx-amz-checksum-crc32:{_compute_crc32(start, size)}\r\n\r\n".encode())
    yield _frame(b"")


class Session:
    """Methods raise OSError if a request fails. `start` and `size` select an object's bytes."""

    def __init__(self, cluster: Cluster, node: int = 1, user: Credentials | None = None) -> None:
        host, port = cluster.addresses[node - 1]
        self.connection = Connection(
            host, port, timeout_s=TIMEOUT_S, tls=cluster.tls, max_idle_s=MAX_IDLE_S
        )
        self._host, self._is_https = f"{host}:{port}", cluster.tls is not None
        self._credentials = user or cluster.credentials

    def close(self) -> None:
        self.connection.close()

    def request(
        self,
        method: str,
        path: str,
        query: Query = (),
        headers: Headers | None = None,
        body: bytes | Callable[[Signer, str], Iterable[bytes | memoryview]] = b"",
        *,
        payload: str = "",
        length: int | None = None,
        expected: int = 200,
        on_data: Callable[[bytes], None] | None = None,
    ) -> Response:
        """A callable `body` gets the signer and the request's signature. `payload` is x-amz-content-sha256."""
        headers = headers or {}
        if isinstance(body, bytes):
            payload = payload or hashlib.sha256(body).hexdigest()
        signer = Signer(self._credentials.access_key, self._credentials.secret_key)
        amz = {name: value for name, value in headers.items() if name.startswith("x-amz-")}
        target, signed = signer.sign(method, self._host, path, query, payload, amz)
        signature = signed["Authorization"].rpartition("=")[2]
        response = self.connection.request(
            method,
            target,
            {**headers, **signed},
            body if isinstance(body, bytes) else body(signer, signature),
            length=length,
            on_data=on_data,
        )
        # CopyObject and CompleteMultipartUpload can report an error with the status 200.
        if response.status != expected or b"<Error>" in response.body:
            raise UnexpectedResponse(f"{method} {path}: {response.status} {response.body[:300]!r}")
        return response

    def put(
        self,
        path: str,
        size: int,
        style: Style = Style.UNSIGNED,
        *,
        start: int = 0,
        query: Query = (),
        headers: Headers | None = None,
    ) -> Response:
        own = dict(headers or {})
        send = functools.partial(self.request, "PUT", path, query, own)
        if style is Style.MC:
            chunks = [*_split(start, size, MC_CHUNK_BYTES), (0, 0)]

            def sign_chunks(signer: Signer, signature: str) -> Iterator[bytes]:
                for chunk in chunks:
                    signature = signer.sign_chunk(signature, _compute_sha256(*chunk))
                    yield _frame(_view(*chunk), f";chunk-signature={signature}")

            own["x-amz-decoded-content-length"] = str(size)
            framing = sum(len(f"{n:x};chunk-signature={EMPTY_SHA}\r\n\r\n") for _, n in chunks)
            payload = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
            return send(sign_chunks, payload=payload, length=size + framing)
        payload = UNSIGNED
        if style is Style.BOTO3:
            own |= {"Expect": "100-continue", "x-amz-sdk-checksum-algorithm": "CRC32"}
            if self._is_https:
                own |= {
                    "Transfer-Encoding": "chunked",
                    "Content-Encoding": "aws-chunked",
                    "x-amz-trailer": "x-amz-checksum-crc32",
                    "x-amz-decoded-content-length": str(size),
                }
                payload = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"
                return send(lambda *_: _encode_with_trailer(start, size), payload=payload)
            own["x-amz-checksum-crc32"] = _compute_crc32(start, size)
            payload = _compute_sha256(start, size)
        if size <= MC_CHUNK_BYTES:  # as bytes, a small body is sent together with the head
            return send(bytes(_view(start, size)), payload=payload)
        return send(lambda *_: [_view(start, size)], payload=payload, length=size)

    def put_in_parts(self, path: str, size: int, style: Style = Style.UNSIGNED) -> None:
        has_checksums = style is Style.BOTO3
        headers = {"x-amz-checksum-algorithm": "CRC32"} if has_checksums else {}
        created = self.request("POST", path, [("uploads", "")], headers).body.decode()
        upload = [("uploadId", upload_id) for upload_id in re.findall("<UploadId>(.*?)<", created)]
        parts = ""
        for number, (start, length) in enumerate(_split(0, size, PART_BYTES), 1):
            query = [*upload, ("partNumber", str(number))]
            etag = self.put(path, length, style, start=start, query=query).headers["etag"]
            checksum = f"<ChecksumCRC32>{_compute_crc32(start, length)}</ChecksumCRC32>"
            fields = f"<PartNumber>{number}</PartNumber><ETag>{etag}</ETag>"
            parts += f"<Part>{fields}{checksum if has_checksums else ''}</Part>"
        body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
        self.request("POST", path, upload, body=body.encode())

    def get(self, path: str, size: int, *, start: int = 0) -> None:
        self._download(path, start, size, {}, 200)

    def get_range(self, path: str, start: int, size: int) -> None:
        """The object must have been uploaded with a `start` of 0."""
        self._download(path, start, size, {"Range": f"bytes={start}-{start + size - 1}"}, 206)

    def _download(self, path: str, start: int, size: int, headers: Headers, status: int) -> None:
        bodies, received, correct = get_bodies(LARGE), 0, 0

        def compare(data: bytes) -> None:
            nonlocal received, correct
            correct += len(data) if bodies.matches(0, start + received, data) else 0
            received += len(data)

        self.request("GET", path, headers=headers, expected=status, on_data=compare)
        if not received == correct == size:
            raise WrongBytes(f"GET {path}: got {received} of {size} bytes, and {correct} matched")
