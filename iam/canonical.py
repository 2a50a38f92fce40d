"""Builds the Signature Version 4 canonical request and derives signing keys.

The canonical form is S3's: the path is decoded once and encoded once, never normalized (``//``, ``.`` and ``..``
are parts of keys); the query is decoded ("+" is a space), encoded and sorted.

Source: "Authenticating Requests (AWS Signature Version 4)" in the Amazon S3 API reference.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from urllib.parse import quote_from_bytes, unquote_to_bytes

ALGORITHM = "AWS4-HMAC-SHA256"
TERMINATOR = "aws4_request"
EMPTY_SHA256 = hashlib.sha256(b"").hexdigest()
UNSIGNED_PAYLOAD = "UNSIGNED-PAYLOAD"
MAX_EXPIRES_S = 604_800
SIGNING_KEYS_KEPT = 4096

_SAFE = re.compile(rb"[A-Za-z0-9\-._~]*")
_SAFE_PATH = re.compile(rb"[A-Za-z0-9\-._~/]*")
# Matches a query that is already canonically encoded, as signers send it.
_CANONICAL = re.compile(
    rb"(?:T+=T*&)*+T+=T*".replace(
        b"T",
        rb"(?:[A-Za-z0-9\-._~]++|%(?:[0189A-F][0-9A-F]|2[0-9A-CF]|3[A-F]|40|5[B-E]|60|7[B-DF]))",
    )
)
# Matches a canonical query whose only escapes are those that every presigned URL has.
_PLAIN = re.compile(
    rb"(?:T++=(?:T++|%2F|%3B)*+(?:&(?!\Z)|\Z))++".replace(b"T", rb"[A-Za-z0-9\-._~]")
)


@lru_cache(maxsize=4)  # routing, parsing and verification ask in turn
def split_plain_query(raw_query: bytes) -> Mapping[str, str] | None:
    """Quickly decodes a typical query. Returns None if it repeats a name or needs the general decoder."""
    if not _PLAIN.fullmatch(raw_query):
        return None
    text = raw_query.decode().replace("%2F", "/").replace("%3B", ";")
    fields = text.replace("=", "&").split("&")
    query = dict(zip(fields[::2], fields[1::2], strict=True))
    return query if 2 * len(query) == len(fields) else None


def canonical_path(raw_path: bytes) -> str:
    """Returns the canonical URI of a raw request path (percent-encoded, without the query)."""
    if _SAFE_PATH.fullmatch(raw_path):
        return raw_path.decode("ascii") or "/"
    return quote_from_bytes(unquote_to_bytes(raw_path), safe="/-_.~")


def decode_query(raw: bytes) -> bytes:
    """Decodes a query name or value as S3 does: "+" is a space."""
    if b"+" in raw:
        raw = raw.replace(b"+", b" ")
    return unquote_to_bytes(raw) if b"%" in raw else raw


def encode_query(value: bytes) -> str:
    if _SAFE.fullmatch(value):
        return value.decode("ascii")
    return quote_from_bytes(value, safe="-_.~")


def canonical_query(raw_query: bytes, leave_out: bytes = b"", *, sort_values: bool = True) -> str:
    """Returns the canonical query string, without the parameter whose decoded name is ``leave_out``.

    Without ``sort_values``, the values of a repeated parameter keep their order, as MinIO's clients sign them.
    """
    if not raw_query:
        return ""
    if sort_values and (plain := split_plain_query(raw_query)):
        kept = dict(zip(plain, raw_query.split(b"&"), strict=True))
        kept.pop(leave_out.decode("latin-1"), None)
        return b"&".join(map(kept.__getitem__, sorted(kept))).decode()
    if sort_values and _CANONICAL.fullmatch(raw_query):
        sent = sorted([pair.split(b"=") for pair in raw_query.split(b"&")])
        return b"&".join([b"=".join(pair) for pair in sent if pair[0] != leave_out]).decode("ascii")
    pairs: list[tuple[str, str]] = []
    for pair in raw_query.split(b"&"):
        if not pair:
            continue
        raw_name, _, raw_value = pair.partition(b"=")
        name = decode_query(raw_name)
        if leave_out and name == leave_out:
            continue
        pairs.append((encode_query(name), encode_query(decode_query(raw_value))))
    pairs.sort(key=None if sort_values else lambda pair: pair[0])
    return "&".join([f"{name}={value}" for name, value in pairs])


def canonical_request(
    method: str,
    path: str,
    query: str,
    headers: Mapping[bytes, bytes],
    signed_headers: Iterable[str],
    payload: str,
) -> bytes:
    """Returns the canonical request.

    ``path`` and ``query`` must already be canonical. ``headers`` has lower-case names, with the values of a
    repeated header joined by commas. A missing signed header counts as empty.
    """
    lines = [f"{method}\n{path}\n{query}".encode()]
    names = list(signed_headers)
    for name in names:
        raw_name = name.encode("latin-1", "replace")
        lines.append(raw_name + b":" + b" ".join(headers.get(raw_name, b"").split()))
    lines.append(b"")
    lines.append(f"{';'.join(names)}\n{payload}".encode())
    return b"\n".join(lines)


def string_to_sign(amz_date: str, scope: str, canonical: bytes) -> str:
    return f"{ALGORITHM}\n{amz_date}\n{scope}\n{hashlib.sha256(canonical).hexdigest()}"


# Cached by the secret rather than its id, so a key derived from a replaced secret is never returned. Callers limit
# the length of the region. A client that signs for many regions only makes others repeat four HMACs.
@lru_cache(maxsize=SIGNING_KEYS_KEPT)
def signing_key(secret_key: str, date: str, region: str, service: str) -> bytes:
    key = hmac.digest(b"AWS4" + secret_key.encode(), date.encode(), "sha256")
    key = hmac.digest(key, region.encode(), "sha256")
    key = hmac.digest(key, service.encode(), "sha256")
    return hmac.digest(key, TERMINATOR.encode(), "sha256")


def sign_string(key: bytes, text: str) -> str:
    """Returns the signature of ``text`` in lower-case hex."""
    signature = _cached_hmac(key).copy()
    signature.update(text.encode())
    return signature.hexdigest()


@lru_cache(maxsize=SIGNING_KEYS_KEPT)
def _cached_hmac(key: bytes) -> hmac.HMAC:
    """Returns a cached HMAC object, because OpenSSL takes longer to set one up than to sign with it."""
    return hmac.new(key, digestmod="sha256")


def format_amz_date(now_s: float) -> str:
    """Formats Unix time as YYYYMMDDTHHMMSSZ."""
    return datetime.fromtimestamp(now_s, UTC).strftime("%Y%m%dT%H%M%SZ")


def format_iso_date(now_s: float) -> str:
    """Formats Unix time as YYYY-MM-DDTHH:MM:SSZ."""
    return datetime.fromtimestamp(now_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def parse_amz_date(value: str) -> float:
    """Parses YYYYMMDDTHHMMSSZ into Unix time. Raises ValueError for an invalid date."""
    return datetime(
        int(value[0:4]),
        int(value[4:6]),
        int(value[6:8]),
        int(value[9:11]),
        int(value[11:13]),
        int(value[13:15]),
        tzinfo=UTC,
    ).timestamp()


# Former names, kept for code that imports them.
amz_date = format_amz_date
iso_date = format_iso_date
date_seconds = parse_amz_date
