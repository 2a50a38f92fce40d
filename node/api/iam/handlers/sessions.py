"""STS actions: caller identity and temporary credentials."""

from __future__ import annotations

import msgspec

from iam import decide, delegation
from iam.document import PolicyKind
from iam.errors import AuthError
from iam.evaluate import Decision, Request, evaluate, load_policy
from iam.model import Directory, PrincipalKind, Role, iam_arn, principal_id
from iam.patterns import UNVERIFIED, any_unverified
from iam.session import MAX_TOKEN_BYTES, Session
from iam.strict_validation import parse_submitted_policy
from node.api.iam import responses
from node.api.iam.errors import IamApiError
from node.api.iam.handlers import mfa
from node.api.iam.handlers.oidc_providers import provider_arn
from node.api.iam.handlers.policies import policy_by_arn
from node.api.iam.responses import Element
from node.api.iam.types import IamRequest, request_tag_condition_keys, resource_tag_condition_keys
from node.services.identity.openid import NO_USERINFO, SESSION_TAGS, Claims, UserInfo
from node.services.identity.sessions import assumed_role_arn

_HOUR_S = 3600  # maximum session duration for root and for role chaining
_TAG = "aws:PrincipalTag/"
_DEFAULT_TOKEN_S = 12 * _HOUR_S
# The keys, normalized, through which a trust policy sees the session tags of a token.
_REQUESTED_TAGS = ("aws:requesttag/", "aws:tagkeys", "sts:transitivetagkeys")


async def get_caller_identity(call: IamRequest) -> Element:
    principal = call.caller.principal
    identities, user_id = call.account_directory, principal.account
    if principal.kind is PrincipalKind.USER:
        user_id = principal_id(identities.account, identities.user_index[principal.name])
    elif principal.kind is PrincipalKind.SIGNED_IN:
        user_id = principal.name
    elif principal.kind is PrincipalKind.ROLE and principal.session is not None:
        role = identities.role_index[principal.session.role]
        user_id = _assumed_role_id(identities, role, principal.session.name)
    return {"UserId": user_id, "Account": principal.account, "Arn": principal.arn}


async def get_session_token(call: IamRequest) -> Element:
    principal = call.caller.principal
    if principal.session is not None:
        raise IamApiError("AccessDenied", "Cannot call GetSessionToken with session credentials")
    duration_s = call.get("DurationSeconds", _DEFAULT_TOKEN_S)
    if principal.kind is not PrincipalKind.USER:
        duration_s = min(duration_s, _HOUR_S)
    session, token = await call.identity.token_service.issue_for_caller(
        call.caller, duration_s, mfa_s=await mfa.verify_code(call), deadline=call.deadline
    )
    return {"Credentials": render_credentials(session, token)}


async def assume_role(call: IamRequest) -> Element:
    account, role = find_role(call.directory, call["RoleArn"])
    context = {**call.context, "sts:RoleSessionName": call["RoleSessionName"]}
    context["sts:DurationSeconds"] = str(call.get("DurationSeconds", _HOUR_S))
    if call.get("ExternalId"):
        context["sts:ExternalId"] = call["ExternalId"]
    tags, transitive = _merge_session_tags(call)
    context |= _assume_role_condition_keys(role, tags, transitive)
    principal, mfa_s = call.caller.principal, await mfa.verify_code(call)
    if mfa_s:
        principal = msgspec.structs.replace(principal, mfa_s=mfa_s)
    if role is None or not all(
        decide.may_assume_role(call.directory, principal, account, role, context, action)
        for action in _actions_to_authorize("sts:AssumeRole", tags)
    ):
        # The error does not reveal whether the role exists, since it may belong to another account.
        reason = delegation.find_role_refusal(principal)
        raise IamApiError(
            "AccessDenied",
            f"User: {principal.arn} is not authorized to perform: sts:AssumeRole on resource: "
            f"{call['RoleArn']}{reason and f' because {reason}'}",
        )
    longest_s = _HOUR_S if principal.session else role.max_session_s
    claims = _principal_tag_condition_keys(tags)
    if principal.session and SESSION_TAGS in principal.session.claims.get(UNVERIFIED, ()):
        claims[UNVERIFIED] = (SESSION_TAGS,)  # any of the unknown tags may be transitive
    return _issue_role_session(call, account, role, longest_s, claims, mfa_s, transitive)


async def assume_role_with_web_identity(
    call: IamRequest, userinfo: UserInfo = NO_USERINFO
) -> Element:
    """Only the console has `userinfo`: an STS request carries no access token with which to read it."""
    account, role = find_role(call.directory, call["RoleArn"])
    identities = call.directory.directories_by_account.get(account)
    token = await call.issuers.verify(
        call["WebIdentityToken"],
        identities.provider_index if identities is not None else {},
        userinfo,
        deadline=call.deadline,
    )
    provider = provider_arn(account, token.provider)
    claims = {**token.conditions, "aws:FederatedProvider": provider}
    context = {**call.context, **claims, "sts:RoleSessionName": _get_session_name(call)}
    context |= _assume_role_condition_keys(role, token.tags, token.transitive)
    if role is not None and token.unknown:
        _require_tested_claims(role, token.unknown, userinfo.failure)
    if role is None or not all(
        evaluate(
            [load_policy(role.trust, PolicyKind.TRUST)],
            Request(action, call["RoleArn"], context, provider, "Federated"),
        )
        is Decision.ALLOW
        for action in _actions_to_authorize("sts:AssumeRoleWithWebIdentity", token.tags)
    ):
        raise IamApiError("AccessDenied", "Not authorized to perform sts:AssumeRoleWithWebIdentity")
    claims |= _principal_tag_condition_keys(token.tags)
    return {
        **_issue_role_session(
            call, account, role, role.max_session_s, claims, transitive=token.transitive
        ),
        "SubjectFromWebIdentityToken": token.subject,
        "Audience": token.audience,
        "Provider": token.provider.name,
    }


