"""Decides which details of an object a listing or an event may show, as if the caller had requested them directly."""

from __future__ import annotations

from copy import copy

from iam.minio.requests import MAIN_ACTION, OPERATION
from node.protocol.record import Record
from node.s3.types import Request

_LISTING_KEYS = ("s3:prefix", "s3:delimiter", "s3:max-keys", "s3:VersionId")


async def may_read_metadata(
    request: Request, bucket: str, key: str, version: str, record: Record | None = None
) -> bool:
    action = "s3:GetObjectVersion" if version else "s3:GetObject"
    direct = _as_direct_request(request, "HeadObject", "s3:GetObject", version)
    authorizer = request.services.authorizer
    return await authorizer.may_read_object(direct, action, bucket, key, version, record)


async def may_read_tags(
    request: Request, bucket: str, key: str, version: str, record: Record
) -> bool:
    action = "s3:GetObjectVersionTagging" if version else "s3:GetObjectTagging"
    direct = _as_direct_request(request, "GetObjectTagging", "s3:GetObjectTagging", version)
    authorizer = request.services.authorizer
    return await authorizer.may_read_object(direct, action, bucket, key, version, record)


def _as_direct_request(request: Request, operation: str, action: str, version: str) -> Request:
    direct = copy(request)
    direct.context = {k: v for k, v in request.context.items() if k not in _LISTING_KEYS}
    direct.context |= {OPERATION: operation, MAIN_ACTION: action}
    if version:
        direct.context["s3:VersionId"] = version
    return direct
