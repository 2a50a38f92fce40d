"""Implements `mc admin user` and `mc admin group`. As in MinIO, a user's name is also an access key id."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import msgspec

from iam import directory as ops
from iam.canonical import format_iso_date
from iam.distinguished_names import is_dn
from iam.errors import NotAMember
from iam.ldap_mappings import MappingKind, find_mapping, get_mapping_kind, iter_mappings
from iam.model import Directory, Group, User
from node.api.iam.ldap_mappings import is_visible
from node.api.iam.local_client import AuthorizedDirectory
from node.api.minio import ldap_holders
from node.api.minio.types import MinioAdminError, MinioAdminRequest, invalid_argument_error
from node.services.identity.steps import iter_in_steps

_ENABLED = {"": True, "enabled": True, "disabled": False}


class _AddUserRequest(msgspec.Struct, rename="camel"):
    secret_key: str = ""
    policy: str = ""  # comma-separated names
    status: str = ""


class _GroupMembersRequest(msgspec.Struct):
    group: str
    members: list[str] | None = None
    is_remove: bool = msgspec.field(default=False, name="isRemove")


def _parse_enabled_status(status: str) -> bool:
    if status not in _ENABLED:
        raise invalid_argument_error("the status must be enabled or disabled")
    return _ENABLED[status]


# ---- users ------------------------------------------------------------------------------------------
def _render_user(
    call: MinioAdminRequest, allowed: AuthorizedDirectory, user: User
) -> dict[str, Any]:
    directory = allowed.directory
    sees = allowed.is_allowed("iam:ListAttachedUserPolicies", UserName=user.name)
    return {
        "policyName": call.policy_names.format_list(user.policies) if sees else "",
        "status": "enabled" if user.enabled else "disabled",
        "memberOf": directory.list_group_names(user.name),
        "updatedAt": format_iso_date(user.created_s),
    }


def _encode_json(value: Any) -> msgspec.Raw:
    """Encodes an entry of a long response, which spares the garbage collector and the final encoding the work."""
    return msgspec.Raw(msgspec.json.encode(value))


async def list_users(call: MinioAdminRequest) -> Any:
    allowed = await call.authorize_iam_action("iam:ListUsers")
    directory = allowed.directory
    found = {
        user.name: _encode_json(_render_user(call, allowed, user))
        async for user in iter_in_steps(directory.user_index.iter_after())
        if not ldap_holders.is_plain_holder(directory, user)
    }
    async for each in iter_in_steps(iter_mappings(directory)):
        if get_mapping_kind(each) is MappingKind.USER and is_visible(allowed, each):
            found.setdefault(each.ldap_dn, _encode_json(_render_mapping(call, each, "enabled")))
    return found


def _render_mapping(call: MinioAdminRequest, mapping: Group, status: str = "") -> dict[str, Any]:
    """As at MinIO, an LDAP user with a policy appears as a user, whose name is the DN."""
    return {
        "policyName": call.policy_names.format_list(mapping.policies),
        "status": status,
        "updatedAt": format_iso_date(mapping.created_s),
    }


def _find_mapping(allowed: AuthorizedDirectory, kind: MappingKind, name: str) -> Group | None:
    found = find_mapping(allowed.directory, kind, name) if is_dn(name) else None
    return found if found is not None and is_visible(allowed, found) else None


async def get_user(call: MinioAdminRequest) -> Any:
    name = call["accessKey"]
    allowed = await call.authorize_iam_action("iam:GetUser", UserName=name)
    mapping = _find_mapping(allowed, MappingKind.USER, name)
    if mapping is not None and name not in allowed.directory.user_index:
        return _render_mapping(call, mapping)
    user = ops.get_user(allowed.directory, name)
    return _render_user(call, allowed, user)


async def authorize_put_user(call: MinioAdminRequest) -> AuthorizedDirectory:
    name = call["accessKey"]
    return await call.authorize_iam_action(
        lambda current: "iam:SetUserEnabled" if name in current.user_index else "iam:CreateUser",
        UserName=name,
    )


def _check_lengths(name: str, secret: str) -> None:
    """Clients know these two mistakes by their codes."""
    if len(name) < 3:
        raise MinioAdminError("XMinioAdminInvalidAccessKey", "a name needs at least 3 characters")
    if len(secret) < 8:
        raise MinioAdminError(
            "XMinioAdminInvalidSecretKey", "a secret key needs 8 to 128 characters"
        )


async def put_user(call: MinioAdminRequest) -> None:
    """Creates a user, or updates an existing user's secret, status or policies."""
    name, wanted = call["accessKey"], call.parse_body(_AddUserRequest)
    enabled = _parse_enabled_status(wanted.status)
    allowed = await authorize_put_user(call)
    before = allowed.directory.user_index.get(name)
    if before is None and not wanted.secret_key:
        raise invalid_argument_error("a new user needs a secret key")
    if wanted.secret_key:
        _check_lengths(name, wanted.secret_key)
    key = allowed.new_access_key(name, wanted.secret_key)
    if wanted.secret_key:
        allowed.require_allowed("iam:CreateAccessKey", UserName=name)
        if before is not None:
            allowed.require_allowed("iam:DeleteAccessKey", UserName=name)
    attached = call.policy_names.parse_list(wanted.policy)
    for policy in attached:
        allowed.require_allowed("iam:AttachUserPolicy", UserName=name, PolicyName=policy)

    def modify(directory: Directory) -> Directory:
        if before is None:
            directory = ops.add_user(directory, name, now_s=allowed.now_s)
        if wanted.secret_key:
            found = directory.key_index.get(name)
            if found is None or found[0].name != name:
                directory = ops.add_access_key(directory, name, key)
            elif found[1].secret != key.secret:
                changed = msgspec.structs.replace(found[1], secret=key.secret)
                directory = ops.change_access_key(directory, changed)
        for policy in attached:
            directory = call.policy_names.attach(directory, policy, user=name)
        if directory.user_index[name].enabled != enabled:
            directory = ops.set_user_enabled(directory, name, enabled)
        return directory

    await allowed.update(modify)


