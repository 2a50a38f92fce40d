"""HTTP/1 status lines, and checks of request lines and headers that the parser does not perform."""

from __future__ import annotations

from http import HTTPStatus
from typing import NamedTuple

from node.api.http.asgi import Headers
from node.base import limits
from node.base.errors import CodedError

_PHRASES = {status.value: status.phrase for status in HTTPStatus}
STATUS_LINES = {
    status: f"HTTP/1.1 {status} {_PHRASES.get(status, '')}\r\n".encode()
    for status in range(100, 600)
}


class BodyFraming(NamedTuple):
    """How a request body is delimited."""

    length: int | None  # 0 without a body, None for a chunked one
    waits: bool  # the client expects 100 Continue


def parse_body_framing(target: bytes, headers: Headers) -> BodyFraming:
    """Returns the body's framing. Raises CodedError. The parser has already rejected conflicting length headers."""
    length: int | None = 0
    coding = b"chunked"
    waits = False
    hosts = 0
    size = len(target) + 4 * len(headers)
    for name, value in headers:
        size += len(name) + len(value)
        if name == b"host":
            hosts += 1
        elif name == b"content-length":
            length = int(value)
        elif name == b"transfer-encoding":
            length, coding = None, value.lower()
        elif name == b"expect":
            waits = waits or value.lower() == b"100-continue"
    if size > limits.MAX_HEADER_BYTES:
        raise headers_too_large_error()
    if coding != b"chunked":
        raise CodedError("NotImplemented", "Only the chunked Transfer-Encoding is supported.")
    if hosts > 1:
        raise CodedError("InvalidRequest", "A request must not have more than one Host header.")
    return BodyFraming(length, waits)


def strip_upgrade_header(method: bytes, target: bytes, version: str, headers: Headers) -> bytes:
    lines = [b"%b: %b\r\n" % header for header in headers if header[0] != b"upgrade"]
    return b"%b %b HTTP/%b\r\n%b\r\n" % (method, target, version.encode(), b"".join(lines))


def headers_too_large_error() -> CodedError:
    return CodedError(
        "RequestHeaderSectionTooLarge",
        f"Your request header and query exceed the maximum of {limits.MAX_HEADER_BYTES} bytes "
        f"or {limits.MAX_HEADERS} headers.",
    )


def split_path_and_query(target: bytes) -> tuple[bytes, bytes]:
    """Returns the raw path and query of a request target, which may be in absolute form."""
    target = target.partition(b"#")[0]
    if target[:1] != b"/" and b"://" in target:
        rest = target.partition(b"://")[2]
        slash = rest.find(b"/")
        target = rest[slash:] if slash >= 0 else b"/"
    path, _, query = target.partition(b"?")
    return path, query
