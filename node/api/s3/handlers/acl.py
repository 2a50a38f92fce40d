"""Handlers for bucket and object ACLs, and the owner and ACL of new buckets and objects."""

from __future__ import annotations

from iam.entities import account_display_name
from iam.errors import AuthError
from iam.model import canonical_id
from node.api.s3.authorization import acl
from node.api.s3.authorization.authorizer import OWNERSHIP
from node.api.s3.bucket_access_rules import ENFORCED, PREFERRED, BucketAccessRules
from node.api.s3.handlers import bucket_configuration
from node.api.s3.handlers.steps.object_records import read_object_record, update_object_record
from node.api.s3.messages.xml_schema import XSI
from node.api.s3.response_fields import render_owner
from node.api.s3.types import Reply, Request, xml_reply
from node.base.errors import CodedError
from node.base.model.grants import ACL, parse_grants
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.base.xml_writer import Xml, element, elements


async def get_bucket_acl(request: Request) -> Reply:
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    return await _build_acl_reply(request, info.settings.get(ACL, ""), info.owner)


async def put_bucket_acl(request: Request) -> Reply:
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    rules = await request.services.authorizer.load_access_rules(request)
    text = await _parse_requested_acl(request, rules, info.owner, info.owner)
    await _store_bucket_acl(request, text)
    return Reply()


async def _store_bucket_acl(request: Request, text: str) -> None:
    def change(settings: dict[str, str]) -> None:
        settings[ACL] = text

    if text:
        await request.store.configure_bucket(request.bucket, change, deadline=request.deadline)
    else:
        await bucket_configuration.remove_bucket_setting(request, ACL)


async def replace_recreated_bucket_acl(request: Request, text: str) -> None:
    """Replaces the ACL when the owner creates an existing bucket again, as S3 does in us-east-1."""
    if text:
        rules = await request.services.authorizer.load_access_rules(request)
        await _validate_acl(request, rules, text, request.owner)
        await request.authorize("s3:PutBucketAcl", request.bucket)
    await _store_bucket_acl(request, text)


async def get_object_acl(request: Request) -> Reply:
    record = await read_object_record(request)
    info = await request.load_bucket_info()
    return await _build_acl_reply(request, record.system.get(ACL, ""), record.owner or info.owner)


async def put_object_acl(request: Request) -> Reply:
    record = await read_object_record(request)
    info = await request.load_bucket_info()
    rules = await request.services.authorizer.load_access_rules(request)
    text = await _parse_requested_acl(request, rules, record.owner or info.owner, info.owner)

    def change(record: Record) -> Record:
        kept = {name: value for name, value in record.system.items() if name != ACL}
        return records.replace(record, system=kept | ({ACL: text} if text else {}))

    await update_object_record(request, change)
    return Reply()


async def _build_acl_reply(request: Request, text: str, owner: str) -> Reply:
    grants = []
    for grant in parse_grants(text, canonical_id(owner)):
        grantee = await _render_grantee(request, grant.grantee)
        grants.append(element("Grant", grantee, elements(Permission=grant.permission)))
    return xml_reply("AccessControlPolicy", render_owner(owner), elements(AccessControlList=grants))


async def _render_grantee(request: Request, grantee: str) -> Xml:
    if "/" in grantee:
        kind, content = "Group", elements(URI=grantee)
    else:
        name = await request.services.identity.get_owner_name(grantee, deadline=request.deadline)
        shown = account_display_name(name) or None
        kind, content = "CanonicalUser", elements(ID=grantee, DisplayName=shown)
    # minio-java fails without this element, which AWS does not send.
    repeated = elements(Type=kind if request.services.minio_compatible else None)
    return element("Grantee", content, repeated, attributes={"xmlns:xsi": XSI, "xsi:type": kind})


async def _parse_requested_acl(
    request: Request, rules: BucketAccessRules, owner: str, bucket_owner: str
) -> str:
    owner_id = canonical_id(owner)
    text = acl.parse_acl_headers(request.headers, owner_id, canonical_id(bucket_owner))
    if text is not None and request.document:
        raise CodedError("UnexpectedContent", "This request does not support content")
    if text is None:
        text = acl.parse_acl_document(request.document, owner_id)
    if text and request.services.minio_compatible and not rules.acls_enabled:
        # Success would be a lie, since granting is all that this request does. Applications expect MinIO's code.
        raise CodedError("NotImplemented", "The bucket does not allow ACLs other than private")
    await _validate_acl(request, rules, text, owner)
    return text


async def _validate_acl(request: Request, rules: BucketAccessRules, text: str, owner: str) -> None:
    """Validates an ACL for a resource of `owner`. Grantees must exist, except for the resource and bucket owners."""
    if rules.ownership == ENFORCED or (text and not rules.acls_enabled):
        raise CodedError(
            "AccessControlListNotSupported",
            "The bucket does not allow ACLs. HOLDFAST_COMPATIBILITY=minio ignores the ACL of an upload instead.",
        )
    if "BlockPublicAcls" in rules.blocked and acl.is_public_acl(text):
        raise AuthError("AccessDenied", "Public ACLs are blocked by the BlockPublicAcls setting")
    owners = (canonical_id(owner), canonical_id(rules.owner))
    for grant in parse_grants(text, "") if text else ():
        grantee = grant.grantee
        if "/" in grantee or grantee in owners:
            continue
        if not await request.services.identity.get_owner_name(grantee, deadline=request.deadline):
            raise CodedError("InvalidArgument", "Invalid id", ArgumentValue=grantee)


async def resolve_owner_and_acl(request: Request) -> tuple[str, dict[str, str]]:
    """Returns the owner and system metadata of a new object.

    The bucket owner owns it if ACLs are disabled or the writer is anonymous. MinIO mode ignores the ACL headers
    while ACLs are disabled, and stores nothing that enabling them would bring into force.
    """
    info = await request.load_bucket_info()
    owner = request.owner or info.owner
    rules = await request.services.authorizer.access_rules_from_info(
        info, deadline=request.deadline
    )
    canned = request.headers.get("x-amz-acl")
    harmless = (None, "bucket-owner-full-control", "" if rules.ownership == ENFORCED else "private")
    owners_alone = canned in harmless and not any(
        name.startswith("x-amz-grant-") for name in request.headers
    )
    if not rules.acls_enabled and (owners_alone or request.services.minio_compatible):
        return info.owner, {}
    text = acl.parse_acl_headers(request.headers, canonical_id(owner), canonical_id(info.owner))
    if text is None:
        return owner, {}
    await _validate_acl(request, rules, text, owner)
    await request.authorize("s3:PutObjectAcl", request.bucket, request.key)
    if rules.ownership == PREFERRED and canned == "bucket-owner-full-control":
        return info.owner, {}
    return owner, {ACL: text} if text else {}


def parse_bucket_acl_headers(request: Request) -> dict[str, str]:
    headers, owner_id = request.headers, canonical_id(request.owner)
    ownership = headers.get("x-amz-object-ownership", "")
    if ownership and ownership not in bucket_configuration.OWNERSHIPS:
        raise CodedError(
            "InvalidArgument", f"Invalid x-amz-object-ownership header: {ownership[:100]}"
        )
    acls_disabled = ownership in ("", ENFORCED)
    is_ignored = acls_disabled and request.services.minio_compatible
    text = None if is_ignored else acl.parse_acl_headers(headers, owner_id, owner_id)
    if text and acls_disabled:
        raise bucket_configuration.acls_disabled_error()
    settings = {}
    if ownership:
        settings[OWNERSHIP] = bucket_configuration.render_ownership_controls(ownership)
    return settings | ({ACL: text} if text else {})
