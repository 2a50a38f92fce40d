"""IAM actions on the inline policies of users, groups and roles."""

from __future__ import annotations

from typing import Any

from iam import directory as ops
from iam import policies
from iam.errors import NoSuchInlinePolicy
from iam.model import Directory, Holder
from node.api.iam import responses
from node.api.iam.responses import Element
from node.api.iam.types import IamRequest


def target_identity_kwargs(call: IamRequest) -> dict[str, Any]:
    kinds = (("UserName", "user"), ("GroupName", "group"), ("RoleName", "role"))
    return {kind: call[name] for name, kind in kinds if name in call.params}


def get_target_identity(call: IamRequest, directory: Directory) -> Holder:
    return ops.get_holder(directory, **target_identity_kwargs(call))


async def put_inline_policy(call: IamRequest) -> None:
    name, text = call["PolicyName"], call["PolicyDocument"]
    await call.update_directory(
        lambda old: policies.put_inline_policy(old, get_target_identity(call, old), name, text)
    )


async def get_inline_policy(call: IamRequest) -> Element:
    found, name = get_target_identity(call, call.account_directory), call["PolicyName"]
    for policy in found.inline:
        if policy.name == name:
            given = {key: value for key, value in call.params.items() if key != "PolicyName"}
            document = responses.percent_encode_policy(policy.document)
            return {**given, "PolicyName": name, "PolicyDocument": document}
    raise NoSuchInlinePolicy(name, found.name)


async def delete_inline_policy(call: IamRequest) -> None:
    name = call["PolicyName"]
    await call.update_directory(
        lambda old: policies.remove_inline_policy(old, get_target_identity(call, old), name)
    )


async def list_policy_names(call: IamRequest) -> Element:
    holder = get_target_identity(call, call.account_directory)
    found, rest = call.paginate((policy.name for policy in holder.inline), str)
    return {"PolicyNames": found, **rest}
