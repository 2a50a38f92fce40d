"""IAM actions on users, and on the account's summary and alias."""

from __future__ import annotations

from iam import directory as ops
from iam import policies
from iam.entities import account_display_name
from iam.model import Directory, PrincipalKind
from iam.rows import ASSIGNED_DEVICES, POLICY_VERSIONS
from node.api.iam import responses
from node.api.iam.errors import IamApiError
from node.api.iam.handlers.boundaries import get_requested_boundary_name
from node.api.iam.responses import Element, MapEntries
from node.api.iam.types import Handler, IamRequest


async def create_user(call: IamRequest) -> Element:
    name = call["UserName"]

    def add(directory: Directory) -> Directory:
        path, tags = call.get("Path", "/"), call.tags
        boundary = get_requested_boundary_name(call, directory)
        return ops.add_user(
            directory, name, now_s=call.now_s, path=path, tags=tags, boundary=boundary
        )

    made = await call.update_directory(add)
    return {"User": responses.render_user(made, made.user_index[name])}


async def get_user(call: IamRequest) -> Element:
    principal = call.caller.principal
    is_account_owner = principal.kind in (PrincipalKind.ROOT, PrincipalKind.OWNER)
    if is_account_owner and "UserName" not in call.params:
        return {
            "User": {
                "Path": "/",
                "UserName": principal.name,
                "UserId": principal.account,
                "Arn": principal.arn,
                "CreateDate": responses.format_timestamp(0),
            }
        }
    found = ops.get_user(call.account_directory, call.target_user_name)
    return {"User": responses.render_user(call.account_directory, found)}


async def list_users(call: IamRequest) -> Element:
    directory = call.account_directory
    found, rest = call.paginate_table(directory.user_index)
    return {"Users": [responses.render_user(directory, user) for user in found], **rest}


async def update_user(call: IamRequest) -> None:
    """Changes the user's name or path. Policies that contain the user's ARN are not updated."""
    name = call["UserName"]

    def change(directory: Directory) -> Directory:
        path = ops.get_user(directory, name).path
        directory = ops.set_user_path(directory, name, call.get("NewPath") or path)
        return ops.rename_user(directory, name, call.get("NewUserName") or name)

    await call.update_directory(change)


async def delete_user(call: IamRequest) -> None:
    name = call["UserName"]

    def remove(directory: Directory) -> Directory:
        user = directory.user_index.get(name)
        if user is not None:
            for what, there in (
                ("access keys", user.access_keys),
                ("policies", user.policies or user.inline),
                ("groups", directory.list_group_names(name)),
                ("MFA devices", directory.list_mfa_devices(name)),
            ):
                if there:
                    message = f"Cannot delete entity, must remove its {what} first: {name}"
                    raise IamApiError("DeleteConflict", message)
        return ops.remove_user(directory, name)

    await call.update_directory(remove)


async def get_account_summary(call: IamRequest) -> Element:
    found = call.account_directory
    return {
        "SummaryMap": MapEntries(
            Users=len(found.user_index),
            UsersQuota=ops.MAX_USERS,
            Groups=len(found.group_index),
            GroupsQuota=ops.MAX_GROUPS,
            Roles=len(found.role_index),
            RolesQuota=ops.MAX_ROLES,
            Policies=len(found.custom_policy_index),
            PoliciesQuota=policies.MAX_POLICIES,
            PolicyVersionsInUse=found.count(POLICY_VERSIONS),
            VersionsPerPolicyQuota=policies.MAX_VERSIONS,
            AccessKeysPerUserQuota=ops.MAX_ACCESS_KEYS,
            AttachedPoliciesPerUserQuota=policies.MAX_ATTACHED,
            AttachedPoliciesPerGroupQuota=policies.MAX_ATTACHED,
            AttachedPoliciesPerRoleQuota=policies.MAX_ATTACHED,
            Providers=len(found.provider_index),
            MFADevices=len(found.mfa_device_index),
            MFADevicesInUse=found.count(ASSIGNED_DEVICES),
            AccountMFAEnabled=0,
        )
    }


async def create_alias(call: IamRequest) -> None:
    await call.identity.directory_writer.set_account_alias(
        call.account_id, call["AccountAlias"], deadline=call.deadline
    )


async def delete_alias(call: IamRequest) -> None:
    if call.account_directory.alias != call["AccountAlias"]:
        raise IamApiError("NoSuchEntity", f"The account has no alias {call['AccountAlias']}.")
    await call.identity.directory_writer.set_account_alias(
        call.account_id, "", deadline=call.deadline
    )


def make_empty_list_handler(element: str) -> Handler:
    """Returns a handler that lists no credentials of an unsupported type. Clients call it before deleting a user."""

    async def none(call: IamRequest) -> Element:
        ops.get_user(call.account_directory, call.target_user_name)
        return {element: [], "IsTruncated": False}

    return none


async def raise_no_login_profile(call: IamRequest) -> None:
    """Raises NoSuchEntity: users have no passwords, because the console signs in with access keys."""
    raise IamApiError(
        "NoSuchEntity", f"Login Profile for User {call.target_user_name} cannot be found."
    )


async def list_aliases(call: IamRequest) -> Element:
    """Returns the account's alias, or else its name. The default account has no name."""
    name = call.account_directory.alias or account_display_name(call.account_directory.owner)
    return {"AccountAliases": [name] if name else [], "IsTruncated": False}
