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

from iam import own_keys
from iam.errors import AuthError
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

WEB_IDENTITY, CLIENT_GRANTS = "AssumeRoleWithWebIdentity", "AssumeRoleWithClientGrants"
_SHORTEST_S, _LONGEST_S = 900, 365 * 86_400
_RENEWALS = 100  # per HOLDFAST_OPENID_MAX_AGE at most, so that few sign-ins write to the directory
_QUORUM_TIMEOUT_S = 2.0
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


async def sign_in_with(call: IamRequest, provider: SignOnProvider) -> Element:
    """Issues temporary credentials, by default for as long as the token is valid."""
    identity, rules = call.identity, call.identity.sign_on
    claims = await call.issuers.verify_for_provider(
        call["WebIdentityToken"], call.get("WebIdentityAccessToken"), provider, call.deadline
    )
    directory, has_quorum = await _read_directory(call)
    sign_in = rules.build_sign_in(provider, claims, directory, call.now_s)
    policy = translate_policy_text(call["Policy"]).text if call.get("Policy") else ""
    wanted_s = call.get("DurationSeconds", min(claims["exp"], call.now_s + _LONGEST_S) - call.now_s)
    session, token = identity.token_service.issue_for_sign_in(
        sign_in, min(wanted_s, rules.max_age_s), policy
    )
    audit.record_caller(iam_arn(ACCOUNT_ID, "user", sign_in.user), session.access_key_id)
    sessions.check_token_size(token)
    # This comes first, because the keys must also lose their rights if the person has no policy left.
    await _renew_keys(call, directory, sign_in, has_quorum)
    rules.require_policies(provider, sign_in, directory)
    if (holder := directory.user_index.get(sign_in.user)) and not holder.enabled:
        raise AuthError("AccessDenied", f"The user {holder.name} ({sign_in.name}) is disabled.")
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


async def _renew_keys(
    call: IamRequest, directory: Directory, sign_in: SignIn, has_quorum: bool
) -> None:
    """If the directory cannot be written, the sign-in fails only if it changes the rights of a key."""
    resolution_s = call.identity.sign_on.max_age_s / _RENEWALS
    if own_keys.renew_keys(directory, sign_in, math.inf) is not directory:
        await call.update_directory(own_keys.renew_keys, sign_in, resolution_s)
    elif has_quorum and own_keys.renew_keys(directory, sign_in, resolution_s) is not directory:
        with suppress(Unavailable):
            await call.update_directory(own_keys.renew_keys, sign_in, resolution_s)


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
