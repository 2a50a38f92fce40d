"""MinIO's form of AssumeRole, which issues temporary credentials with the caller's own permissions.

SDKs require a RoleArn, so applications send a dummy value. A request that names an existing role is AWS's AssumeRole.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from iam.evaluate import Decision
from iam.foreign_policies import translate_policy_text
from iam.model import Directory
from node.api.iam import parameters
from node.api.iam.errors import IamApiError
from node.api.iam.handlers import sessions
from node.api.iam.responses import Element
from node.api.iam.types import ActionSpec, IamRequest

_DEFAULT_S, _SHORTEST_S, _LONGEST_S = 3600, 900, 365 * 86_400
_WITHOUT_EFFECT = ("RoleArn", "RoleSessionName", "ExternalId")


def names_no_role(form: Mapping[str, Any], directory: Directory) -> bool:
    arn = form.get("RoleArn", "")
    return isinstance(arn, str) and sessions.find_role(directory, arn)[1] is None


def parse_parameters(form: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the validated parameters. Those that only a role can honor, such as PolicyArns, are rejected."""
    given = {n: value for n, value in form.items() if n not in _WITHOUT_EFFECT and value != ""}
    duration = given.pop("DurationSeconds", str(_DEFAULT_S))
    duration_s = parameters.integer_parser(_SHORTEST_S, _LONGEST_S)("DurationSeconds", duration)
    return parameters.parse_parameters(given, {"Policy": False}) | {"DurationSeconds": duration_s}


async def assume_own_permissions(call: IamRequest) -> Element:
    caller, identity = call.caller, call.identity
    if caller.principal.session is not None:  # it could renew itself forever
        raise IamApiError(
            "AccessDenied", "Temporary credentials can only assume a role that exists."
        )
    context = {**call.context, "sts:DurationSeconds": str(call["DurationSeconds"])}
    decision = identity.evaluate_policies(caller, "sts:AssumeRole", "*", context)
    if decision is Decision.EXPLICIT_DENY:
        raise IamApiError(
            "AccessDenied",
            f"User: {caller.principal.arn} is not authorized to perform: sts:AssumeRole",
        )
    policy = translate_policy_text(call["Policy"]).text if call.get("Policy") else ""
    session, token = await identity.token_service.issue_for_caller(
        caller, call["DurationSeconds"], policy=policy, deadline=call.deadline
    )
    sessions.check_token_size(token)
    return {"Credentials": sessions.render_credentials(session, token)}


ACTION = ActionSpec(
    name="AssumeRole",
    service="sts",
    handler=assume_own_permissions,
    parameters={},
    skips_authorization=True,
)
