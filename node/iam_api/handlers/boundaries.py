"""IAM actions on permissions boundaries, which limit the permissions of a user or role."""

from __future__ import annotations

from iam import policies
from iam.model import Directory, Group, Role, User
from node.iam_api.handlers.inline_policies import find_identity
from node.iam_api.handlers.policies import policy_by_arn
from node.iam_api.types import Call


def requested_boundary(call: Call, directory: Directory) -> str:
    """Returns the name of the policy in the PermissionsBoundary parameter, or "" if there is none."""
    arn = call.get("PermissionsBoundary")
    return policy_by_arn(directory, arn).name if arn else ""


async def set_boundary(call: Call) -> None:
    """Sets the boundary, or removes it for the Delete actions, which have no PermissionsBoundary parameter."""
    await call.change(
        lambda directory: policies.set_boundary(
            directory, get_user_or_role(call, directory), requested_boundary(call, directory)
        )
    )


def get_user_or_role(call: Call, directory: Directory) -> User | Role:
    found = find_identity(call, directory)
    assert not isinstance(found, Group)
    return found
