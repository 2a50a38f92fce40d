"""IAM actions on permissions boundaries, which limit the permissions of a user or role."""

from __future__ import annotations

from iam import policies
from iam.model import Directory, Group, Role, User
from node.api.iam.handlers.inline_policies import get_target_identity
from node.api.iam.handlers.policies import policy_by_arn
from node.api.iam.types import IamRequest


def get_requested_boundary_name(call: IamRequest, directory: Directory) -> str:
    arn = call.get("PermissionsBoundary")
    return policy_by_arn(directory, arn).name if arn else ""


async def set_boundary(call: IamRequest) -> None:
    """Sets the boundary, or removes it for the Delete actions, which have no PermissionsBoundary parameter."""

    def change(directory: Directory) -> Directory:
        holder = get_user_or_role(call, directory)
        return policies.set_boundary(
            directory, holder, get_requested_boundary_name(call, directory)
        )

    await call.update_directory(change)


def get_user_or_role(call: IamRequest, directory: Directory) -> User | Role:
    found = get_target_identity(call, directory)
    assert not isinstance(found, Group)
    return found