async def remove_user(call: MinioAdminRequest) -> None:
    name = call["accessKey"]
    allowed = await call.authorize_iam_action("iam:DeleteUser", UserName=name)
    await allowed.update(lambda directory: ops.remove_user(directory, name))


async def set_user_status(call: MinioAdminRequest) -> None:
    name, enabled = call["accessKey"], _parse_enabled_status(call["status"])
    allowed = await call.authorize_iam_action("iam:SetUserEnabled", UserName=name)
    await allowed.update(lambda directory: ops.set_user_enabled(directory, name, enabled))


# ---- groups -----------------------------------------------------------------------------------------
async def list_groups(call: MinioAdminRequest) -> Any:
    allowed = await call.authorize_iam_action("iam:ListGroups")
    return [
        group.ldap_dn or group.name
        async for group in iter_in_steps(allowed.directory.groups_without_members.iter_after())
        if not group.ldap_dn or get_mapping_kind(group) is MappingKind.GROUP
    ]


async def get_group(call: MinioAdminRequest) -> Any:
    name = call["group"]
    allowed = await call.authorize_iam_action("iam:GetGroup", GroupName=name)
    mapping = _find_mapping(allowed, MappingKind.GROUP, name)
    if mapping is not None and name not in allowed.directory.group_index:
        return {"name": name, "policy": call.policy_names.format_list(mapping.policies)}
    found = ops.get_group(allowed.directory, name)
    sees = allowed.is_allowed("iam:ListAttachedGroupPolicies", GroupName=name)
    return {
        "name": name,
        "status": "enabled",
        "members": found.members,
        "policy": call.policy_names.format_list(found.policies) if sees else "",
        "updatedAt": format_iso_date(found.created_s),
    }


async def update_group_members(call: MinioAdminRequest) -> None:
    """Adds members, creating the group if necessary, or removes them. Removing no members deletes the group."""
    wanted = call.parse_body(_GroupMembersRequest)
    name, members = wanted.group, wanted.members or []
    if wanted.is_remove:
        await _remove_group_members(call, name, members)
        return
    allowed = await call.authorize_iam_action(
        lambda current: "iam:AddUserToGroup" if name in current.group_index else "iam:CreateGroup",
        GroupName=name,
    )
    if members:
        allowed.require_allowed("iam:AddUserToGroup", GroupName=name)

    def add(directory: Directory) -> Directory:
        if name not in directory.group_index:
            allowed.require_allowed("iam:CreateGroup", GroupName=name)
            directory = ops.add_group(directory, name, now_s=allowed.now_s)
        for member in members:
            directory = ops.add_member(directory, name, member)
        return directory

    await allowed.update(add)


async def _remove_group_members(call: MinioAdminRequest, name: str, members: list[str]) -> None:
    action = "iam:RemoveUserFromGroup" if members else "iam:DeleteGroup"
    allowed = await call.authorize_iam_action(action, GroupName=name)

    def take_out(directory: Directory) -> Directory:
        if not members:
            return ops.remove_group(directory, name)
        for member in members:
            ops.get_user(directory, member)
            with suppress(NotAMember):  # so that a script can run again
                directory = ops.remove_member(directory, name, member)
        return directory

    await allowed.update(take_out)


async def set_group_status(call: MinioAdminRequest) -> None:
    """Accepts "enabled" for an existing group. Groups cannot be disabled."""
    name, enabled = call["group"], _parse_enabled_status(call["status"])
    allowed = await call.authorize_iam_action("iam:GetGroup", GroupName=name)
    ops.get_group(allowed.directory, name)
    if not enabled:
        raise MinioAdminError(
            "NotImplemented", "groups cannot be disabled; detach their policies instead"
        )
