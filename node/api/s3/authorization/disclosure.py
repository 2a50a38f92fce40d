"""Decides which details of an object a listing or an event may show, as if the caller had requested them directly."""

from __future__ import annotations

from copy import copy

from iam.bucket_grants import BUCKET_CREATED
from iam.evaluate import Decision
from iam.minio.requests import MAIN_ACTION, OPERATION
from node.api.s3.bucket_access_rules import NO_RULES
from node.api.s3.types import Request
from node.base.errors import NoSuchBucket
from node.base.protocol.record import Record

_LISTING_KEYS = ("s3:prefix", "s3:delimiter", "s3:max-keys")


async def may_watch_names(request: Request, bucket: str, prefix: str) -> bool:
    """Returns whether an authorized listener may learn the keys that begin with `prefix`, which may be a whole key.

    AWS has no listen actions, so a policy with `s3:List*` or NotAction matches them by accident. It grants no more
    than a listing would show. A policy that names the action suffices, as at MinIO, unless listing is denied.
    """
    caller, services = request.caller, request.services
    assert caller is not None and request.operation is not None
    try:
        info = await request.store.get_cached_bucket(bucket, deadline=request.deadline)
        rules = await services.authorizer.access_rules_from_info(info, deadline=request.deadline)
    except NoSuchBucket:  # its last events may still be in flight
        info, rules = None, NO_RULES

    def evaluate(asked: Request, action: str) -> Decision:
        arn, context = f"arn:aws:s3:::{bucket}", {**asked.context, BUCKET_CREATED: rules.created}
        return services.identity.evaluate_policies(
            caller, action, arn, context, resource_policy=rules.policy, owner=rules.owner
        )

    listing = _as_direct_request(request, "ListObjectsV2", "s3:ListBucket")
    listing.context["s3:prefix"] = prefix
    listen, to_list = request.operation.action, evaluate(listing, "s3:ListBucket")
    if to_list is Decision.EXPLICIT_DENY:
        return False
    if to_list is Decision.ALLOW:
        return True
    # Only a wildcard allows an action that does not exist.
    if evaluate(request, listen.replace("Listen", "ListUnknown")) is not Decision.ALLOW:
        return True
    return info is not None and await services.authorizer.may_list_objects(listing, info)  # by ACL


async def may_read_metadata(
    request: Request, bucket: str, key: str, version: str, record: Record | None = None
) -> bool:
    action = "s3:GetObjectVersion" if version else "s3:GetObject"
    direct = _as_direct_request(request, "HeadObject", "s3:GetObject")
    authorizer = request.services.authorizer
    return await authorizer.may_read_object(direct, action, bucket, key, version, record)


async def may_read_tags(
    request: Request, bucket: str, key: str, version: str, record: Record
) -> bool:
    action = "s3:GetObjectVersionTagging" if version else "s3:GetObjectTagging"
    direct = _as_direct_request(request, "GetObjectTagging", "s3:GetObjectTagging")
    authorizer = request.services.authorizer
    return await authorizer.may_read_object(direct, action, bucket, key, version, record)


def _as_direct_request(request: Request, operation: str, action: str) -> Request:
    direct = copy(request)
    direct.context = {k: v for k, v in request.context.items() if k not in _LISTING_KEYS}
    direct.context |= {OPERATION: operation, MAIN_ACTION: action}
    return direct
