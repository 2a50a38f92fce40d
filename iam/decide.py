"""Authorizes a principal's request by combining all the policies in the directory that apply to it.

    an explicit deny in any policy             denies
    a principal in the resource's account      needs an allow in its own policies, or one in the resource's that
                                               does more than name the account
    a principal in another account             needs an allow in both
    a permissions boundary or session policy   must each allow too, unless a resource policy in the same
                                               account names that exact user or session
    an access key's own policy                 must always allow too
    the policy of a session without a role     likewise, even for root

A signed-in person has the policies of their `SignIn`, and those of the user who holds their keys (``own_keys``). An
LDAP user also has those of their DN and of their groups' DNs (``ldap_mappings``).

Whatever the policies say, a credential cannot perform an action by which it would exceed its own limits
(``delegation``).

Policies do not apply to root, so they cannot lock out every user. An account's owner may do anything in the account
except cluster actions, and can always manage its own buckets' policies. ROOT_ACTIONS need root's own password.

Source: "Policy evaluation logic", "Cross-account policy evaluation logic" and "Permissions for GetSessionToken" in
the IAM user guide.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import chain, compress
from operator import attrgetter
from typing import NamedTuple

from .actions import ROOT_ACTIONS
from .canonical import format_iso_date
from .delegation import find_refusal, find_role_refusal
from .document import Document
from .evaluate import (
    CompiledPolicy,
    Decision,
    Request,
    evaluate,
    evaluate_minio_permissions,
    has_matching_allow,
    load_policy,
)
from .ids import load_trust_policy
from .ldap_users import GROUPS_KEY, list_mappings
from .minio.requests import REQUEST_DETAILS
from .model import (
    ANONYMOUS,
    BUILT_IN_POLICIES,
    Credential,
    Directory,
    Principal,
    PrincipalKind,
    Role,
    Tags,
    User,
    canonical_id,
    iam_arn,
    principal_id,
)
from .own_keys import SELF_SERVICE_POLICY, may_manage_own_keys
from .patterns import ContextValue
from .public import ANONYMOUS_ACCOUNT
from .session import LDAP, Session, SignIn
from .sized_cache import NameCache

OWN_KEPT = 4096  # principals whose policies and condition keys are cached per directory
CLUSTER_ACTIONS = ("admin:", "organizations:", "kms:")  # for the default account only
POLICY_ACTIONS = frozenset({"s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"})

AnyPolicy = Document | CompiledPolicy

_PRINCIPAL_KEYS = frozenset(
    {
        "aws:principaltype",
        "aws:username",
        "aws:userid",
        "aws:principalarn",
        "aws:principalaccount",
        "aws:tokenissuetime",
        "aws:federatedprovider",
        "aws:multifactorauthpresent",
        "aws:multifactorauthage",
        "aws:principalisawsservice",
        "aws:viaawsservice",
        "ldap:user",
        "ldap:username",
        "ldap:groups",
    }
)


_EMPTY = Directory()
_HOLDER_ID = "holdfast:holder-id"  # by which a resource policy names a signed-in person
_PRINCIPAL_TAG = "aws:principaltag/"
# No AWS service makes requests on a user's behalf here.
_BY_NO_SERVICE: dict[str, ContextValue] = {
    "aws:PrincipalIsAWSService": "false",
    "aws:ViaAWSService": "false",
}


def find_credential(directory: Directory, access_key_id: str) -> Credential | None:
    """Returns the credential of an enabled user's active key, or None. Root's key is not in the directory."""
    return directory.credential_index.get(access_key_id)


def authorize(
    directory: Directory,
    principal: Principal,
    request: Request,
    *,
    resource_policy: AnyPolicy | None = None,
    owner: str = "",
) -> Decision:
    """Evaluates a principal's request. ``owner`` owns the resource; "" means the principal's account.

    The principal's condition keys (such as aws:username) are set here and override any in the request.
    """
    if find_refusal(principal, request.action):
        return Decision.EXPLICIT_DENY
    if request.action.lower() in ROOT_ACTIONS:
        has_password = principal.is_root and principal.session is None
        return Decision.ALLOW if has_password else Decision.IMPLICIT_DENY
    session_policy = _policy_of_own_session(principal)
    if principal.kind is PrincipalKind.ROOT and not session_policy:
        return Decision.ALLOW
    found = _get_cached_policies(directory, principal)
    if found is None:
        return Decision.IMPLICIT_DENY
    account = directory.get_account_id(owner) if owner else principal.account
    same_account = account == principal.account
    is_owner = principal.kind is PrincipalKind.OWNER and not session_policy
    if is_owner and request.action in POLICY_ACTIONS and same_account:
        return Decision.ALLOW
    resource = [] if resource_policy is None else [resource_policy]
    limits = _collect_restricting_policies(directory, principal, found)
    of_credential = _load_credential_policies(principal)
    minio = any(map(_is_minio, chain(of_credential, found.policies, resource, *limits)))
    resolved = _add_principal_condition_keys(principal, request, found.keys, account, minio=minio)

    def decide(asked: Request) -> Decision:
        if of_credential and not _all_allow(of_credential, asked):
            return Decision.EXPLICIT_DENY  # neither an ACL nor a bucket policy can override this
        decision = combine_policies(
            asked, found.policies, limits, resource, principal=principal, same_account=same_account
        )
        if (
            decision is Decision.ALLOW
            and principal.account != directory.account
            and asked.action.lower().startswith(CLUSTER_ACTIONS)
        ):
            return Decision.IMPLICIT_DENY
        return decision

    # All policies must allow the same MinIO permission.
    return evaluate_minio_permissions(resolved, decide) if minio else decide(resolved)


def has_minio_policy(directory: Directory, principal: Principal) -> bool:
    found = _get_cached_policies(directory, principal)
    return found is not None and any(
        map(_is_minio, chain(_load_credential_policies(principal), found.policies))
    )


def list_identity_policies(directory: Directory, principal: Principal) -> list[str]:
    """Returns the documents that grant the principal's permissions, without those that only limit them."""
    found = _get_cached_policies(directory, principal)
    return [] if found is None else [policy.text for policy in found.policies]