# ---- helpers -------------------------------------------------------------------------------------


def find_role(directory: Directory, arn: str) -> tuple[str, Role | None]:
    account = arn.split(":")[4] if arn.count(":") >= 5 else ""
    identities = directory.directories_by_account.get(account)
    role = identities.role_index.get(arn.rpartition("/")[2]) if identities is not None else None
    if role is not None and iam_arn(account, "role", role.name, role.path) != arn:
        role = None
    return account, role


def _require_tested_claims(role: Role, unknown: tuple[str, ...], failure: str) -> None:
    """Raises another error than AccessDenied, so that the console does not try a role meant for other users."""
    if SESSION_TAGS in unknown:
        unknown += _REQUESTED_TAGS
    if any_unverified(load_policy(role.trust, PolicyKind.TRUST).list_tested_keys(), unknown):
        raise AuthError(
            "IDPCommunicationError",
            f"The role {role.name} tests a claim that the ID token lacks, and the identity "
            f"provider's UserInfo endpoint could not supply it: {failure}",
        )


def _assume_role_condition_keys(
    role: Role | None, tags: Claims, transitive: tuple[str, ...]
) -> Claims:
    keys = {
        **request_tag_condition_keys(tags),
        **resource_tag_condition_keys(() if role is None else role.tags),
    }
    return {**keys, "sts:TransitiveTagKeys": transitive} if transitive else keys


def _actions_to_authorize(action: str, tags: Claims) -> tuple[str, ...]:
    return (action, "sts:TagSession") if tags else (action,)


def _merge_session_tags(call: IamRequest) -> tuple[Claims, tuple[str, ...]]:
    """Returns the new session's tags and its transitive tag keys, including those inherited from the caller."""
    session = call.caller.principal.session
    inherited_keys = () if session is None else session.transitive
    inherited = {} if session is None else {n: session.claims[_TAG + n] for n in inherited_keys}
    given: Claims = dict(call.tags)
    taken = {name.lower() for name in given} & {name.lower() for name in inherited_keys}
    if taken:
        raise IamApiError(
            "InvalidParameterValue",
            f"Inherited transitive tags cannot be overridden: {', '.join(sorted(taken))}",
        )
    wanted: tuple[str, ...] = call.get("TransitiveTagKeys") or ()
    if missing := sorted({*wanted} - {*given, *inherited_keys}):
        raise IamApiError(
            "ValidationError",
            f"TransitiveTagKeys names tags that are not set: {', '.join(missing)}",
        )
    return {**given, **inherited}, tuple(dict.fromkeys((*inherited_keys, *wanted)))


def _principal_tag_condition_keys(tags: Claims) -> Claims:
    """Returns session tags as condition keys. They override role tags of the same name."""
    return {_TAG + name: value for name, value in tags.items()}


def _get_session_name(call: IamRequest) -> str:
    return str(call.get("RoleSessionName", "web-identity"))


def _assumed_role_id(identities: Directory, role: Role, session_name: str) -> str:
    return f"{principal_id(identities.account, role)}:{session_name}"


def _issue_role_session(
    call: IamRequest,
    account: str,
    role: Role,
    longest_s: int,
    claims: Claims,
    mfa_s: float = 0.0,
    transitive: tuple[str, ...] = (),
) -> Element:
    duration_s, name = call.get("DurationSeconds", _HOUR_S), _get_session_name(call)
    if duration_s > longest_s:
        raise IamApiError(
            "ValidationError",
            "The requested DurationSeconds exceeds the MaxSessionDuration set for this role.",
        )
    identities, policy = call.directory.directories_by_account[account], call.get("Policy")
    if policy:
        parse_submitted_policy(policy)
    named = tuple(
        policy_by_arn(identities, each.get("arn", "")) for each in call.get("PolicyArns") or ()
    )
    session, token = call.identity.token_service.issue_for_role(
        account,
        role,
        name,
        duration_s,
        policy=policy,
        policies=named,
        claims=claims,
        mfa_s=mfa_s,
        transitive=transitive,
        latest_expiry_s=delegation.get_expiry(call.caller.principal),
        is_login=call.is_login,
    )
    check_token_size(token)
    return {
        "Credentials": render_credentials(session, token),
        "AssumedRoleUser": {
            "AssumedRoleId": _assumed_role_id(identities, role, name),
            "Arn": assumed_role_arn(account, role.name, name),
        },
    }


def check_token_size(token: str) -> None:
    if len(token) > MAX_TOKEN_BYTES:
        raise IamApiError(
            "PackedPolicyTooLarge",
            f"The session's policies, tags and claims (such as groups) need a session token of "
            f"{len(token)} bytes, and the limit is {MAX_TOKEN_BYTES}.",
        )


def render_credentials(session: Session, token: str) -> Element:
    return {
        "AccessKeyId": session.access_key_id,
        "SecretAccessKey": session.secret,
        "SessionToken": token,
        "Expiration": responses.format_timestamp(session.expires_s),
    }
