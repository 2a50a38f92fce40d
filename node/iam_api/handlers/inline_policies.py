"""IAM actions on the inline policies of users, groups and roles."""

from __future__ import annotations

from typing import Any

from iam import directory as ops
from iam import policies
from iam.errors import NoSuchInlinePolicy
from iam.model import Directory, Holder
from node.iam_api import responses
from node.iam_api.responses import Element
from node.iam_api.types import Call


def identity_lookup_kwargs(call: Call) -> dict[str, Any]:
    """Returns the keyword argument by which iam.directory looks up the user, group or role that the request names."""
    kinds = (("UserName", "user"), ("GroupName", "group"), ("RoleName", "role"))
    return {kind: call[name] for name, kind in kinds if name in call.given}


def find_identity(call: Call, directory: Directory) -> Holder:
    return ops.get_holder(directory, **identity_lookup_kwargs(call))


async def put(call: Call) -> None:
    await call.change(
        lambda directory: policies.put_inline(
            directory, find_identity(call, directory), call["PolicyName"], call["PolicyDocument"]
        )
    )


async def get(call: Call) -> Element:
    found, name = find_identity(call, call.identities), call["PolicyName"]
    for policy in found.inline:
        if policy.name == name:
            given = {key: value for key, value in call.given.items() if key != "PolicyName"}
            document = responses.policy_text(policy.document)
            return {**given, "PolicyName": name, "PolicyDocument": document}
    raise NoSuchInlinePolicy(name, found.name)


async def delete(call: Call) -> None:
    await call.change(
        lambda directory: policies.remove_inline(
            directory, find_identity(call, directory), call["PolicyName"]
        )
    )


async def list_policy_names(call: Call) -> Element:
    found, rest = call.page(
        (policy.name for policy in find_identity(call, call.identities).inline), str
    )
    return {"PolicyNames": found, **rest}