def combine_policies(
    resolved: Request,
    policies: Sequence[CompiledPolicy],
    limits: Sequence[Sequence[CompiledPolicy]],
    resource: Sequence[AnyPolicy],
    *,
    principal: Principal,
    same_account: bool,
) -> Decision:
    """Combines identity policies, ``limits`` (the boundary and the session policies) and a resource policy."""
    if resolved.action.lower() in ROOT_ACTIONS:  # the policy simulator starts here
        return Decision.IMPLICIT_DENY
    limited = [evaluate(limit, resolved) for limit in limits]
    if Decision.EXPLICIT_DENY in limited:
        return Decision.EXPLICIT_DENY
    decision = evaluate([*policies, *resource], resolved)
    if decision is not Decision.ALLOW or principal.kind is PrincipalKind.ANONYMOUS:
        return decision
    is_limited = Decision.IMPLICIT_DENY in limited
    by_identity = not is_limited and (not resource or has_matching_allow(policies, resolved))
    if same_account:
        allowed = by_identity or _grants_directly(resource, principal, resolved, exact=is_limited)
    else:
        allowed = by_identity and has_matching_allow(resource, resolved)
    return Decision.ALLOW if allowed else Decision.IMPLICIT_DENY


def may_assume_role(
    directory: Directory,
    principal: Principal,
    account: str,
    role: Role,
    context: Mapping[str, ContextValue],
    action: str = "sts:AssumeRole",
) -> bool:
    """Returns whether the trust policy and the principal's own policies allow it to assume the role.

    Within one account, a trust policy that names the principal is sufficient. One that names the account delegates
    the decision to that account's policies.
    """
    if find_role_refusal(principal):
        return False
    if principal.kind is PrincipalKind.ROOT:
        return True
    found = _get_cached_policies(directory, principal)
    if found is None:
        return False
    arn = iam_arn(account, "role", role.name, role.path)
    request = Request(action, arn, {**context, "aws:ResourceAccount": account})
    resolved = _add_principal_condition_keys(principal, request, found.keys, account)
    trust = [load_trust_policy(role.trust, role.principals or ())]
    if evaluate(trust, resolved) is not Decision.ALLOW:
        return False
    own = authorize(directory, principal, request)
    if own is not Decision.IMPLICIT_DENY:
        return own is Decision.ALLOW
    if principal.account != account:
        return False
    is_limited = any(
        evaluate(each, resolved) is not Decision.ALLOW
        for each in _collect_restricting_policies(directory, principal, found)
    )
    return _grants_directly(trust, principal, resolved, exact=is_limited)


def allows_anonymous_request(resource_policy: AnyPolicy, request: Request) -> bool:
    decision = authorize(_EMPTY, ANONYMOUS, request, resource_policy=resource_policy)
    return decision is Decision.ALLOW


# ---- helpers ------------------------------------------------------------------------------------


def _describes_request(name: str) -> bool:
    """Returns whether the name is that of a condition key, and not of one that describes the principal."""
    return (
        name not in REQUEST_DETAILS
        and name.lower() not in _PRINCIPAL_KEYS
        and not name.lower().startswith(_PRINCIPAL_TAG)
    )


