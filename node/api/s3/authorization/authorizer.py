"""Authorizes S3 requests against identity policies, the bucket policy and ACLs.

The order is that of AWS: an explicit deny wins, then any allow, then the bucket and object ACLs if they are
enabled. Everything else is denied. A bucket's rules are parsed once per generation, and a bucket without settings
costs one cache lookup. Root is never evaluated, so no policy can lock out all users.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any

from iam.bucket_grants import BUCKET_CREATED
from iam.decide import POLICY_ACTIONS
from iam.document import PolicyKind, parse
from iam.errors import AuthError, MalformedPolicy
from iam.evaluate import CompiledPolicy, Decision, compile_policy, load_policy
from iam.ids import bind_principal_ids
from iam.minio.requests import DEFAULT_ENCRYPTION
from iam.model import PrincipalKind, canonical_id, owner_display_name
from iam.patterns import OBJECT_TAGS, UNREAD, KeyNotRead
from iam.public import is_public
from iam.sized_cache import SizedDict, estimate_policy_bytes
from node.api.s3 import cors
from node.api.s3.authorization import acl, principal_ids, requester_pays
from node.api.s3.authorization.condition_keys import as_listing_of, get_requested_version
from node.api.s3.authorization.effect_keys import VERSION_ID, existing_tag_keys, spell_version
from node.api.s3.authorization.evaluation_pacer import EXPENSIVE_S, EvaluationPacer, Parties
from node.api.s3.authorization.inherited_keys import read_inherited_keys
from node.api.s3.authorization.principal_ids import POLICY
from node.api.s3.bucket_access_rules import NO_RULES, WRITER, BucketAccessRules
from node.api.s3.messages import xml_bodies
from node.api.s3.types import Request
from node.base import limits
from node.base.errors import (
    CodedError,
    IsDeleteMarker,
    NoSuchBucket,
    NoSuchKey,
    NoSuchVersion,
    Unavailable,
)
from node.base.model.buckets import BucketInfo
from node.base.model.grants import ACL
from node.base.protocol.record import Record
from node.services.encryption import default_encryption
from node.services.identity.callers import Caller
from node.services.identity.service import IdentityService
from node.services.objects.store import ObjectStore

# Names of bucket settings.
PUBLIC_ACCESS_BLOCK, CORS = "publicAccessBlock", "cors"
OWNERSHIP = "ownershipControls"

# The ACL permission that grants each action.
_BY_BUCKET_ACL = {
    "s3:ListBucket": "READ",
    "s3:ListBucketVersions": "READ",
    "s3:ListBucketMultipartUploads": "READ",
    "s3:PutObject": "WRITE",
    "s3:DeleteObject": "WRITE",
    "s3:DeleteObjectVersion": "WRITE",
    "s3:AbortMultipartUpload": "WRITE",
    "s3:ListMultipartUploadParts": "WRITE",
    "s3:GetBucketAcl": "READ_ACP",
    "s3:PutBucketAcl": "WRITE_ACP",
}
_BY_OBJECT_ACL = {
    "s3:GetObject": "READ",
    "s3:GetObjectVersion": "READ",
    "s3:GetObjectAcl": "READ_ACP",
    "s3:GetObjectVersionAcl": "READ_ACP",
    "s3:PutObjectAcl": "WRITE_ACP",
    "s3:PutObjectVersionAcl": "WRITE_ACP",
}
_TRUE = re.compile("<([A-Za-z]+)>true</")
_WITHOUT_BUCKET = frozenset({"s3:ListAllMyBuckets", "s3:CreateBucket", "s3:TagResource"})


@dataclass(frozen=True, slots=True)
class TargetResource:
    """The resource of a request: a bucket (`key` is None) or an object version ("" is the current one)."""

    bucket: str
    key: str | None = None
    version: str = ""
    record: Record | None = None  # of the version, if it has already been read

    @property
    def arn(self) -> str:
        return f"arn:aws:s3:::{self.bucket or '*'}{'' if self.key is None else '/' + self.key}"


# Stands in for an ACL grant during policy evaluation.
_ACL_AS_POLICY = load_policy(
    '{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::*"}}',
    PolicyKind.RESOURCE,
)


@lru_cache(maxsize=1024)
def _default_access_rules(owner: str, created_s: float) -> BucketAccessRules:
    return BucketAccessRules(owner=owner, created=repr(created_s))


class S3Authorizer:
    """Authorizes S3 requests. Raises AuthError, NoSuchBucket or Unavailable, and never substitutes one for another."""

    def __init__(self, store: ObjectStore, identity: IdentityService) -> None:
        self._store = store
        self._identity = identity
        self._rules: SizedDict[BucketAccessRules] = SizedDict()
        self._pacer = EvaluationPacer()

    async def load_access_rules(self, request: Request) -> BucketAccessRules:
        info = await self._store.get_cached_bucket(request.bucket, deadline=request.deadline)
        return await self.access_rules_from_info(info, deadline=request.deadline)

    async def access_rules_from_info(
        self, info: BucketInfo, *, deadline: float
    ) -> BucketAccessRules:
        if not info.settings:
            return _default_access_rules(info.owner, info.created_s)
        known = self._rules.get(info.name)
        if known is None or known.generation != info.generation:
            known = await self._parse_access_rules(info, deadline)
            size = estimate_policy_bytes(
                info.settings.get(POLICY, "") + info.settings.get(CORS, "")
            )
            self._rules.store(info.name, known, size, limits.BUCKET_CACHE_ENTRIES)
        return known

    async def _parse_access_rules(self, info: BucketInfo, deadline: float) -> BucketAccessRules:
        text = info.settings.get(POLICY)
        policy, public = None, False
        if text is not None:
            try:
                document = parse(text, PolicyKind.RESOURCE)
            except MalformedPolicy as error:  # written by a newer version: neither allow nor deny
                problem = f"this node cannot parse the policy of {info.name}: {error}"
                raise Unavailable(problem) from error
            ids = await principal_ids.resolve_principal_ids(
                self._store, self._identity, info, document, deadline
            )
            policy, public = compile_policy(bind_principal_ids(document, ids)), is_public(document)
        return BucketAccessRules(
            generation=info.generation,
            created=repr(info.created_s),
            owner=info.owner,
            ownership=get_object_ownership(info.settings),
            acl=info.settings.get(ACL, ""),
            policy=policy,
            policy_is_public=public,
            cors_rules=_parse_stored_cors(info.settings.get(CORS)),
            blocked=parse_public_access_block(info.settings.get(PUBLIC_ACCESS_BLOCK, "")),
            requester_pays=requester_pays.is_enabled(info.settings),
        )

    async def cors_headers(self, request: Request) -> list[tuple[bytes, bytes]]:
        origin = request.headers["origin"]
        if cors.presigned_url_allows_origin(request.query, origin):
            return cors.PRESIGNED_RULE.response_headers(origin, ())
        rules = await self.load_access_rules(request)
        method = request.headers.get("access-control-request-method") or request.method
        requested = cors.parse_requested_headers(request.headers)
        rule = cors.find_matching_rule(rules.cors_rules, origin, method, requested)
        return [] if rule is None else rule.response_headers(origin, requested)

    async def authorize(
        self, request: Request, action: str, bucket: str, key: str | None, version: str | None
    ) -> None:
        caller = request.caller
        assert caller is not None, "authentication comes first"
        if caller.is_root:
            return
        if version is None:
            version = get_requested_version(request)
        target = TargetResource(bucket, key, version)
        rules = NO_RULES
        if action not in _WITHOUT_BUCKET:
            if bucket == request.bucket:
                info = await request.load_bucket_info()
            else:
                info = await self._store.get_cached_bucket(bucket, deadline=request.deadline)
            rules = await self.access_rules_from_info(info, deadline=request.deadline)
        charged = (
            rules.requester_pays
            and requester_pays.is_chargeable(request, key)
            and self._is_outside_owner_account(caller, rules.owner)
        )
        if charged:
            requester_pays.require_payer_header(request)
        if await self._is_allowed(request, rules, action, target):
            if action in POLICY_ACTIONS and self._is_outside_owner_account(caller, rules.owner):
                # Another account that could change the policy would effectively own the bucket.
                raise CodedError(
                    "MethodNotAllowed",
                    "The specified method is not allowed against this resource: only the "
                    "account that owns a bucket can manage its policy.",
                    Method=request.method,
                )
            if charged:
                requester_pays.add_request_charged_header(request)
            return
        if action in _BY_OBJECT_ACL and target.key is not None and not _is_object_write(request):
            # A caller who may list the key may learn that it does not exist.
            listing = as_listing_of(request, target.key)
            if await self._is_allowed(listing, rules, "s3:ListBucket", TargetResource(bucket)):
                await self._head_object(target, request.deadline)  # raises NoSuchKey
        if action == "s3:CreateBucket" and caller.principal.kind is PrincipalKind.USER:
            await self._report_own_bucket(request, target)
        raise AuthError("AccessDenied", "Access Denied")

    async def _report_own_bucket(self, request: Request, target: TargetResource) -> None:
        """Answers a bucket key's CreateBucket here, because the handler could create a bucket that was just deleted."""
        try:
            info = await self._store.get_cached_bucket(target.bucket, deadline=request.deadline)
        except NoSuchBucket:
            return
        rules = replace(NO_RULES, created=repr(info.created_s))
        if await self._is_allowed(request, rules, "s3:CreateBucket", target):
            raise already_owned_error(target.bucket)

    async def authorize_missing_key(self, request: Request, bucket: str, key: str) -> None:
        """Raises AuthError unless the caller may list the key, and so may learn that it is missing."""
        assert request.caller is not None, "authentication comes first"
        if not request.caller.is_root:
            await self.authorize(as_listing_of(request, key), "s3:ListBucket", bucket, None, None)

    async def authorize_during_bucket_creation(self, request: Request, action: str) -> None:
        await self.authorize_without_bucket(request, action, request.bucket)

    async def authorize_without_bucket(self, request: Request, action: str, bucket: str) -> None:
        """Evaluates only the caller's own policies, for a bucket that does not exist or for all buckets ("")."""
        caller = request.caller
        assert caller is not None, "authentication comes first"
        target = TargetResource(bucket)
        if not caller.is_root and not await self._is_allowed(request, NO_RULES, action, target):
            raise AuthError("AccessDenied", "Access Denied")

    async def may_read_object(
        self,
        request: Request,
        action: str,
        bucket: str,
        key: str,
        version: str,
        record: Record | None,
    ) -> bool:
        """Returns whether a read is allowed. `record` saves a lookup if tags or the ACL matter."""
        assert request.caller is not None
        if request.caller.is_root:
            return True
        info = await self._store.get_cached_bucket(bucket, deadline=request.deadline)
        rules = await self.access_rules_from_info(info, deadline=request.deadline)
        target = TargetResource(bucket, key, version, record)
        return await self._is_allowed(request, rules, action, target)

    async def may_list_objects(self, request: Request, info: BucketInfo) -> bool:
        assert request.caller is not None
        if request.caller.is_root:
            return True
        rules = await self.access_rules_from_info(info, deadline=request.deadline)
        return await self._is_allowed(request, rules, "s3:ListBucket", TargetResource(info.name))

    async def is_bucket_visible(self, request: Request, info: BucketInfo) -> bool:
        """Returns whether MinIO shows the bucket to a caller who may not list all buckets."""
        rules = await self.access_rules_from_info(info, deadline=request.deadline)
        for action in ("s3:ListBucket", "s3:GetBucketLocation"):
            if await self._is_allowed(request, rules, action, TargetResource(info.name)):
                return True
        return False

    async def require_bucket_owner_account(self, request: Request) -> None:
        """Raises AuthError unless the caller belongs to the bucket owner's account, regardless of policies."""
        caller = request.caller
        assert caller is not None
        rules = await self.load_access_rules(request)
        if not caller.is_root and self._is_outside_owner_account(caller, rules.owner):
            raise AuthError("AccessDenied", "Access Denied")

    async def check_expected_owner(self, request: Request, bucket: str, expected: str) -> None:
        info = await self._store.head_bucket(bucket, deadline=request.deadline)
        account = self._identity.get_account_id(info.owner)
        if expected not in (account, owner_display_name(info.owner), canonical_id(info.owner)):
            raise AuthError("AccessDenied", "Access Denied")

    async def _is_allowed(
        self, request: Request, rules: BucketAccessRules, action: str, target: TargetResource
    ) -> bool:
        caller, owner = request.caller, rules.owner
        assert caller is not None
        if self._pacer.paused_until and not request.is_recheck:
            await self._pacer.wait_for_turn(
                self._get_parties(caller, owner), request.services.clock
            )
        acls_enabled = rules.acls_enabled
        if acls_enabled and action in _BY_OBJECT_ACL and not _describes_new_object(request, action):
            record = await self._find_object_record(request, action, target)
            if record is not None:
                owner, target = record.owner or owner, replace(target, record=record)
        decision = await self._evaluate_policies(request, rules, action, target, owner)
        if (
            decision is Decision.ALLOW
            and owner != rules.owner
            and self._is_outside_owner_account(caller, rules.owner)
            and not self._is_outside_owner_account(caller, owner)
        ):
            # Another account's bucket policy cannot give a caller the objects of the caller's own account.
            own = replace(rules, policy=None)
            decision = await self._evaluate_policies(request, own, action, target, owner)
        if decision is Decision.ALLOW:
            restricted = rules.policy_is_public and "RestrictPublicBuckets" in rules.blocked
            return not (restricted and self._is_outside_owner_account(caller, rules.owner))
        if decision is not Decision.IMPLICIT_DENY or not acls_enabled:
            return False
        return await self._is_allowed_by_acl(request, rules, action, target, owner)

    async def _is_allowed_by_acl(
        self,
        request: Request,
        rules: BucketAccessRules,
        action: str,
        target: TargetResource,
        owner: str,
    ) -> bool:
        """Evaluates an ACL grant like the equivalent bucket policy, so that the caller's own policies still count."""
        caller = request.caller
        assert caller is not None

        async def allows(
            grantees: frozenset[str], policy: CompiledPolicy | None, resource_owner: str
        ) -> bool:
            if not await self._is_granted_by_acl(request, rules, action, target, grantees):
                return False
            granted = replace(rules, policy=policy)
            decision = await self._evaluate_policies(
                request, granted, action, target, resource_owner
            )
            return decision is Decision.ALLOW

        if not caller.anonymous:
            # A grant to an account reaches its users and roles only through their own policies.
            policy = _ACL_AS_POLICY if caller.owns_created_objects else None
            if await allows(frozenset({canonical_id(request.owner)}), policy, ""):
                return True
        groups = frozenset({acl.ALL_USERS}) if caller.anonymous else acl.PUBLIC
        return "IgnorePublicAcls" not in rules.blocked and await allows(
            groups, _ACL_AS_POLICY, owner
        )

    def _get_parties(self, caller: Caller, owner: str) -> Parties:
        account = "" if caller.anonymous else caller.principal.account
        return account, self._identity.get_account_id(owner)

    def _is_outside_owner_account(self, caller: Caller, owner: str) -> bool:
        """Returns whether the caller is anonymous or belongs to an account other than the owner's."""
        account_of = self._identity.get_account_id
        return caller.anonymous or account_of(caller.owner) != account_of(owner)

    async def _evaluate_policies(
        self,
        request: Request,
        rules: BucketAccessRules,
        action: str,
        target: TargetResource,
        owner: str,
    ) -> Decision:
        """Evaluates the policies. `owner` owns the resource, which may be an object written by another account."""
        context: dict[str, Any] = {**request.context, BUCKET_CREATED: rules.created}
        if rules.owner:
            account = self._identity.get_account_id(rules.owner)
            context |= {"aws:ResourceAccount": account, "s3:ResourceAccount": account}
        if target.key is not None:
            context[OBJECT_TAGS] = UNREAD
            if target.version:
                context[VERSION_ID] = UNREAD
        if action == "s3:PutObjectRetention" and _is_object_write(request):
            default = default_encryption(await request.load_bucket_info())
            context[DEFAULT_ENCRYPTION] = () if default is None else default.method

        caller, arn, policy = request.caller, target.arn, rules.policy
        assert caller is not None
        now = request.services.clock.monotonic

        def evaluate() -> Decision:
            keys = context | request.effect_keys | dict.fromkeys(request.unread_keys, UNREAD)
            began = now()
            try:
                return self._identity.evaluate_policies(
                    caller, action, arn, keys, resource_policy=policy, owner=owner
                )
            finally:
                if (spent_s := now() - began) > EXPENSIVE_S:
                    self._pacer.charge(self._get_parties(caller, rules.owner), spent_s, now())

        for _ in range(3):  # the stored tags, the version's ids and the inherited keys
            try:
                return evaluate()
            except KeyNotRead as needed:
                if request.is_forecast:
                    raise
                if needed.key.startswith(OBJECT_TAGS):
                    del context[OBJECT_TAGS]
                    context |= existing_tag_keys(
                        await self._find_object_record(request, action, target)
                    )
                elif needed.key == VERSION_ID.lower():
                    context[VERSION_ID] = await self._find_version_ids(target, request.deadline)
                else:
                    await read_inherited_keys(request)
        return evaluate()

    async def _find_version_ids(self, target: TargetResource, deadline: float) -> tuple[str, ...]:
        record = target.record or await self._store.find_version(
            target.bucket, target.key or "", target.version, deadline=deadline
        )
        return spell_version(target.version, record)

    async def _is_granted_by_acl(
        self,
        request: Request,
        rules: BucketAccessRules,
        action: str,
        target: TargetResource,
        callers: frozenset[str],
    ) -> bool:
        owner_id = canonical_id(rules.owner)
        if action == "s3:DeleteObjectVersion":  # versions protect the owner from other writers
            callers &= {owner_id}
        permission = _BY_BUCKET_ACL.get(action, "")
        if _describes_new_object(request, action):
            permission = "WRITE"  # the writer owns the new object and may set its ACL and tags
        if permission:
            return acl.grants_permission(rules.acl, owner_id, permission, callers)
        if target.key is None or action not in _BY_OBJECT_ACL:
            return False
        record = await self._find_object_record(request, action, target)
        if record is None:
            return False
        text, owner = record.system.get(ACL, ""), record.owner or rules.owner
        return acl.grants_permission(text, canonical_id(owner), _BY_OBJECT_ACL[action], callers)

    async def _find_object_record(
        self, request: Request, action: str, target: TargetResource
    ) -> Record | None:
        if target.record is not None:
            return target.record
        permission = action, target.bucket, target.key or "", target.version
        if permission not in request.decided_by_record:
            request.decided_by_record += (permission,)
        try:
            return await self._head_object(target, request.deadline)
        except NoSuchKey, NoSuchVersion, IsDeleteMarker:
            return None

    async def _head_object(self, target: TargetResource, deadline: float) -> Record:
        return await self._store.head(
            target.bucket, target.key or "", version=target.version, deadline=deadline
        )


