"""Verifies AWS Signature Version 2, with which boto3 presigns URLs by default for us-east-1.

This signature covers only the subresources in a query. A presigned URL is given to other people, so any other
parameter that could change its operation is rejected; pagination parameters are allowed. A signature in the
Authorization header is accepted only if the caller of ``iam.claim_parser.parse`` asks for it.

Source: "Signing and authenticating REST requests (AWS signature version 2)" in the Amazon S3 API reference.
"""

from __future__ import annotations

import base64
import hmac
from collections.abc import Iterator
from itertools import product
from urllib.parse import unquote

from .canonical import format_iso_date
from .claim import V2_MESSAGE, Authentication, AuthKind, RequestParts, signature_mismatch_error
from .errors import AuthError
from .redaction import HIDDEN, is_secret_header

FIELDS = frozenset({"AWSAccessKeyId", "Expires", "Signature", "content-type", "content-md5"})
_SIGNED = frozenset(
    {
        "accelerate", "acl", "analytics", "cors", "delete", "inventory", "lifecycle", "location", "logging",
        "metrics", "notification", "object-lock", "partNumber", "policy", "replication", "requestPayment",
        "response-cache-control", "response-content-disposition", "response-content-encoding",
        "response-content-language", "response-content-type", "response-expires", "restore", "select",
        "select-type", "tagging", "torrent", "uploadId", "uploads", "versionId", "versioning", "versions",
        "website",
    }
)  # fmt: skip
_SIGNED_BY_MINIO = _SIGNED | {"encryption", "legal-hold", "retention"}  # by its SDKs and `mc`
_FREE = frozenset(
    {
        "continuation-token", "delimiter", "encoding-type", "fetch-owner", "key-marker", "list-type", "marker",
        "max-keys", "max-parts", "max-uploads", "part-number-marker", "prefix", "start-after",
        "upload-id-marker", "version-id-marker", "x-id",
    }
)  # fmt: skip


def verify(auth: Authentication, parts: RequestParts, secret_key: str, now_s: float) -> None:
    """Verifies a signature, and the expiry of a presigned URL. Raises AuthError."""
    if parts.host_bucket is None:
        raise AuthError("InvalidRequest", V2_MESSAGE)
    if auth.kind is AuthKind.PRESIGNED and now_s > auth.expires_at_s:
        raise AuthError(
            "AccessDenied",
            "Request has expired",
            {"Expires": format_iso_date(auth.expires_at_s), "ServerTime": format_iso_date(now_s)},
        )
    signed = list(_possible_strings_to_sign(auth, parts))
    if not any(_signature_matches(each, auth.signature, secret_key) for each in signed):
        shown = next(_possible_strings_to_sign(auth, parts, hide_secrets=True))
        raise signature_mismatch_error(auth, shown)


def _signature_matches(text: str, signature: str, secret_key: str) -> bool:
    expected = base64.b64encode(hmac.digest(secret_key.encode(), text.encode(), "sha1"))
    return hmac.compare_digest(expected, signature.encode("utf-8", "replace"))


def _possible_strings_to_sign(
    auth: Authentication, parts: RequestParts, *, hide_secrets: bool = False
) -> Iterator[str]:
    """Yields the string to sign that AWS documents, and then the variants that clients are known to sign."""
    query = [
        (unquote(name), equals, unquote(value))
        for pair in parts.raw_query.decode("latin-1").split("&")
        for name, equals, value in (pair.partition("="),)
    ]
    given = _join_headers(parts)
    if auth.kind is AuthKind.PRESIGNED:
        # The header takes precedence, as it does for the request itself.
        given = _headers_in_presigned_query(query) | given
        dates, subresources = [str(auth.expires_at_s)], [_SIGNED]
    else:
        # x-amz-date is signed as a header and leaves the date empty, but botocore signs both.
        date = given.get("date", "")
        dates = ["", date] if given.get("x-amz-date") else [date]
        subresources = [_SIGNED, _SIGNED_BY_MINIO]
    paths = [
        (f"/{parts.host_bucket}" if parts.host_bucket else "") + parts.raw_path.decode("latin-1")
    ]
    if not parts.host_bucket and parts.raw_path.count(b"/") == 1:
        paths.append(paths[0] + "/")  # botocore signs a bucket as /bucket/, and sends /bucket
    if hide_secrets:
        given |= dict.fromkeys(filter(is_secret_header, given), HIDDEN)
    head = (parts.method, given.get("content-md5", ""), given.get("content-type", ""))
    amz = "".join(f"{name}:{given[name]}\n" for name in sorted(given) if name.startswith("x-amz-"))
    for date, names, path in product(dates, subresources, paths):
        resource = "&".join(sorted("".join(each) for each in query if each[0] in names))
        yield "\n".join((*head, date, amz + path + ("?" + resource if resource else "")))


def _join_headers(parts: RequestParts) -> dict[str, str]:
    found: dict[str, str] = {}
    for raw_name, raw in parts.headers:
        name, value = raw_name.decode("latin-1"), raw.decode("utf-8", "replace").strip()
        found[name] = f"{found[name]},{value}" if name in found else value
    return found


def _headers_in_presigned_query(query: list[tuple[str, str, str]]) -> dict[str, str]:
    """Returns the headers that a URL carries as parameters. Raises AuthError for a parameter that is not signed."""
    found = {}
    for name, _, value in query:
        if name.startswith("x-amz-") or name in ("content-type", "content-md5"):
            found[name] = value
        elif name and name not in _SIGNED and name not in FIELDS and name not in _FREE:
            raise AuthError(
                "AccessDenied",
                f"A URL that is presigned with Signature Version 2 cannot have the parameter {name}: use "
                "Signature Version 4",
            )
    return found
