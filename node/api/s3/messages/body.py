"""Reads a request body over ASGI, removes its framing and verifies its digests.

`readinto` fills the object layer's stripe buffers. Holdfast's own server reads the socket directly into them
(node.api.http.body_reader). A framed body passes a buffer of its own, and one without a Content-Length or from another
server arrives as ASGI messages; both are copied once.

The object layer then hashes each buffer in a worker thread. `finish` reads the remaining framing (last
chunk, trailers) and compares every digest that the client sent. The first read sends 100 Continue, so a body can be
constructed at any time but must be read only after its request was admitted.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
import hashlib
import hmac
from collections import deque
from collections.abc import Mapping

from iam.chunked import ChunkedDecoder
from iam.errors import AuthError
from iam.sigv4 import Authentication, PayloadKind, Verified
from node.api.http.asgi import STALLED, Receive, ReceiveInto
from node.api.s3.messages import headers as wire
from node.base import limits
from node.base.errors import CodedError
from node.base.model.checksums import Digest, base64_digest, new_digest
from node.base.model.objects import BodyDigests
from node.runtime.system.buffers import alloc_uninitialized

_FRAMED_READ_BYTES = 256 * limits.KIB  # stays in the CPU's cache while it is hashed and copied
_CHUNKS_PER_TURN = 64  # of the event loop
_FIRST_READ_BYTES = 128 * limits.KIB


class RequestBody:
    """The body of one request. `size` is its decoded size in bytes."""

    __slots__ = (
        "_chunks",
        "_claimed",
        "_decoder",
        "_digests",
        "_ended",
        "_into",
        "_kept",
        "_md5",
        "_md5_claim",
        "_receive",
        "_received",
        "_sha256_claim",
        "_trailer_algorithm",
        "checksum",
        "size",
    )

    def __init__(
        self,
        receive: Receive,
        *,
        size: int,
        decoder: ChunkedDecoder | None = None,
        md5_claim: bytes | None = None,
        sha256_claim: str = "",
        claimed: Mapping[str, str] | None = None,
        trailer_algorithm: str = "",
        wanted_algorithm: str = "",
        into: ReceiveInto | None = None,
    ) -> None:
        """`into` reads the body directly, without ASGI messages."""
        self.size = size
        self._receive = receive
        self._into = into
        self._decoder = decoder
        self._md5 = hashlib.md5(usedforsecurity=False)
        self._md5_claim = md5_claim
        self._sha256_claim = sha256_claim
        self._claimed = dict(claimed or {})
        self._trailer_algorithm = trailer_algorithm
        self.checksum = next(iter(self._claimed), trailer_algorithm or wanted_algorithm)
        self._digests: dict[str, Digest] = {}
        self._kept: set[str] = set()
        if self.checksum:
            self.enable_checksum(self.checksum)
        if sha256_claim and "SHA256" not in self._digests:
            self._digests["SHA256"] = hashlib.sha256()
        self._chunks: deque[memoryview] = deque()
        self._received = 0
        self._ended = False

    def enable_checksum(self, algorithm: str) -> None:
        """Also computes `algorithm`, such as that of a multipart upload. Must be called before reading."""
        if not algorithm:
            return
        self._kept.add(algorithm)
        if algorithm not in self._digests:
            self._digests[algorithm] = new_digest(algorithm)

    async def readinto(self, view: memoryview) -> int:
        if self._into is not None and self._decoder is None:
            return await self._read_into_buffer(self._into, view)
        filled = 0
        size = len(view)
        while filled < size:
            if not self._chunks:
                if self._received >= self.size or self._ended:
                    break
                await self._receive_chunks()
                continue
            chunk = self._chunks[0]
            take = min(len(chunk), size - filled)
            view[filled : filled + take] = chunk[:take]
            filled += take
            if take == len(chunk):
                self._chunks.popleft()
            else:
                self._chunks[0] = chunk[take:]
        if filled < size and self._received < self.size:
            raise _incomplete_body_error(self._received, self.size)
        return filled

    async def _read_into_buffer(self, into: ReceiveInto, view: memoryview) -> int:
        wanted = min(len(view), self.size - self._received)
        left = view[:wanted]
        while left:
            filled = await self._read_step(into, left)
            if not filled:
                raise _incomplete_body_error(self._received, self.size)
            self._received += filled
            left = left[filled:]
        return wanted

    async def _read_step(self, into: ReceiveInto, view: memoryview) -> int:
        """Fills the start of `view`. Returns 0 if no more will arrive."""
        # Admission judges a client's speed by its completed reads, so each is a small share of what has arrived.
        if self.size > limits.MIB:
            view = view[: max(_FIRST_READ_BYTES, self._received // 2)]
        try:
            return await into(view)
        except TimeoutError:
            raise _timeout_error() from None

    def update_digests(self, view: memoryview) -> None:
        self._md5.update(view)
        for digest in self._digests.values():
            digest.update(view)

    async def finish_and_verify(self) -> BodyDigests:
        while not self._ended:
            await self._receive_chunks()
        if self._received != self.size:
            raise _incomplete_body_error(self._received, self.size)
        trailers = self._read_trailers()
        found = {name: base64_digest(digest) for name, digest in self._digests.items()}
        self._verify_digests(found, trailers)
        # A SHA-256 that only the signature required is not stored as an object checksum.
        kept = {name: value for name, value in found.items() if name in self._kept}
        return BodyDigests(md5_hex=self._md5.hexdigest(), checksums=kept)

    def _read_trailers(self) -> dict[str, str]:
        if self._decoder is None:
            return {}
        try:
            return self._decoder.finish()
        except AuthError as error:
            raise _as_client_error(error) from None

    def _verify_digests(self, found: Mapping[str, str], trailers: Mapping[str, str]) -> None:
        if self._sha256_claim:
            computed = base64.b64decode(found["SHA256"]).hex()
            if not hmac.compare_digest(computed, self._sha256_claim):
                raise CodedError(
                    "XAmzContentSHA256Mismatch",
                    "The provided 'x-amz-content-sha256' header does not match what was computed.",
                    ClientComputedContentSHA256=self._sha256_claim,
                    S3ComputedContentSHA256=computed,
                )
        if self._md5_claim is not None and self._md5_claim != self._md5.digest():
            raise CodedError(
                "BadDigest",
                "The Content-MD5 you specified did not match what we received.",
                ExpectedDigest=self._md5_claim.hex(),
                CalculatedDigest=self._md5.hexdigest(),
            )
        claimed = dict(self._claimed)
        if self._trailer_algorithm:
            header = f"x-amz-checksum-{self._trailer_algorithm.lower()}"
            value = trailers.get(header, "")
            if not wire.is_valid_checksum(self._trailer_algorithm, value):
                raise CodedError(
                    "InvalidRequest", f"Value for {header} trailing header is invalid."
                )
            claimed[self._trailer_algorithm] = value
        verify_checksums(claimed, found)

    async def _receive_chunks(self) -> None:
        """Receives more of the body, or its end."""
        if self._into is not None and self._decoder is not None:
            buffer = memoryview(alloc_uninitialized(_FRAMED_READ_BYTES))
            if filled := await self._read_step(self._into, buffer):
                await self._add_chunks(buffer[:filled])
                return
        await self._receive_message()

    async def _receive_message(self) -> None:
        """Reads one ASGI message. `receive` returns STALLED if the client times out."""
        message = await self._receive()
        if message["type"] != "http.request":
            if message["type"] == STALLED:
                raise _timeout_error()
            raise _incomplete_body_error(self._received, self.size)
        data = message.get("body", b"")
        self._ended = not message.get("more_body", False)
        if data:
            await self._add_chunks(data)

    async def _add_chunks(self, data: bytes | memoryview) -> None:
        if self._decoder is None:
            self._received += len(data)
            if self._received > self.size:
                raise _body_too_long_error(self.size)
            self._chunks.append(memoryview(data))
            return
        while data:
            try:
                chunks, data = self._decoder.feed_some(data, _CHUNKS_PER_TURN)
            except AuthError as error:
                raise _as_client_error(error) from None
            # Tiny chunks cost far more memory and time than their data.
            if len(chunks) == _CHUNKS_PER_TURN:
                chunks = [memoryview(b"".join(chunks))]
                await asyncio.sleep(0)
            self._chunks.extend(chunks)
        self._received = self._decoder.received


def verify_checksums(claimed: Mapping[str, str], found: Mapping[str, str]) -> None:
    for algorithm, value in claimed.items():
        if value != found[algorithm]:
            raise CodedError(
                "BadDigest", f"The {algorithm} you specified did not match the calculated checksum."
            )


def _as_client_error(error: AuthError) -> CodedError:
    return CodedError(error.code, error.message, **dict(error.details))


def _timeout_error() -> CodedError:
    return CodedError(
        "RequestTimeout",
        "Your socket connection to the server was not read from or written to within the "
        "timeout period. Idle connections will be closed.",
    )


def _incomplete_body_error(received: int, size: int) -> CodedError:
    return CodedError(
        "IncompleteBody",
        "You did not provide the number of bytes specified by the Content-Length HTTP header",
        NumberBytesExpected=str(size),
        NumberBytesReceived=str(received),
    )


def _body_too_long_error(size: int) -> CodedError:
    return CodedError(
        "IncompleteBody",
        "You provided more bytes than the Content-Length HTTP header announced",
        NumberBytesExpected=str(size),
    )


def open_body(
    receive: Receive,
    headers: Mapping[str, str],
    auth: Authentication,
    verification: Verified | None,
    *,
    max_bytes: int,
    wanted_algorithm: str = "",
    into: ReceiveInto | None = None,
) -> RequestBody:
    """Returns the body that `headers` describe, without reading it. Raises ClientError for invalid headers."""
    streaming = auth.payload.streaming
    size = _parse_declared_size(headers, streaming)
    if size > max_bytes:
        raise CodedError(
            "EntityTooLarge",
            "Your proposed upload exceeds the maximum allowed size",
            ProposedSize=str(size),
            MaxSizeAllowed=str(max_bytes),
        )
    claimed = wire.parse_checksums(headers)
    listed = headers.get("x-amz-trailer", "").lower().split(",")
    trailer_names = tuple(filter(None, map(str.strip, listed)))
    trailer_algorithm = _parse_trailer_algorithm(trailer_names) if streaming else ""
    if trailer_algorithm and claimed:
        raise CodedError(
            "InvalidRequest", "Expecting a single x-amz-checksum- header. Multiple were provided."
        )
    decoder = None
    if streaming:
        decoder = ChunkedDecoder(
            auth.payload,
            verification.signing_key if verification else b"",
            verification.seed_signature if verification else "",
            auth.scope,
            auth.amz_date,
            size,
            trailer_names,
        )
    signed = auth.payload_sha256 if auth.payload is PayloadKind.SIGNED else ""
    return RequestBody(
        receive,
        size=size,
        decoder=decoder,
        md5_claim=_parse_content_md5(headers.get("content-md5")),
        sha256_claim=signed,
        claimed=claimed,
        trailer_algorithm=trailer_algorithm,
        wanted_algorithm=wanted_algorithm,
        # Direct reads need a Content-Length, and a small body has already arrived.
        into=into if size > limits.SMALL_BODY_BYTES else None,
    )


def _parse_declared_size(headers: Mapping[str, str], streaming: bool) -> int:
    name = "x-amz-decoded-content-length" if streaming else "content-length"
    text = headers.get(name)
    if text is None and not streaming and "transfer-encoding" not in headers:
        return 0  # such a request has no body (RFC 9112, 6.3)
    if text is None:
        shown = name if streaming else "Content-Length"
        raise CodedError("MissingContentLength", f"You must provide the {shown} HTTP header.")
    if not (text.isascii() and text.isdigit()) or len(text) > 19:
        raise CodedError("InvalidArgument", f"The {name} header is invalid", ArgumentName=name)
    return int(text)


def _parse_trailer_algorithm(names: tuple[str, ...]) -> str:
    found = [wire.CHECKSUM_HEADERS[name] for name in names if name in wire.CHECKSUM_HEADERS]
    unknown = [name for name in names if name not in wire.CHECKSUM_HEADERS]
    if unknown or len(found) > 1:
        raise CodedError(
            "InvalidRequest", "The value specified in the x-amz-trailer header is not supported"
        )
    return found[0] if found else ""


def _parse_content_md5(text: str | None) -> bytes | None:
    if text is None:
        return None
    try:
        value = base64.b64decode(text, validate=True)
    except binascii.Error, ValueError:
        value = b""
    if len(value) != 16:
        raise CodedError("InvalidDigest", "The Content-MD5 you specified is not valid.")
    return value