def already_owned_error(bucket: str) -> CodedError:
    return CodedError(
        "BucketAlreadyOwnedByYou",
        "Your previous request to create the named bucket succeeded and you already own it.",
        BucketName=bucket,
    )


def _is_object_write(request: Request) -> bool:
    return request.operation is not None and request.operation.action == "s3:PutObject"


def _describes_new_object(request: Request, action: str) -> bool:
    """Returns whether the action is about the object being written. A copy also reads an existing one."""
    return action in ("s3:PutObjectAcl", "s3:PutObjectTagging") and _is_object_write(request)


def _parse_stored_cors(text: str | None) -> tuple[cors.CorsRule, ...]:
    if text is None:
        return ()
    return cors.parse_cors_rules(xml_bodies.parse_xml(text.encode(), "CORSConfiguration"))


def get_object_ownership(settings: Mapping[str, str]) -> str:
    """Returns the bucket's Object Ownership setting, which is WRITER after the controls were deleted.

    "" means never set. It behaves like ENFORCED but accepts the ACL "private", which many clients always send.
    """
    if OWNERSHIP not in settings:
        return ""
    return settings[OWNERSHIP].partition("<ObjectOwnership>")[2].partition("<")[0] or WRITER


def parse_public_access_block(text: str) -> frozenset[str]:
    return frozenset(_TRUE.findall(text))
