"""Requester Pays buckets: callers from other accounts must send x-amz-request-payer.

Holdfast does no billing. The bucket's access log records each requester's usage.
"""

from __future__ import annotations

from collections.abc import Mapping

from iam.errors import AuthError
from node.api.s3.types import Request

SETTING = "requestPayment"  # name of the bucket setting
REQUESTER, OWNER = "Requester", "BucketOwner"

LISTINGS = frozenset({"ListObjects", "ListObjectsV2", "ListObjectVersions", "ListMultipartUploads"})
WITHOUT_CHARGED_HEADER = frozenset(
    {
        "GetObjectTagging",
        "PutObjectTagging",
        "DeleteObjectTagging",
        "GetObjectRetention",
        "GetObjectLegalHold",
    }
)
_CHARGED = (b"x-amz-request-charged", b"requester")


def is_enabled(settings: Mapping[str, str]) -> bool:
    return f">{REQUESTER}<" in settings.get(SETTING, "")


def is_chargeable(request: Request, key: str | None) -> bool:
    """Returns whether the request is an object operation or a listing."""
    assert request.operation is not None
    return key is not None or request.operation.name in LISTINGS


def require_payer_header(request: Request) -> None:
    """Raises AuthError unless the caller is authenticated and has agreed to pay."""
    assert request.caller is not None
    if request.caller.anonymous or request.headers.get("x-amz-request-payer") != "requester":
        raise AuthError(
            "AccessDenied",
            "Access Denied: this is a Requester Pays bucket. Send a signed request with "
            "x-amz-request-payer: requester",
        )


def add_request_charged_header(request: Request) -> None:
    """Adds x-amz-request-charged to the response once, however many permissions the request needs."""
    assert request.operation is not None
    headers = request.common_headers
    if request.operation.name not in WITHOUT_CHARGED_HEADER and _CHARGED not in headers:
        headers.append(_CHARGED)
