"""Types for the authentication fields of a request (access key, scope, signature) before they are verified.

Source: "Authenticating Requests (AWS Signature Version 4)" in the Amazon S3 API reference.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum

import msgspec

from .canonical import TERMINATOR, UNSIGNED_PAYLOAD
from .errors import AuthError

V2_MESSAGE = (
    "The authorization mechanism you have provided is not supported: Signature Version 2 (SigV2) "
    "is refused. Please use AWS4-HMAC-SHA256."
)

MAX_REGION_CHARACTERS = 64  # of a region that is accepted although it is not the server's


class AuthKind(StrEnum):
    HEADER = "header"
    PRESIGNED = "presigned"
    ANONYMOUS = "anonymous"
    POST_POLICY = "post-policy"


class PayloadKind(StrEnum):
    """How the signature covers the request body. The streaming values are those of x-amz-content-sha256."""

    UNSIGNED = UNSIGNED_PAYLOAD
    SIGNED = "SIGNED"
    STREAMING_SIGNED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
    STREAMING_SIGNED_TRAILER = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"
    STREAMING_UNSIGNED_TRAILER = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"
    # Services other than S3 sign the body's SHA-256 without stating it in a header: the caller
    # reads the (small) body and hands its digest to verify().
    UNSTATED = "UNSTATED"

    @property
    def streaming(self) -> bool:
        return self in _STREAMING


_STREAMING = frozenset(
    {
        PayloadKind.STREAMING_SIGNED,
        PayloadKind.STREAMING_SIGNED_TRAILER,
        PayloadKind.STREAMING_UNSIGNED_TRAILER,
    }
)
PAYLOAD_NAMES: Mapping[str, PayloadKind] = {
    kind.value: kind for kind in (PayloadKind.UNSIGNED, *_STREAMING)
}


class RequestParts(msgspec.Struct, frozen=True):
    """The signed parts of a request, undecoded, with header names in lower case."""

    # msgspec structs here, not dataclasses: one of each is built per request.

    method: str
    raw_path: bytes
    raw_query: bytes
    headers: Sequence[tuple[bytes, bytes]]
    # The bucket in the host name, "" for a path-style request, or None outside S3. Version 2 signatures do not
    # cover the host, so they are accepted only if this is known.
    host_bucket: str | None = None


class Authentication(msgspec.Struct, frozen=True, kw_only=True):
    """A request's authentication fields. They are untrusted until ``verify`` succeeds."""

    kind: AuthKind
    access_key: str = ""
    date: str = ""  # YYYYMMDD of the credential scope
    region: str = ""
    service: str = ""
    signed_headers: tuple[str, ...] = ()
    signature: str = ""
    amz_date: str = ""  # YYYYMMDDTHHMMSSZ
    payload: PayloadKind = PayloadKind.UNSIGNED
    payload_sha256: str = ""  # hex, only for PayloadKind.SIGNED
    expires_s: int = 0  # only for PRESIGNED
    expires_at_s: int = 0  # Unix time; only for PRESIGNED with version 2, which has no scope
    session_token: str = ""

    @property
    def scope(self) -> str:
        return f"{self.date}/{self.region}/{self.service}/{TERMINATOR}"

    @property
    def signed(self) -> bool:
        """Whether the request names an access key and therefore needs ``verify``."""
        return self.kind is AuthKind.HEADER or self.kind is AuthKind.PRESIGNED

    @property
    def is_sigv2(self) -> bool:
        return not self.date and self.signed

    by_version_2 = is_sigv2  # former name

    def __repr__(self) -> str:
        return (
            f"Authentication({self.kind.value}, access_key={self.access_key!r}, "
            f"scope={self.scope!r}, payload={self.payload.value})"
        )


def signature_mismatch_error(auth: Authentication, text: str, **details: str) -> AuthError:
    """Returns the error for a wrong signature. ``text`` is the string to sign."""
    return AuthError(
        "SignatureDoesNotMatch",
        "The request signature we calculated does not match the signature you provided. "
        "Check your key and signing method.",
        {"AWSAccessKeyId": auth.access_key, "StringToSign": text, **details},
    )


def content_sha256_mismatch(claimed: str, computed: str) -> AuthError:
    """Returns the error for a body whose SHA-256 differs from the signed one (both in hex)."""
    return AuthError(
        "XAmzContentSHA256Mismatch",
        "The provided 'x-amz-content-sha256' header does not match what was computed.",
        {"ClientComputedContentSHA256": claimed, "S3ComputedContentSHA256": computed},
    )
