"""MinIO's form of AssumeRoleWithWebIdentity, for the providers in HOLDFAST_OPENID_PROVIDERS.

Without a RoleArn, a claim names the policies. With one of MinIO's role ARNs, the provider's settings do.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from iam import own_keys
from iam.errors import DirectoryError
from iam.model import Directory
from iam.session import SignIn
from node.api.iam.errors import IamApiError
from node.api.iam.handlers import provider_sessions
from node.api.iam.responses import Element
from node.api.iam.types import ActionSpec, IamRequest
from node.base.config.openid_providers import SignOnProvider
from node.base.errors import Unavailable
from node.services.identity import openid
from node.services.identity.providers import WEB_IDENTITY
from node.services.identity.stored_link import IdentitiesReadOnly

CLIENT_GRANTS = "AssumeRoleWithClientGrants"
_RENEWALS = 100  # per HOLDFAST_OPENID_MAX_AGE at most, so that few sign-ins write to the directory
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
    given = {name: value for name, value in form.items() if value != ""}
    if "Token" in given:  # its name in AssumeRoleWithClientGrants
        given.setdefault("WebIdentityToken", given.pop("Token"))
    return provider_sessions.parse_parameters(given, _PARAMETERS, _WITHOUT_EFFECT)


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
        meant = [p for p in providers if openid.is_for(claimed, p.client_id)]
        found = [p for p in meant if not p.role_policies]
        wanted = f"the RoleArn arn:minio:iam:::role/{meant[0].role_id}" if meant else "a RoleArn"
        problem = (
            f"The token is not for a client whose policies come from a claim. Specify {wanted}."
        )
    if not found:
        raise IamApiError("InvalidParameterValue", problem)
    return found[0]


async def sign_in_with(
    call: IamRequest, provider: SignOnProvider, *, may_shorten: bool = False
) -> Element:
    """Issues temporary credentials, by default for as long as the token is valid."""
    claims = await call.issuers.verify_for_provider(
        call["WebIdentityToken"], call.get("WebIdentityAccessToken"), provider, call.deadline
    )
    directory, has_quorum = await provider_sessions.read_directory(call)
    sign_in = call.identity.sign_on.build_sign_in(provider, claims, directory, call.now_s)

    async def record(current: Directory) -> provider_sessions.Recorded:
        return await _record_sign_in(call, current, sign_in, has_quorum), sign_in

    default_s = min(claims["exp"], call.now_s + provider_sessions.LONGEST_S) - call.now_s
    credentials = await provider_sessions.issue_credentials(
        call, directory, sign_in, record, default_s=default_s, may_shorten=may_shorten
    )
    return {
        "Credentials": credentials,
        "SubjectFromWebIdentityToken": claims["sub"],
        "Audience": provider.client_id,
        "Provider": claims["iss"],
    }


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
