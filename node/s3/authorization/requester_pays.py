"""Buckets whose requesters pay: who asks from outside of the owner's account says that it knows.

Nobody is billed here. What a requester used is in the bucket's access log.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from iam.errors import AuthError

if TYPE_CHECKING:
    from node.s3.types import Request

SETTING = "requestPayment"  # of the bucket
REQUESTER, OWNER = "Requester", "BucketOwner"

LISTINGS = frozenset({"ListObjects", "ListObjectsV2", "ListObjectVersions", "ListMultipartUploads"})
# Their answers do not say who was charged.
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


def is_on(settings: Mapping[str, str]) -> bool:
    return f">{REQUESTER}<" in settings.get(SETTING, "")


def is_chargeable(request: Request, key: str | None) -> bool:
    """Whether somebody pays for this: what concerns an object (`key`), and listings."""
    assert request.operation is not None
    return key is not None or request.operation.name in LISTINGS


def check_agreed(request: Request) -> None:
    """AccessDenied unless the caller, who is of another account, said that it pays. Nobody in particular cannot."""
    assert request.caller is not None
    if request.caller.anonymous or request.headers.get("x-amz-request-payer") != "requester":
        raise AuthError(
            "AccessDenied",
            "Access Denied: this bucket's requesters pay; sign the request, with x-amz-request-payer: requester",
        )


def add_charged_header(request: Request) -> None:
    """The answer says that the requester was charged: once, however many permissions the request needs."""
    assert request.operation is not None
    if request.operation.name not in WITHOUT_CHARGED_HEADER and _CHARGED not in request.common:
        request.common.append(_CHARGED)
