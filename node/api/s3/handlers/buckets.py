"""Handlers for CreateBucket, HeadBucket, DeleteBucket, and a bucket's location and versioning."""

from __future__ import annotations

from iam.bucket_keys import is_key_user
from node.api.s3.authorization.authorizer import OWNERSHIP, already_owned_error
from node.api.s3.handlers import object_lock
from node.api.s3.handlers.acl import parse_bucket_acl_headers, replace_recreated_bucket_acl
from node.api.s3.handlers.bucket_configuration import TAGGING, parse_tags, render_tagging_document
from node.api.s3.handlers.steps.events import publishing_bucket_event
from node.api.s3.messages import xml_bodies, xml_schema
from node.api.s3.types import Reply, Request, xml_reply
from node.base import limits
from node.base.errors import BucketAlreadyExists, CodedError
from node.base.model.grants import ACL
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.replication import REPLICATION
from node.base.model.storage_classes import parse_storage_class
from node.base.model.versions import ENABLED, SUSPENDED, VERSIONING
from node.base.xml_writer import elements

_DEFAULT_REGION = "us-east-1"
_SETTING_NEEDS = {
    OBJECT_LOCK: "s3:PutBucketObjectLockConfiguration",
    VERSIONING: "s3:PutBucketVersioning",
    OWNERSHIP: "s3:PutBucketOwnershipControls",
    ACL: "s3:PutBucketAcl",
}


async def create_bucket(request: Request) -> Reply:
    services = request.services
    parse_storage_class(request.headers, services.storage_classes)
    constraint = xml_bodies.parse_location_constraint(request.document)
    if not services.any_region:
        _check_location_constraint(constraint, services.region)
    store, bucket, owner = request.store, request.bucket, request.owner
    settings = parse_bucket_acl_headers(request)
    settings |= object_lock.parse_bucket_lock_header(request.headers)
    settings |= await _parse_bucket_tags(request)
    for name, action in _SETTING_NEEDS.items():
        if name in settings:
            await request.services.authorizer.authorize_during_bucket_creation(request, action)
    try:
        async with publishing_bucket_event(request, "BucketCreated:*"):
            await store.create_bucket(bucket, owner, settings=settings, deadline=request.deadline)
    except BucketAlreadyExists:
        info = await store.head_bucket(bucket, deadline=request.deadline)
        # An application with a key for this bucket must not conclude that the name is someone else's.
        is_own_key = request.caller is not None and is_key_user(
            request.caller.principal, services.identity.get_account_id(info.owner)
        )
        if info.owner != owner and not is_own_key:
            raise CodedError(
                "BucketAlreadyExists",
                "The requested bucket name is not available. The bucket namespace is shared by all "
                "users of the system. Please select a different name and try again.",
                BucketName=bucket,
            ) from None
        lock_is_missing = OBJECT_LOCK in settings and OBJECT_LOCK not in info.settings
        elsewhere = services.region != _DEFAULT_REGION or constraint not in ("", _DEFAULT_REGION)
        if is_own_key or elsewhere or lock_is_missing or services.minio_compatible:
            raise already_owned_error(bucket) from None
        # In us-east-1, S3 returns 200 when the owner creates the bucket again, and clients rely on it.
        if settings.get(ACL) != info.settings.get(ACL):
            await replace_recreated_bucket_acl(request, settings.get(ACL, ""))
    return Reply(headers=[(b"Location", f"/{bucket}".encode("ascii"))])


async def _parse_bucket_tags(request: Request) -> dict[str, str]:
    """Authorizes the tags in a CreateBucket request and returns them as a bucket setting."""
    if not request.document.strip():
        return {}
    document = xml_bodies.parse_xml(request.document, "CreateBucketConfiguration")
    tags = parse_tags(document, limits.MAX_BUCKET_TAGS, "Tags")
    if not tags:
        return {}
    await request.authorize("s3:TagResource", request.bucket)
    return {TAGGING.setting: render_tagging_document(tags)}


def _check_location_constraint(constraint: str, region: str) -> None:
    if not constraint or constraint == region or (constraint == "EU" and region == "eu-west-1"):
        return
    if region == _DEFAULT_REGION:
        raise CodedError(
            "InvalidLocationConstraint",
            "The specified location-constraint is not valid",
            LocationConstraint=constraint[:100],
        )
    raise CodedError(
        "IllegalLocationConstraintException",
        f"The {constraint[:100]} location constraint is incompatible for the region specific endpoint "
        "this request was sent to.",
    )


async def head_bucket(request: Request) -> Reply:
    await request.store.head_bucket(request.bucket, deadline=request.deadline)
    return Reply(headers=[(b"x-amz-bucket-region", request.services.region.encode("latin-1"))])


async def delete_bucket(request: Request) -> Reply:
    async with publishing_bucket_event(request, "BucketRemoved:*"):
        await request.store.delete_bucket(request.bucket, deadline=request.deadline)
    return Reply(status=204)


async def get_bucket_location(request: Request) -> Reply:
    await request.store.head_bucket(request.bucket, deadline=request.deadline)
    region = request.services.region
    return xml_reply("LocationConstraint", "" if region == _DEFAULT_REGION else region)


async def get_versioning(request: Request) -> Reply:
    """Returns the versioning state. The document is empty if versioning was never configured."""
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    state = info.settings.get(VERSIONING, "")
    return xml_reply("VersioningConfiguration", elements(Status=state or None))


async def put_versioning(request: Request) -> Reply:
    root = "VersioningConfiguration"
    grammar = {root: "Status? MfaDelete? MFADelete?"}  # the last is minio-py's spelling
    document = xml_schema.parse_and_validate(request.document, root, grammar)
    state = xml_schema.first_child_text(document, "Status").strip()
    if state not in (ENABLED, SUSPENDED):
        raise CodedError(
            "IllegalVersioningConfigurationException",
            "The Versioning element must be specified, as Enabled or Suspended",
        )
    for name in ("MfaDelete", "MFADelete"):
        if xml_schema.first_child_text(document, name, "Disabled").strip() != "Disabled":
            raise CodedError("NotImplemented", "MFA delete is not implemented.")

    def change(settings: dict[str, str]) -> None:
        if state == SUSPENDED and OBJECT_LOCK in settings:
            raise CodedError(
                "InvalidBucketState",
                "An Object Lock configuration is present on this bucket, so the versioning state cannot be "
                "changed.",
            )
        if state == SUSPENDED and REPLICATION in settings:
            raise CodedError(
                "InvalidBucketState",
                "A replication configuration is present on this bucket, so you cannot change the versioning "
                "state. To change the versioning state, first delete the replication configuration.",
            )
        settings[VERSIONING] = state

    await request.store.configure_bucket(
        request.bucket, change, at_once=True, deadline=request.deadline
    )
    return Reply()
