"""MinIO's form of AssumeRoleWithWebIdentity, for the providers in HOLDFAST_OPENID_PROVIDERS.

Without a RoleArn, a claim names the policies. With one of MinIO's role ARNs, the provider's settings do.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from iam import decide, own_keys
from iam.errors import AuthError, DirectoryError
from iam.evaluate import Decision, Request
from iam.foreign_policies import translate_policy_text
from iam.model import ACCOUNT_ID, Directory, iam_arn
from iam.session import SignIn
from node.api.iam import parameters
from node.api.iam.errors import IamApiError
from node.api.iam.handlers import sessions
from node.api.iam.responses import Element
from node.api.iam.types import ActionSpec, IamRequest
from node.base.config.openid_providers import SignOnProvider
from node.base.errors import Unavailable
from node.runtime.observe import audit
from node.services.identity import openid
from node.services.identity.stored_link import IdentitiesReadOnly

WEB_IDENTITY, CLIENT_GRANTS = "AssumeRoleWithWebIdentity", "AssumeRoleWithClientGrants"
_SHORTEST_S, _LONGEST_S = 900, 365 * 86_400
_FALLBACKS_S = (3600, _SHORTEST_S)
_RENEWALS = 100  # per HOLDFAST_OPENID_MAX_AGE at most, so that few sign-ins write to the directory
_QUORUM_TIMEOUT_S = 2.0
_WITHOUT_USER_S = 3600  # the longest session that an administrator has no user to end
_ROLE_ARN = re.compile(r"arn:minio:iam:[^:]*::role/(.+)")
_WITHOUT_EFFECT = ("RoleSessionName", "ProviderId", "TokenRevokeType", "WebIdentityRefreshToken")
_PARAMETERS = {
    "WebIdentityToken": True,
    **dict.fromkeys(("RoleArn", "Policy", "WebIdentityAccessToken"), False),
}


def names_no_iam_role(form: Mapping[str, Any]) -> bool:
    arn = form.get("RoleArn", "")
    return isinstance(arn, str) and (not arn or arn.startswith("arn:minio:"))


def parse_parameters(form: Mapping[str, Any]) -> dict[str, Any]:
    given = {n: value for n, value in form.items() if n not in _WITHOUT_EFFECT and value != ""}
    if "Token" in given:  # its name in AssumeRoleWithClientGrants
        given.setdefault("WebIdentityToken", given.pop("Token"))
    duration = given.pop("DurationSeconds", None)
    found = parameters.parse_parameters(given, _PARAMETERS)
    if duration is not None:
        parse = parameters.integer_parser(_SHORTEST_S, _LONGEST_S)
        found["DurationSeconds"] = parse("DurationSeconds", duration)
    return found


async def assume_provider_policies(call: IamRequest) -> Element:
    return await sign_in_with(call, _select_provider(call))


def _select_provider(call: IamRequest) -> SignOnProvider:
    providers, arn = call.identity.sign_on.providers.values(), call.get("RoleArn")
    if arn:
        # Any region: MinIO's is empty by default, and Holdfast's never is.
        role = _ROLE_ARN.fullmatch(arn)
        found = [p for p in providers if p.role_policies and role and p.role_id == role[1]]
        problem = f"The role {arn} is not defined."
    else:
        claimed = openid.decode_unverified(call["WebIdentityToken"])[1]
        found = [
            p for p in providers if not p.role_policies and openid.is_for(claimed, p.client_id)
        ]
        problem = (
            "The token is not for a client whose policies come from a claim. Specify a RoleArn."
        )
    if not found:
        raise IamApiError("InvalidParameterValue", problem)
    return found[0]


async def sign_in_with(
    call: IamRequest, provider: SignOnProvider, *, may_shorten: bool = False
) -> Element:
    """Issues temporary credentials, by default for as long as the token is valid.

    If a policy denies the default duration, or with `may_shorten` the requested one, a shorter one is tried.
    """
    identity, rules = call.identity, call.identity.sign_on
    claims = await call.issuers.verify_for_provider(
        call["WebIdentityToken"], call.get("WebIdentityAccessToken"), provider, call.deadline
    )
    directory, has_quorum = await _read_directory(call)
    sign_in = rules.build_sign_in(provider, claims, directory, call.now_s)
    arn = iam_arn(ACCOUNT_ID, "user", sign_in.user)
    audit.record_caller(arn, "")
    # This comes before any refusal, because the keys must also lose their rights if the person has no policy left.
    is_known = sign_in.user in directory.user_index
    if is_known:
        directory = await _record_sign_in(call, directory, sign_in, has_quorum)
    policy = translate_policy_text(call["Policy"]).text if call.get("Policy") else ""
    rules.require_policies(provider, sign_in, directory)
    wanted_s = call.get("DurationSeconds", min(claims["exp"], call.now_s + _LONGEST_S) - call.now_s)
    is_fixed = "DurationSeconds" in call.params and not may_shorten
    shorter_s = () if is_fixed else (each for each in _FALLBACKS_S if each < wanted_s)
    duration_s = _select_duration(call, directory, sign_in, (wanted_s, *shorter_s))
    # A refused stranger gets no user, or everyone at the provider could fill the directory.
    if not is_known:
        directory = await _record_sign_in(call, directory, sign_in, has_quorum)
    if (holder := directory.user_index.get(sign_in.user)) and not holder.enabled:
        raise AuthError("AccessDenied", f"The user {holder.name} ({sign_in.name}) is disabled.")
    longest_s = min(rules.max_age_s, math.inf if holder else _WITHOUT_USER_S)
    session, token = identity.token_service.issue_for_sign_in(
        sign_in, holder, min(duration_s, longest_s), policy
    )
    audit.record_caller(arn, session.access_key_id)
    sessions.check_token_size(token)
    return {
        "Credentials": sessions.render_credentials(session, token),
        "SubjectFromWebIdentityToken": claims["sub"],
        "Audience": provider.client_id,
        "Provider": claims["iss"],
    }


async def _read_directory(call: IamRequest) -> tuple[Directory, bool]:
    """Returns the newest directory and True, or without a quorum this node's copy and False.

    Another node may have just created a policy that the claim names, or a key that this sign-in must restrict.
    """
    with suppress(Unavailable, TimeoutError):
        async with asyncio.timeout(_QUORUM_TIMEOUT_S):
            snapshot = await call.identity.replica.read_fresh_snapshot(deadline=call.deadline)
        return snapshot.directory, True
    return call.directory, False


def _select_duration(
    call: IamRequest, directory: Directory, sign_in: SignIn, durations_s: tuple[float, ...]
) -> float:
    """Returns the first duration that the person's policies do not deny. As at MinIO, none has to allow it."""
    principal = call.identity.sign_on.find_principal(directory, sign_in)
    assert principal is not None
    for duration_s in durations_s:
        context = {**call.context, "sts:DurationSeconds": str(int(duration_s))}
        request = Request(f"sts:{WEB_IDENTITY}", "*", context)
        if decide.authorize(directory, principal, request) is not Decision.EXPLICIT_DENY:
            return duration_s
    raise AuthError(
        "AccessDenied",
        f"A policy of {sign_in.name} denies sts:{WEB_IDENTITY} for {int(durations_s[0])} seconds.",
    )


async def _record_sign_in(
    call: IamRequest, directory: Directory, sign_in: SignIn, has_quorum: bool
) -> Directory:
    """If the directory cannot be written, the sign-in fails only if it changes stored rights."""
    resolution_s = call.identity.sign_on.max_age_s / _RENEWALS
    record = own_keys.record_sign_in
    is_stored = own_keys.find_record(directory, sign_in) is not None
    if is_stored and record(directory, sign_in, math.inf) is not directory:
        return await call.update_directory(record, sign_in, resolution_s)
    # A DirectoryError is a limit, for example, or a feature level below 7.
    with suppress(Unavailable, DirectoryError, IdentitiesReadOnly):
        if has_quorum and record(directory, sign_in, resolution_s) is not directory:
            return await call.update_directory(record, sign_in, resolution_s)
    return directory


ACTIONS = {
    name: ActionSpec(
        name=name,
        service="sts",
        handler=assume_provider_policies,
        parameters={},
        signed=False,
        skips_authorization=True,
    )
    for name in (WEB_IDENTITY, CLIENT_GRANTS)
}
