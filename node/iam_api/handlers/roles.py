"""IAM actions on roles and their trust policies."""

from __future__ import annotations

import msgspec

from iam import directory as ops
from iam.model import Directory, Role
from node.iam_api import responses
from node.iam_api.errors import Refused
from node.iam_api.handlers.boundaries import requested_boundary
from node.iam_api.responses import Element
from node.iam_api.types import Call


async def create(call: Call) -> Element:
    role = Role(
        name=call["RoleName"],
        trust=call["AssumeRolePolicyDocument"],
        created_s=call.now_s,
        path=call.get("Path", "/"),
        description=call.get("Description"),
        max_session_s=call.get("MaxSessionDuration", 3600),
        tags=call.tags,
    )
    made = await call.change(
        lambda directory: ops.add_role(
            directory, msgspec.structs.replace(role, boundary=requested_boundary(call, directory))
        )
    )
    return _element(call, made, role.name)


def _element(call: Call, directory: Directory, name: str) -> Element:
    return {"Role": responses.role(directory, ops.get_role(directory, name), call.directory)}


async def get(call: Call) -> Element:
    return _element(call, call.identities, call["RoleName"])


async def list_roles(call: Call) -> Element:
    found, rest = call.paginate_by_path(call.identities.roles)
    roles = [responses.role(call.identities, role, call.directory) for role in found]
    return {"Roles": roles, **rest}


async def update(call: Call) -> Element:
    """Updates a role. As on AWS, an omitted MaxSessionDuration is reset and an omitted Description is kept."""
    given = {"description": call["Description"]} if "Description" in call.given else {}
    await _change(call, max_session_s=call.get("MaxSessionDuration", 3600), **given)
    return {}


async def update_description(call: Call) -> Element:
    made = await _change(call, description=call["Description"])
    return _element(call, made, call["RoleName"])


async def update_trust(call: Call) -> None:
    """Replaces the trust policy and resolves its principal names again, even if the text is unchanged."""
    await _change(call, trust=call["PolicyDocument"], principals=None)


async def _change(call: Call, **fields: object) -> Directory:
    def change(directory: Directory) -> Directory:
        role = ops.get_role(directory, call["RoleName"])
        return ops.change_role(directory, msgspec.structs.replace(role, **fields))

    return await call.change(change)


async def delete(call: Call) -> None:
    name = call["RoleName"]

    def remove(directory: Directory) -> Directory:
        role = ops.get_role(directory, name)
        if role.policies or role.inline:
            raise Refused(
                "DeleteConflict", f"Cannot delete entity, must remove its policies first: {name}"
            )
        return ops.remove_role(directory, name)

    await call.change(remove)


async def instance_profiles(call: Call) -> Element:
    ops.get_role(call.identities, call["RoleName"])
    return {"InstanceProfiles": [], "IsTruncated": False}
