"""IAM policy simulation: evaluates policies without performing the actions."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import product

from iam.decide import combine_policies
from iam.document import PolicyKind
from iam.evaluate import (
    CompiledPolicy,
    Decision,
    Request,
    evaluate,
    evaluate_minio_permissions,
    load_policy,
)
from iam.model import Directory, Group, Holder, Principal, PrincipalKind, iam_arn, principal_id
from iam.principals import account_id_from_arn
from node.api.iam.errors import IamApiError
from node.api.iam.responses import Element
from node.api.iam.types import IamRequest, find_identity
from node.runtime.guard.time_slice import iter_in_slices
from node.services.identity.sessions import assumed_role_arn

MAX_SIMULATED_REQUESTS = 500  # combinations of action and resource per call
_MAX_NAME_CHARACTERS = 2048  # the admin API does not use the IAM API's parameter checks


async def simulate_custom_policy(call: IamRequest) -> Element:
    return await _run_simulation(call, [], {}, "")


async def simulate_principal_policy(call: IamRequest) -> Element:
    arn, directory = call["PolicySourceArn"], call.account_directory
    holder = _get_identity_by_arn(directory, arn)
    if isinstance(holder, Group):
        policies = [load_policy(directory.policy_index[name].document) for name in holder.policies]
        policies += [load_policy(policy.document) for policy in holder.inline]
        return await _run_simulation(call, policies, {}, "")
    own = {"aws:PrincipalArn": arn, "aws:PrincipalAccount": directory.account}
    if holder.name in directory.user_index and ":user/" in arn:
        own |= {"aws:username": holder.name, "aws:userid": principal_id(directory.account, holder)}
    boundary = []
    if holder.boundary:
        boundary = [load_policy(directory.policy_index[holder.boundary].document)]
    return await _run_simulation(call, directory.compiled_policies(holder), own, arn, boundary)


def _get_identity_by_arn(directory: Directory, arn: str) -> Holder:
    name = arn.rpartition("/")[2]
    for kind in ("user", "group", "role"):
        holder = find_identity(directory, kind, name)
        if holder is not None and iam_arn(directory.account, kind, name, holder.path) == arn:
            return holder
    raise IamApiError("NoSuchEntity", f"{arn} does not exist in this account.")


async def _run_simulation(
    call: IamRequest,
    policies: Sequence[CompiledPolicy],
    own: Mapping[str, str],
    arn: str,
    boundary: Sequence[CompiledPolicy] = (),
) -> Element:
    actions: Sequence[str] = call["ActionNames"]
    resources: Sequence[str] = call.get("ResourceArns") or ("*",)
    if len(actions) * len(resources) > MAX_SIMULATED_REQUESTS:
        raise IamApiError(
            "InvalidInput",
            f"A simulation can evaluate at most {MAX_SIMULATED_REQUESTS} combinations of action and resource.",
        )
    if max(map(len, (*actions, *resources))) > _MAX_NAME_CHARACTERS:
        raise IamApiError(
            "InvalidInput",
            f"An action or resource can have at most {_MAX_NAME_CHARACTERS} characters.",
        )
    every = [*policies, *(load_policy(text) for text in call.get("PolicyInputList") or ())]
    of_resource = []
    if call.get("ResourcePolicy"):
        of_resource.append(load_policy(call["ResourcePolicy"], PolicyKind.RESOURCE))
    if call.get("PermissionsBoundaryPolicyInputList"):  # replaces the stored boundary
        boundary = [load_policy(text) for text in call["PermissionsBoundaryPolicyInputList"]]
    context = {
        entry.get("ContextKeyName", ""): entry.get("ContextKeyValues", ())
        for entry in call.get("ContextEntries") or ()
    } | dict(own)
    results: list[Element] = [
        {
            "EvalActionName": action,
            "EvalResourceName": resource,
            **_evaluate_request(
                every, boundary, of_resource, Request(action, resource, context, arn)
            ),
            "MatchedStatements": [],
            "MissingContextValues": [],
        }
        async for action, resource in iter_in_slices(product(actions, resources), time.monotonic)
    ]
    numbered = [(f"{number:06}", result) for number, result in enumerate(results)]
    found, rest = call.paginate(numbered, lambda row: row[0])
    return {"EvaluationResults": [result for _, result in found], **rest}


def _evaluate_request(
    policies: Sequence[CompiledPolicy],
    boundary: Sequence[CompiledPolicy],
    resource: Sequence[CompiledPolicy],
    request: Request,
) -> Element:
    arn, kind = request.principal, PrincipalKind.USER
    if ":role/" in arn:  # a role makes requests only through a session
        session = assumed_role_arn(account_id_from_arn(arn), arn.rpartition("/")[2], "")
        request, kind = replace(request, principal=session, role=arn), PrincipalKind.ROLE
    limits = [boundary] if boundary else []

    def decide(asked: Request) -> Decision:
        return combine_policies(
            asked, policies, limits, resource, principal=Principal(kind=kind), same_account=True
        )

    has_minio_policy = any(each.minio for each in (*policies, *boundary, *resource))
    found = evaluate_minio_permissions(request, decide) if has_minio_policy else decide(request)
    if not boundary:
        return {"EvalDecision": found.value}
    within = evaluate(boundary, request)
    allowed = {"AllowedByPermissionsBoundary": within is Decision.ALLOW}
    return {"EvalDecision": found.value, "PermissionsBoundaryDecisionDetail": allowed}
