"""Encodes and parses single S3 values: dates, ETags, percent-encoded text, integers and continuation tokens."""

from __future__ import annotations

import base64
import binascii
import re
from datetime import UTC, datetime
from email.utils import format_datetime, parsedate_to_datetime
from functools import lru_cache
from urllib.parse import quote, unquote_to_bytes

from node.base import limits
from node.base.errors import CodedError

NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"

_PLAIN = re.compile("[A-Za-z0-9_.~/-]*")  # a fast path for most keys
_MILLISECONDS = [f".{count:03d}Z" for count in range(1000)]
_PERCENT = ord("%")  # `in` finds a number ten times as fast as a bytes object
_BROKEN_PERCENT = re.compile(rb"%(?![0-9A-Fa-f]{2})")


def percent_encode(text: str) -> str:
    """Encodes a key for a listing with encoding-type=url: '/' is kept and a space becomes %20."""
    return text if _PLAIN.fullmatch(text) else quote(text, safe="/")


def percent_decode(raw: bytes) -> str:
    """Decodes a path or header value as UTF-8, leaving '+' unchanged. Raises InvalidURI."""
    if _PERCENT not in raw:
        data = raw
    elif _BROKEN_PERCENT.search(raw):
        raise CodedError("InvalidURI", "Couldn't parse the specified URI.")
    else:
        data = unquote_to_bytes(raw)
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError:
        raise CodedError("InvalidURI", "The key is not valid UTF-8.") from None


@lru_cache(maxsize=4096)
def _format_iso_second(second: int) -> str:
    return datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%S")


def format_iso_date(time_ns: int) -> str:
    """Formats a time like 2009-10-12T17:50:30.000Z."""
    return _format_iso_second(time_ns // 1_000_000_000) + _MILLISECONDS[time_ns // 1_000_000 % 1000]


def parse_iso_date(text: str) -> int:
    """Returns Unix nanoseconds in whole milliseconds, by default in UTC. Raises ValueError or OverflowError."""
    when = datetime.fromisoformat(text.strip())
    seconds = (when if when.tzinfo else when.replace(tzinfo=UTC)).timestamp()
    return round(seconds * 1000) * 1_000_000


@lru_cache(maxsize=4096)
def format_http_date(second: int) -> str:
    """Formats a time like Wed, 12 Oct 2009 17:50:00 GMT."""
    return format_datetime(datetime.fromtimestamp(second, UTC), usegmt=True)


def parse_http_date(text: str) -> float | None:
    """Returns a Unix timestamp, or None for an invalid date (RFC 9110 ignores such a condition)."""
    try:
        when = parsedate_to_datetime(text)
    except TypeError, ValueError, IndexError, OverflowError:
        try:
            when = datetime.fromisoformat(text)  # S3 also accepts ISO 8601
        except ValueError:
            return None
    if when.tzinfo is None:
        when = when.replace(tzinfo=UTC)
    try:
        return when.timestamp()
    except OverflowError, ValueError:
        return None


def unquote_etag(text: str) -> str:
    return text.strip().removeprefix("W/").strip('"')


def encode_continuation_token(after: str) -> str:
    """Returns an opaque continuation token. It contains only the cursor, so any node can continue from it."""
    return base64.urlsafe_b64encode(b"1" + after.encode()).decode()


def parse_continuation_token(token: str) -> str:
    try:
        data = base64.b64decode(token.encode(), altchars=b"-_", validate=True)
        if data[:1] != b"1":
            raise ValueError
        return data[1:].decode()
    except ValueError, binascii.Error:
        raise CodedError(
            "InvalidArgument",
            "The continuation token provided is incorrect",
            ArgumentName="continuation-token",
        ) from None


def parse_integer(text: str, name: str, low: int, high: int) -> int:
    """Parses an integer parameter. Raises InvalidArgument if it is malformed or out of range."""
    try:
        if not text.isascii() or len(text) > 20 or "_" in text:
            raise ValueError
        value = int(text)
    except ValueError:
        message = f"Provided {name} not an integer or within integer range"
    else:
        if low <= value <= high:
            return value
        message = f"Argument {name} must be an integer between {low} and {high}"
    raise CodedError("InvalidArgument", message, ArgumentName=name, ArgumentValue=text[:100])


def parse_max_parts_and_marker(max_parts: str, marker: str) -> tuple[int, int]:
    limit = min(parse_integer(max_parts, "max-parts", 0, 2**31 - 1), limits.MAX_LIST_KEYS)
    return limit, parse_integer(marker, "part-number-marker", 0, 2**31 - 1)


def encode_header(name: bytes, value: str) -> tuple[bytes, bytes]:
    """Builds a header from stored or client-supplied text, dropping control characters."""
    clean = value if value.isprintable() else "".join(c for c in value if c >= " " and c != "\x7f")
    try:
        return name, clean.encode("latin-1")
    except UnicodeEncodeError:
        return name, clean.encode("utf-8")