_describes_request_cached = NameCache(_describes_request).__getitem__
_is_minio = attrgetter("minio")


def _add_principal_condition_keys(
    principal: Principal,
    request: Request,
    own: dict[str, ContextValue],
    account: str,
    *,
    minio: bool = False,
) -> Request:
    """Returns the request with the principal's condition keys, replacing any it had. ``account`` owns the resource.

    With ``minio``, it keeps the REQUEST_DETAILS.
    """
    given = request.context
    context: dict[str, ContextValue] = {"aws:ResourceAccount": account}
    if request.action.startswith("s3:"):
        context["s3:ResourceAccount"] = account
    context.update(compress(given.items(), map(_describes_request_cached, given)))
    if principal.session is not None or principal.mfa_s:
        context["aws:MultiFactorAuthPresent"] = "true" if principal.mfa_s else "false"
    if principal.mfa_s and isinstance(now_s := given.get("aws:EpochTime"), str):
        context["aws:MultiFactorAuthAge"] = str(max(0, int(now_s) - int(principal.mfa_s)))
    context |= own
    if minio:
        for name in REQUEST_DETAILS.intersection(given):
            context[name] = given[name]
    identifier = str(own.get(_HOLDER_ID) or own.get("aws:userid", ""))
    of_role = principal.kind is PrincipalKind.ROLE
    return Request(
        request.action,
        request.resource,
        context,
        principal.arn,
        canonical_id=canonical_id(principal.owner) if principal.owner else "",
        role=str(own["aws:PrincipalArn"]) if of_role else "",
        principal_id=identifier,
        role_id=identifier.partition(":")[0] if of_role else "",
    )


class PrincipalPolicies(NamedTuple):
    """A principal's identity policies, condition keys and permissions boundary."""

    policies: tuple[CompiledPolicy, ...]
    keys: dict[str, ContextValue]  # condition keys
    boundary: tuple[CompiledPolicy, ...] = ()  # none or one


def _get_cached_policies(directory: Directory, principal: Principal) -> PrincipalPolicies | None:
    """Returns the principal's policies and condition keys, or None if it was deleted or disabled.

    Every request needs them, so they are cached for each version of the directory.
    """
    session = principal.session
    name = principal.arn if session is None else session.access_key_id
    if (sign_in := principal.sign_in) is not None:
        # A person has a sign-in for each provider, and a request may outlast the one that it began with.
        name += f" {sign_in.provider} {sign_in.issued_s} {sign_in.verified_s}"
    found: PrincipalPolicies | None = directory.principal_policies_cache.get(name)
    if found is None:
        found = _collect_policies(directory, principal)
        if found is not None:
            size = sum(policy.size_bytes for policy in (*found.policies, *found.boundary))
            directory.principal_policies_cache.store(name, found, size, OWN_KEPT)
    return found


def _collect_policies(directory: Directory, principal: Principal) -> PrincipalPolicies | None:
    kind = principal.kind
    if kind is PrincipalKind.ANONYMOUS:
        own = {"aws:PrincipalType": kind.value, "aws:PrincipalAccount": ANONYMOUS_ACCOUNT}
        return PrincipalPolicies((), {**own, **_BY_NO_SERVICE})
    identities = directory.directories_by_account.get(principal.account)
    if identities is None:
        return None
    keys: dict[str, ContextValue] = {
        "aws:PrincipalType": kind.value,
        "aws:PrincipalArn": principal.arn,
        "aws:PrincipalAccount": principal.account,
        **_BY_NO_SERVICE,
    }
    if principal.session is not None:
        keys["aws:TokenIssueTime"] = format_iso_date(principal.session.issued_s)
    if principal.sign_in is not None:
        return _collect_sign_in_policies(identities, principal, principal.sign_in, keys)
    if kind is PrincipalKind.USER:
        user = identities.user_index.get(principal.name)
        if user is None or not user.enabled:
            return None
        identifier = principal_id(principal.account, user)
        keys |= {"aws:username": user.name, "aws:userid": identifier}
        keys |= _tag_condition_keys(user.tags)
        boundary = _load_permissions_boundary(identities, user)
        return PrincipalPolicies(identities.compiled_policies(user), keys, boundary)
    if kind in (PrincipalKind.OWNER, PrincipalKind.ROOT):
        keys |= {"aws:PrincipalType": "Account", "aws:userid": principal.account}
        return PrincipalPolicies(_ALL, keys)
    session = principal.session
    role = identities.role_index.get(session.role) if session is not None else None
    if session is None or role is None or role.created_s != session.role_created_s:
        return None
    keys |= {
        "aws:PrincipalArn": iam_arn(principal.account, "role", role.name, role.path),
        "aws:userid": f"{principal_id(principal.account, role)}:{session.name}",
        **_tag_condition_keys(role.tags),
        **session.claims,
    }
    boundary = _load_permissions_boundary(identities, role)
    return PrincipalPolicies(identities.compiled_policies(role), keys, boundary)


