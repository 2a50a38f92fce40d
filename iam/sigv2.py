"""Verifies presigned URLs with AWS Signature Version 2, which boto3 creates by default for us-east-1.

This signature covers only the subresources in a query, so any other parameter that could change the operation is
rejected; pagination parameters are allowed. Version 2 signatures in a header are rejected (``iam.claim_parser``).

Source: "Signing and authenticating REST requests (AWS signature version 2)" in the Amazon S3 API reference.
"""

from __future__ import annotations

import base64
import hmac
from urllib.parse import unquote

from .canonical import format_iso_date
from .claim import V2_MESSAGE, Authentication, RequestParts, signature_mismatch_error
from .errors import AuthError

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
_FREE = frozenset(
    {
        "continuation-token", "delimiter", "encoding-type", "fetch-owner", "key-marker", "list-type", "marker",
        "max-keys", "max-parts", "max-uploads", "part-number-marker", "prefix", "start-after",
        "upload-id-marker", "version-id-marker", "x-id",
    }
)  # fmt: skip


def verify(auth: Authentication, parts: RequestParts, secret_key: str, now_s: float) -> None:
    """Verifies a presigned URL. Raises AuthError."""
    if parts.host_bucket is None:
        raise AuthError("InvalidRequest", V2_MESSAGE)
    if now_s > auth.expires_at_s:
        raise AuthError(
            "AccessDenied",
            "Request has expired",
            {"Expires": format_iso_date(auth.expires_at_s), "ServerTime": format_iso_date(now_s)},
        )
    text = _string_to_sign(auth, parts, parts.raw_path)
    signed = [text]
    if not parts.host_bucket and parts.raw_path.count(b"/") == 1:
        # botocore signs a bucket as /bucket/, and sends the request to /bucket.
        signed.append(_string_to_sign(auth, parts, parts.raw_path + b"/"))
    if not any(_signature_matches(each, auth.signature, secret_key) for each in signed):
        raise signature_mismatch_error(auth, text, SignatureProvided=auth.signature)


def _signature_matches(text: str, signature: str, secret_key: str) -> bool:
    expected = base64.b64encode(hmac.digest(secret_key.encode(), text.encode(), "sha1"))
    return hmac.compare_digest(expected, signature.encode("utf-8", "replace"))


def _string_to_sign(auth: Authentication, parts: RequestParts, raw_path: bytes) -> str:
    given: dict[str, str] = {}
    resource: list[str] = []
    for pair in parts.raw_query.decode("latin-1").split("&"):
        name, equals, raw_value = pair.partition("=")
        name, value = unquote(name), unquote(raw_value)
        if name in _SIGNED:
            resource.append(f"{name}{equals}{value}")
        elif name.startswith("x-amz-") or name in ("content-type", "content-md5"):
            given[name] = value
        elif name and name not in FIELDS and name not in _FREE:
            raise AuthError(
                "AccessDenied",
                f"A URL that is presigned with Signature Version 2 cannot have the parameter {name}: use "
                "Signature Version 4",
            )
    for raw_name, raw in parts.headers:
        name, value = raw_name.decode("latin-1"), raw.decode("utf-8", "replace").strip()
        if name.startswith("x-amz-") or name in ("content-type", "content-md5"):
            given[name] = value  # the header takes precedence, as it does for the request itself
    amz = "".join(f"{name}:{given[name]}\n" for name in sorted(given) if name.startswith("x-amz-"))
    path = f"/{parts.host_bucket}" if parts.host_bucket else ""
    path += raw_path.decode("latin-1") + ("?" + "&".join(sorted(resource)) if resource else "")
    head = (parts.method, given.get("content-md5", ""), given.get("content-type", ""))
    return "\n".join((*head, str(auth.expires_at_s), amz + path))
