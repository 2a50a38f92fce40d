"""Parses a request's authentication fields from its headers or query string, without verifying them.

Source: "Authenticating Requests (AWS Signature Version 4)" in the Amazon S3 API reference.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import UTC
from email.utils import parsedate_to_datetime
from functools import lru_cache

from .canonical import (
    ALGORITHM,
    MAX_EXPIRES_S,
    TERMINATOR,
    UNSIGNED_PAYLOAD,
    decode_query,
    split_plain_query,
)
from .claim import PAYLOAD_NAMES, V2_MESSAGE, Authentication, AuthKind, PayloadKind, RequestParts
from .errors import AuthError

MAX_AUTHORIZATION_BYTES = 8192
MAX_SIGNED_HEADERS = 128

type _ErrorMaker = Callable[[str, Mapping[str, str] | None], AuthError]

_HEX64 = re.compile(r"[0-9a-f]{64}")
_SIGNED_HEADERS = re.compile(r"[!#$%&'*+.^_`|~0-9a-z\-]+(?:;[!#$%&'*+.^_`|~0-9a-z\-]+)*")
_ISO_BASIC = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_USUAL_AUTHORIZATION = re.compile(
    ALGORITHM
    + r" Credential=(?P<Credential>[!-+\--~]++), ?SignedHeaders=(?P<SignedHeaders>[!-+\--~]++),"
    r" ?Signature=(?P<Signature>[0-9a-f]++)"
)
_FIELDS_KEPT = 64  # parsed values of each field that a client repeats in every request
_QUERY_FIELDS = (
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-SignedHeaders",
    "X-Amz-Signature",
)
_QUERY_FIELDS_V2 = ("AWSAccessKeyId", "Expires", "Signature", "x-amz-security-token")
_QUERY_INCOMPLETE = (
    "Query-string authentication version 4 requires the X-Amz-Algorithm, X-Amz-Credential, "
    "X-Amz-Signature, X-Amz-Date, X-Amz-SignedHeaders, and X-Amz-Expires parameters."
)


def parse(parts: RequestParts, *, sigv2_header: bool = False) -> Authentication:
    """Parses the authentication fields. Raises AuthError with S3's error code if they are malformed.

    ``sigv2_header`` also accepts Signature Version 2 in the Authorization header.
    """
    authorization: bytes | None = None
    content_sha256 = amz_date = date = token = content_type = b""
    for name, value in parts.headers:
        if name == b"authorization":
            if authorization is not None:
                raise AuthError("InvalidArgument", "Only one Authorization header is allowed")
            authorization = value
        elif name == b"x-amz-content-sha256":
            content_sha256 = value
        elif name == b"x-amz-date":
            amz_date = value
        elif name == b"date":
            date = value
        elif name == b"x-amz-security-token":
            token = value
        elif name == b"content-type":
            content_type = value
    query = _extract_auth_parameters(parts.raw_query)
    if authorization is not None:
        if query:
            raise AuthError(
                "InvalidArgument",
                "Only one auth mechanism allowed; only the X-Amz-Algorithm query parameter, "
                "Signature query string parameter or the Authorization header should be specified",
            )
        if sigv2_header and authorization.startswith(b"AWS "):
            return _parse_sigv2_header(authorization, content_sha256, amz_date or date, token)
        return _parse_header_auth(authorization, content_sha256, amz_date, date, token)
    if query:
        return _parse_sigv4_query(query, _decode_header(content_sha256))
    if parts.method == "POST" and content_type[:19].lower() == b"multipart/form-data":
        return Authentication(kind=AuthKind.POST_POLICY)
    kind, digest = (
        _parse_payload_hash(_decode_header(content_sha256)) if content_sha256 else _UNSIGNED
    )
    if kind is PayloadKind.STREAMING_SIGNED or kind is PayloadKind.STREAMING_SIGNED_TRAILER:
        raise AuthError("AccessDenied", "Anonymous requests cannot carry a signed payload")
    return Authentication(kind=AuthKind.ANONYMOUS, payload=kind, payload_sha256=digest)


_UNSIGNED = (PayloadKind.UNSIGNED, "")


def _decode_header(value: bytes) -> str:
    return value.decode("latin-1").strip()


def _decode_as_utf8(access_key: str) -> str:
    """An imported key may have any letter. Most clients send it in UTF-8, and some in Latin-1."""
    try:
        return access_key.encode("latin-1").decode()
    except UnicodeDecodeError:
        return access_key


def _parse_payload_hash(value: str) -> tuple[PayloadKind, str]:
    kind = PAYLOAD_NAMES.get(value)
    if kind is not None:
        return kind, ""
    if _HEX64.fullmatch(value):
        return PayloadKind.SIGNED, value
    if value.startswith("STREAMING-AWS4-ECDSA"):
        raise AuthError("NotImplemented", f"The payload form {value} is not supported")
    raise AuthError(
        "InvalidArgument",
        "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, STREAMING-UNSIGNED-PAYLOAD-TRAILER, "
        "STREAMING-AWS4-HMAC-SHA256-PAYLOAD, STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER or a "
        "valid sha256 value.",
        {"ArgumentName": "x-amz-content-sha256", "ArgumentValue": value},
    )


def malformed_header_error(message: str, details: Mapping[str, str] | None = None) -> AuthError:
    return AuthError(
        "AuthorizationHeaderMalformed",
        f"The authorization header is malformed; {message}",
        details or {},
    )


def malformed_query_error(message: str, details: Mapping[str, str] | None = None) -> AuthError:
    return AuthError("AuthorizationQueryParametersError", message, details or {})


def _parse_header_auth(
    authorization: bytes, content_sha256: bytes, amz_date: bytes, date: bytes, token: bytes
) -> Authentication:
    fields = _split_authorization_header(_decode_header(authorization))
    access_key, scope_date, region, service = _parse_credential(
        fields["Credential"], malformed_header_error
    )
    if amz_date:
        when = _check_amz_date(_decode_header(amz_date))
    else:
        when = _parse_date_header(_decode_header(date))
    _check_scope_date(scope_date, when, malformed_header_error)
    if content_sha256:
        payload, digest = _parse_payload_hash(_decode_header(content_sha256))
    elif service == "s3":
        raise AuthError(
            "InvalidRequest", "Missing required header for this request: x-amz-content-sha256"
        )
    else:
        payload, digest = PayloadKind.UNSTATED, ""
    return Authentication(
        kind=AuthKind.HEADER,
        access_key=access_key if access_key.isascii() else _decode_as_utf8(access_key),
        date=scope_date,
        region=region,
        service=service,
        signed_headers=_parse_signed_headers(fields["SignedHeaders"], malformed_header_error),
        signature=fields["Signature"],
        amz_date=when,
        payload=payload,
        payload_sha256=digest,
        session_token=_decode_header(token) if token else "",
    )


def _split_authorization_header(value: str) -> dict[str, str]:
    if not value:
        raise AuthError("AccessDenied", "The Authorization header is empty")
    if len(value) > MAX_AUTHORIZATION_BYTES:
        raise malformed_header_error(f"it is longer than {MAX_AUTHORIZATION_BYTES} bytes.")
    if usual := _USUAL_AUTHORIZATION.fullmatch(value):
        return usual.groupdict()
    algorithm, _, rest = value.partition(" ")
    if algorithm != ALGORITHM:
        if algorithm == "AWS":
            hint = "S3 requests may use it if the server has HOLDFAST_COMPATIBILITY=minio."
            raise AuthError("InvalidRequest", f"{V2_MESSAGE} {hint}")
        if re.fullmatch("AWS4-[A-Z0-9-]+", algorithm):
            raise AuthError(
                "InvalidRequest",
                f"The authorization mechanism {algorithm} is not supported. "
                "Please use AWS4-HMAC-SHA256.",
            )
        # No ArgumentValue: a header without a scheme is all token.
        raise AuthError(
            "InvalidArgument", "Unsupported Authorization Type", {"ArgumentName": "Authorization"}
        )
    fields: dict[str, str] = {}
    for field in rest.split(","):
        name, _, text = field.strip().partition("=")
        if name in fields or name not in ("Credential", "SignedHeaders", "Signature"):
            raise malformed_header_error(
                "it must have Credential, SignedHeaders and Signature, each of them once."
            )
        fields[name] = text
    for name in ("Credential", "SignedHeaders", "Signature"):
        if not fields.get(name):
            raise malformed_header_error(f"{name} is missing.")
    return fields


def split_credential(value: str, error: _ErrorMaker) -> list[str]:
    """Splits a credential into access key, date, region, service and terminator."""
    # Split from the right, because an access key id chosen by an operator may contain a slash.
    found = value.rsplit("/", 4)
    if len(found) != 5 or not found[0]:
        expected = "<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request"
        raise error(f'the Credential is mal-formed; expecting "{expected}".', None)
    if len(found[1]) != 8 or not (found[1].isascii() and found[1].isdigit()):
        problem = 'This date in the credential must be in the format "yyyyMMdd".'
        raise error(f'incorrect date format "{found[1]}". {problem}', None)
    return found


@lru_cache(maxsize=_FIELDS_KEPT)
def _parse_credential(value: str, error: _ErrorMaker) -> tuple[str, ...]:
    """Returns the access key, date, region and service."""
    *fields, terminator = split_credential(value, error)
    if terminator != TERMINATOR:
        raise error(f'incorrect terminal "{terminator}". This endpoint uses "{TERMINATOR}".', None)
    return tuple(fields)


def _check_scope_date(date: str, when: str, error: _ErrorMaker) -> None:
    if when[:8] != date:
        problem = f'This date is not the same as X-Amz-Date: "{when[:8]}".'
        raise error(f'Invalid credential date "{date}". {problem}', None)


@lru_cache(maxsize=_FIELDS_KEPT)
def _parse_signed_headers(value: str, error: _ErrorMaker) -> tuple[str, ...]:
    if not _SIGNED_HEADERS.fullmatch(value):
        raise error("SignedHeaders must be lower-case header names separated by semicolons.", None)
    names = tuple(value.split(";"))
    if len(names) > MAX_SIGNED_HEADERS or len(set(names)) != len(names):
        raise error("SignedHeaders contains a duplicate or too many headers.", None)
    return names


def _check_amz_date(value: str) -> str:
    if not _ISO_BASIC.fullmatch(value):
        raise AuthError(
            "AccessDenied", "AWS authentication requires a valid Date or x-amz-date header"
        )
    return value


def _parse_date_header(value: str) -> str:
    """Returns the request time from the Date header, in either format, for a request without x-amz-date."""
    if _ISO_BASIC.fullmatch(value):
        return value
    try:
        when = parsedate_to_datetime(value)
        return when.replace(tzinfo=when.tzinfo or UTC).astimezone(UTC).strftime("%Y%m%dT%H%M%SZ")
    except TypeError, ValueError, IndexError, OverflowError:
        return _check_amz_date("")


def _extract_auth_parameters(raw_query: bytes) -> Mapping[str, str]:
    if not raw_query:
        return {}
    plain = split_plain_query(raw_query) or {}
    if "X-Amz-Algorithm" in plain and "Signature" not in plain and "AWSAccessKeyId" not in plain:
        return plain
    if not (b"Amz-" in raw_query or b"Signature=" in raw_query or b"AWSAccessKeyId" in raw_query):
        return {}
    found: dict[str, str] = {}
    for pair in raw_query.split(b"&"):
        raw_name, _, raw_value = pair.partition(b"=")
        if b"%" in pair or b"+" in pair:
            raw_name, raw_value = decode_query(raw_name), decode_query(raw_value)
        name = raw_name.decode("utf-8", "replace")
        if name.startswith("X-Amz-") or name in _QUERY_FIELDS_V2:
            if name in found:
                raise malformed_query_error(f"The query parameter {name} must appear only once")
            found[name] = raw_value.decode("utf-8", "replace")
    if "Signature" in found or "AWSAccessKeyId" in found:
        if "X-Amz-Algorithm" in found:
            raise AuthError("InvalidArgument", "Only one auth mechanism allowed")
        return found
    # A lone X-Amz-Date or X-Amz-Security-Token does not make a request a signed one.
    if any(name in found for name in ("X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Signature")):
        return found
    return {}


def _parse_sigv2_payload_hash(header_sha256: str) -> tuple[PayloadKind, str]:
    payload, digest = _parse_payload_hash(header_sha256 or UNSIGNED_PAYLOAD)
    if payload.streaming and payload is not PayloadKind.STREAMING_UNSIGNED_TRAILER:
        raise AuthError("InvalidRequest", V2_MESSAGE)
    return payload, digest


def _parse_sigv2_header(
    authorization: bytes, content_sha256: bytes, date: bytes, token: bytes
) -> Authentication:
    access_key, _, signature = _decode_header(authorization[4:]).rpartition(":")
    if not access_key or not signature or len(authorization) > MAX_AUTHORIZATION_BYTES:
        raise AuthError(
            "InvalidArgument",
            "AWS authorization header is invalid. Expected AwsAccessKeyId:signature",
        )
    payload, digest = _parse_sigv2_payload_hash(_decode_header(content_sha256))
    return Authentication(
        kind=AuthKind.HEADER,
        access_key=_decode_as_utf8(access_key),
        signature=signature,
        amz_date=_parse_date_header(_decode_header(date)),
        payload=payload,
        payload_sha256=digest,
        session_token=_decode_header(token),
    )


def _parse_sigv2_query(query: Mapping[str, str], header_sha256: str) -> Authentication:
    expires = query.get("Expires", "")
    if not (query.get("AWSAccessKeyId") and query.get("Signature") and expires):
        raise AuthError(
            "AccessDenied",
            "Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters",
        )
    if len(expires) > 12 or not (expires.isascii() and expires.isdigit()):
        raise AuthError("AccessDenied", "Invalid date (should be seconds since epoch): " + expires)
    payload, digest = _parse_sigv2_payload_hash(header_sha256)
    return Authentication(
        kind=AuthKind.PRESIGNED,
        access_key=query["AWSAccessKeyId"],
        signature=query["Signature"],
        payload=payload,
        payload_sha256=digest,
        expires_at_s=int(expires),
        session_token=query.get("x-amz-security-token", ""),
    )


def _query_credential_error(message: str, details: Mapping[str, str] | None) -> AuthError:
    return malformed_query_error(
        f"Error parsing the X-Amz-Credential parameter; {message}", details
    )


def _parse_sigv4_query(query: Mapping[str, str], header_sha256: str) -> Authentication:
    if "AWSAccessKeyId" in query or "Signature" in query:
        return _parse_sigv2_query(query, header_sha256)
    if not all(map(query.get, _QUERY_FIELDS)):
        raise malformed_query_error(_QUERY_INCOMPLETE)
    if query["X-Amz-Algorithm"] != ALGORITHM:
        raise malformed_query_error(f'X-Amz-Algorithm only supports "{ALGORITHM}"')
    access_key, scope_date, region, service = _parse_credential(
        query["X-Amz-Credential"], _query_credential_error
    )
    when = query["X-Amz-Date"]
    if not _ISO_BASIC.fullmatch(when):
        raise malformed_query_error(
            "X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\""
        )
    _check_scope_date(scope_date, when, _query_credential_error)
    stated = query.get("X-Amz-Content-Sha256") or query.get("X-Amz-Content-SHA256")
    payload, digest = _parse_payload_hash(stated or header_sha256 or UNSIGNED_PAYLOAD)
    return Authentication(
        kind=AuthKind.PRESIGNED,
        access_key=access_key,
        date=scope_date,
        region=region,
        service=service,
        signed_headers=_parse_signed_headers(query["X-Amz-SignedHeaders"], malformed_query_error),
        signature=query["X-Amz-Signature"],
        amz_date=when,
        payload=payload,
        payload_sha256=digest,
        expires_s=_parse_expires(query["X-Amz-Expires"]),
        session_token=query.get("X-Amz-Security-Token", ""),
    )


@lru_cache(maxsize=_FIELDS_KEPT)
def _parse_expires(value: str) -> int:
    digits = value[1:] if value.startswith("-") else value
    if not digits or len(digits) > 18 or not (digits.isascii() and digits.isdigit()):
        raise malformed_query_error("X-Amz-Expires should be a number")
    expires_s = int(value)
    if expires_s < 0:
        raise malformed_query_error("X-Amz-Expires must be non-negative")
    if expires_s > MAX_EXPIRES_S:
        raise malformed_query_error(
            "X-Amz-Expires must be less than a week (in seconds); that is, the given "
            f"X-Amz-Expires must be less than {MAX_EXPIRES_S} seconds"
        )
    if expires_s == 0:
        # Not left to the check of the time, which would accept the URL until a date in the near future.
        raise AuthError("AccessDenied", "Request has expired", {"X-Amz-Expires": "0"})
    return expires_s


# Former names, kept for code that imports them.
malformed = malformed_header_error
bad_query = malformed_query_error