def _collect_sign_in_policies(
    identities: Directory, principal: Principal, sign_in: SignIn, keys: dict[str, ContextValue]
) -> PrincipalPolicies | None:
    is_ldap = sign_in.provider == LDAP
    mappings = list_mappings(identities, sign_in) if is_ldap else []
    names = chain(sign_in.policies, *(mapping.policies for mapping in mappings))
    named = (
        identities.policy_index.get(name) or principal.default_policies.get(name)
        for name in dict.fromkeys(names)
    )
    documents = [policy.document for policy in named if policy is not None]
    documents += (policy.document for mapping in mappings for policy in mapping.inline)
    if may_manage_own_keys(principal):
        documents.append(SELF_SERVICE_POLICY)
    policies = tuple(map(load_policy, documents))
    keys |= {name: value for name, value in sign_in.claims.items() if value != ()}
    # Not an LDAP user's login name, which an IAM user may have too.
    keys |= {"aws:username": sign_in.user, "aws:userid": sign_in.user}
    if groups := sign_in.claims.get(GROUPS_KEY if is_ldap else "jwt:groups"):
        keys["aws:groups"] = groups  # as at MinIO
    holder = identities.user_index.get(sign_in.user)
    if holder is None:
        return PrincipalPolicies(policies, keys)
    if not holder.enabled:
        return None
    keys |= {
        **_tag_condition_keys(holder.tags),
        _HOLDER_ID: principal_id(principal.account, holder),
    }
    boundary = _load_permissions_boundary(identities, holder)
    return PrincipalPolicies(policies + identities.compiled_policies(holder), keys, boundary)


def _load_permissions_boundary(
    identities: Directory, holder: User | Role
) -> tuple[CompiledPolicy, ...]:
    name = holder.boundary
    return (load_policy(identities.policy_index[name].document),) if name else ()


def _tag_condition_keys(tags: Tags) -> dict[str, ContextValue]:
    return {f"aws:PrincipalTag/{name}": value for name, value in tags}


_ALL = (load_policy(BUILT_IN_POLICIES["admin"].document),)


def _grants_directly(
    resource: Sequence[AnyPolicy], principal: Principal, resolved: Request, *, exact: bool
) -> bool:
    """Returns whether the resource policy allows the principal itself, instead of delegating to its account.

    With ``exact``, it must name the user or session, not its role or "*". Deny statements are left to the caller,
    because a NotPrincipal would misjudge a request that hides its role and account.
    """
    canonical = resolved.canonical_id if principal.owns_created_objects else ""
    named = replace(resolved, canonical_id=canonical, direct=True, exact=exact)
    return has_matching_allow(resource, named)


def _all_allow(policies: Sequence[CompiledPolicy], resolved: Request) -> bool:
    return all(evaluate([policy], resolved) is Decision.ALLOW for policy in policies)


def _load_credential_policies(principal: Principal) -> list[CompiledPolicy]:
    """Returns the policies of the access key and of a session that was derived from it."""
    if not principal.key_policy and principal.session is None:
        return []
    texts = (principal.key_policy, _policy_of_own_session(principal))
    return [load_policy(text) for text in texts if text]


def _policy_of_own_session(principal: Principal) -> str:
    session = principal.session
    return session.policy if session is not None and not session.role else ""


def _collect_restricting_policies(
    directory: Directory, principal: Principal, own: PrincipalPolicies
) -> list[Sequence[CompiledPolicy]]:
    limits: list[Sequence[CompiledPolicy]] = [own.boundary] if own.boundary else []
    session = principal.session
    if session is not None and session.has_session_policies:
        limits.append(_load_session_policies(directory, principal, session))
    return limits


def _load_session_policies(
    directory: Directory, principal: Principal, session: Session
) -> list[CompiledPolicy]:
    index = directory.directories_by_account[principal.account].policy_index
    named = filter(None, map(index.get, session.policies))
    texts = [p.document for p in named if session.is_session_policy(p.name, p.created_s)]
    return [load_policy(text) for text in (session.policy, *texts) if text]


# Former names, kept for code that imports them.
Own = PrincipalPolicies
lookup = find_credential
may_assume = may_assume_role
is_public = allows_anonymous_request
