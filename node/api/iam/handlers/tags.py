"""IAM actions on the tags of users, roles, policies and providers. User and role tags appear in aws:PrincipalTag."""

from __future__ import annotations

from iam import directory as ops
from iam import policies
from iam.model import Directory, Policy, Provider, Role, User
from node.api.iam import responses
from node.api.iam.handlers.boundaries import get_user_or_role
from node.api.iam.handlers.oidc_providers import provider_by_arn
from node.api.iam.handlers.policies import policy_by_arn
from node.api.iam.responses import Element
from node.api.iam.types import IamRequest


def _get_tag_target(call: IamRequest, directory: Directory) -> User | Role | Policy | Provider:
    if "OpenIDConnectProviderArn" in call.params:
        return provider_by_arn(directory, call["OpenIDConnectProviderArn"])
    if "PolicyArn" in call.params:
        policy = policy_by_arn(directory, call["PolicyArn"])
        return policies.get_custom_policy(directory, policy.name)
    return get_user_or_role(call, directory)


async def add_tags(call: IamRequest) -> None:
    def change(directory: Directory) -> Directory:
        entity = _get_tag_target(call, directory)
        return ops.set_tags(directory, entity, tuple((dict(entity.tags) | dict(call.tags)).items()))

    await call.update_directory(change)


async def remove_tags(call: IamRequest) -> None:
    def change(directory: Directory) -> Directory:
        entity = _get_tag_target(call, directory)
        left = tuple(pair for pair in entity.tags if pair[0] not in call["TagKeys"])
        return ops.set_tags(directory, entity, left)

    await call.update_directory(change)


async def list_tags(call: IamRequest) -> Element:
    entity = _get_tag_target(call, call.account_directory)
    found, rest = call.paginate(entity.tags, lambda pair: pair[0])
    return {"Tags": responses.render_tags(tuple(found)), **rest}
