"""IAM actions on roles and their trust policies."""

from __future__ import annotations

import msgspec

from iam import directory as ops
from iam.model import Directory, Role
from node.api.iam import responses
from node.api.iam.errors import IamApiError
from node.api.iam.handlers.boundaries import get_requested_boundary_name
from node.api.iam.responses import Element
from node.api.iam.types import IamRequest


async def create_role(call: IamRequest) -> Element:
    role = Role(
        name=call["RoleName"],
        trust=call["AssumeRolePolicyDocument"],
        created_s=call.now_s,
        path=call.get("Path", "/"),
        description=call.get("Description"),
        max_session_s=call.get("MaxSessionDuration", 3600),
        tags=call.tags,
    )

    def add(directory: Directory) -> Directory:
        boundary = get_requested_boundary_name(call, directory)
        return ops.add_role(directory, msgspec.structs.replace(role, boundary=boundary))

    made = await call.update_directory(add)
    return _render_role_result(call, made, role.name)


def _render_role_result(call: IamRequest, directory: Directory, name: str) -> Element:
    return {"Role": responses.render_role(directory, ops.get_role(directory, name), call.directory)}


async def get_role(call: IamRequest) -> Element:
    return _render_role_result(call, call.account_directory, call["RoleName"])


async def list_roles(call: IamRequest) -> Element:
    found, rest = call.paginate_table(call.account_directory.role_index)
    roles = [responses.render_role(call.account_directory, role, call.directory) for role in found]
    return {"Roles": roles, **rest}


async def update_role(call: IamRequest) -> Element:
    """Updates a role. As on AWS, an omitted MaxSessionDuration is reset and an omitted Description is kept."""
    given = {"description": call["Description"]} if "Description" in call.params else {}
    await _update_role_fields(call, max_session_s=call.get("MaxSessionDuration", 3600), **given)
    return {}


async def update_description(call: IamRequest) -> Element:
    made = await _update_role_fields(call, description=call["Description"])
    return _render_role_result(call, made, call["RoleName"])


async def update_trust_policy(call: IamRequest) -> None:
    """Replaces the trust policy and resolves its principal names again, even if the text is unchanged."""
    await _update_role_fields(call, trust=call["PolicyDocument"], principals=None)


async def _update_role_fields(call: IamRequest, **fields: object) -> Directory:
    def change(directory: Directory) -> Directory:
        role = ops.get_role(directory, call["RoleName"])
        return ops.change_role(directory, msgspec.structs.replace(role, **fields))

    return await call.update_directory(change)


async def delete_role(call: IamRequest) -> None:
    name = call["RoleName"]

    def remove(directory: Directory) -> Directory:
        role = ops.get_role(directory, name)
        if role.policies or role.inline:
            raise IamApiError(
                "DeleteConflict", f"Cannot delete entity, must remove its policies first: {name}"
            )
        return ops.remove_role(directory, name)

    await call.update_directory(remove)


async def list_instance_profiles(call: IamRequest) -> Element:
    ops.get_role(call.account_directory, call["RoleName"])
    return {"InstanceProfiles": [], "IsTruncated": False}
