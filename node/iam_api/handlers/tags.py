"""IAM actions on the tags of users, roles and policies. User and role tags appear in aws:PrincipalTag."""

from __future__ import annotations

from iam import directory as ops
from iam import policies
from iam.model import Directory, Policy, Role, User
from node.iam_api import responses
from node.iam_api.handlers.boundaries import get_user_or_role
from node.iam_api.handlers.policies import policy_by_arn
from node.iam_api.responses import Element
from node.iam_api.types import Call


def _tagged(call: Call, directory: Directory) -> User | Role | Policy:
    if "PolicyArn" in call.given:
        policy = policy_by_arn(directory, call["PolicyArn"])
        return policies.get_custom_policy(directory, policy.name)
    return get_user_or_role(call, directory)


async def tag(call: Call) -> None:
    def change(directory: Directory) -> Directory:
        entity = _tagged(call, directory)
        return ops.set_tags(directory, entity, tuple((dict(entity.tags) | dict(call.tags)).items()))

    await call.change(change)


async def untag(call: Call) -> None:
    def change(directory: Directory) -> Directory:
        entity = _tagged(call, directory)
        left = tuple(pair for pair in entity.tags if pair[0] not in call["TagKeys"])
        return ops.set_tags(directory, entity, left)

    await call.change(change)


async def list_tags(call: Call) -> Element:
    found, rest = call.page(_tagged(call, call.identities).tags, lambda pair: pair[0])
    return {"Tags": responses.tags(tuple(found)), **rest}
