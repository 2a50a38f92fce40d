"""Verifies AWS Signature Version 4, and re-exports the parsing and signing functions.

``parse`` reads the access key, time, scope and payload type without any secret. The caller then looks up the key,
and ``verify`` rebuilds the canonical request from the raw bytes and compares signatures. Both steps are stateless.
The canonical form is in ``canonical``, parsing in ``claim`` and ``claim_parser``, and signing in ``signer``.

Source: "Authenticating Requests (AWS Signature Version 4)" in the Amazon S3 API reference.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Sequence
from functools import lru_cache

import msgspec

from . import sigv2
from .canonical import (
    UNSIGNED_PAYLOAD,
    canonical_path,
    canonical_query,
    canonical_request,
    format_iso_date,
    parse_amz_date,
    sign_string,
    signing_key,
    string_to_sign,
)
from .claim import (
    Authentication,
    AuthKind,
    PayloadKind,
    RequestParts,
    content_sha256_mismatch,
    signature_mismatch_error,
)
from .claim_parser import malformed_header_error, malformed_query_error, parse
from .errors import AuthError
from .post_policy import PostPolicy, parse_post_form, verify_post_policy
from .redaction import HIDDEN, hide_secret_parameters, is_secret_header
from .signer import encode_pairs, presign, sign_headers

__all__ = [
    "AuthKind",
    "Authentication",
    "PayloadKind",
    "PostPolicy",
    "RequestParts",
    "Verified",
    "content_sha256_mismatch",
    "encode_pairs",
    "parse",
    "parse_post_form",
    "presign",
    "sign_headers",
    "verify",
    "verify_post_policy",
]

SKEW_S = 900

_CONTENT_SHA256 = "x-amz-content-sha256"
_HASH_IN_QUERY = re.compile(rb"&X-Amz-Content-S(?:ha|HA)256=").search
_parse_recent_date = lru_cache(maxsize=256)(parse_amz_date)
_UNSIGNED_MESSAGE = "There were headers present in the request which were not signed"


class Verified(msgspec.Struct, frozen=True):
    """The result of a successful verification. Both values seed the signature chain of an aws-chunked body."""

    signing_key: bytes
    seed_signature: str

    def __repr__(self) -> str:
        return "Verified(...)"


def verify(
    auth: Authentication,
    parts: RequestParts,
    secret_key: str,
    *,
    now_s: float,
    region: str,
    service: str = "s3",
    skew_s: float = SKEW_S,
    payload_sha256: str = "",
) -> Verified:
    """Verifies the result of ``parse`` with its access key's secret. Raises AuthError.

    ``now_s`` is Unix time. ``payload_sha256`` (hex, of the received body) is for PayloadKind.UNSTATED only. The
    body itself is checked by the caller against ``auth.payload_sha256``, or by a ChunkedDecoder seeded with the
    result.
    """
    if auth.is_sigv2:
        if auth.kind is AuthKind.HEADER:
            _check_request_time(auth, now_s, skew_s, presigned=False)
        sigv2.verify(auth, parts, secret_key, now_s)
        return Verified(b"", "")  # version 2 does not sign chunks
    presigned = auth.kind is AuthKind.PRESIGNED
    if not presigned and auth.kind is not AuthKind.HEADER:
        raise AuthError("AccessDenied", "Access Denied")
    _check_credential_scope(auth, region, service, presigned)
    _check_request_time(auth, now_s, skew_s, presigned)
    headers = _join_repeated_headers(parts.headers)
    _check_signed_headers(auth, headers)
    if presigned and not _states_payload_hash(auth, parts):
        payload = UNSIGNED_PAYLOAD  # the body is still checked against a hash in the header
    elif auth.payload is PayloadKind.SIGNED:
        payload = auth.payload_sha256
    elif auth.payload is PayloadKind.UNSTATED:
        payload = payload_sha256
    else:
        payload = auth.payload.value
    path = canonical_path(parts.raw_path)
    unsigned = b"X-Amz-Signature" if presigned else b""
    query = canonical_query(parts.raw_query, unsigned)
    canonical = canonical_request(parts.method, path, query, headers, auth.signed_headers, payload)
    text = string_to_sign(auth.amz_date, auth.scope, canonical)
    key = signing_key(secret_key, auth.date, auth.region, auth.service)
    expected = sign_string(key, text)
    provided = auth.signature.encode("utf-8", "replace")
    if not hmac.compare_digest(expected.encode(), provided):
        # `mc watch` repeats a parameter, and signs its values in the order in which it sends them.
        query = canonical_query(parts.raw_query, unsigned, sort_values=False)
        other = canonical_request(parts.method, path, query, headers, auth.signed_headers, payload)
        expected = sign_string(key, string_to_sign(auth.amz_date, auth.scope, other))
        if hmac.compare_digest(expected.encode(), provided):
            return Verified(key, expected)
        query = hide_secret_parameters(canonical_query(parts.raw_query, unsigned))
        for name in filter(is_secret_header, auth.signed_headers):
            headers[name.encode()] = HIDDEN.encode()
        shown = canonical_request(parts.method, path, query, headers, auth.signed_headers, payload)
        if shown != canonical:  # its hash would let the reader test guesses of what is hidden
            text = text.rpartition("\n")[0] + f"\n{HIDDEN}"
        raise signature_mismatch_error(
            auth, text, CanonicalRequest=shown.decode("utf-8", "replace")
        )
    return Verified(key, expected)


def _states_payload_hash(auth: Authentication, parts: RequestParts) -> bool:
    return _CONTENT_SHA256 in auth.signed_headers or bool(_HASH_IN_QUERY(b"&" + parts.raw_query))


def _check_credential_scope(
    auth: Authentication, region: str, service: str, presigned: bool
) -> None:
    if auth.region != region:
        message = (
            f"the region '{auth.region}' is wrong; expecting '{region}'. "
            f"Set the region of your client to {region} and sign again."
        )
        details = {"Region": region}
    elif auth.service != service:
        message = f'incorrect service "{auth.service}". This endpoint belongs to "{service}".'
        details = {}
    else:
        return
    if presigned:
        raise malformed_query_error(
            f"Error parsing the X-Amz-Credential parameter; {message}", details
        )
    raise malformed_header_error(message, details)


def _check_request_time(auth: Authentication, now_s: float, skew_s: float, presigned: bool) -> None:
    try:
        when_s = _parse_recent_date(auth.amz_date)
    except ValueError, OverflowError:
        raise AuthError(
            "AccessDenied", "AWS authentication requires a valid Date or x-amz-date header"
        ) from None
    if not presigned:
        if abs(now_s - when_s) > skew_s:
            message = "The difference between the request time and the current time is too large."
            details = {
                "RequestTime": auth.amz_date,
                "ServerTime": format_iso_date(now_s),
                "MaxAllowedSkewMilliseconds": str(round(skew_s * 1000)),
            }
            raise AuthError("RequestTimeTooSkewed", message, details)
        return
    if when_s - now_s > skew_s:
        details = {"X-Amz-Date": auth.amz_date, "ServerTime": format_iso_date(now_s)}
        raise AuthError("AccessDenied", "Request is not yet valid", details)
    if now_s > when_s + auth.expires_s:
        details = {
            "X-Amz-Expires": str(auth.expires_s),
            "Expires": format_iso_date(when_s + auth.expires_s),
            "ServerTime": format_iso_date(now_s),
        }
        raise AuthError("AccessDenied", "Request has expired", details)


def _join_repeated_headers(headers: Sequence[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
    joined = dict(headers)
    if len(joined) != len(headers):
        joined = {}
        for name, value in headers:
            joined[name] = joined[name] + b"," + value.strip() if name in joined else value.strip()
    return joined


def _check_signed_headers(auth: Authentication, headers: dict[bytes, bytes]) -> None:
    """Rejects a request whose host or x-amz-* headers are not all signed.

    x-amz-content-sha256 need not be listed, because its value is signed as the payload's hash.
    """
    signed = auth.signed_headers
    if "host" not in signed:
        raise AuthError("AccessDenied", _UNSIGNED_MESSAGE, {"HeadersNotSigned": "host"})
    for name in headers:
        if name[:6] != b"x-amz-":
            continue
        text = name.decode("latin-1")
        if text not in signed and text != _CONTENT_SHA256:
            raise AuthError("AccessDenied", _UNSIGNED_MESSAGE, {"HeadersNotSigned": text})
    # A proxy that handles 100-continue itself removes the header after it was signed.
    if "expect" in signed and b"expect" not in headers:
        headers[b"expect"] = b"100-continue"
    # Some proxies remove the length of an empty body.
    if b"content-length" not in headers and b"transfer-encoding" not in headers:
        headers[b"content-length"] = b"0"
