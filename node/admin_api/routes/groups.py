"""Admin API routes for the groups and roles of the caller's account, authorized as the matching IAM actions."""

from __future__ import annotations

import json

from fastapi import APIRouter, Request

from iam import directory as directories
from iam import policies as policy_changes
from iam.model import Group as StoredGroup
from iam.model import Role as StoredRole
from node.admin_api import models
from node.admin_api.access import AccessControl
from node.admin_api.routes.identities import inline_policy_names, paginate
from node.iam_api.local_client import AuthorizedDirectory


# ---- conversion to JSON models ----------------------------------------------------------------------
def group_model(allowed: AuthorizedDirectory, group: StoredGroup) -> models.Group:
    """Returns the group's model, without the members and policies that the caller may not list."""
    sees_members = allowed.may("iam:GetGroup", GroupName=group.name)
    sees_policies = allowed.may("iam:ListAttachedGroupPolicies", GroupName=group.name)
    return models.Group(
        name=group.name,
        created_s=group.created_s,
        members=group.members if sees_members else None,
        policies=group.policies if sees_policies else None,
        inline_policies=inline_policy_names(allowed, "Group", group),
    )


def role_model(allowed: AuthorizedDirectory, role: StoredRole) -> models.Role:
    """Returns the role's model, without the policies that the caller may not read."""
    reads = allowed.may("iam:GetRole", RoleName=role.name)
    sees_policies = allowed.may("iam:ListAttachedRolePolicies", RoleName=role.name)
    return models.Role(
        name=role.name,
        created_s=role.created_s,
        description=role.description,
        max_session_s=role.max_session_s,
        trust=json.loads(role.trust) if reads else None,
        policies=role.policies if sees_policies else None,
        inline_policies=inline_policy_names(allowed, "Role", role),
    )


# ---- groups -----------------------------------------------------------------------------------------
def add_group_routes(router: APIRouter, access: AccessControl) -> None:
    @router.get("/groups")
    async def groups(request: Request, after: str = "") -> models.Groups:
        """Lists groups by name. To get the next page, pass the last name as `after`."""
        allowed = await access.identities(request, "iam:ListGroups")
        found = paginate(allowed.directory.groups, after)
        return models.Groups(groups=tuple(group_model(allowed, group) for group in found))

    @router.post("/groups", status_code=201)
    async def create(request: Request, new: models.NewGroup) -> models.Group:
        """Creates an empty group."""
        allowed = await access.identities(request, "iam:CreateGroup", GroupName=new.name)
        made = await allowed.change(
            lambda there: directories.add_group(there, new.name, now_s=allowed.now_s)
        )
        return group_model(allowed, made.group_index[new.name])

    @router.delete("/groups/{name}", status_code=204)
    async def delete(request: Request, name: str) -> None:
        """Deletes a group. It must have no members."""
        allowed = await access.identities(request, "iam:DeleteGroup", GroupName=name)
        await allowed.change(lambda there: directories.remove_group(there, name))

    @router.put("/groups/{name}/members/{user}", status_code=204)
    async def add(request: Request, name: str, user: str) -> None:
        allowed = await access.identities(
            request, "iam:AddUserToGroup", GroupName=name, UserName=user
        )
        await allowed.change(lambda there: directories.add_member(there, name, user))

    @router.delete("/groups/{name}/members/{user}", status_code=204)
    async def remove(request: Request, name: str, user: str) -> None:
        allowed = await access.identities(
            request, "iam:RemoveUserFromGroup", GroupName=name, UserName=user
        )
        await allowed.change(lambda there: directories.remove_member(there, name, user))

    @router.put("/groups/{name}/policies/{policy}", status_code=204)
    async def attach(request: Request, name: str, policy: str) -> None:
        allowed = await access.identities(
            request, "iam:AttachGroupPolicy", GroupName=name, PolicyName=policy
        )
        await allowed.change(lambda there: policy_changes.attach(there, policy, group=name))

    @router.delete("/groups/{name}/policies/{policy}", status_code=204)
    async def detach(request: Request, name: str, policy: str) -> None:
        allowed = await access.identities(
            request, "iam:DetachGroupPolicy", GroupName=name, PolicyName=policy
        )
        await allowed.change(lambda there: policy_changes.detach(there, policy, group=name))


# ---- roles ------------------------------------------------------------------------------------------
def add_role_routes(router: APIRouter, access: AccessControl) -> None:
    @router.get("/roles")
    async def roles(request: Request, after: str = "") -> models.Roles:
        """Lists roles by name. To get the next page, pass the last name as `after`."""
        allowed = await access.identities(request, "iam:ListRoles")
        found = paginate(allowed.directory.roles, after)
        return models.Roles(roles=tuple(role_model(allowed, role) for role in found))

    @router.post("/roles", status_code=201)
    async def create(request: Request, new: models.NewRole) -> models.Role:
        """Creates a role with a trust policy and no permissions."""
        allowed = await access.identities(request, "iam:CreateRole", RoleName=new.name)
        role = StoredRole(
            name=new.name,
            trust=_text(new.trust),
            created_s=allowed.now_s,
            description=new.description,
            max_session_s=new.max_session_s,
        )
        made = await allowed.change(lambda there: directories.add_role(there, role))
        return role_model(allowed, made.role_index[new.name])

    @router.delete("/roles/{name}", status_code=204)
    async def delete(request: Request, name: str) -> None:
        """Deletes a role, which ends all its sessions."""
        allowed = await access.identities(request, "iam:DeleteRole", RoleName=name)
        await allowed.change(lambda there: directories.remove_role(there, name))

    @router.put("/roles/{name}/policies/{policy}", status_code=204)
    async def attach(request: Request, name: str, policy: str) -> None:
        allowed = await access.identities(
            request, "iam:AttachRolePolicy", RoleName=name, PolicyName=policy
        )
        await allowed.change(lambda there: policy_changes.attach(there, policy, role=name))

    @router.delete("/roles/{name}/policies/{policy}", status_code=204)
    async def detach(request: Request, name: str, policy: str) -> None:
        allowed = await access.identities(
            request, "iam:DetachRolePolicy", RoleName=name, PolicyName=policy
        )
        await allowed.change(lambda there: policy_changes.detach(there, policy, role=name))


def _text(document: dict[str, object] | str) -> str:
    return document if isinstance(document, str) else json.dumps(document)
