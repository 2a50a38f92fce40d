"""Admin API routes for the groups and roles of the caller's account, authorized as the matching IAM actions."""

from __future__ import annotations

import json

from fastapi import APIRouter, Request

from iam import directory as directories
from iam.ldap_mappings import get_mapping_kind
from iam.model import Group as StoredGroup
from iam.model import Role as StoredRole
from node.api.admin import models
from node.api.admin.access_control import AccessControl
from node.api.admin.routes.identities import (
    add_policy_attachment_routes,
    describe_page,
    list_inline_policy_names,
    serialize_policy,
)
from node.api.iam.local_client import AuthorizedDirectory


# ---- conversion to JSON models ----------------------------------------------------------------------
def describe_group(allowed: AuthorizedDirectory, group: StoredGroup) -> models.Group:
    """Returns the group's model, without the members and policies that the caller may not list."""
    sees_members = allowed.is_allowed("iam:GetGroup", GroupName=group.name)
    sees_policies = allowed.is_allowed("iam:ListAttachedGroupPolicies", GroupName=group.name)
    return models.Group(
        name=group.name,
        created_s=group.created_s,
        members=group.members if sees_members else None,
        policies=group.policies if sees_policies else None,
        inline_policies=list_inline_policy_names(allowed, "Group", group),
        ldap_dn=group.ldap_dn,
        ldap_kind=get_mapping_kind(group).value if group.ldap_dn else "",
    )


def describe_role(allowed: AuthorizedDirectory, role: StoredRole) -> models.Role:
    """Returns the role's model, without the policies that the caller may not read."""
    reads = allowed.is_allowed("iam:GetRole", RoleName=role.name)
    sees_policies = allowed.is_allowed("iam:ListAttachedRolePolicies", RoleName=role.name)
    return models.Role(
        name=role.name,
        created_s=role.created_s,
        description=role.description,
        max_session_s=role.max_session_s,
        trust=json.loads(role.trust) if reads else None,
        policies=role.policies if sees_policies else None,
        inline_policies=list_inline_policy_names(allowed, "Role", role),
    )


# ---- groups -----------------------------------------------------------------------------------------
def add_group_routes(router: APIRouter, access: AccessControl) -> None:
    @router.get("/groups")
    async def list_groups(request: Request, after: str = "") -> models.Groups:
        """Lists groups by name. To get the next page, pass the last name as `after`."""
        allowed = await access.authorize_iam_action(request, "iam:ListGroups")
        found = await describe_page(allowed, describe_group, allowed.directory.group_index, after)
        return models.Groups(groups=found)

    @router.post("/groups", status_code=201)
    async def create_group(request: Request, new: models.NewGroup) -> models.Group:
        """Creates an empty group."""
        allowed = await access.authorize_iam_action(request, "iam:CreateGroup", GroupName=new.name)
        made = await allowed.update(
            lambda old: directories.add_group(old, new.name, now_s=allowed.now_s)
        )
        return describe_group(allowed, made.group_index[new.name])

    @router.delete("/groups/{name}", status_code=204)
    async def delete_group(request: Request, name: str) -> None:
        """Deletes a group. It must have no members."""
        allowed = await access.authorize_iam_action(request, "iam:DeleteGroup", GroupName=name)
        await allowed.update(lambda old: directories.remove_group(old, name))

    @router.put("/groups/{name}/members/{user}", status_code=204)
    async def add_member(request: Request, name: str, user: str) -> None:
        allowed = await access.authorize_iam_action(
            request, "iam:AddUserToGroup", GroupName=name, UserName=user
        )
        await allowed.update(lambda old: directories.add_member(old, name, user))

    @router.delete("/groups/{name}/members/{user}", status_code=204)
    async def remove_member(request: Request, name: str, user: str) -> None:
        allowed = await access.authorize_iam_action(
            request, "iam:RemoveUserFromGroup", GroupName=name, UserName=user
        )
        await allowed.update(lambda old: directories.remove_member(old, name, user))

    add_policy_attachment_routes(router, access, "group")


# ---- roles ------------------------------------------------------------------------------------------
def add_role_routes(router: APIRouter, access: AccessControl) -> None:
    @router.get("/roles")
    async def list_roles(request: Request, after: str = "") -> models.Roles:
        """Lists roles by name. To get the next page, pass the last name as `after`."""
        allowed = await access.authorize_iam_action(request, "iam:ListRoles")
        found = await describe_page(allowed, describe_role, allowed.directory.role_index, after)
        return models.Roles(roles=found)

    @router.post("/roles", status_code=201)
    async def create_role(request: Request, new: models.NewRole) -> models.Role:
        """Creates a role with a trust policy and no permissions."""
        allowed = await access.authorize_iam_action(request, "iam:CreateRole", RoleName=new.name)
        role = StoredRole(
            name=new.name,
            trust=serialize_policy(new.trust),
            created_s=allowed.now_s,
            description=new.description,
            max_session_s=new.max_session_s,
        )
        made = await allowed.update(lambda old: directories.add_role(old, role))
        return describe_role(allowed, made.role_index[new.name])

    @router.delete("/roles/{name}", status_code=204)
    async def delete_role(request: Request, name: str) -> None:
        """Deletes a role, which ends all its sessions."""
        allowed = await access.authorize_iam_action(request, "iam:DeleteRole", RoleName=name)
        await allowed.update(lambda old: directories.remove_role(old, name))

    add_policy_attachment_routes(router, access, "role")
