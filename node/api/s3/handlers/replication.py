"""Handler for PutBucketReplication, which also checks the caller's iam:PassRole permission."""

from __future__ import annotations

from dataclasses import replace

from iam.delegation import explain_denial
from iam.errors import AuthError
from iam.evaluate import Decision
from node.api.s3.authorization.replication_role import ROLE, encode_role_id_setting
from node.api.s3.handlers.bucket_configuration import REPLICATION
from node.api.s3.messages import xml_schema
from node.api.s3.types import Reply, Request
from node.base.config.feature_levels import TWO_WAY_REPLICATION
from node.base.errors import CodedError
from node.base.model import replication

_S3 = "s3.amazonaws.com"
_MAKING = ("iam:CreateRole", "iam:PutRolePolicy")


async def put_replication(request: Request) -> Reply:
    """Stores the configuration. Every destination must be at a configured remote target, and open to the account."""
    document = xml_schema.parse_and_validate(
        request.document, REPLICATION.root, REPLICATION.grammar
    )
    rules = replication.parse_rules(document)
    if replication.needs_two_way_support(document):
        await request.store.require_feature_level(TWO_WAY_REPLICATION, deadline=request.deadline)
    for rule in rules:
        target = rule.destination.partition("/")[0]
        if target not in request.services.replication_targets:
            raise CodedError(
                "InvalidRequest",
                f"There is no replication target {target} in HOLDFAST_REPLICATION_TARGETS: write the "
                "destination as arn:aws:s3:TARGET::BUCKET",
            )
    role = await authorize_pass_role(request, xml_schema.first_child_text(document, "Role"))
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    REPLICATION.check_conflicts(info.settings)  # before the claim, which is permanent
    await request.store.remote_owners.claim_destinations(
        info.owner, {rule.destination for rule in rules}, deadline=request.deadline
    )
    setting = {ROLE: encode_role_id_setting(xml_schema.serialize_document(document), role)}
    reply = await replace(REPLICATION, derived=lambda _: setting).put(request)
    if any(rule.existing for rule in rules):
        await request.store.start_replication_resync(request.bucket, deadline=request.deadline)
    return reply


async def authorize_pass_role(request: Request, arn: str) -> str:
    """Checks iam:PassRole and returns the role's id.

    Returns "" if the role does not exist. Everything is then replicated, so the caller must be allowed to create
    roles.
    """
    identity, caller = request.services.identity, request.caller
    assert caller is not None
    context = {**request.context, "iam:PassedToService": _S3}

    def may(action: str) -> bool:
        return identity.evaluate_policies(caller, action, arn, context) is Decision.ALLOW

    if not may("iam:PassRole"):
        raise AuthError(
            "AccessDenied",
            f"You are not authorized to perform: iam:PassRole on resource: {arn[:2048]}"
            f"{explain_denial(caller.principal, 'iam:PassRole')}",
        )
    role = await identity.service_roles.find_role_id(arn, deadline=request.deadline)
    if not role and not all(map(may, _MAKING)):
        raise CodedError("InvalidRequest", f"There is no role {arn[:2048]}")
    return role
