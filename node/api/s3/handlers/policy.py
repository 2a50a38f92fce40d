"""Handlers for bucket policies and their public status."""

from __future__ import annotations

from iam.actions import policy_warnings
from iam.document import PolicyKind
from iam.errors import AuthError, MalformedPolicy, NodesTooOld
from iam.ids import invalid_principal_error
from iam.minio.grammar import rewrite_bucket_policy
from iam.public import is_public
from iam.strict_validation import parse_submitted_policy
from node.api.s3.authorization import acl, principal_ids
from node.api.s3.authorization.authorizer import PUBLIC_ACCESS_BLOCK, parse_public_access_block
from node.api.s3.authorization.principal_ids import POLICY
from node.api.s3.handlers.bucket_configuration import remove_bucket_setting
from node.api.s3.types import Reply, Request, xml_reply
from node.base.errors import CodedError
from node.base.xml_writer import elements
from node.runtime.observe.log import get_logger

# The digest of the stored policy, followed by the client's text if that is in MinIO's grammar.
_SOURCE = "policy-source"

_log = get_logger("holdfast.policies")


async def get_policy(request: Request) -> Reply:
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    if POLICY not in info.settings:
        raise CodedError(
            "NoSuchBucketPolicy", "The bucket policy does not exist", BucketName=request.bucket
        )
    identity, ids = request.services.identity, principal_ids.load_principal_ids(info) or ()
    text = identity.refresh_principal_names(info.settings[POLICY], ids)
    digest, _, source = info.settings.get(_SOURCE, "").partition(" ")
    if digest == principal_ids.document_digest(text):  # clients compare what they read back
        text = source
    return Reply(headers=[(b"Content-Type", b"application/json")], body=text.encode())


async def put_policy(request: Request) -> Reply:
    identity, bucket = request.services.identity, request.bucket
    source, as_minio = request.document, request.services.minio_compatible
    rewritten = rewrite_bucket_policy(source, bucket) if as_minio else None
    try:
        text = rewritten.text if rewritten else source
        document = parse_submitted_policy(text, PolicyKind.RESOURCE, bucket=bucket)
        if document.minio:
            identity.require_minio_policy_support()
        named = await identity.resolve_principals(document, deadline=request.deadline)
        if named.missing:
            raise invalid_principal_error(named.missing[0])
    except MalformedPolicy as error:
        raise CodedError("MalformedPolicy", str(error)) from None
    except NodesTooOld as error:
        raise CodedError("InvalidRequest", str(error)) from None
    public = is_public(document)

    def change(settings: dict[str, str]) -> None:
        blocked = parse_public_access_block(settings.get(PUBLIC_ACCESS_BLOCK, ""))
        if public and "BlockPublicPolicy" in blocked:
            raise AuthError(
                "AccessDenied", "Public policies are blocked by the BlockPublicPolicy setting"
            )
        principal_ids.set_policy_and_ids(settings, document, named.ids)
        settings.pop(_SOURCE, None)
        if rewritten:
            settings[_SOURCE] = f"{principal_ids.document_digest(document.text)} {source.decode()}"

    await request.store.configure_bucket(bucket, change, deadline=request.deadline)
    ignored = rewritten.ignored_principals if rewritten else ()
    unmatched = (f"the principal {name!r} is not an ARN and has no effect" for name in ignored)
    if warnings := [*policy_warnings(document), *unmatched]:
        _log.warning("bucket policy has warnings", bucket=bucket, doubts=warnings)
    return Reply(status=204)


async def delete_policy(request: Request) -> Reply:
    await remove_bucket_setting(request, POLICY)
    return Reply(status=204)


async def get_policy_status(request: Request) -> Reply:
    await request.store.head_bucket(request.bucket, deadline=request.deadline)
    rules = await request.services.authorizer.load_access_rules(request)
    by_list = rules.acls_enabled and acl.is_public_acl(rules.acl)
    return xml_reply("PolicyStatus", elements(IsPublic=rules.policy_is_public or by_list))
