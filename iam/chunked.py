"""Incremental decoder for aws-chunked request bodies, which also verifies the chunk signatures.

The body is a sequence of chunks ``size[;chunk-signature=hex]CRLF data CRLF``, then one of size zero without data,
then (in the trailer forms) header lines, then CRLF:

    state     input                     next
    HEADER    size line, size > 0       DATA
    HEADER    size line, size = 0       TRAILER (trailer forms) or LAST
    DATA      size bytes                DATA_END
    DATA_END  CRLF                      HEADER      (the chunk's signature is checked here)
    TRAILER   name:value line           TRAILER
    TRAILER   empty line                DONE        (the trailer's signature is checked here)
    LAST      CRLF                      DONE
    DONE      anything                  refused

A chunk may be as long as the object, so its bytes are returned before its signature is checked: the caller must not
commit until ``finish()`` succeeds. Lines end in CRLF. Only a trailer line, where it is harmless, may end in LF
CRLF, as in Amazon's published example and in some clients.

Source: "Transferring Payload in Multiple Chunks" and "Including Trailing Headers" in the Amazon S3 API reference.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Iterable
from enum import Enum, auto

from .canonical import ALGORITHM, EMPTY_SHA256, sign_string
from .claim import PayloadKind
from .errors import AuthError

MAX_CHUNK_BYTES = 5 * 1024**3
MAX_CHUNK_HEADER_BYTES = 128  # 16 digits, ";chunk-signature=" and 64 digits, plus a margin
MAX_TRAILER_BYTES = 8192
MAX_TRAILERS = 16
TRAILER_SIGNATURE = "x-amz-trailer-signature"

_SIZE = rb"([0-9a-fA-F]{1,16})"
_PLAIN_HEADER = re.compile(_SIZE)
_SIGNED_HEADER = re.compile(_SIZE + rb";chunk-signature=([0-9a-f]{64})")
_TRAILER_NAME = re.compile(rb"[A-Za-z0-9\-]{1,128}")
# Visible ASCII and inner spaces, with or without spaces around.
_TRAILER_VALUE = re.compile(rb"[ \t]*+([!-~](?:[ -~]*[!-~])?)?+[ \t]*")


class _DecoderState(Enum):
    HEADER = auto()
    DATA = auto()
    DATA_END = auto()
    TRAILER = auto()
    LAST = auto()
    DONE = auto()
    FAILED = auto()


def _framing_error(message: str) -> AuthError:
    return AuthError("InvalidRequest", f"The aws-chunked body is malformed: {message}")


def _incomplete_error(message: str) -> AuthError:
    return AuthError(
        "IncompleteBody",
        "You did not provide the number of bytes specified by the x-amz-decoded-content-length "
        f"HTTP header: {message}",
    )


def _trailer_error(message: str) -> AuthError:
    return AuthError(
        "MalformedTrailerError",
        "The request contained trailing data that was not well-formed or did not conform to our "
        f"published schema: {message}",
    )


class ChunkedDecoder:
    """Decodes one body. After an error it stays failed: every further call raises.

    ``signing_key`` and ``seed_signature`` come from ``sigv4.verify``; they are unused (and may be
    empty) for STREAMING_UNSIGNED_TRAILER. ``decoded_length`` is x-amz-decoded-content-length, in
    bytes. ``trailer_names`` are the names that the x-amz-trailer header announced.
    """

    def __init__(
        self,
        payload_kind: PayloadKind,
        signing_key: bytes,
        seed_signature: str,
        scope: str,
        amz_date: str,
        decoded_length: int,
        trailer_names: Iterable[str] = (),
    ) -> None:
        if not payload_kind.streaming:
            raise ValueError(f"{payload_kind} is not an aws-chunked form")
        if decoded_length < 0:
            raise ValueError("decoded_length must not be negative")
        self._signed = payload_kind is not PayloadKind.STREAMING_UNSIGNED_TRAILER
        if self._signed and not (signing_key and seed_signature):
            raise ValueError("a signed body needs the signing key and the seed signature")
        self._has_trailer = payload_kind is not PayloadKind.STREAMING_SIGNED
        self._key = signing_key
        self._previous = seed_signature
        self._context = f"{amz_date}\n{scope}"
        self._expected_trailers = frozenset(name.lower() for name in trailer_names)
        self._length = decoded_length
        self._received = 0
        self._left = 0  # bytes of the current chunk still to come
        self._line = bytearray()  # the start of an incomplete line
        self._state = _DecoderState.HEADER
        self._hash = hashlib.sha256()
        self._chunk_signature = ""
        self._trailers: dict[str, str] = {}
        self._trailer_text = b""
        self._trailer_bytes = 0
        self._trailer_signature = ""

    @property
    def received(self) -> int:
        """The number of payload bytes returned so far."""
        return self._received

    @property
    def done(self) -> bool:
        return self._state is _DecoderState.DONE

    def feed(self, data: bytes | memoryview) -> list[memoryview]:
        """Consumes the next bytes of the body and returns their payload as slices of ``data``."""
        return self.feed_some(data, len(data))[0]

    def feed_some(
        self, data: bytes | memoryview, max_slices: int
    ) -> tuple[list[memoryview], memoryview]:
        """Like ``feed``, but stops after ``max_slices``, and also returns the rest of ``data``."""
        view = memoryview(data)
        out: list[memoryview] = []
        position = 0
        end = len(view)
        try:
            while position < end and len(out) < max_slices:
                if self._state is _DecoderState.DATA:
                    take = min(self._left, end - position)
                    chunk = view[position : position + take]
                    position += take
                    self._consume_data(chunk)
                    out.append(chunk)
                else:
                    position = self._consume_line(view, position)
        except AuthError:
            self._state = _DecoderState.FAILED
            raise
        return out, view[position:]

    def finish(self) -> dict[str, str]:
        """Checks that the body is complete and returns its trailers (lower-case names). Raises AuthError."""
        if self._state is _DecoderState.FAILED:
            raise _framing_error("it was already rejected")
        if self._state is not _DecoderState.DONE:
            self._state = _DecoderState.FAILED
            raise _incomplete_error(
                f"the body ended after {self._received} of {self._length} bytes"
            )
        return dict(self._trailers)

    def _consume_data(self, chunk: memoryview) -> None:
        if self._signed:
            self._hash.update(chunk)
        self._left -= len(chunk)
        self._received += len(chunk)
        if self._left == 0:
            self._state = _DecoderState.DATA_END

    def _consume_line(self, view: memoryview, position: int) -> int:
        """Processes one line of ``view``, or buffers an incomplete one. Returns the position after it."""
        if self._state is _DecoderState.DONE or self._state is _DecoderState.FAILED:
            raise _framing_error("there are bytes after its end")
        limit = (
            MAX_TRAILER_BYTES if self._state is _DecoderState.TRAILER else MAX_CHUNK_HEADER_BYTES
        )
        capacity = limit + 2 - len(self._line)
        before = len(self._line)
        self._line += view[position : position + capacity]
        found = self._line.find(b"\r\n", max(before - 1, 0))
        if found < 0:
            self._check_partial_line(limit)
            return position + len(self._line) - before
        line = bytes(self._line[:found])
        self._line.clear()
        self._process_line(line)
        return position + found + 2 - before

    def _check_partial_line(self, limit: int) -> None:
        if self._state is _DecoderState.DATA_END or self._state is _DecoderState.LAST:
            if not b"\r\n".startswith(self._line):
                raise _framing_error("a chunk is not followed by CRLF")
        elif len(self._line) > limit + 1:
            if self._state is _DecoderState.TRAILER:
                raise _trailer_error(f"a line is longer than {limit} bytes")
            raise _framing_error(f"a chunk header is longer than {limit} bytes")
        elif self._state is _DecoderState.HEADER and b"\n" in self._line:
            raise _framing_error("a chunk header does not end in CRLF")

    def _process_line(self, line: bytes) -> None:
        if self._state is _DecoderState.HEADER:
            self._process_chunk_header(line)
        elif self._state is _DecoderState.TRAILER:
            self._process_trailer_line(line)
        elif line:
            raise _framing_error("a chunk is not followed by CRLF")
        elif self._state is _DecoderState.DATA_END:
            self._verify_chunk_signature()
            self._state = _DecoderState.HEADER
        else:
            self._state = _DecoderState.DONE

    def _process_chunk_header(self, line: bytes) -> None:
        match = (_SIGNED_HEADER if self._signed else _PLAIN_HEADER).fullmatch(line)
        if match is None:
            raise _framing_error("a chunk header does not match the declared payload type")
        size = int(match[1], 16)
        if size > MAX_CHUNK_BYTES:
            raise _framing_error(f"a chunk is larger than {MAX_CHUNK_BYTES} bytes")
        if self._signed:
            self._chunk_signature = match[2].decode("ascii")
        if size > self._length - self._received:
            raise _incomplete_error(f"the chunks hold more than {self._length} bytes")
        if size:
            self._left = size
            self._state = _DecoderState.DATA
            return
        self._verify_chunk_signature()
        if self._received != self._length:
            raise _incomplete_error(f"the chunks hold {self._received} of {self._length} bytes")
        self._state = _DecoderState.TRAILER if self._has_trailer else _DecoderState.LAST

    def _process_trailer_line(self, line: bytes) -> None:
        if not line:
            self._check_trailers()
            self._state = _DecoderState.DONE
            return
        self._trailer_bytes += len(line)
        if self._trailer_bytes > MAX_TRAILER_BYTES:
            raise _trailer_error(f"it is longer than {MAX_TRAILER_BYTES} bytes")
        if line.endswith(b"\n"):  # the published form, see above
            line = line[:-1]
        for one in line.split(b"\n"):
            self._process_trailer_field(one)

    def _process_trailer_field(self, line: bytes) -> None:
        if self._trailer_signature:
            raise _trailer_error(f"there are lines after {TRAILER_SIGNATURE}")
        raw_name, colon, raw_value = line.partition(b":")
        value = _TRAILER_VALUE.fullmatch(raw_value)
        if not colon or not _TRAILER_NAME.fullmatch(raw_name) or value is None:
            raise _trailer_error("a line is not of the form name:value")
        name = raw_name.decode("ascii").lower()
        text = (value[1] or b"").decode("ascii")
        if self._signed and name == TRAILER_SIGNATURE:
            self._trailer_signature = text
            return
        if name not in self._expected_trailers:
            raise _trailer_error(f"{name} was not announced by x-amz-trailer")
        if name in self._trailers or len(self._trailers) >= MAX_TRAILERS:
            raise _trailer_error(f"{name} is duplicated, or there are too many trailers")
        self._trailers[name] = text
        self._trailer_text += f"{name}:{text}\n".encode()

    def _check_trailers(self) -> None:
        missing = self._expected_trailers - self._trailers.keys()
        if missing:
            raise _trailer_error(f"{', '.join(sorted(missing))} was announced but is missing")
        # Without announced trailers there is nothing to sign; some clients then leave it out.
        if not self._signed or (not self._trailers and not self._trailer_signature):
            return
        digest = hashlib.sha256(self._trailer_text).hexdigest()
        text = f"{ALGORITHM}-TRAILER\n{self._context}\n{self._previous}\n{digest}"
        self._compare_signatures(sign_string(self._key, text), self._trailer_signature)

    def _verify_chunk_signature(self) -> None:
        if not self._signed:
            return
        text = (
            f"{ALGORITHM}-PAYLOAD\n{self._context}\n{self._previous}\n{EMPTY_SHA256}\n"
            f"{self._hash.hexdigest()}"
        )
        expected = sign_string(self._key, text)
        self._compare_signatures(expected, self._chunk_signature)
        self._previous = expected
        self._hash = hashlib.sha256()

    def _compare_signatures(self, expected: str, given: str) -> None:
        if not hmac.compare_digest(expected, given):
            raise AuthError(
                "SignatureDoesNotMatch",
                "The signature of a chunk does not match the one we calculated.",
            )
