"""Classifies every S3 request header as supported, rejected or safely ignored.

A contract test compares these tables with botocore's model, so every header of a new SDK must be classified here.
Unknown headers that look like conditions, data protection settings or MinIO's extensions are rejected, because the
client would rely on them taking effect.
"""

from __future__ import annotations

from collections.abc import Mapping

from iam.claim import Authentication
from iam.errors import AuthError
from node.api.s3.messages.headers import CHECKSUM_HEADERS
from node.base.errors import CodedError
from node.base.model.replication_conflicts import RETURNED_HEADER

FORCE_DELETE = "x-minio-force-delete"  # selects an operation; any other operation rejects it
# Rejected unless they have this no-op value.
REFUSED: Mapping[str, str] = {
    "x-amz-bucket-namespace": "global",
    "x-amz-if-match-initiated-time": "",
    "x-amz-if-match-last-modified-time": "",
    "x-amz-if-match-size": "",
    "x-amz-object-lock-event-hold": "OFF",
    "x-amz-object-lock-event-hold-duration-days": "",
    "x-amz-object-lock-event-hold-duration-years": "",
    "x-amz-write-offset-bytes": "false",
    "x-minio-extract": "false",
    "x-minio-force-create": "false",
    "x-minio-source-etag": "",
    "x-minio-source-mtime": "",
}
# Accepted without effect, with the reason why that is correct.
IGNORED: Mapping[str, str] = {
    "x-amz-bucket-object-lock-token": "Object Lock can be enabled on any bucket",
    "x-amz-confirm-remove-self-bucket-access": "root bypasses all policies, so no lockout is permanent",
    "x-amz-mfa": "MFA delete cannot be enabled",
    "x-amz-object-annotation-directive": "objects have no annotations",
    "x-amz-optional-object-attributes": "listings do not report restore status",
    "x-amz-server-side-encryption-bucket-key-enabled": "it only reduces the number of requests to AWS KMS",
    "x-amz-skip-destination-validation": "destinations are not contacted when they are configured",
    "x-minio-source-proxy-request": "a request is never forwarded to a replica",
}
# Accepted without effect in one operation only.
IGNORED_IN: Mapping[str, Mapping[str, str]] = {
    "ListParts": dict.fromkeys(
        (
            f"x-amz-server-side-encryption-customer-{each}"
            for each in ("algorithm", "key", "key-md5")
        ),
        "the list of parts is not encrypted with the key",
    )
}
_SUPPORTED = """
x-amz-acl x-amz-bucket-object-lock-enabled x-amz-bypass-governance-retention x-amz-checksum-algorithm
x-amz-checksum-mode x-amz-checksum-type x-amz-content-sha256 x-amz-copy-source x-amz-copy-source-if-match
x-amz-copy-source-if-modified-since x-amz-copy-source-if-none-match x-amz-copy-source-if-unmodified-since
x-amz-copy-source-range x-amz-copy-source-server-side-encryption-customer-algorithm
x-amz-copy-source-server-side-encryption-customer-key x-amz-copy-source-server-side-encryption-customer-key-md5
x-amz-date x-amz-decoded-content-length x-amz-expected-bucket-owner x-amz-grant-full-control x-amz-grant-read
x-amz-grant-read-acp x-amz-grant-write x-amz-grant-write-acp x-amz-max-parts x-amz-metadata-directive
x-amz-mp-object-size x-amz-object-attributes x-amz-object-lock-legal-hold x-amz-object-lock-mode
x-amz-object-lock-retain-until-date x-amz-object-ownership x-amz-part-number-marker x-amz-request-payer
x-amz-sdk-checksum-algorithm x-amz-security-token x-amz-server-side-encryption
x-amz-server-side-encryption-aws-kms-key-id x-amz-server-side-encryption-context
x-amz-server-side-encryption-customer-algorithm x-amz-server-side-encryption-customer-key
x-amz-server-side-encryption-customer-key-md5 x-amz-source-expected-bucket-owner x-amz-storage-class x-amz-tagging
x-amz-tagging-directive x-amz-trailer x-amz-transition-default-minimum-object-size x-amz-user-agent
x-amz-website-redirect-location
"""
SUPPORTED = frozenset(_SUPPORTED.split()) | CHECKSUM_HEADERS.keys()

# Unknown headers with these prefixes are rejected.
FAMILIES = (
    "x-amz-checksum-",
    "x-amz-copy-source-",
    "x-amz-grant-",
    "x-amz-if-",
    "x-amz-object-lock-",
    "x-amz-server-side-encryption-",
    "x-minio-",
)
# Common HTTP and SDK headers, so that most requests pass with one set comparison.
_OF_HTTP = """
accept accept-encoding amz-sdk-invocation-id amz-sdk-request authorization cache-control connection
content-disposition content-encoding content-language content-length content-md5 content-type date expect expires host
if-match if-modified-since if-none-match if-unmodified-since range transfer-encoding user-agent
"""
_PASSED = SUPPORTED | IGNORED.keys() | frozenset(_OF_HTTP.split()) | {RETURNED_HEADER}
# Headers that SDKs add automatically, or that only describe how a body is sent or served.
_ROUTINE = frozenset(
    {"x-amz-checksum-mode", "x-amz-content-sha256", "x-amz-date", "x-amz-decoded-content-length"}
    | {"x-amz-sdk-checksum-algorithm", "x-amz-security-token", "x-amz-trailer", "x-amz-user-agent"}
    | {name for name in _OF_HTTP.split() if not name.startswith("if-")}
    | CHECKSUM_HEADERS.keys()
)
# True if the headers request no feature (condition, metadata, tag, grant, lock, key) and none is unknown.
are_all_basic = _ROUTINE.issuperset


def require_signed_extensions(headers: Mapping[str, str], claim: Authentication) -> None:
    """Raises AuthError if the signature omits a header that changes the request's meaning.

    Signatures always cover x-amz-* headers. Without this check, the holder of a presigned URL could add the others.
    """
    if not claim.signed or _PASSED.issuperset(headers):
        return
    for name in headers:
        is_extension = name == FORCE_DELETE or name.startswith("x-holdfast-")
        if is_extension and name not in claim.signed_headers:
            raise AuthError("AccessDenied", f"The signature must cover the header {name[:100]}.")


def reject_unsupported_headers(headers: Mapping[str, str], used: tuple[str, ...] = ()) -> None:
    """Raises NotImplemented for a header that would be ignored. `used` are those that selected the operation."""
    if _PASSED.issuperset(headers):
        return
    for name, value in headers.items():
        if name in _PASSED or name in used:
            continue
        nothing = REFUSED.get(name)
        if nothing is None and not name.startswith(FAMILIES):
            continue
        if nothing and value.lower() == nothing.lower():
            continue
        raise CodedError(
            "NotImplemented",
            f"A header you provided implies functionality that is not implemented: {name[:100]}",
            Header=name[:100],
        )
