"""IAM actions on the inline policies of users, groups and roles."""

from __future__ import annotations

from typing import Any

from iam import directory as ops
from iam import policies
from iam.errors import NoSuchInlinePolicy
from iam.model import Directory, Holder
from node.iam_api import responses
from node.iam_api.responses import Element
from node.iam_api.types import IamRequest


def target_identity_kwargs(call: IamRequest) -> dict[str, Any]:
    kinds = (("UserName", "user"), ("GroupName", "group"), ("RoleName", "role"))
    return {kind: call[name] for name, kind in kinds if name in call.params}


def get_target_identity(call: IamRequest, directory: Directory) -> Holder:
    return ops.get_holder(directory, **target_identity_kwargs(call))


async def put_inline_policy(call: IamRequest) -> None:
    await call.update_directory(
        lambda directory: policies.put_inline_policy(
            directory,
            get_target_identity(call, directory),
            call["PolicyName"],
            call["PolicyDocument"],
        )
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
    await call.update_directory(
        lambda directory: policies.remove_inline_policy(
            directory, get_target_identity(call, directory), call["PolicyName"]
        )
    )


async def list_policy_names(call: IamRequest) -> Element:
    found, rest = call.paginate(
        (policy.name for policy in get_target_identity(call, call.account_directory).inline), str
    )
    return {"PolicyNames": found, **rest}
