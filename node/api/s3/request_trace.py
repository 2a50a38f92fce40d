"""Describes a finished S3 request for `mc admin trace`. Secrets are removed before the description is stored."""

from __future__ import annotations

import re
from urllib.parse import quote, unquote, unquote_plus

from node.api.http.asgi import Headers
from node.api.s3.response_writer import ResponseWriter
from node.api.s3.types import Request
from node.base import limits
from node.runtime.observe.ring_buffers import RequestDetails

HIDDEN = "[hidden]"
_SECRET_NAME = re.compile(r"auth|signature|token|credential|secret|passw|cookie|mfa|key$", re.I)
# A presigned URL can appear inside a value or a path, for example if a client has encoded it twice.
_EMBEDDED_SECRET = re.compile(r"((?:signature|token|credential)(?:=|%3D|%253D)).+", re.I | re.S)
# A proxy or an application can put a secret into any header, so the values of unknown headers are hidden.
_KNOWN_HEADER = re.compile(
    r"(x-amz|amz-sdk|x-minio|x-forwarded|content|accept|access-control|if)(-.*)?"
    r"|host|user-agent|range|expect|expires|date|etag|last-modified|cache-control|connection"
    r"|transfer-encoding|origin|vary|server|location|retry-after|x-real-ip"
)


def describe_request(
    request: Request, responder: ResponseWriter, first_byte_s: float | None
) -> RequestDetails:
    length = request.headers.get("content-length", "")
    return RequestDetails(
        method=request.method,
        path=_clean(unquote(request.raw_path.decode(errors="replace"))),
        query=_describe_query(request.raw_query),
        request_headers=_describe_headers(request.header_list),
        response_headers=_describe_headers([*request.common_headers, *responder.headers]),
        received_bytes=int(length) if length.isdecimal() and len(length) < 19 else 0,
        sent_bytes=responder.sent_bytes,
        first_byte_s=first_byte_s or 0.0,
    )


def _describe_query(raw: bytes) -> str:
    parameters = []
    for parameter in raw.decode("latin-1").split("&"):
        name, separator, _ = parameter.partition("=")
        is_secret = separator and _SECRET_NAME.search(unquote_plus(name))
        shown = f"{name}={HIDDEN}" if is_secret else parameter
        parameters.append(_EMBEDDED_SECRET.sub(rf"\1{HIDDEN}", shown))
    return _format_text("&".join(parameters))


def _describe_headers(headers: Headers) -> tuple[tuple[str, str], ...]:
    described: list[tuple[str, str]] = []
    left = limits.TRACE_HEADERS_CHARACTERS
    for raw_name, raw_value in headers:
        name = raw_name.decode("latin-1").lower()
        is_shown = _KNOWN_HEADER.fullmatch(name) and not _SECRET_NAME.search(name)
        value = _clean(raw_value.decode(errors="replace")) if is_shown else HIDDEN
        left -= len(name) + len(value)
        if left < 0:
            described.append(("x-holdfast-omitted-headers", str(len(headers) - len(described))))
            break
        described.append((name, value))
    return tuple(described)


def _clean(text: str) -> str:
    return _format_text(_EMBEDDED_SECRET.sub(rf"\1{HIDDEN}", text))


def _format_text(text: str) -> str:
    """Shortens a client's text and percent-encodes its control characters, which `mc` would send to the terminal."""
    if not text.isprintable():
        text = "".join(each if each.isprintable() else quote(each) for each in text)
    most = limits.TRACE_VALUE_CHARACTERS
    return text if len(text) <= most else f"{text[:most]}..."
